"""The Faust agents and timers of state, each a thin shell.

===================  =========================  ==========================================
agent                reads                      does
===================  =========================  ==========================================
`apply_deltas`       `dwcp.state`               folds our own region's changes
`merge`              `dwcp.replica.state`       folds the other regions' changes
`take_snapshots`     a timer                    writes what changed to `dwcp.snapshots`
`watch_logs`         a timer                    stops partitions whose logs are not what they were
===================  =========================  ==========================================

Which partitions are folded here, the consumer group says: `streams.state.io.ownership`.
"""

import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final, NamedTuple

import structlog

from connectors.log import LogRecord, plain_headers
from schemas.errors import LogError
from streams import topics
from streams.state.io.folding import MARK_MS
from streams.state.io.ownership import PartitionOwnership
from streams.state.io.replica import Replica
from transport.aio.time_slices import in_time_slices

log = structlog.get_logger(__name__)

WATCH_S: Final = 5.0  # between looks whether the logs are what they were


class SnapshotTimes(NamedTuple):
    """The least time between snapshots, and how long one not worth its bytes may be put off."""

    interval_s: float
    max_delay_s: float


def add_agents(
    app: Any,
    replica: Replica,
    steward: PartitionOwnership,
    snapshots: SnapshotTimes,
    fail: Callable[[BaseException], None],
) -> None:
    """Add them to a Faust app that is not started; `fail` is told of errors that end the node."""
    _follow_group(app, replica, steward, fail)
    _add_folds(app, replica, fail)
    _add_timers(app, replica, snapshots, fail)


def _follow_group(
    app: Any,
    replica: Replica,
    steward: PartitionOwnership,
    fail: Callable[[BaseException], None],
) -> None:
    async def on_revoked(_: Any, revoked: Any, **__: Any) -> None:
        replica.expect_again({tp.partition for tp in revoked})

    async def on_assigned(_: Any, assigned: Any, **__: Any) -> None:
        by_topic = [
            {tp.partition for tp in assigned if tp.topic == topic} for topic in topics.FOLDED
        ]
        with _failing(fail):
            assert by_topic[0] == by_topic[1], f"topics shared out differently: {by_topic}"
            steward.assign(by_topic[0], app.consumer.confirm_membership)

    app.on_partitions_revoked.connect(on_revoked)
    app.on_partitions_assigned.connect(on_assigned)


def _add_folds(app: Any, replica: Replica, fail: Callable[[BaseException], None]) -> None:
    def channel(name: str) -> Any:
        return app.topic(
            name, key_type=bytes, value_type=bytes, key_serializer="raw", value_serializer="raw"
        )

    async def apply_deltas(stream: Any) -> None:
        await _fold_all(stream, replica.fold_state, fail)

    async def merge(stream: Any) -> None:
        await _fold_all(stream, replica.fold_replica, fail)

    app.agent(channel(topics.STATE), name="apply_deltas")(apply_deltas)
    app.agent(channel(topics.REPLICA), name="merge")(merge)


async def _fold_all(
    stream: Any,
    fold: Callable[[int, LogRecord], Awaitable[None]],
    fail: Callable[[BaseException], None],
) -> None:
    async def fold_events() -> None:
        async for event in stream.events():
            message = event.message
            record = LogRecord(
                message.offset,
                round(message.timestamp * 1_000),  # Faust divided it by 1,000
                message.key,
                message.value,
                plain_headers(message.headers),
            )
            with _failing(fail):
                await fold(message.partition, record)

    await in_time_slices(fold_events())  # Faust's streams yield before every event


@contextlib.contextmanager
def _failing(fail: Callable[[BaseException], None]) -> Iterator[None]:
    """End the node on a bug of ours; Faust would restart an agent behind the record: a hole."""
    try:
        yield
    except LogError:
        raise
    except Exception as error:
        fail(error)
        raise


def _add_timers(
    app: Any, replica: Replica, snapshots: SnapshotTimes, fail: Callable[[BaseException], None]
) -> None:
    async def take_snapshots() -> None:
        for partition in sorted(replica.held):
            try:
                with _failing(fail):
                    await replica.snapshot_partition(partition, snapshots.max_delay_s)
            except LogError as error:
                log.warning("snapshot.failed", partition=partition, error=str(error))

    async def watch_logs() -> None:
        try:
            with _failing(fail):
                await replica.watch_logs()
        except LogError as error:
            log.warning("logs.unknown", error=str(error))

    async def mark_time() -> None:
        try:
            with _failing(fail):
                replica.collect()
                await replica.mark_time()
        except LogError as error:
            log.warning("time.unmarked", error=str(error))

    app.timer(interval=MARK_MS / 1_000)(mark_time)
    app.timer(interval=WATCH_S)(watch_logs)
    app.timer(interval=snapshots.interval_s)(take_snapshots)
