"""The Faust agents and timers of state, each a thin shell.

===================  =========================  ==========================================
agent                reads                      does
===================  =========================  ==========================================
`apply_deltas`       `dwcp.state`               applies our own region's changes
`merge`              `dwcp.replica.state`       applies the other regions' changes
`take_snapshots`     a timer                    writes what changed to `dwcp.snapshots`
`mark_time`          a timer                    appends time marks, and drops old tombstones
`expire`             a timer                    hides entities whose lifetime has run out
`watch_logs`         a timer                    stops partitions whose logs are not what they were
===================  =========================  ==========================================

The two agents run the same code, and both merge changes into the entities' CRDTs. Neither decodes
the deltas of a link: `ReplicaWriter` has done that before it appends to `dwcp.replica.state`.

Faust's consumer group assigns the partitions, but DWCP fetches them itself. An agent's event is
therefore a whole fetch of its topic, not one record: see `streams.worker.batch_delivery`.
"""

from functools import partial
from typing import Any, Final, NamedTuple

import structlog

from connectors.retries import Retries
from connectors.supervisor import Fail, supervised, vital
from schemas.errors import LogError, WriterFencedError
from streams import topics
from streams.state.partitions.owning.handover import Handover
from streams.state.partitions.owning.maintenance import EXPIRY_S, MARK_MS, Maintenance
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.round_applier import RoundApplier

log = structlog.get_logger(__name__)

WATCH_S: Final = 5.0  # between looks whether the logs are what they were


class SnapshotTimes(NamedTuple):
    """The least time between snapshots, and how long one not worth its bytes may be put off."""

    interval_s: float
    max_delay_s: float


def add_agents(app: Any, manager: PartitionManager, snapshots: SnapshotTimes, fail: Fail) -> None:
    """Add them to a Faust app that is not started; `fail` is told of errors that end the node."""
    manager.view.progress.hurry = app.transport.pace.hurry
    manager.view.progress.expect_replicas = app.transport.pace.expect_replicas
    _add_appliers(app, manager, fail)
    _add_timers(app, manager, snapshots)


def follow_group(app: Any, handover: Handover, fail: Fail) -> None:
    """Tell the partitions of each rebalance of a Faust app that is not started."""

    async def on_assigned(_: Any, assigned: Any, **__: Any) -> None:
        by_topic = [
            {tp.partition for tp in assigned if tp.topic == topic} for topic in topics.APPLIED
        ]
        with vital(fail):
            assert by_topic[0] == by_topic[1], f"topics shared out differently: {by_topic}"
            steps = app.transport.assignor.steps
            confirm = app.consumer.confirm_membership
            handover.follow(app.consumer_generation_id, by_topic[0], steps, confirm)

    app.on_partitions_assigned.connect(on_assigned)


def _add_appliers(app: Any, manager: PartitionManager, fail: Fail) -> None:
    def channel(name: str) -> Any:
        return app.topic(
            name, key_type=bytes, value_type=bytes, key_serializer="raw", value_serializer="raw"
        )

    async def apply_deltas(stream: Any) -> None:
        """Apply the changes that were written in this region to its entities."""
        await _apply_all(stream, manager, fail)

    async def merge(stream: Any) -> None:
        """Apply the changes that have arrived from other regions to this region's entities."""
        await _apply_all(stream, manager, fail)

    app.agent(channel(topics.STATE), name="apply_deltas")(apply_deltas)
    app.agent(channel(topics.REPLICA), name="merge")(merge)


async def _apply_all(stream: Any, manager: PartitionManager, fail: Fail) -> None:
    applier = RoundApplier(manager, fail)
    try:
        async for round_ in stream:
            await applier.apply(round_)
    finally:
        await applier.close()


def _add_timers(app: Any, manager: PartitionManager, snapshots: SnapshotTimes) -> None:
    maintenance = Maintenance(manager)
    # A fenced partition is given up, so no later tick uses its writer.
    retries = partial(Retries, on=(LogError, WriterFencedError))
    snapshot_retries = retries("snapshot.failed")
    mark_retries = retries("time.unmarked")

    async def take_snapshot(number: int) -> None:
        if (partition := manager.to_snapshot.get(number)) is None:
            return
        try:
            await partition.snapshot(snapshots.max_delay_s)
        except LogError as error:
            if partition is manager.active.get(number):
                raise
            # It is lost, which its own status shows, or has another owner.
            log.warning("snapshot.failed", partition=number, error=str(error))

    async def take_snapshots() -> None:
        await snapshot_retries.attempt_each("partition", [*manager.active], take_snapshot)

    async def watch_logs() -> None:
        await retries("logs.unknown").repeat(maintenance.watch_logs, WATCH_S, waits_first=True)

    async def mark_time() -> None:
        with mark_retries.attempt():
            maintenance.collect_garbage()
            await maintenance.mark_time()

    async def expire() -> None:
        try:
            await retries("time.unmarked").repeat(maintenance.expire, EXPIRY_S, waits_first=True)
        finally:
            await maintenance.close()

    app.task(supervised(expire))
    app.task(supervised(watch_logs))
    app.timer(interval=MARK_MS / 1_000)(supervised(mark_time))
    app.timer(interval=snapshots.interval_s)(supervised(take_snapshots))
