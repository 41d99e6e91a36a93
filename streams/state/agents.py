"""The Faust agents and timers of state, each a thin shell.

===================  =========================  ==========================================
agent                reads                      does
===================  =========================  ==========================================
`apply_deltas`       `dwcp.state`               applies our own region's changes
`merge`              `dwcp.replica.state`       applies the other regions' changes
`take_snapshots`     a timer                    writes what changed to `dwcp.snapshots`
`expire`             a timer                    hides entities whose lifetime has run out
`watch_logs`         a timer                    stops partitions whose logs are not what they were
===================  =========================  ==========================================
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import structlog

from schemas.errors import LogError
from streams import topics
from streams.state.partitions.maintenance import EXPIRY_S, MARK_MS, Maintenance
from streams.state.partitions.manager import PartitionManager
from transport.aio.time_slices import in_time_slices

log = structlog.get_logger(__name__)

WATCH_S: Final = 5.0  # between looks whether the logs are what they were

Fail = Callable[[BaseException], None]


class SnapshotTimes(NamedTuple):
    """The least time between snapshots, and how long one not worth its bytes may be put off."""

    interval_s: float
    max_delay_s: float


def add_agents(app: Any, manager: PartitionManager, snapshots: SnapshotTimes, fail: Fail) -> None:
    """Add them to a Faust app that is not started; `fail` is told of errors that end the node."""
    manager.view.progress.hurry = app.transport.pace.hurry
    _follow_group(app, manager, fail)
    _add_appliers(app, manager, fail)
    _add_timers(app, manager, snapshots, fail)


def _follow_group(app: Any, manager: PartitionManager, fail: Fail) -> None:
    async def on_revoked(_: Any, revoked: Any, **__: Any) -> None:
        manager.expect_gaps({tp.partition for tp in revoked})

    async def on_assigned(_: Any, assigned: Any, **__: Any) -> None:
        by_topic = [
            {tp.partition for tp in assigned if tp.topic == topic} for topic in topics.APPLIED
        ]
        with _failing(fail):
            assert by_topic[0] == by_topic[1], f"topics shared out differently: {by_topic}"
            manager.assign(by_topic[0], app.consumer.confirm_membership)

    app.on_partitions_revoked.connect(on_revoked)
    app.on_partitions_assigned.connect(on_assigned)


def _add_appliers(app: Any, manager: PartitionManager, fail: Fail) -> None:
    def channel(name: str) -> Any:
        return app.topic(
            name, key_type=bytes, value_type=bytes, key_serializer="raw", value_serializer="raw"
        )

    async def apply_deltas(stream: Any) -> None:
        await _apply_all(stream, topics.STATE, manager, fail)

    async def merge(stream: Any) -> None:
        await _apply_all(stream, topics.REPLICA, manager, fail)

    app.agent(channel(topics.STATE), name="apply_deltas")(apply_deltas)
    app.agent(channel(topics.REPLICA), name="merge")(merge)


async def _apply_all(stream: Any, topic: str, manager: PartitionManager, fail: Fail) -> None:
    async def apply_events() -> None:
        async for delivery in stream:
            partition = delivery.fetched.partition
            with _failing(fail):
                gap_from = delivery.gap_from
                for records in delivery.portions():
                    await manager.apply(topic, partition, records, delivery.fetched_s, gap_from)
                    gap_from = records[-1].offset + 1
                    await asyncio.sleep(0)

    await in_time_slices(apply_events())


@contextlib.contextmanager
def _failing(fail: Fail) -> Iterator[None]:
    """End the node on a bug of ours; Faust would restart an agent behind the record: a hole."""
    try:
        yield
    except LogError:
        raise
    except Exception as error:
        fail(error)
        raise


@contextlib.contextmanager
def _retried_later(fail: Fail, event: str, **fields: int) -> Iterator[None]:
    try:
        with _failing(fail):
            yield
    except LogError as error:
        log.warning(event, **fields, error=str(error))


def _add_timers(app: Any, manager: PartitionManager, snapshots: SnapshotTimes, fail: Fail) -> None:
    maintenance = Maintenance(manager)

    async def take_snapshots() -> None:
        for number, partition in manager.active.items():
            with _retried_later(fail, "snapshot.failed", partition=number):
                await partition.snapshot(snapshots.max_delay_s)

    async def watch_logs() -> None:
        with _retried_later(fail, "logs.unknown"):
            await maintenance.watch_logs()

    async def mark_time() -> None:
        with _retried_later(fail, "time.unmarked"):
            maintenance.collect_garbage()
            await maintenance.mark_time()

    async def expire() -> None:
        while True:  # Faust would log each late tick of so quick a timer
            await asyncio.sleep(EXPIRY_S)
            with _retried_later(fail, "time.unmarked"):
                await maintenance.expire()

    app.task(expire)
    app.timer(interval=MARK_MS / 1_000)(mark_time)
    app.timer(interval=WATCH_S)(watch_logs)
    app.timer(interval=snapshots.interval_s)(take_snapshots)
