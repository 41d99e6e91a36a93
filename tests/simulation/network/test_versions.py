"""`versions` lists an entity's last writes, the newest first."""

import asyncio

import pytest

from schemas.field_writes import add_to_field
from tests.harness.events import patch
from tests.harness.web_node import hear, put


async def versions(node, count=5):
    return (await node.get(f"/state/e?versions={count}"))[1]["versions"]


async def amounts(node, count=5):
    return [write["fields"][0]["value"] for write in await versions(node, count)]


async def add_here(node, amount):
    await node.write({"entity": "e", "add": {"/n": amount}})


def added(amount):
    return patch("e", add_to_field("/n", amount))


@pytest.mark.parametrize("count", [1, 3, 5])
async def test_the_writes_of_one_request_come_in_reverse(node, count):
    await node.write(*(put("e", {"n": n}) for n in range(7)))

    found = await versions(node, count)

    assert [write["document"]["n"] for write in found] == [6, 5, 4, 3, 2][:count]


async def test_another_region_s_writes_of_one_millisecond_come_in_reverse(node):
    for offset in range(3):
        await hear(node, offset, added(offset + 1))

    assert await amounts(node) == [3, 2, 1]


async def test_a_region_s_log_decides_when_its_clock_went_back(node):
    await hear(node, 0, added(1))
    await hear(node, 1, added(2), ago_s=1)

    assert await amounts(node) == [2, 1]


@pytest.mark.parametrize("is_heard_first", [False, True])
async def test_of_two_regions_in_one_millisecond_the_winner_comes_first(node, is_heard_first):
    if is_heard_first:
        await hear(node, 0, added(2))
    await node.producer.write_fields("e", {"add": {"/n": 1}})
    await node.producer.flush()
    if not is_heard_first:
        await hear(node, 0, added(2))
    await asyncio.sleep(1)

    read = (await node.get("/state/e?versions=5"))[1]

    first, second = read["versions"]
    assert first["time_ms"] == second["time_ms"]
    assert first["region"] == read["version"]["region"]


@pytest.mark.parametrize("backlog_count", [1, 7])
async def test_a_backlog_of_older_writes_does_not_displace_the_newest(node, backlog_count):
    await add_here(node, 100)
    for offset in range(backlog_count):
        await hear(node, offset, added(offset + 1), ago_s=60)

    assert await amounts(node, 1) == [100]
    assert await amounts(node) == [100, *range(backlog_count, 0, -1)][:5]
