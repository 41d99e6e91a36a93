"""Queries and live queries equal a filter over a plain dictionary, at any node of a region."""

import asyncio
import json
import random
from urllib.parse import urlencode

import pytest

from streams.state.queries import client_table, search
from streams.web.state import listing
from streams.worker.fetch_pace import ROUND_S
from tests.harness.oracles.json_document import JsonDocument
from tests.harness.simulated.web_region import WebRegion
from tests.harness.web_node import encrypted, put

IDS = [f"{stem}{n}" for stem in ("vm-", 'v"\\', "é/", "\U0001f600", "\uffee") for n in range(6)]
VALUES = ["h1", "h1", 'h"é', "1", 1, 1.0, True, None, [1], [True], {"b": 1}]
INDEXES = ["/host", "/host/b", "/n", "/host/0"]


def canonical(value):
    return json.dumps(json.loads(json.dumps(value), parse_int=float))


class Model:
    def __init__(self, seed):
        self.dice, self.types = random.Random(seed), {}
        self.documents = {name: JsonDocument() for name in IDS}

    async def write(self, region, count):
        for _ in range(count):
            choose = self.dice.choice
            name, kind, value = choose(IDS), choose(("vm", "vm", "job")), choose(VALUES)
            change = {"document": {"host": value}}
            if self.documents[name].value is not None:
                patches = {"patch": {"/host": value}}, {"add": {"/n": 1}}, {"remove": ["/host"]}
                change = choose((change, {"document": None}, *patches))
            assert self.documents[name].write(change)
            self.types[name] = kind
            await region.produce({"entity": name, "type": kind} | change)
        await asyncio.sleep(2 * ROUND_S)

    def any_filter(self):
        choose = self.dice.choice
        where = [("/host", choose(VALUES)), (choose(INDEXES), 1)]
        where = self.dice.sample(where, choose((0, 1, 1, 1, 2)))
        return choose(("", "", "v", "é/")), choose((None, "vm")), where

    def matches(self, prefix, kind, where):
        def has(value, path, wanted):
            for name in path.split("/")[1:]:
                members = {"0": value[0]} if isinstance(value, list) else value
                if not isinstance(members, dict) or name not in members:
                    return False
                value = members[name]
            return canonical(value) == canonical(wanted)

        return {
            name: document
            for name in sorted(IDS, key=str.encode)
            if (document := self.documents[name].value) is not None
            and name.startswith(prefix)
            and kind in (None, self.types[name])
            and all(has(document, *equality) for equality in where)
        }


def query_of(prefix, kind, where, **more):
    equalities = [f"{path}={json.dumps(value)}" for path, value in where]
    given = {"prefix": prefix, "type": [kind] if kind else [], "where": equalities, **more}
    return urlencode(given, doseq=True)


async def ids(node, query):
    return sorted(line["entity"] for line in await node.lines(f"/state?{query}"))


async def follow(node, query, table):
    """Apply a watch's lines until it has caught up, and return them."""
    lines = []
    async with node.client.get(f"/watch?{query}") as answer:
        assert answer.status == 200, await answer.text()
        while not (lines and lines[-1].get("caught_up")):
            lines.append(line := json.loads(await answer.content.readline()))
            table.pop(line.get("entity"), None)
            if line.get("document") is not None:
                table[line["entity"]] = line["document"]
    return lines


@pytest.mark.long
@pytest.mark.parametrize(("indexes", "sorted_max"), [((), 9), (INDEXES, 2_000), (INDEXES, 0)])
@pytest.mark.parametrize("seed", range(2))
async def test_lists_and_pages_equal_the_model(monkeypatch, indexes, sorted_max, seed):
    monkeypatch.setattr(search, "SORTED_MAX", sorted_max)
    model = Model(seed)
    async with WebRegion(indexes=indexes) as region:
        for turn in range(50):
            await model.write(region, 10)
            if turn % 7 == 0:
                await region.move(turn % 4, with_snapshot=turn % 2)
            wanted, node = model.any_filter(), model.dice.choice(region.nodes)
            paged, after = [], ""
            while page := await node.lines(f"/state?{query_of(*wanted, limit=3, after=after)}"):
                assert (len(page) <= 3, len(paged) % 3) == (True, 0)
                paged += [(line["entity"], line["document"]) for line in page]
                after = page[-1]["entity"]
            assert paged == list(model.matches(*wanted).items())
            assert await ids(node, query_of(*wanted)) == list(model.matches(*wanted))


@pytest.mark.long
@pytest.mark.parametrize("ids_max", [1, 1_000])
async def test_resumed_live_queries_equal_the_model(monkeypatch, ids_max):
    monkeypatch.setattr(client_table, "IDS_MAX", ids_max)
    model = Model(ids_max)
    clients = [(model.any_filter(), {}, {"from": "start"}) for _ in range(8)]
    async with WebRegion() as region:
        for turn in range(5):
            for _ in range(4):
                await model.write(region, 20)
                await asyncio.sleep(1)
            await region.move(turn % 4)
            await asyncio.sleep(3)
            for wanted, table, start in clients:
                lines = await follow(region.nodes[turn % 2], query_of(*wanted, **start), table)
                start["from"] = lines[-1]["position"]
                assert table == model.matches(*wanted)


async def test_many_watches_without_from_get_only_their_own_removals():
    async def collect(answer, lines):
        async with answer:
            async for line in answer.content:
                lines += [json.loads(line)] if line.strip() else []

    async with WebRegion() as region:
        node, lines_by_host = region.nodes[0], [[] for _ in range(80)]
        for host in range(80):
            await region.produce(put(f"vm-{host}", {"host": host}))
        await asyncio.sleep(1)
        for host, lines in enumerate(lines_by_host):
            node.world.spawn(collect(await node.client.get(f"/watch?where=/host={host}"), lines))
        for host in range(80):
            await region.produce(put(f"vm-{host}", {"host": host + 1}))
        await asyncio.sleep(1)

    for host, lines in [*enumerate(lines_by_host)][1:-2]:  # the last two may guess
        documents = {line["entity"]: line["document"] for line in lines}
        assert documents == {f"vm-{host}": None, f"vm-{host - 1}": {"host": host}}


async def test_a_watch_refuses_an_incomplete_list_of_held_ids():
    async with WebRegion() as region:
        headers = {"Dwcp-Holds": "count=2&id=a"}
        async with region.nodes[0].client.get("/watch?from=now", headers=headers) as answer:
            assert (answer.status, "name all ids" in await answer.text()) == (400, True)


@pytest.mark.long
async def test_a_live_query_is_silent_about_others_and_keeps_its_filter():
    async with WebRegion() as region:
        node, query = region.nodes[0], "where=/host=h3&where=/on=true&from="
        for name, host in [("a", "h3"), ("b", "h4"), ("a", "h4"), ("a", "h5")]:
            await region.produce(put(name, {"host": host, "on": True}))
            await asyncio.sleep(2)
        _, *lines, last = await follow(node, f"{query}start", {})
        await follow(node, f'where=/on=true&where=/host="h3"&from={last["position"]}', {})
        status, body = await node.get(f"/watch?where=/host=h4&from={last['position']}")

    assert [(line["entity"], bool(line["document"])) for line in lines] == [("a", 1), ("a", 0)]
    assert (status, "filter" in body["error"]["message"]) == (400, True)


@pytest.mark.long_except("1-type=host&where=/cpus=8-&from=now")
@pytest.mark.parametrize("start", ["", "&from=now"])
@pytest.mark.parametrize("query", ["prefix=h", "type=host&where=/cpus=8"])
@pytest.mark.parametrize("asked", [0, 1])
async def test_watchers_see_an_expiry_as_a_delete_and_a_renewal_as_a_put(start, query, asked):
    async def next_document():
        while b'"entity"' not in (line := await answer.content.readline()):
            assert line
        return json.loads(line)["document"]

    async with WebRegion(indexes=["/cpus"]) as region, asyncio.timeout(60):
        node, now_s = region.nodes[asked], asyncio.get_running_loop().time
        async with node.client.get(f"/watch?{query}{start}") as answer:
            await asyncio.sleep(0.1)
            for change in (put("h", {"cpus": 8}, "host"), {"entity": "h"}):
                written_s = now_s()
                assert (await node.post("/state", change | {"ttl_s": 5}))[0] == 200
                assert (await next_document(), await ids(node, query)) == ({"cpus": 8}, ["h"])
                assert (await next_document(), await ids(node, query)) == (None, [])
                assert 5 <= now_s() - written_s < 5.5


@pytest.mark.long_except("indexes1")
@pytest.mark.parametrize("indexes", [(), ["/ward"]])
async def test_a_query_sees_encrypted_values_only_while_a_read_does(indexes, tmp_path):
    async with WebRegion(indexes=indexes, **encrypted(tmp_path, "patients")) as region:
        node, table = region.nodes[0], {}
        await node.post("/state", put("patients/1", {"ward": "w4"}), {"Idempotency-Key": "k"})
        await node.post("/state", {"entity": "patients/2", "patch": {"/ward": "w4"}, "ttl_s": 99})
        await asyncio.sleep(2)
        assert await ids(node, "where=/ward=w4") == ["patients/1", "patients/2"]

        assert (await node.post("/keys/destroy", {"subject": "patients/1"}))[0] == 200
        await follow(node, "where=/ward=w4&from=start", table)
        assert await ids(node, "where=/ward=w4&limit=9") == list(table) == ["patients/2"]


async def test_an_index_spares_the_scan_and_a_scan_pauses(monkeypatch):
    compared, pauses, has_values = [], [], search.has_values

    def pause(_):
        pauses.append(len(compared))

    monkeypatch.setattr(search, "has_values", lambda *a: compared.append(a) or has_values(*a))
    monkeypatch.setattr(listing.Listing, "_require_client", pause)
    async with WebRegion(indexes=["/host"]) as region:
        for n in range(100):
            await region.produce(put(f"vm-{n}", {"host": n, "rack": n, "text": "x" * 30_000}))
        await asyncio.sleep(1)
        assert (await ids(region.nodes[0], "where=/host=7"), len(compared)) == (["vm-7"], 1)
        assert (await ids(region.nodes[0], "where=/rack=7"), len(compared)) == (["vm-7"], 101)
        assert len(pauses) >= 10


@pytest.mark.parametrize(
    "query",
    [
        "where=host=1",
        "where=/host",
        "where=/n>=1",
        "where=/n==1",
        "wher=/n=1",  # codespell:ignore - a misspelt filter must not return everything
        "where=/n=1&" * 17,
        "limit=0",
        "limit=1e4",
    ],
)
async def test_a_bad_query_is_refused(node, query):
    status, body = await node.get(f"/state?{query}")

    assert (status, body["error"]["message"].partition(" = ")[0]) == (400, query.split("=")[0])


@pytest.mark.parametrize(
    "query", ["deleted=True", "deleted=1&limit=99", "deleted=true&dry_run=true"]
)
async def test_a_list_has_the_deleted_entities_of_all_nodes(two_nodes, query):
    names = [f"vm-{number}" for number in range(8)]
    await two_nodes[0].write(*(put(name, None) for name in names))

    assert sorted(await ids(two_nodes[0], query)) == names
    assert await ids(two_nodes[0], "deleted=False") == []
