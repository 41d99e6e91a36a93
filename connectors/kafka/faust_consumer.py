"""Faust's consumer for nodes and users' apps: it drops no record, and its commits keep up.

Faust commits only runs of consecutive offsets, and lists every offset of a gap. On transactional
and compacted topics it falls behind without bound. Here `Progress` decides what to commit.

That needs every fetched record to reach its agents. Around a rebalance Faust drops some, and does
not always fetch them again. So an agent's partition is fetched only between the end of recovery
(`perform_seek`, then `resume_flow`) and the start of the next rebalance.

The private names are those of aiokafka and faust-streaming. Both are pinned, and
`tests/unit/test_private_names.py` fails when one moves.
"""

# ruff: noqa: SLF001

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from aiokafka import OffsetAndMetadata, TopicPartition, errors
from faust.transport.drivers import aiokafka as driver
from faust.types import TP
from faust.types.tuples import ack_lock

from connectors.kafka import clients
from connectors.kafka.consumer.progress import Progress
from connectors.kafka.overrides import using

log = logging.getLogger("faust")  # where an app reports its recovery

COMMIT_S: Final = 5.0  # aiokafka retries for as long as a topic is missing

_CLIENTS: Final = SimpleNamespace(AIOKafkaConsumer=clients.Consumer)
_Thread: Final = driver.AIOKafkaConsumerThread

Epoch = tuple[int, int]
"""Changes when a rebalance starts, and again when it assigns partitions."""


class Fetched(NamedTuple):
    """The result of a fetch; `positions` are those after it, also of partitions without records."""

    epoch: Epoch
    progress: Mapping[TP, Progress]
    records: Mapping[Any, list[Any]]  # as the consumer's `scheduler` takes them
    positions: Mapping[TP, int]
    end_offsets: Mapping[TP, int]


@dataclass(frozen=True)
class _Fetchable:
    """Stands for a set of partitions. A fetch can outlast a rebalance, so a copy would not do."""

    contains: Callable[[TP], bool]

    def __contains__(self, tp: TP) -> bool:
        return self.contains(tp)


def _remove_timeouts(recovery: Any) -> None:
    """Let Faust's recovery wait for Kafka until the next rebalance, or until the app stops.

    Faust takes a step that outlasts `broker_request_timeout` for the app's stop. It then ends
    recovery for good, without an error, and no agent gets another record. The steps that ask for a
    table's offsets time out by themselves too, which would end the app.
    """
    wait = recovery._wait

    async def wait_without_timeout(step: Any, timeout: object = None) -> None:
        del timeout
        await wait(step)

    recovery._wait = wait_without_timeout
    recovery._build_highwaters = _patient(recovery._build_highwaters)
    recovery._build_offsets = _patient(recovery._build_offsets)
    recovery._seek_offsets = _patient(recovery._seek_offsets)


def _patient(step: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    async def repeat_after_timeouts(*arguments: Any) -> None:
        while True:
            try:
                return await step(*arguments)
            except (TimeoutError, errors.KafkaTimeoutError):
                log.warning("The recovery of tables waits for Kafka")

    return repeat_after_timeouts


class ConsumerThread(_Thread):  # type: ignore[misc,valid-type] # faust is untyped
    """Runs our consumer. Fetch, seek and commit by `call_thread`."""

    _create_worker_consumer = using(_Thread._create_worker_consumer, aiokafka=_CLIENTS)
    _create_client_consumer = using(_Thread._create_client_consumer, aiokafka=_CLIENTS)

    def verify_event_path(self, now: float, tp: TP) -> None:
        """Log slow processing, unless the partition's offset is being reset.

        aiokafka asserts that it has a position, and another thread may reset that at any time.
        """
        with contextlib.suppress(AssertionError):
            super().verify_event_path(now, tp)

    def _create_consumer(self, loop: Any) -> Any:
        consumer = super()._create_consumer(loop)
        consumer._isolation_level = "read_committed"  # Faust has no setting
        consumer._client.stay_with(self.transport.identity)
        return consumer

    async def on_thread_stop(self) -> None:
        """During an outage aiokafka's `stop` is cancelled, and the app would wait for it."""
        with contextlib.suppress(asyncio.CancelledError):
            await super().on_thread_stop()

    async def fetch(self, timeout_s: float) -> Fetched:
        """Take the records that have arrived, or wait for some."""
        client, owner = self._ensure_consumer(), self.consumer
        fetchable = _Fetchable(owner.is_fetchable)
        records = await self._fetch_records(client, fetchable, timeout_s, client._max_poll_records)
        end_offsets = {tp: self.highwater(tp) for tp in records}
        progress, positions = owner.open_partitions, {}
        if progress and (assignment := client._subscription.subscription.assignment):
            positions = {tp: at.offset for tp, at in assignment.all_consumed_offsets().items()}
        return Fetched(owner.epoch, progress, records, positions, end_offsets)

    async def seek_to_commits(self) -> dict[TP, Progress]:
        """Move the agents' partitions to the group's offsets."""
        client, owner = self._ensure_consumer(), self.consumer
        tps = [tp for tp in client.assignment() if not owner._is_changelog_tp(tp)]
        epoch = owner.epoch
        commits = await client._coordinator.fetch_committed_offsets(tps)
        if epoch != owner.epoch:
            return {}
        return {TP(*tp): Progress(self.seek_to_commit(tp, commits.get(tp))) for tp in tps}

    def seek_to_commit(self, tp: TP, commit: OffsetAndMetadata | None) -> int | None:
        """Return the offset that counts as committed. Without one, aiokafka has chosen a start."""
        if commit is None:
            return None
        self.seek(tp, commit.offset)
        return int(commit.offset)

    async def store_commits(self, commits: Mapping[TP, OffsetAndMetadata]) -> bool:
        """Return False if the next commit, or the partition's next owner, has to make up for it."""
        self.tp_last_committed_at.update(dict.fromkeys(commits, time.monotonic()))
        try:
            async with asyncio.timeout(COMMIT_S):
                await self._ensure_consumer().commit(
                    {TopicPartition(*tp): commit for tp, commit in commits.items()}
                )
        except (TimeoutError, errors.CommitFailedError, errors.IllegalStateError) as error:
            self.log.info("Offsets were not committed: %r", error)
            return False
        return True


class Consumer(driver.Consumer):  # type: ignore[misc] # faust is untyped
    """Faust's consumer, with a thread of the class `Thread`."""

    Thread = ConsumerThread

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._progress: dict[TP, Progress] = {}
        self._committing = self._progress
        self._sought_in: Epoch | None = None
        self._opened_in: Epoch | None = None
        _remove_timeouts(self.app.tables.recovery)

    def _new_consumer_thread(self) -> Any:
        return self.Thread(self, loop=self.loop, beacon=self.beacon)

    @property
    def epoch(self) -> Epoch:
        """The consumer's thread sets both numbers, before it tells the app."""
        return self.app.rebalancing_count, self.app.consumer_generation_id

    @property
    def open_partitions(self) -> Mapping[TP, Progress]:
        """The partitions that agents read now: none during a rebalance."""
        return self._progress if self._opened_in == self.epoch else {}

    def is_fetchable(self, tp: TP) -> bool:
        """Tell whether records of a partition can be delivered now."""
        return bool(
            self.flow_active
            and tp in self._active_partitions
            and (tp in self.open_partitions or self._is_changelog_tp(tp))
        )

    async def on_partitions_revoked(self, revoked: set[TP]) -> None:
        """Keep the acknowledgements, which Faust forgets before its last commit."""
        self._collect_acks()
        await super().on_partitions_revoked(revoked)
        self.close_partitions()

    async def on_partitions_assigned(self, assigned: set[TP], generation_id: int = 0) -> None:
        """Undo what the previous recovery has resumed, if it ended during this rebalance."""
        self.stop_flow()
        self.close_partitions()
        await super().on_partitions_assigned(assigned, generation_id)

    def close_partitions(self) -> None:
        """Deliver nothing to agents, and commit nothing, until the next recovery ends."""
        self._sought_in = self._opened_in = None
        self._progress = {}

    async def perform_seek(self) -> None:
        """Start again from the group's offsets."""
        epoch = self.epoch
        self.close_partitions()
        progress = await self._thread.call_thread(self._thread.seek_to_commits)
        if epoch == self.epoch:
            self._progress, self._sought_in = progress, epoch

    def resume_flow(self) -> None:
        """Faust calls this after it has emptied the agents' queues."""
        self._opened_in = self._sought_in
        super().resume_flow()

    def getmany(self, timeout: float) -> Any:
        """Yield the partition and message of each record of one fetch."""
        return super().getmany(timeout) if self.app.client_only else self._deliver(timeout)

    async def fetch(self, timeout_s: float) -> Fetched:
        """Fetch in the consumer's thread."""
        fetched: Fetched = await self._thread.call_thread(self._thread.fetch, timeout_s)
        for tp, end_offset in fetched.end_offsets.items():
            self.app.monitor.track_tp_end_offset(tp, end_offset)
        return fetched

    async def _deliver(self, timeout_s: float) -> AsyncIterator[tuple[TP, Any]]:
        if not self.flow_active:
            await self.wait(self.can_resume_flow)
        epoch, progress, records, positions, _ = await self.fetch(timeout_s)
        self._collect_acks()
        for tp, record in self.scheduler.iterate(records):
            if not self.flow_active:
                await self.wait(self.can_resume_flow)
            if self.should_stop or epoch != self.epoch:
                return
            if progress is self._progress and tp in progress:
                needs_ack = self.app.topics.acks_enabled_for(tp.topic)
                progress[tp].deliver(record.offset, needs_ack=needs_ack)
            elif not self._is_changelog_tp(tp):
                continue
            # By this offset Faust would list gaps, and drop the records of a log that has shrunk.
            self._read_offset.pop(tp, None)
            yield tp, self._to_message(tp, record)
        if progress is self.open_partitions:
            for tp in progress.keys() & positions.keys():
                progress[tp].position = positions[tp]

    def ack(self, message: Any) -> bool:
        """Without its C extension, Faust acknowledges the events that it skips in a rebalance."""
        is_current = message.generation_id == self.app.consumer_generation_id and self.flow_active
        return bool((message.tracked or is_current) and super().ack(message))

    def note_acknowledged(self, tp: TP, offsets: list[int]) -> None:
        """Let the offsets of events that Faust has acknowledged be committed."""
        self._progress[tp].acknowledge(offsets)

    def _collect_acks(self) -> None:
        """Faust's C extension does not call `ack`, but appends to these lists."""
        with ack_lock:
            for tp in self._acked.keys() & self._progress.keys():
                self.note_acknowledged(tp, self._acked[tp])
            self._acked.clear()
            self._acked_index.clear()

    def _filter_tps_with_pending_acks(self, topics: Any = None) -> Iterator[TP]:
        for tp in self._progress:
            is_wanted = topics is None or tp in topics or tp.topic in topics
            if is_wanted and self.app.topics.acks_enabled_for(tp.topic):
                yield tp

    def _filter_committable_offsets(self, tps: Iterable[TP]) -> dict[TP, int]:
        self._collect_acks()
        self._committing = self._progress
        return {tp: offset for tp in tps if (offset := self._progress[tp].to_commit()) is not None}

    async def _commit_offsets(self, offsets: Mapping[TP, int], **options: Any) -> bool:
        progress = self._committing
        is_committed: bool = await super()._commit_offsets(offsets, **options)
        self._committed_offset.clear()  # Faust would ignore acknowledgements below them
        if is_committed:
            for tp in offsets.keys() & progress.keys():
                progress[tp].committed = offsets[tp]
        return is_committed

    async def _commit(self, offsets: Mapping[TP, int]) -> bool:
        if self._committing is not self._progress:  # a rebalance came while the producer flushed
            return False
        commits = {tp: self.commit_of(tp, offset) for tp, offset in offsets.items()}
        return bool(await self._thread.call_thread(self._thread.store_commits, commits))

    def commit_of(self, _tp: TP, offset: int) -> OffsetAndMetadata:
        """Return what is stored for an offset."""
        return OffsetAndMetadata(offset, "")
