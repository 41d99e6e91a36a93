"""What a service may rely on from `dwcp_client`: the same from a node and from the fake."""

import asyncio
import re
from collections.abc import AsyncIterator

import pytest
from dwcp_client import Client, DwcpError, Entity, FakeClient

from tests.harness.web_node import WebNode, one_node


@pytest.fixture(params=["node", "fake"])
async def dwcp(request: pytest.FixtureRequest) -> AsyncIterator[Client | FakeClient]:
    """Return a client of a node, then the one for tests of services."""
    if request.param == "fake":
        yield FakeClient()
    else:
        async with one_node() as node, Client(node.url) as client:
            yield client


async def read(dwcp: Client | FakeClient, entity: str, token: str) -> object:
    """Return the document that a read with the token of a write shows."""
    found = await dwcp.get(entity, token=token)
    return found and found.document


async def test_a_document_is_put_patched_and_deleted(dwcp: Client | FakeClient) -> None:
    token = await dwcp.put("rack/7 a", {"power": "on", "n": 1}, type="rack")
    found = await dwcp.get("rack/7 a", token=token)
    assert found is not None
    assert (found.type, found.document) == ("rack", {"power": "on", "n": 1})

    token = await dwcp.patch("rack/7 a", {"/cpu/mhz": 2_400}, remove=["/n"])
    assert await read(dwcp, "rack/7 a", token) == {"power": "on", "cpu": {"mhz": 2_400}}

    token = await dwcp.delete("rack/7 a")
    assert await dwcp.get("rack/7 a", token=token) is None


async def test_counters_sets_and_concurrent_fields(dwcp: Client | FakeClient) -> None:
    await dwcp.add("vm", {"/starts": 1})
    await dwcp.add("vm", {"/starts": 2})
    await dwcp.insert("vm", {"/tags": ["a", "b"]})
    token = await dwcp.concurrent("vm", {"/owner": "ann"})
    assert await read(dwcp, "vm", token) == {"starts": 3, "tags": ["a", "b"], "owner": ["ann"]}

    await dwcp.discard("vm", {"/tags": ["a"]}, token=token)
    token = await dwcp.concurrent("vm", {"/owner": "bob"}, token=token)
    assert await read(dwcp, "vm", token) == {"starts": 3, "tags": ["b"], "owner": ["bob"]}


async def test_a_counter_follows_its_document(dwcp: Client | FakeClient) -> None:
    await dwcp.put("vm", {})
    token = await dwcp.add("vm", {"/n": 2})
    token = await dwcp.put("vm", {"n": 50, "x": 1}, token=token)
    assert await read(dwcp, "vm", token) == {"n": 50, "x": 1}
    token = await dwcp.add("vm", {"/n": 1}, token=token)
    assert await read(dwcp, "vm", token) == {"n": 51, "x": 1}

    token = await dwcp.patch("vm", {"/n": "two"}, token=token)
    with pytest.raises(DwcpError) as refused:
        await dwcp.add("vm", {"/n": 1}, token=token)
    assert refused.value.reason == "Conflict"
    assert await read(dwcp, "vm", token) == {"n": "two", "x": 1}

    await dwcp.delete("vm")
    with pytest.raises(DwcpError) as refused:
        await dwcp.patch("vm", {"/x": 2})  # nobody has put it again
    assert refused.value.reason == "EntityDeleted"
    assert await read(dwcp, "vm", await dwcp.put("vm", {})) == {}


async def test_a_read_has_a_token_for_the_next_one_and_the_last_writes(node: WebNode) -> None:
    async with Client(node.url) as dwcp:
        token = await dwcp.put("vm", {"n": 1})
        first = await dwcp.get("vm", token=token)
        assert first is not None
        assert first.token == token
        token = await dwcp.put("vm", {"n": 2}, type="vm")
        found = await dwcp.get("vm", token=token, versions=2)
    assert found is not None
    assert [one["document"] for one in found.versions] == [{"n": 2}, {"n": 1}]


async def test_entities_are_listed_by_prefix(dwcp: Client | FakeClient) -> None:
    for entity in ("vm-1", "vm-2", "rack-1"):
        await read(dwcp, entity, await dwcp.put(entity, {"of": entity}, type="t"))

    found = [entity async for entity in dwcp.entities("vm-")]

    assert sorted(found, key=lambda each: each.entity) == [
        Entity("vm-1", {"of": "vm-1"}, "t"),
        Entity("vm-2", {"of": "vm-2"}, "t"),
    ]


async def test_a_watch_shows_changes(dwcp: Client | FakeClient) -> None:
    seen: asyncio.Queue[Entity] = asyncio.Queue()

    async def watch() -> None:
        async for entity in dwcp.watch("vm-"):
            seen.put_nowait(entity)

    watching = asyncio.ensure_future(watch())
    try:
        async with asyncio.timeout(60):
            number = 0
            while seen.empty():  # a change before the watch began is not shown
                number += 1
                await read(dwcp, "vm-1", await dwcp.put("vm-1", {"n": number}))
                await asyncio.sleep(0)
        assert (await seen.get()).entity == "vm-1"
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)


async def test_a_refusal_says_why(node: WebNode) -> None:
    async with Client(node.url) as dwcp:
        with pytest.raises(DwcpError, match="JSON Pointer") as refused:
            await dwcp.patch("vm", {"starts": 1})
    assert refused.value.status == 400


async def test_a_node_that_is_gone_is_named(node: WebNode) -> None:
    await node.stop()
    async with Client(node.url) as dwcp:
        with pytest.raises(DwcpError, match=re.escape(node.address)) as gone:
            await dwcp.get("vm")
    assert (gone.value.reason, gone.value.status) == ("Unreachable", 0)


async def test_text_is_not_taken_for_a_list_of_members(dwcp):
    for write in (dwcp.insert, dwcp.discard):
        with pytest.raises(TypeError, match="give a list of members"):
            await write("vm", {"/tags": "blue"})
