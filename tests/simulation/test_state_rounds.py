"""A node applies and publishes its partitions in rounds, and none of them holds up the others."""

import asyncio
import contextlib
from collections import Counter
from unittest.mock import patch

import pytest

from connectors.log import NewRecord
from schemas.partitioning import partition_of
from streams.state.partitions.owning import round_applier
from streams.topics import MERGED, STATE
from tests.harness.events import change, event, put
from tests.harness.simulated.merged import add
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s

COUNT = 4
NAMES = {partition_of(name, COUNT): name for name in map("vm-{}".format, range(40))}
COMMIT_S = 4  # Faust commits within that


@contextlib.asynccontextmanager
async def running(*regions, **state):
    state = {"partition_count": COUNT} | state
    async with World(regions, settings=LEAN | {"state": state}, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        await pause_s(2)
        yield world


def write(region, partitions=range(COUNT)):
    """Add 1 to an entity of each partition, and return the offsets."""
    offsets = []
    for partition in partitions:
        addition = add(NAMES[partition]) | {"origin_region": region.name}
        offsets.append(region.cluster.append(STATE, partition, NewRecord(None, event(addition))))
    region.cluster.appended.set()
    return offsets


def counts(region):
    view = region.node.manager.view
    entities = [view.store.get(NAMES[partition]) for partition in range(COUNT)]
    return [view.document(entity)["n"] if entity else 0 for entity in entities]


def published(region):
    return [len(region.cluster.read_uncommitted((MERGED, p))) for p in range(COUNT)]


@contextlib.contextmanager
def stuck(node, partition):
    apply, is_free = node.manager.apply, asyncio.Event()

    async def apply_later(topic, number, *rest):
        if number == partition:
            await is_free.wait()
        await apply(topic, number, *rest)

    with patch.object(node.manager, "apply", apply_later):
        try:
            yield
        finally:
            is_free.set()


async def test_a_fetch_is_one_event_and_the_monitor_counts_its_records():
    async with running("ams") as world:
        ams, monitor = world["ams"], world["ams"].node.app.monitor
        await pause_s(0.3)  # between two time marks
        record_count, event_count = monitor.events_total, len(monitor.events_runtime)

        offsets = write(ams)
        await pause_s(0.02)

        assert counts(ams) == published(ams) == [1] * COUNT
        assert len(monitor.events_runtime) == event_count + 1
        assert monitor.events_total == monitor.messages_received_total == record_count + COUNT
        assert [monitor.tp_read_offsets[STATE, p] for p in range(COUNT)] == offsets


@pytest.mark.parametrize("has_rebalance", [False, True])
@pytest.mark.parametrize("partition", [0, 2])
async def test_a_stuck_partition_is_not_committed_and_holds_up_no_other(
    monkeypatch, partition, has_rebalance
):
    monkeypatch.setattr(round_applier, "BACKLOG_MAX", 3)
    async with running("ams") as world:
        ams, app = world["ams"], world["ams"].node.app
        await pause_s(0.3)
        with stuck(ams.node, partition):
            firsts = write(ams)
            for _ in range(9):
                await pause_s(0.3)
                lasts = write(ams)
            await pause_s(0.05)
            expected = [0 if p == partition else 10 for p in range(COUNT)]
            assert counts(ams) == published(ams) == expected
            await pause_s(COMMIT_S)
            assert ams.group.offsets[STATE, partition] == firsts[partition]
            assert ams.group.offsets[STATE, 3] > lasts[3]
            assert app.consumer._reader.offsets[STATE, partition] < lasts[partition]
            if has_rebalance:
                app.consumer._thread.request_rejoin()
                await pause_s(5)

        await pause_s(COMMIT_S)
        assert counts(ams) == [10] * COUNT
        assert ams.group.offsets[STATE, partition] > lasts[partition]


async def test_a_single_record_that_another_node_has_consumed_is_not_taken_for_a_marker():
    async with running("ams") as world:
        ams, apply = world["ams"], world["ams"].node.manager.apply
        with stuck(ams.node, 0):
            _, offset = write(ams, [0, 0])
            records = ams.cluster.read(STATE, 0, offset, offset + 1).records

            await apply(STATE, 0, records, gap_from=offset)

            assert counts(ams)[0] == 2


@pytest.mark.long
@pytest.mark.parametrize("topic", [STATE, MERGED])
async def test_a_partition_without_a_leader_holds_up_no_other_regions_changes(topic):
    async with running("ams", "iad") as world:
        ams, iad = world
        is_back = asyncio.Event()

        async def wait_for_leader(call):
            if call.name == "high_watermarks" and topic == STATE and 0 in call.arguments[1]:
                await is_back.wait()

        iad.node.on_call = wait_for_leader
        iad.cluster.leaderless.add((topic, 0))
        write(ams)
        await pause_s(3)  # the shared requests give up

        for count in range(2, 6):
            write(ams)
            await pause_s(0.4)
            assert counts(iad)[1:] == published(iad)[1:] == [count] * 3

        iad.cluster.leaderless.clear()
        is_back.set()
        await world.until(lambda: counts(iad) == [5] * COUNT, 30, "catching up")


async def test_a_partition_whose_verdicts_are_not_durable_is_published_later():
    async with running("ams") as world:
        ams, is_stored = world["ams"], asyncio.Event()
        ams.cluster.append(STATE, 0, NewRecord(None, event(put(NAMES[0], '{"disks": []}'))))
        write(ams)
        await pause_s(0.3)
        deltas = [{"path": "/disks/7/gb", "operation": "set", "value": 1}]
        refused = change(NAMES[0], operation="patch", deltas=deltas)
        snapshots = ams.node.manager.get(0)._snapshots
        note_review = snapshots.note_review

        async def note_later(*arguments):
            await is_stored.wait()
            return await note_review(*arguments)

        with patch.object(snapshots, "note_review", note_later):
            ams.cluster.append(STATE, 0, NewRecord(None, event(refused)))
            write(ams)
            await pause_s(0.3)
            before = published(ams)
            is_stored.set()
        await pause_s(0.3)

        assert before == [1, 2, 2, 2]
        assert published(ams)[0] > 1


@pytest.mark.parametrize(("writer_count", "notes_in_9_s"), [(1, 3), (2, 9)])
async def test_reviews_are_noted_each_second_only_where_both_regions_write(
    writer_count, notes_in_9_s
):
    async with running("ams", "iad") as world:

        async def write_for(seconds):
            for _ in range(4 * seconds):
                for region in [*world][:writer_count]:
                    write(region, [0])
                await pause_s(0.25)

        await write_for(2)
        ams, iad = (region.node.manager.get(0)._snapshots for region in world)
        with (
            patch.object(ams, "note_review", wraps=ams.note_review) as at_ams,
            patch.object(iad, "note_review", wraps=iad.note_review) as at_iad,
        ):
            await write_for(9)

        assert at_ams.call_count == at_iad.call_count == notes_in_9_s


@pytest.mark.long
@pytest.mark.parametrize("writer_count", [1, 2])
async def test_longer_rounds_are_fewer_even_if_both_regions_write(writer_count):
    rounds = Counter()
    for round_ms in (35, 250):
        async with running("ams", "iad", round_ms=round_ms) as world:

            async def count(call, round_ms=round_ms):
                rounds[round_ms] += call.name == "fetch" and not call.arguments

            world["ams"].node.on_call = count
            for _ in range(100):
                for region in [*world][:writer_count]:
                    write(region, [0])
                    await pause_s(0.03 / writer_count)
            await pause_s(0.6)
            assert [counts(region)[0] for region in world] == [100 * writer_count] * 2

    assert rounds[250] < rounds[35] / 3


@pytest.mark.long_except("250")
@pytest.mark.parametrize("round_ms", [0, 250])
async def test_writers_expiry_and_health_do_not_wait_for_a_round(round_ms):
    async with running("ams", round_ms=round_ms) as world, world["ams"].client() as dwcp:
        ams, loop = world["ams"], asyncio.get_running_loop()

        async def keep_busy(seconds):
            for _ in range(round(seconds / 0.07)):
                write(ams)
                await pause_s(0.07)

        for _ in range(4):
            await keep_busy(1.5)
            began_s = loop.time()
            await dwcp.put("lease", {"by": "a"}, type="lease", ttl_s=2)
            assert await dwcp.get("lease")
            assert loop.time() - began_s < 0.03

        await keep_busy(1.8)
        assert (await ams.node.get("/state/lease"))[0] == 200
        await keep_busy(0.8)
        assert (await ams.node.get("/state/lease"))[0] == 404
        assert not [*ams.node.module("state").problems()]
        for partition in ams.node.manager.active.values():
            assert not partition.state.expiry.availability["ams"].outages
