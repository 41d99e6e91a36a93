"""The consumer of a user's app, which follows topics that are created, deleted or recreated.

aiokafka fetches by name, and would go on in a new topic at the old one's offset. So topic ids are
checked between each fetch and its delivery. Any change starts a rebalance, which discards what was
fetched and reads the group's offsets again.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping
from itertools import chain
from typing import Any, Final, TypeVar

from aiokafka import OffsetAndMetadata
from aiokafka.consumer.fetcher import OffsetResetStrategy
from faust import Service
from faust.types import TP

from connectors.cluster_identity import IDENTITY
from connectors.kafka import faust_consumer
from connectors.kafka.cluster import Cluster
from connectors.kafka.consumer.offsets import partition_offsets
from connectors.kafka.consumer.topic_identity import TopicIdentity, count_partitions, identify
from connectors.kafka.errors import mapped
from connectors.kafka.faust_consumer import Epoch, Fetched
from connectors.kafka.faust_transport import client_settings
from connectors.topic_ids import NO_TOPIC_ID
from dwcp.faust.tables import drop_copies, entity_tables
from schemas.errors import LogError
from streams.topics import MERGED

CHECK_S: Final = 2.0
POLL_S: Final = 0.1
DRAIN_S: Final = 20.0  # at a stop; Kubernetes kills after 30 s by default
LEAVE_S: Final = 3.0  # then the group waits for the session's timeout

T = TypeVar("T")


class _Thread(faust_consumer.ConsumerThread):
    def seek_to_commit(self, tp: TP, commit: OffsetAndMetadata | None) -> int | None:
        owner = self.consumer
        if commit is not None and owner.identities[tp.topic].is_outdated(commit):
            commit = None
            owner.new_topics.add(tp.topic)
        if commit is None and tp.topic in owner.new_topics:
            fetcher = self._ensure_consumer()._fetcher  # noqa: SLF001 - the public call would wait
            fetcher.request_offset_reset([tp], OffsetResetStrategy.EARLIEST)
        return super().seek_to_commit(tp, commit)

    async def on_thread_stop(self) -> None:
        """Leave the group, but do not wait for a silent coordinator."""
        leaving = asyncio.ensure_future(super().on_thread_stop())
        await asyncio.wait({leaving}, timeout=LEAVE_S)
        if leaving.cancel():
            await self._ensure_consumer()._client.close()  # noqa: SLF001 - there is no public way
        else:
            leaving.result()

    async def rejoin(self) -> Epoch:
        """Start a rebalance with fresh metadata; return the epoch that it ends."""
        client = self._ensure_consumer()
        await client._client.force_metadata_update()  # noqa: SLF001 - there is no public way
        client._coordinator.request_rejoin()  # noqa: SLF001
        epoch: Epoch = self.consumer.epoch
        return epoch


class Consumer(faust_consumer.Consumer):
    """Delivers records only from the topics that the group's offsets belong to.

    Attributes:
        identities: Of the agents' topics, by name.
        new_topics: Read from their start, whatever `consumer_auto_offset_reset` says.
    """

    Thread = _Thread

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.identities: dict[str, TopicIdentity] = {}
        self.new_topics: set[str] = set()
        self._last_ids: dict[str, str] = {}  # also of topics that are missing now
        settings = client_settings(self.app.conf, self.transport.url)
        self._cluster = Cluster(settings | {IDENTITY: self.transport.identity})
        self._checking = asyncio.Lock()
        self._is_drain_over = False

    async def subscribe(self, topics: Iterable[str]) -> None:
        """Learn the ids before anything is fetched."""
        topics = set(topics)
        async with self._checking:
            added = topics - self.identities.keys() - self.app.tables.changelog_topics
            hidden = {name: TopicIdentity("", name, "") for name in added}
            self.identities |= hidden | await self._ask(identify, added)
        await super().subscribe(topics)

    async def partition_counts(self, topics: set[str]) -> dict[str, int]:
        """Wait for Kafka, and return the counts of the topics that exist."""
        return await self._ask(count_partitions, topics)

    def handled_offsets(self, topics: set[str]) -> dict[str, int]:
        """Return where a successor would start, in the assigned ones of one-partition topics."""
        self._collect_acks()
        return {
            tp.topic: progress.to_commit() or progress.committed or 0
            for tp, progress in self._progress.items()
            if tp.topic in topics
        }

    async def perform_seek(self) -> None:
        """Open no partition if a new `dwcp.merged` does not fit an entity table."""
        for table in entity_tables(self.app):
            counts = {name: self.topic_partitions(name) for name in table.related_topics}
            if error := table.mismatch(counts):
                await self.app.crash(error)
                return
        await super().perform_seek()

    async def fetch(self, timeout_s: float) -> Fetched:
        """If a topic has changed, the result is of a past epoch, and is not delivered."""
        fetched = await super().fetch(timeout_s)
        if fetched.progress:
            await self._check_topics()
        reads_all = self.app.conf.consumer_auto_offset_reset == "earliest"
        unread = {
            tp.partition
            for tp, progress in fetched.progress.items()
            if tp.topic == MERGED and progress.committed is None and progress.position is None
        }
        is_current = fetched.progress is self.open_partitions and not self.app.should_stop
        if unread and reads_all and is_current:
            drop_copies(self.app, unread)
        return fetched

    @Service.task  # type: ignore[untyped-decorator] # faust is untyped
    async def _watch_topics(self) -> None:
        """Nothing is fetched while an agent's queue is full."""
        while not self.should_stop and not self.app.client_only:
            await self._check_topics()
            await self.sleep(CHECK_S)

    def report_offsets(self, tps: Iterable[TP]) -> None:
        """Give the monitor the group's offsets in those partitions that are open."""
        monitor, progress = self.app.monitor, self.open_partitions
        offsets = {tp: progress[tp].committed or 0 for tp in tps if tp in progress}
        monitor.on_tp_commit(offsets)
        for tp, offset in offsets.items():
            if monitor.tp_end_offsets.get(tp, 0) < offset:  # it has passed a transaction's marker
                monitor.track_tp_end_offset(tp, offset)

    @Service.task  # type: ignore[untyped-decorator] # faust is untyped
    async def _watch_lag(self) -> None:
        """Faust learns an end only with records, so not while an agent is idle or stuck."""
        while not self.should_stop and not self.app.client_only:
            await self.sleep(CHECK_S)
            with contextlib.suppress(LogError), mapped("ask for end offsets"):
                await self._report_ends()

    async def _report_ends(self) -> None:
        if not (progress := self.open_partitions):
            return
        bounds = await partition_offsets(self._cluster, [*progress])
        if progress is not self.open_partitions:
            return
        for tp, offsets in bounds.items():
            if not isinstance(offsets, LogError):
                self.app.monitor.track_tp_end_offset(TP(*tp), offsets.high_watermark)
        self.report_offsets(tp for tp in progress if progress[tp].committed is not None)

    async def on_partitions_assigned(self, assigned: set[TP], generation_id: int = 0) -> None:
        """Show no lag in partitions that another worker has now. Gauges cannot be removed."""
        monitor = self.app.monitor
        for tp in monitor.tp_end_offsets.keys() - assigned:
            monitor.track_tp_end_offset(tp, monitor.tp_committed_offsets.pop(tp, 0))
            monitor.tp_end_offsets.pop(tp, None)
            monitor.tp_read_offsets.pop(tp, None)
        await super().on_partitions_assigned(assigned, generation_id)

    async def _check_topics(self) -> None:
        async with self._checking:
            present = self.identities | await self._ask(identify, set(self.identities))
            changed = {name for name in present if present[name] != self.identities[name]}
            if not changed or self.app.should_stop:
                return
            self.log.warning("Rejoining, because topics were created or deleted: %s", changed)
            await self.commit(present.keys() - changed)
            self.close_partitions()
            self.new_topics |= {name for name in changed if self._is_new(present[name])}
            self._last_ids |= {n: t.topic_id for n, t in self.identities.items() if t.topic_id}
            self.identities = present
            epoch = await self._thread.call_thread(self._thread.rejoin)
            while epoch == self.epoch and not self.should_stop:
                await self.sleep(POLL_S)

    def _is_new(self, topic: TopicIdentity) -> bool:
        """A broker whose metadata lags may call a topic unknown, which then returns with its id."""
        if topic.topic_id == NO_TOPIC_ID:
            return not self.identities[topic.name].topic_id
        return topic.topic_id not in ("", self._last_ids.get(topic.name))

    async def _ask(
        self, question: Callable[[Cluster, set[str]], Awaitable[dict[str, T]]], topics: set[str]
    ) -> dict[str, T]:
        while topics and not self.should_stop:
            try:
                return await question(self._cluster, topics)
            except LogError as error:
                self.log.warning("Waiting for Kafka: %s", error)
                await self.sleep(CHECK_S)
        return {}

    def commit_of(self, tp: TP, offset: int) -> OffsetAndMetadata:
        """Name the topic's id."""
        return self.identities[tp.topic].commit(offset)

    async def commit(self, *args: Any, **options: Any) -> bool:
        """After a crash the consumer's thread answers no more: the worker would never exit."""
        return not self.crashed and await super().commit(*args, **options)

    async def wait_empty(self) -> None:
        """Without Kafka, events may never finish. A stop then leaves them to the next worker."""
        if not self.app.should_stop:
            await super().wait_empty()
        elif not self._is_drain_over:
            draining = asyncio.ensure_future(super().wait_empty())
            try:
                await asyncio.wait({draining}, timeout=DRAIN_S)
            finally:
                is_cut_short = draining.cancel()  # not awaited: Faust may swallow the cancellation
            if is_cut_short:
                self._is_drain_over = True
                self.log.warning("Stopping with events that are not committed")
            else:
                draining.result()

    def _filter_committable_offsets(self, tps: Iterable[TP]) -> dict[TP, int]:
        offsets = super()._filter_committable_offsets(tps)
        for message in chain.from_iterable(self.app.unfinished.values()):
            if message.tp in offsets and message.generation_id == self.app.consumer_generation_id:
                offsets[message.tp] = min(offsets[message.tp], message.offset)
        return {} if self.crashed else offsets

    async def _commit_offsets(self, offsets: Mapping[TP, int], **options: Any) -> bool:
        """A commit past a marker exceeds the end that the monitor knows: lag would be negative."""
        is_committed = await super()._commit_offsets(offsets, **options)
        self.report_offsets(offsets)
        return is_committed

    async def _commit(self, offsets: Mapping[TP, int]) -> bool:
        return await self.app.producer.store_changelogs() and await super()._commit(offsets)

    async def on_shutdown(self) -> None:
        """Close our own connections."""
        await self._cluster.close()
