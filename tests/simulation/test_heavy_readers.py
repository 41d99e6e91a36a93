"""Many readers of a large entity, and many scans, cost the other users no more than one does."""

import asyncio
import json
from unittest.mock import patch

import pytest

from streams.state.crdt import reading
from streams.state.partitions import renderings
from streams.state.queries import search
from tests.harness.waiting import pause_s
from tests.harness.web_node import encrypted, one_node, put

MEMBERS = [f"vm-{number:04}" for number in range(1_000)]
READERS = 6


def insert(entity, *members):
    return {"entity": entity, "insert": {"/ids": members}, "patch": {"/rack": "r1"}}


async def first_line(node, path):
    async with node.client.get(path) as response:
        return json.loads(await response.content.readline())


async def test_all_readers_of_a_version_and_its_publisher_share_one_rendering():
    async with one_node() as node:
        await node.write(insert("fleet", *MEMBERS))
        await pause_s(2)
        paths = ["/watch", "/watch?where=/rack=r1"] * READERS
        watches = [await node.client.get(path) for path in paths]
        sorting = patch.object(reading, "sorted_members", wraps=reading.sorted_members)
        for count in (1, 2):
            with sorting as sorted_members:
                await node.write(insert("fleet", *(f"x{number}" for number in range(count))))
                lines = [json.loads(await watch.content.readline()) for watch in watches]
                lines += [await first_line(node, "/state/fleet") for _ in range(READERS)]
                await pause_s(2)

            expected = [*MEMBERS, "x0", "x1"][: len(MEMBERS) + count]
            assert [line["document"]["ids"] for line in lines] == [expected] * len(lines)
            assert sorted_members.call_count == 1
        for watch in watches:
            watch.close()


@pytest.mark.parametrize(
    "change",
    [
        {"entity": "fleet", "discard": {"/ids": MEMBERS[:1]}},
        {"entity": "fleet", "type": "rack", "patch": {"/rack": "r2"}},
        {"entity": "fleet", "document": {"ids": MEMBERS[1:] * 10}},
        {"entity": "fleet", "document": None},
        {"entity": "fleet", "ttl_s": 2},
    ],
    ids=["discard", "patch", "put", "delete", "expiry"],
)
async def test_a_shared_rendering_is_what_each_reader_would_have_made(change):
    async def answers():
        _, read = await node.get("/state/fleet")
        async with node.client.get("/state?deleted=true") as response:
            return read.get("document"), read.get("etag"), await response.text()

    async with one_node() as node:
        await node.write(insert("fleet", *MEMBERS))
        earlier = await answers()
        await node.write(change)
        for wait_s in (0, 4):
            await pause_s(wait_s)
            shared = await answers()
            with patch.object(renderings.Renderings, "_version_of", return_value=None):
                assert shared == await answers()
            assert shared != earlier


async def test_no_rendering_outlives_the_key_that_opened_it(tmp_path):
    async with one_node(**encrypted(tmp_path, "patients")) as node:
        await node.write(put("patients/1", {"name": "Ann", "notes": [*map(str, range(50_000))]}))
        _, before = await node.get("/state/patients/1")
        await node.manager.context.encryption.destroy("patients/1")
        _, after = await node.get("/state/patients/1")

    assert before["document"]["name"] == "Ann"
    assert "name" not in after["document"]


async def test_renderings_are_bounded_and_freed():
    async with one_node(state={"merged_topic": False}) as node:
        held = node.manager.view.renderings._versions
        await node.write(*(insert(f"fleet-{number}", *MEMBERS) for number in range(5)))
        with patch.object(renderings, "HELD_BYTES_MAX", 500_000):
            for number in range(5):
                await node.get(f"/state/fleet-{number}")

        assert [*held] == ["fleet-3", "fleet-4"]
        await pause_s(renderings.HELD_S + 1)
        assert not held


async def test_all_scans_together_take_one_step_in_a_turn_of_the_loop():
    async def scan():
        wanted = search.Filter.parse("", None, ["/rack=none"])
        states = node.manager.view.store.partitions.values()
        finding = node.routes.search.find(states, wanted, None, lambda: steps.append(turn_count))
        return [entity async for entity in finding]

    async with one_node() as node:
        await node.write(*(put(f"vm-{number}", {"rack": "r1"}) for number in range(100)))
        steps, turn_count = [], 0
        with patch.object(search, "STEP_BYTES", 1_000):
            scans = asyncio.gather(*(scan() for _ in range(8)))
            while not scans.done():
                turn_count += 1
                await asyncio.sleep(0)

    assert len(steps) > 100
    assert len(steps) == len({*steps})
