"""Invalid records are set aside in batches, and no backlog holds a node's event loop."""

import asyncio
import contextlib
import json
import time
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from connectors.log import NewRecord
from connectors.records import PORTION_RECORDS
from schemas.partitioning import partition_of
from schemas.safe_text import safe_traceback
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.state.partitions import recent_letters
from streams.state.partitions.applying import owed_letters, runs
from streams.topics import DEADLETTER, REPLICA, SNAPSHOTS, STATE, WANTED
from tests.harness.events import batch, event, put
from tests.harness.events import patch as patch_of
from tests.harness.memory_region import MemoryRegion, new_cluster
from tests.harness.stepped_sites import switched_sites
from transport.aio import time_slices

COUNT = 100
GOOD = json.dumps({"entity": "vm", "document": {"name": "web"}}).encode()
SET = {"path": "/a", "operation": "set", "value": 1}
# What is repeated, and whether other regions get it as it is.
FLOODS = {
    "no JSON": ([b"hello"], True),
    "no entity": ([b'{"name": "web"}'], True),
    "bad field": ([b'{"entity": "vm", "body": {}}'], True),
    "tombstone": ([None], True),
    "wrong region": ([event(put("vm", origin_region="lhr"))], True),
    "bad stamp": ([event(put("vm", hybrid_timestamp=5))], True),
    "part of a batch": ([batch(put("vm"), put("vm", "["))], True),
    "unknown base": ([event(patch_of("vm", SET, base_version=7))], True),
    "alternating": ([b"hello", GOOD], True),
    "registry id": ([b"\0\0\0\0\7abc"], False),
    "refused patch": ([b'{"entity": "vm", "add": {"/name": 1}}'], False),
}


@pytest.fixture
async def sites():
    async with switched_sites() as both:
        yield both


async def produce(site, values, topic=STATE):
    await site.log.append(topic, 0, [NewRecord(None, value) for value in values])


@contextlib.contextmanager
def appends_of(site, *, is_open=True):
    """Note the topic of each append. Those of letters wait for the gate."""
    append, seen = site.log.append, SimpleNamespace(topics=[], gate=asyncio.Event())
    if is_open:
        seen.gate.set()

    async def noting(topic, partition, records):
        seen.topics.append(topic)
        if topic == DEADLETTER:
            await seen.gate.wait()
        return await append(topic, partition, records)

    with patch.object(site.log, "append", noting):
        yield seen


async def some_turns():
    for _ in range(200):
        await asyncio.sleep(0)


@pytest.mark.parametrize(("values", "is_shipped"), FLOODS.values(), ids=FLOODS)
async def test_a_flood_takes_one_append_and_one_line_in_each_region(
    sites, monkeypatch, values, is_shipped
):
    monkeypatch.setattr(runs, "SLICE_MAX_S", 60)  # on a slow machine too
    ams, iad = sites
    await produce(ams, [GOOD, *values * COUNT])
    with appends_of(ams) as own, appends_of(iad) as other, capture_logs() as lines:
        await ams.settle()
        await iad.receive(ams)

    assert [len(await site.reasons()) for site in sites] == [COUNT, COUNT * is_shipped]
    assert [seen.topics.count(DEADLETTER) for seen in (own, other)] == [1, is_shipped]
    assert own.topics.count(WANTED) <= 1
    counts = [line["count"] for line in lines if line["event"] == "deadletter"]
    assert counts == [COUNT] * (1 + is_shipped)
    assert ams.partition.state.fingerprint == iad.partition.state.fingerprint


@pytest.mark.parametrize("values", [values for values, _ in FLOODS.values()], ids=FLOODS)
async def test_the_errors_of_a_flood_keep_no_frames_for_the_cycle_collector(sites, values):
    ams, _ = sites
    await produce(ams, [GOOD, *values])
    writer = ams.manager.context.letters
    with patch.object(writer, "write", wraps=writer.write) as write:
        await ams.settle()

    (error,) = [letter.error for call in write.call_args_list for letter in call.args[0]]
    assert safe_traceback(error).count('File "') == 0


async def test_strays_in_the_replica_topic_take_one_append(sites):
    ams, _ = sites
    await produce(ams, [GOOD] * COUNT, REPLICA)
    with appends_of(ams) as seen:
        await ams.fold()
        await ams.fold()

    assert (seen.topics, ams.count(DEADLETTER)) == ([DEADLETTER], COUNT)


@pytest.mark.parametrize("topic", [STATE, REPLICA])
async def test_no_snapshot_covers_a_record_before_its_dead_letter_is_written(sites, topic):
    ams, _ = sites
    await ams.partition.snapshot()  # so that only the manifest is left to write
    await produce(ams, [b"hello"] * 3, topic)
    with appends_of(ams, is_open=False) as seen:
        tasks = [asyncio.ensure_future(ams.fold())]
        await some_turns()
        tasks.append(asyncio.ensure_future(ams.partition.snapshot()))
        await some_turns()
        assert seen.topics == [DEADLETTER]
        for task in tasks:  # a kill
            task.cancel()
        await asyncio.wait(tasks)

    await ams.restart()

    assert len(await ams.reasons()) == 3


async def test_a_snapshot_gives_way_to_stuck_letters_and_writes_those_that_were_left(
    sites, monkeypatch
):
    monkeypatch.setattr(owed_letters, "STUCK_S", 0)
    ams, _ = sites
    await produce(ams, [b"hello"])
    with appends_of(ams, is_open=False):
        folding, stored_count = asyncio.ensure_future(ams.fold()), ams.count(SNAPSHOTS)
        await some_turns()
        assert (await ams.partition.snapshot(), ams.count(SNAPSHOTS)) == (0, stored_count)
        folding.cancel()
        await asyncio.wait([folding])

    assert await ams.partition.snapshot() > 0
    assert len(await ams.reasons()) == 1


async def test_a_delay_is_blamed_on_letters_only_during_a_flood(sites, monkeypatch):
    ams, _ = sites
    recent = ams.manager.context.recent_letters
    late = Problem("state", ProblemKind.STATE_TOO_OLD, Severity.DEGRADED, "old", "check Kafka")
    for count, is_blamed in ((10, False), (1_000, True)):
        await produce(ams, [b"hello"] * count)
        await ams.settle()
        assert ("dwcp deadletter list" in recent.explained(late, "ams").remedy) == is_blamed
    assert recent.explained(late, "iad") == late

    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + 61)
    monkeypatch.setattr(recent_letters, "time", clock)
    assert recent.explained(late, "ams") == late


async def most_in_one_turn(work, done_count):
    task, most = asyncio.ensure_future(work), 0
    while not task.done():
        before = done_count()
        await asyncio.sleep(0)
        most = max(most, done_count() - before)
    await task
    return most


@pytest.mark.parametrize("is_recovery", [False, True])
async def test_all_partitions_together_replay_one_portion_in_a_turn(monkeypatch, is_recovery):
    region = await MemoryRegion("ams", new_cluster(4)).restart()
    for name in map("vm-{}".format, range(16 * PORTION_RECORDS)):
        region.cluster.append(STATE, partition_of(name, 4), NewRecord(None, event(put(name))))
    applied, apply = [], runs.RunApplier._advance

    def advance(self, topic, records):
        applied.extend(records)
        apply(self, topic, records)

    monkeypatch.setattr(runs.RunApplier, "_advance", advance)
    monkeypatch.setattr(time_slices, "time", SimpleNamespace(monotonic=lambda: len(applied)))
    if is_recovery:
        region.replace_node()
    manager = region.manager
    steps = [
        manager.recover(n) if is_recovery else manager.apply(STATE, n, region.stored(STATE, n)[-1:])
        for n in range(4)
    ]

    most = await most_in_one_turn(asyncio.gather(*steps), lambda: len(applied))

    assert len(applied) >= 16 * PORTION_RECORDS
    assert most <= 2 * PORTION_RECORDS


async def test_a_run_of_slow_records_ends_with_its_time(sites, monkeypatch):
    ams, _ = sites
    await produce(ams, [GOOD] * COUNT)
    clock = SimpleNamespace(monotonic=lambda: ams.partition.state.vector["ams"] / 100)
    for module in (runs, time_slices):
        monkeypatch.setattr(module, "time", clock)

    assert await most_in_one_turn(ams.fold(), clock.monotonic) < 2 * time_slices.SLICE_MAX_S
