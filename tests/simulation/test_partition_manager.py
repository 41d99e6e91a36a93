"""The partition manager over a log in memory: assign, revoke, lose, recover, hand over."""

import asyncio
import weakref
from collections.abc import AsyncIterator
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from connectors.log import NewRecord, RecordRange, TopicSpec
from connectors.memory import MemoryCluster
from dwcp.node.modules.state import StateModule
from schemas.errors import LogUnavailableError, PartitionNotHeldError
from schemas.log_trouble import LogTruncatedError
from streams import topics
from streams.state.partitions.owning import manager as managers
from streams.state.partitions.owning.manager import writer_name
from tests.harness.events import APPENDED_MS, event, put
from tests.harness.memory_region import (
    AssignedRegion,
    new_cluster,
)
from tests.harness.waiting import until

WAIT_S = 10.0


@pytest.fixture
def cluster() -> MemoryCluster:
    return new_cluster()


@pytest.fixture
async def site(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[AssignedRegion]:
    monkeypatch.setattr(managers, "RETRY_S", 0.02)
    made = AssignedRegion("ams", cluster)
    yield made
    await made.manager.close()
    assert made.failures == []


async def until_holds(site: AssignedRegion, *partitions: int) -> None:
    await until(lambda: site.manager.announced == set(partitions), WAIT_S, f"to hold {partitions}")


def incoming(partition: int, offset: int) -> RecordRange:
    record = NewRecord(None, event(put("e")), record_time_ms=APPENDED_MS)
    cluster = MemoryCluster(lambda: APPENDED_MS)
    cluster.create(TopicSpec("x", 1))
    cluster.append("x", 0, record)
    (found,) = cluster.read("x", 0, 0, 1).records
    return RecordRange(partition, offset, offset + 1, [found._replace(offset=offset)])


async def test_what_the_group_gives_is_held_in_one_move_and_given_up_in_one(
    site: AssignedRegion,
) -> None:
    site.manager.assign({0, 1, 3})
    await until_holds(site, 0, 1, 3)
    site.manager.assign({1, 2})
    await until_holds(site, 1, 2)

    assert site.moves == [[0, 1, 3], [1], [1, 2]]
    assert site.manager.is_settled


async def test_what_was_restored_is_held_when_the_rest_of_its_move_goes_elsewhere(
    site: AssignedRegion, monkeypatch: pytest.MonkeyPatch
) -> None:
    recover, gate = site.manager.recover, asyncio.Event()

    async def wait_for_three(partition: int) -> None:
        if partition == 3:
            await gate.wait()
        await recover(partition)

    monkeypatch.setattr(site.manager, "recover", wait_for_three)
    site.manager.assign({0, 3})
    await until(lambda: site.manager.active.keys() == {0}, WAIT_S, "one of two to be restored")
    assert site.moves == []
    site.manager.assign({0})
    assert site.moves == [[0]]
    gate.set()
    await until(lambda: 3 not in site.manager.active, WAIT_S, "the other to be given up")


async def test_a_rebalance_that_moves_nothing_tells_nobody(site: AssignedRegion) -> None:
    site.manager.assign({0, 1})
    await until_holds(site, 0, 1)
    site.manager.assign({0, 1})

    assert site.moves == [[0, 1]]


async def test_a_fenced_partition_is_dropped_at_once_and_taken_back(
    site: AssignedRegion, cluster: MemoryCluster
) -> None:
    site.manager.assign({0, 1})
    await until_holds(site, 0, 1)
    offset = cluster.append(topics.STATE, 1, NewRecord(None, event(put("e"))))
    await site.manager.apply(
        topics.STATE, 1, cluster.read(topics.STATE, 1, offset, offset + 1).records
    )
    cluster.fence(writer_name("ams", 1))
    with pytest.raises(Exception, match="another node took over"):
        await site.manager.get(1).snapshot()
    with pytest.raises(PartitionNotHeldError):
        await site.manager.get(1).replicas.append("iad", incoming(1, 0))
    await until(lambda: len(site.moves) == 3, WAIT_S, "to have it back")

    assert site.moves == [[0, 1], [0], [0, 1]]
    assert await site.manager.get(1).replicas.append("iad", incoming(1, 0)) == 1


async def test_the_trouble_of_a_partition_leaves_with_it(site):
    site.manager.assign({0, 1})
    await until_holds(site, 0, 1)
    site.manager.report_trouble(1, LogUnavailableError("no coordinator"))

    site.manager.assign({0})

    assert site.manager.troubles == {}


async def test_a_partition_in_trouble_keeps_nobody_waiting_and_is_tried_again(
    site: AssignedRegion, monkeypatch: pytest.MonkeyPatch
) -> None:
    recover, is_broken = site.manager.recover, True

    async def fail_for_two(partition: int) -> None:
        if partition == 2 and is_broken:
            raise LogUnavailableError("no coordinator")
        await recover(partition)

    monkeypatch.setattr(site.manager, "recover", fail_for_two)
    site.manager.assign({0, 2})
    await until_holds(site, 0)
    assert site.manager.is_settled
    assert str(site.manager.troubles[2]) == "no coordinator"
    is_broken = False
    await until_holds(site, 0, 2)

    assert site.manager.troubles == {}


async def test_what_is_left_out_during_a_recovery_is_applied_by_it(
    site: AssignedRegion, cluster: MemoryCluster
) -> None:
    record = NewRecord(None, event(put("e")))
    offset = cluster.append(topics.STATE, 0, record)
    (found,) = cluster.read(topics.STATE, 0, offset, offset + 1).records
    await site.manager.apply(topics.STATE, 0, [found])
    assert site.manager.view.store.partitions == {}
    site.manager.assign({0})
    await until_holds(site, 0)

    assert site.manager.view.store.partitions[0].vector == {"ams": offset + 1}


async def test_a_partition_is_taken_though_records_come_all_the_time(
    site: AssignedRegion, cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Faster than the log is read: each look at it finds a record that the consumer left out."""
    log, written = site.manager.context.log, 0
    starts = log.start_offsets

    async def write_and_look(topic, partitions=None) -> dict[int, int]:
        nonlocal written
        if topic == topics.STATE and 0 not in site.manager.active:
            written += 1
            offset = cluster.append(topics.STATE, 0, NewRecord(None, event(put("e"))))
            (found,) = cluster.read(topics.STATE, 0, offset, offset + 1).records
            await site.manager.apply(topics.STATE, 0, [found])
        return await starts(topic, partitions)

    monkeypatch.setattr(log, "start_offsets", write_and_look)
    site.manager.assign({0})
    await until_holds(site, 0)

    assert site.manager.view.store.partitions[0].vector == {"ams": 1 + written}  # and the switch


async def test_a_hole_behind_a_rebalance_is_filled_from_the_log(
    site: AssignedRegion, cluster: MemoryCluster
) -> None:
    """Another node folded and committed meanwhile: the consumer goes on behind it."""
    site.manager.assign({0})
    await until_holds(site, 0)
    for name in ("e", "f", "g"):
        cluster.append(topics.STATE, 0, NewRecord(None, event(put(name))))
    site.manager.assign({0})
    (last,) = cluster.read(topics.STATE, 0, 2, 3).records
    await site.manager.apply(topics.STATE, 0, [last])

    state = site.manager.view.store.partitions[0]
    assert state.vector == {"ams": 3}


async def test_handing_over_leaves_a_snapshot_and_carries_nothing_any_more(
    site: AssignedRegion, cluster: MemoryCluster
) -> None:
    site.manager.assign({0, 1})
    await until_holds(site, 0, 1)
    await site.manager.get(1).replicas.append("iad", incoming(1, 0))
    (record,) = cluster.read(topics.REPLICA, 1, 0, 1).records
    await site.manager.apply(topics.REPLICA, 1, [record])
    await site.manager.hand_over()
    assert site.moves[-1] == []
    assert 1 in site.manager.view.store.partitions  # readers are served to the end
    await site.manager.close()

    successor = AssignedRegion("ams", cluster)
    successor.manager.assign({1})
    await until_holds(successor, 1)
    assert successor.manager.recovery_costs[1]["records_replayed"] == 0
    assert successor.manager.cursors("iad") == {1: 1}
    await successor.manager.close()


async def test_an_error_of_ours_ends_the_node(
    site: AssignedRegion, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def crash(_: int) -> None:
        raise AssertionError("a bug")

    monkeypatch.setattr(site.manager, "recover", crash)
    site.manager.assign({0})
    await until(lambda: len(site.failures) == 1, WAIT_S, "the failure")
    assert str(site.failures.pop()) == "a bug"
    await asyncio.sleep(0)


async def test_a_partition_task_that_ends_by_a_cancellation_of_nobody_fails_the_node(
    cluster: MemoryCluster,
) -> None:
    """As when a library lets one out: else the partition would be nobody's, without a word."""
    site = AssignedRegion("ams", cluster)

    async def let_out(_partition: int) -> None:
        raise asyncio.CancelledError

    site.manager.recover = let_out  # type: ignore[method-assign, assignment]
    site.manager.assign({1})
    await until(lambda: bool(site.failures), WAIT_S, "the node to be told")
    await site.manager.close()

    assert "was cancelled" in str(site.failures[0])


def is_ready(site: AssignedRegion) -> bool:
    return StateModule.is_ready.fget(SimpleNamespace(partitions=site.manager))


@pytest.mark.parametrize("working", [set(), {0}])
async def test_a_node_is_ready_once_each_partition_was_recovered_or_needs_an_operator(
    site: AssignedRegion, monkeypatch: pytest.MonkeyPatch, working: set[int]
) -> None:
    manager = site.manager
    manager.assign(working)
    await until_holds(site, *working)
    outage = LogUnavailableError("no coordinator")
    stopped = LogTruncatedError(topics.STATE, 1, 9, 5)

    async def fail_with(error: Exception) -> None:
        monkeypatch.setattr(manager, "recover", AsyncMock(side_effect=error))
        await until(lambda: manager.troubles.get(1) is error, 2 * WAIT_S, "the trouble")

    manager.assign({*working, 1})
    for error in (outage, stopped, outage):
        await fail_with(error)
        assert is_ready(site) is (error is stopped)

    del manager.recover
    await until_holds(site, *working, 1)
    assert is_ready(site)

    manager._on_lost(1, LogUnavailableError("a write failed"))
    await fail_with(outage)
    assert is_ready(site)


async def test_a_node_keeps_serving_while_it_takes_over_partitions(site):
    def is_serving():
        module = SimpleNamespace(partitions=site.manager, is_ready=is_ready(site))
        return StateModule.is_serving.fget(module)

    site.manager.assign(set())
    site.manager.assign({0})
    assert not is_serving()
    await until_holds(site, 0)

    site.manager.assign({0, 1})
    assert (is_ready(site), is_serving()) == (False, True)


@pytest.mark.parametrize("step", ["SnapshotStore.load", "Amender.load", "Amender.write_soon"])
async def test_a_revoked_recovery_ends_and_leaves_its_place_to_others(site, monkeypatch, step):
    async def hang(*_):
        await asyncio.Event().wait()

    with monkeypatch.context() as patched:
        patched.setattr(f"streams.state.partitions.owning.partition.{step}", hang)
        site.manager.assign({0, 1})
        await asyncio.sleep(1)
    site.manager.assign({2})
    site.manager.assign({1, 2})

    await until_holds(site, 1, 2)
    assert site.manager.troubles == {}


async def test_retried_writes_share_their_questions_about_the_log(site, monkeypatch):
    site.manager.assign({0})
    await until_holds(site, 0)
    log = site.manager.context.log
    monkeypatch.setattr(log, "partition_offsets", AsyncMock(wraps=log.partition_offsets))

    await asyncio.gather(*(site.manager.get(0).settle(with_amendments=False) for _ in range(100)))

    assert log.partition_offsets.await_count == 1


async def test_a_crowd_catches_up_in_a_few_turns_of_the_event_loop(site, cluster):
    site.manager.assign({2})
    await until_holds(site, 2)
    offset = cluster.append(topics.STATE, 2, NewRecord(None, event(put("e"))))
    partition, loop = site.manager.get(2), asyncio.get_running_loop()
    steps_before = loop.steps

    await asyncio.gather(*(partition.catch_up(offset + 1) for _ in range(500)))

    assert partition.has_applied(offset)
    assert loop.steps - steps_before < 50


async def test_a_revoked_partition_is_freed_although_it_was_frozen(site, cluster):
    cluster.append(topics.STATE, 2, NewRecord(None, event(put("e"))))
    site.manager.assign({2})
    await until_holds(site, 2)
    state = weakref.ref(site.manager.get(2).state)

    site.manager.assign(())

    await until(lambda: state() is None, WAIT_S, "its memory")
