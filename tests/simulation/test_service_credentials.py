"""A service uses data in its key-spaces through any node, under its name, and nothing else."""

import asyncio
import contextlib
import json

import pytest
from dwcp_client import Client, DwcpError

from streams import topics
from streams.security.audit import read_acts
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON, SCOPES, put, web_world

NAMES = ("operator", "billing", "reports")
TOKENS = {name: f"the-bearer-token-of-{name}" for name in NAMES}
OWN_IDS = [f"usage/{number}" for number in range(8)]  # some in each partition
OTHER_IDS = ["flags/1", "usage", "usage2/1", "Usage/1", "/usage/1", "flags/../usage/1"]


def bearer(name, **headers):
    return {"headers": {"Authorization": f"Bearer {TOKENS[name]}", **headers}}


@contextlib.asynccontextmanager
async def two_nodes():
    async with web_world(["east"], Timers.BESIDE_STATE) as world:
        secrets = {name: {"file": world.folder / name} for name in NAMES}
        for name, token in TOKENS.items():
            (world.folder / name).write_text(token)
        services = {
            "billing": {"token": secrets["billing"], "key_spaces": ["usage", "shared"]},
            "reports": {"token": secrets["reports"]},
        }
        web = dict.fromkeys(("read_token", "write_token"), secrets["operator"])
        east = world["east"]
        east.configure(web=web | {"services": services}, consensus=ON | {"scopes": SCOPES})
        east.node_count = 2
        east.place((0, 2), (1, 3))
        await east.start()
        await east.elected()
        yield east


def client(node, name):
    return Client(node.url, token=TOKENS[name])


async def refusal(call):
    with pytest.raises(DwcpError) as caught:
        await call
    return caught.value


async def test_a_service_uses_its_entities_keys_and_locks_at_either_node():
    async with two_nodes() as east:
        for node in east.nodes:
            async with client(node, "billing") as billing:
                token = await billing.write([put(name, {"at": node.name}) for name in OWN_IDS])
                found = [await billing.get(name, token=token) for name in OWN_IDS]
                listed = [entity.entity async for entity in billing.entities("usage/")]
                await billing.keys.put("usage/total", node.name)
                async with billing.keys.lock("usage/job", ttl_s=6):
                    total = await billing.keys.get("usage/total")

            assert [entity.document for entity in found] == [{"at": node.name}] * len(OWN_IDS)
            assert (sorted(listed), total.value) == (OWN_IDS, node.name)


async def test_nothing_beyond_its_key_spaces_is_read_or_written():
    async with two_nodes() as east:
        async with client(east.node, "operator") as operator:
            await operator.write([put(name, {"secret": 1}) for name in OTHER_IDS])
        await pause_s(1)
        stored_count = east.count(topics.STATE)
        for node in east.nodes:
            async with client(node, "billing") as billing:
                for name in OTHER_IDS:
                    calls = [
                        billing.get(name),
                        billing.sync(name),
                        billing.put(name, {}),
                        billing.delete(name),
                        billing.write([put("usage/1", {}), put(name, {})]),
                    ]
                    assert {(await refusal(call)).status for call in calls} == {403}, name
                error = await refusal(billing.keys.put("flags/1", 1))

        assert east.count(topics.STATE) == stored_count
        assert "the service billing (shared, usage)" in str(error)


@pytest.mark.parametrize("path", ["/state", "/watch", "/kv"])
async def test_a_list_or_watch_that_would_reach_further_is_refused(path):
    async with two_nodes() as east:
        for query in ("", "prefix=usage", "prefix=flags/", "prefix=&prefix=usage/", "prefix=/"):
            status, body = await east.node.request("GET", f"{path}?{query}", **bearer("billing"))

            assert status == 403, query
            assert "give a prefix that begins with one of them" in body["error"]["message"]


@pytest.mark.parametrize(
    ("query", "headers"),
    [
        ("/state?prefix=usage/&prefix=flags/", {}),
        ("/state?prefix=usage/&after=a&limit=99&deleted=true&partitions=0,1,2,3", {}),
        ("/state?prefix=usage/&where=/secret=1", {}),
        ("/watch?prefix=usage/&prefix=&from=start", {}),
        ("/watch?prefix=usage/&from=start", {"Dwcp-Holds": "count=1&id=flags/2"}),
        ("/watch?prefix=usage/", {}),
    ],
)
async def test_no_parameter_widens_a_list_or_watch(query, headers):
    async def write():
        async with client(east.node, "operator") as operator:
            await operator.write([put(name, {"secret": 1}) for name in OWN_IDS + OTHER_IDS])
            await operator.delete("flags/2")

    async with two_nodes() as east:
        await write()
        await pause_s(3)
        lines = []
        async with east.node.client.get(query, **bearer("billing", **headers)) as response:
            await write()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(5):
                    async for line in response.content:
                        lines += [json.loads(line)] if line.strip() else []

    assert {line["entity"] for line in lines if "entity" in line} == {*OWN_IDS}


@pytest.mark.parametrize("header", ["Dwcp-Forwarded", "Dwcp-Region"])
async def test_a_service_cannot_pose_as_a_node(header):
    renewals = {"renew": [["flags/lock", 1, 60_000]]}  # a node's batch can name any key
    async with two_nodes() as east:
        posing = bearer("billing", **{header: "east"})
        status, body = await east.node.request("POST", "/kv/usage/1", json=renewals, **posing)

    assert (status, "only nodes forward" in body["error"]["message"]) == (403, True)


async def test_versions_name_the_credential_at_the_owner_and_through_a_sibling():
    async with two_nodes() as east:
        for node in east.nodes:
            for name in NAMES:
                posing = bearer(name, **{"Dwcp-Writer": "somebody"})
                with_key = bearer(name, **{"Idempotency-Key": f"{node}-{name}"})
                writes = [
                    ("usage/1", "/state", put("usage/1", {"by": name, "text": "x" * 500}), posing),
                    ("usage/2", "/state", {"entity": "usage/2", "add": {"/n": 1}}, with_key),
                    ("shared/1", "/kv/shared/1", {"value": name}, bearer(name)),
                ]
                for entity, path, body, credential in writes:
                    await node.request("POST", path, json=body, **credential)
                    await pause_s(1)
                    read = f"/state/{entity}?versions=1"
                    _, found = await node.request("GET", read, **bearer("billing"))

                    writer, _, producer = found["versions"][0]["writer"].partition("@")
                    assert writer == ("web.write_token" if name == "operator" else name)
                    assert producer.startswith("east-")


async def test_a_refused_administration_is_audited_with_the_name_of_the_service():
    async with two_nodes() as east, client(east.node, "reports") as reports:
        error = await refusal(reports.evict("west"))
        await pause_s(5)
        acts = await read_acts(east.open_log())

    assert "POST /federation/evict is administration" in str(error)
    assert (acts[-1]["right"], acts[-1]["content"]["status"]) == ("service reports", 403)


async def test_a_replaced_token_ends_its_watch_and_no_other():
    async with two_nodes() as east:
        node, replacement = east.node, "the-next-token-of-billing"
        ended = await node.client.get("/watch?prefix=usage/", **bearer("billing"))
        kept = await node.client.get("/watch?prefix=usage/", **bearer("reports"))
        (east.world.folder / "billing").write_text(replacement)
        await node.request("POST", "/state", json=put("usage/1", {}), **bearer("operator"))

        assert json.loads(await ended.read())["error"]["reason"] == "Unauthorized"
        assert json.loads(await kept.content.readline())["entity"] == "usage/1"
        async with Client(node.url, token=replacement) as billing:
            assert (await billing.get("usage/1")).document == {}
        kept.close()
