"""A watch of `dwcp.merged` goes on from any of its lines, or says that it cannot."""

import asyncio
import contextlib
import json
from dataclasses import replace

import pytest

from schemas.errors import InvalidChangeError
from streams.state.live.positions import Cursor, Position, PositionExpiredError, hash_of
from streams.state.queries.filters import Filter
from streams.topics import MERGED, merged_spec
from tests.harness.events import delete, put
from tests.harness.simulated.merged import PARTITIONS, REGION, SETTINGS, add, new_region
from tests.harness.simulated.merged_watch import (
    changes,
    lines_of,
    until_caught_up,
    watched,
    watches_of,
)
from tests.harness.simulated.topology import simulated
from tests.harness.waiting import pause_s

NAMES = [f"vm-{number}" for number in range(6)]
KEPT_S = 300


async def filled_region():
    region = await new_region()
    await region.restart()
    region.write(*(put(name) for name in NAMES))
    await pause_s(1)
    return region


def keep_tombstones(region, seconds):
    retention = {"delete.retention.ms": str(seconds * 1_000)}
    region.cluster.set_settings(MERGED, merged_spec(SETTINGS).settings | retention)


@simulated
async def test_each_line_continues_exactly_after_itself_through_a_takeover():
    region = await filled_region()
    for step in range(4):
        region.write(add(NAMES[step]), delete(NAMES[step + 1]), put("job-1"))
        await (region.restart() if step % 2 else pause_s(1))

    lines = await watched(region, "start", "vm-")

    published = [(name, *record) for name in NAMES for record in region.seen[name]]
    assert sorted(changes(lines), key=lambda change: change[:2]) == published
    for index, line in enumerate(lines):
        rest = await watched(region, line["position"], "vm-")
        assert changes(rest) == changes(lines[index + 1 :])


@simulated
async def test_from_now_shows_only_what_follows_also_after_a_rebalance():
    region = await filled_region()
    lines = lines_of(region, "now")
    assert changes(await until_caught_up(lines)) == []

    await region.restart()
    region.write(delete(NAMES[0]))

    assert changes(await until_caught_up(lines)) == [(NAMES[0], *region.seen[NAMES[0]][-1])]


@simulated
async def test_a_watch_has_not_caught_up_with_a_topic_that_is_not_filled():
    region = await filled_region()
    region.node.kill()
    region.cluster.recreate(MERGED)
    region.replace_node().is_awake.clear()
    watching = asyncio.ensure_future(watched(region, "start"))
    await pause_s(40)
    assert not watching.done()

    region.node.is_awake.set()
    assert sorted(name for name, *_ in changes(await watching)) == NAMES


@pytest.mark.long
@simulated
async def test_a_position_stays_young_only_while_its_watch_is_open():
    region = await filled_region()
    keep_tombstones(region, KEPT_S)
    lines = lines_of(region, "now", "nothing/")
    read = [await anext(lines) for _ in range(KEPT_S // 15 + 2)]

    await watched(region, read[-1]["position"], "nothing/")
    with pytest.raises(PositionExpiredError, match=r"delete\.retention\.ms.*watch from 'start'"):
        await watched(region, read[0]["position"], "nothing/")


@pytest.mark.long
@pytest.mark.parametrize(("before_s", "after_s"), [(KEPT_S, 86_400), (86_400, KEPT_S)])
@simulated
async def test_the_shorter_retention_holds_when_it_is_changed(before_s, after_s):
    region = await filled_region()
    keep_tombstones(region, before_s)
    *_, last = await watched(region, "now")
    await pause_s(KEPT_S)
    keep_tombstones(region, after_s)

    with pytest.raises(PositionExpiredError):
        await watched(region, last["position"])


@simulated
async def test_a_backlog_does_not_grow_younger_by_being_read_slowly():
    region = await filled_region()
    keep_tombstones(region, KEPT_S)
    _, first, *_ = await watched(region, "start")
    await pause_s(KEPT_S * 0.6)
    lines = lines_of(region, first["position"])
    renewed = await anext(lines)
    await pause_s(KEPT_S * 0.6)

    with pytest.raises(PositionExpiredError):
        await anext(lines)
    with pytest.raises(PositionExpiredError):
        await watched(region, renewed["position"])


LOSSES = {
    "recreated": lambda cluster, _: cluster.recreate(MERGED),
    "lost its end": lambda cluster, partition: cluster.cut_end(MERGED, partition, 0),
    "grown": lambda cluster, _: cluster.grow(MERGED, 3),
}


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("start", ["now", "start"])
@simulated
async def test_a_topic_that_is_not_what_it_was_ends_open_and_later_watches(loss, start):
    region = await filled_region()
    lines = lines_of(region, start)
    *_, last = await until_caught_up(lines)
    for partition in PARTITIONS:
        LOSSES[loss](region.cluster, partition)
    for _ in range(4):  # so that the offsets exist again
        region.write(*map(add, NAMES))
        await pause_s(5)

    with pytest.raises(PositionExpiredError):
        await until_caught_up(lines)
    with pytest.raises(PositionExpiredError):
        await watched(region, last["position"])


@simulated
async def test_records_that_were_deleted_behind_a_position_are_not_passed_over():
    region = await filled_region()
    first, *_ = await watched(region, "start")
    region.cluster.truncate(MERGED, 0, 1)

    with pytest.raises(PositionExpiredError, match="no longer has offset 0"):
        await watched(region, first["position"])


def position(region=REGION, prefix=""):
    return Position(region, 1, hash_of(prefix), 1 << 31, 60, [Cursor(1 << 40, 0), Cursor(0)])


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        *((text, "give now, start") for text in ("", "NOW", "3.ams.42", "é.é", "ams." + "_" * 999)),
        *((str(position())[:length], "give now, start") for length in range(4, 34, 3)),
        (str(position("iad")).replace("iad", REGION), "give now, start"),
        (str(position("iad")), "ask a node of iad"),
        (str(position(prefix="vm-")), "another prefix"),
    ],
)
def test_what_is_not_a_position_of_this_watch_is_refused(text, remedy):
    assert Position.parse(str(position()), REGION, "") == position()
    with pytest.raises(InvalidChangeError, match=remedy):
        Position.parse(text, REGION, "")


async def progress_of(region, wanted):
    """Return whether a watch is confirmed within 20 s, and the troubles that it is told."""
    chunks = await watches_of(region).open("now", wanted, is_frequent=True)
    received = b""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(20), contextlib.aclosing(chunks):
            async for chunk in chunks:
                received += chunk
    lines = [json.loads(line) for line in received.splitlines() if line]
    troubles = {line["trouble"] for line in lines if "trouble" in line}
    return any(line.get("current_for_s") for line in lines), troubles


@simulated
async def test_an_entity_that_is_too_large_to_publish_is_named_to_its_own_watches_only():
    region = await new_region()
    spec = merged_spec(SETTINGS)
    region.cluster.create(replace(spec, settings={**spec.settings, "max.message.bytes": "1000"}))
    await region.restart()
    region.write(put("vm-1"), put("job-1"))
    await pause_s(1)
    region.write(put("vm-1", json.dumps({"x": "x" * 1_000})))
    await pause_s(1)

    for wanted in (Filter(), Filter("vm-"), Filter(entity_type="vm")):
        is_confirmed, (trouble,) = await progress_of(region, wanted)
        assert not is_confirmed
        assert "entity 'vm-1' has 1," in trouble
    for wanted in (Filter("job-"), Filter(entity_type="rack")):
        assert await progress_of(region, wanted) == (True, set())
    region.write(put("vm-1"))
    await pause_s(1)
    assert await progress_of(region, Filter()) == (True, set())
