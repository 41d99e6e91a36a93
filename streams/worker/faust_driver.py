"""A node's Faust driver: an assignor of ours, our own fetches, and proof of group membership.

The private attributes below are those of aiokafka and faust-streaming. Both are pinned, and
`tests/unit/test_private_names.py` fails when one moves.
"""

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from types import SimpleNamespace
from typing import Any, Final

from aiokafka import ConsumerRecord, errors
from aiokafka.consumer.fetcher import Fetcher
from aiokafka.protocol.group import HeartbeatRequest
from faust.transport.drivers.aiokafka import AIOKafkaConsumerThread
from faust.types import TP

from connectors.batches.record_batch import read_header
from connectors.kafka import clients, faust_consumer, faust_transport
from connectors.kafka.consumer.progress import Progress
from connectors.kafka.log import KafkaLog
from connectors.kafka.overrides import using
from connectors.kafka.protocol.error_codes import broker_error, explain
from schemas.errors import LogUnavailableError
from streams.worker.batch_delivery import Delivery, DeliveryReader, TopicRound, in_events
from streams.worker.fetch_pace import FetchPace

QUEUED_MAX: Final = 256  # events that wait for an agent; more come at Faust's own pace
DELIVERIES_MAX: Final = 8  # events of a state topic, up to 1 MiB each; then nothing is fetched
SMALL_ROUND_BYTES: Final = 64 << 10  # after such a round, up to `QUEUED_MAX` may wait
POLL_S: Final = 0.002
CONFIRM_S: Final = 5.0  # for the group coordinator's answer


class _IdleFetcher(Fetcher):  # type: ignore[misc] # aiokafka is untyped
    def _get_actions_per_node(self, _assignment: Any) -> tuple[Any, ...]:
        """Return no requests, and no time at which to look again."""
        return [], {}, None, False, []


class _GroupMember(clients.Consumer):
    """Joins the group, sends heartbeats and commits, but fetches nothing."""

    start: Any = using(clients.Consumer.start, Fetcher=_IdleFetcher)


class _Thread(faust_consumer.ConsumerThread):
    """Only for the group: its heartbeats go on while the node's event loop is busy."""

    _create_member = using(
        AIOKafkaConsumerThread._create_worker_consumer,  # noqa: SLF001 - see above
        aiokafka=SimpleNamespace(AIOKafkaConsumer=_GroupMember),
    )

    def _create_worker_consumer(self, transport: Any) -> Any:
        consumer = self._create_member(transport)
        consumer._partition_assignment_strategy = [transport.assignor]  # noqa: SLF001
        return consumer

    def polling(self) -> contextlib.AbstractContextManager[None]:
        """Tell aiokafka of a fetch: it leaves the group after `max.poll.interval.ms` without."""
        return self._ensure_consumer()._subscription.fetch_context()  # type: ignore[no-any-return] # noqa: SLF001

    def check_group(self) -> None:
        """Raise an error after which aiokafka stays out of the group: only a fetch would tell."""
        if error := self._ensure_consumer()._coordinator._pending_exception:  # noqa: SLF001
            raise error

    async def doubt_membership(self) -> str:
        """Send a heartbeat; return why our last assignment may be outdated, or nothing."""
        coordinator = self._ensure_consumer()._coordinator  # noqa: SLF001 - see above
        # Set from the revocation until the app has been told its next assignment. A heartbeat in
        # that time may succeed, but for a generation that the app does not know yet.
        if coordinator._performed_join_prepare:  # noqa: SLF001
            return "the node is joining the group"
        request = HeartbeatRequest(
            coordinator.group_id, coordinator.generation, coordinator.member_id
        )
        try:
            code = (await coordinator._send_req(request)).error_code  # noqa: SLF001
        except errors.KafkaError as error:
            return f"the group coordinator cannot be reached: {explain(error)}"
        return f"the group coordinator answers {explain(broker_error(code))}" if code else ""


@dataclass(frozen=True, slots=True)
class _Source:
    """See `DeliverySource`."""

    consumer: faust_consumer.Consumer
    progress: Mapping[TP, Progress]

    @property
    def is_current(self) -> bool:
        return self.progress is self.consumer.open_partitions

    def note_read(self, delivery: Delivery) -> None:
        fetched = delivery.fetched
        self.consumer.app.monitor.tp_read_offsets[TP(*fetched[:2])] = fetched.to_offset - 1

    def acknowledge(self, delivery: Delivery) -> None:
        self.progress[delivery.fetched[:2]].acknowledge([delivery.fetched.from_offset])

    def pause(self, delivery: Delivery) -> None:
        if self.is_current:
            self.consumer.transport.kafka.shared_reader.pause(*delivery.fetched[:2])

    def resume(self, delivery: Delivery) -> None:
        self.consumer.transport.kafka.shared_reader.resume(*delivery.fetched[:2])


class _InOrder:
    """Faust's own scheduler takes partitions in turn, but our events span partitions."""

    def iterate(self, records: Mapping[str, list[Any]]) -> Iterator[tuple[TP, Any]]:
        for of_topic in records.values():
            for record in of_topic:
                yield TP(record.topic, record.partition), record


class _Consumer(faust_consumer.Consumer):
    Thread = _Thread
    _is_round_small = True

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.scheduler = _InOrder()

    async def confirm_membership(self) -> None:
        """See `streams.ownership.assignment.Confirm`."""
        thread = self._thread
        if thread.should_stop:
            raise LogUnavailableError("the node is leaving the group")
        # Not by `call_thread`: its two workers also fetch and commit.
        answer = asyncio.wrap_future(
            asyncio.run_coroutine_threadsafe(thread.doubt_membership(), thread.thread_loop)
        )
        await asyncio.wait([answer], timeout=CONFIRM_S)  # aiokafka ends a late request itself
        if not answer.done() or answer.cancelled():
            raise LogUnavailableError(f"the group coordinator did not answer in {CONFIRM_S:g} s")
        if doubt := answer.result():
            raise LogUnavailableError(doubt)

    @cached_property
    def _reader(self) -> DeliveryReader:
        self.transport.kafka.shared_reader.use_client_id(self.app.conf.broker_client_id)
        return DeliveryReader(self.transport.kafka, self.transport.pace)

    def close_partitions(self) -> None:
        """See `faust_consumer.Consumer`."""
        super().close_partitions()
        self._reader.seek({})

    def resume_flow(self) -> None:
        """Begin to fetch from the group's offsets."""
        super().resume_flow()
        if not self._reader.offsets:
            self._reader.seek({tp: at.committed or 0 for tp, at in self.open_partitions.items()})

    async def on_stop(self) -> None:
        """Stop fetching."""
        await self._reader.close()
        await super().on_stop()

    async def verify_all_partitions_active(self) -> None:
        """Faust would report that aiokafka fetches nothing. A node's status shows its staleness."""

    async def fetch(self, timeout_s: float) -> faust_consumer.Fetched:
        """Wait for a round. Bound the memory: Faust's limit counts events, whatever their size."""
        queues = [topic.queue for topic in self.app.topics]
        # `merge` may be waiting for the next round.
        queued_max = QUEUED_MAX if self._is_round_small else DELIVERIES_MAX
        while self.flow_active and not self.should_stop:
            if all(queue.qsize() < queued_max for queue in queues):
                break
            await asyncio.sleep(POLL_S)
        deliveries: list[Delivery] = []
        with self._thread.polling(), contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                deliveries = await self._reader.read()
        self._thread.check_group()
        progress = self.open_partitions
        deliveries = [delivery for delivery in deliveries if delivery.fetched[:2] in progress]
        for delivery in deliveries:
            tp = TP(*delivery.fetched[:2])
            progress[tp].deliver(delivery.fetched.from_offset, needs_ack=True)
            self.app.monitor.track_tp_end_offset(tp, delivery.fetched.end_offset)
        if deliveries:
            size_bytes = sum(delivery.size_bytes for delivery in deliveries)
            self._is_round_small = size_bytes <= SMALL_ROUND_BYTES
        records: dict[str, list[ConsumerRecord]] = {}
        for event in in_events(deliveries):
            record = _as_record(TopicRound(event, _Source(self, progress)))
            records.setdefault(record.topic, []).append(record)
        offsets: Any = dict(self._reader.offsets)  # a plain tuple finds its `TP`
        return faust_consumer.Fetched(self.epoch, progress, records, offsets, {})

    def note_acknowledged(self, tp: TP, offsets: list[int]) -> None:
        """An event may end before its first delivery is applied, so only `_Source` counts."""

    async def sleep(self, seconds: Any) -> None:
        """Faust sleeps for no time before each fetch, which takes mode a task and three turns."""
        await (super().sleep(seconds) if seconds else asyncio.sleep(0))

    async def wait_first(self, *waits: Any, timeout: Any = None) -> Any:
        """Deliver a record at once if that cannot block.

        Faust races each delivery against a rebalance: four tasks and three turns of the event loop
        for a record, so a busy node would need minutes for a few thousand.
        """
        match waits:
            case (delivery, suspension) if self._has_room():
                suspension.close()
                return await delivery
        return await super().wait_first(*waits, timeout=timeout)

    def _has_room(self) -> bool:
        topics = self.app.topics
        return (
            self.app.flow_control.is_active()
            and not topics._tp_to_callback_lock.locked()  # noqa: SLF001 - see above
            and all(topic.queue.qsize() < QUEUED_MAX for topic in topics)
        )


def _as_record(round_: TopicRound) -> ConsumerRecord:
    """Give it the place of its first delivery."""
    topic, partition, offset, _, _, batches, *_ = round_.deliveries[0].fetched
    time_ms = read_header(batches[-1]).last_time_ms if batches else 0
    size = sum(delivery.size_bytes for delivery in round_.deliveries)
    return ConsumerRecord(topic, partition, offset, time_ms, 0, None, round_, None, -1, size, ())


class PromptTransport(faust_transport.Transport):
    """Faust's transport whose agents get `TopicRound` events.

    Attributes:
        assignor: Shares partitions out; set it before the app starts.
        kafka: Fetches the assigned partitions; set it, too.
        pace: Of the fetches.
    """

    Consumer = _Consumer
    assignor: Any = None
    kafka: KafkaLog

    def __init__(self, url: Any, app: Any, **options: Any) -> None:
        super().__init__(url, app, **options)
        self.pace = FetchPace()
        # Faust's folders are for tables, which we do not use; a container may be read-only.
        app._create_directories = lambda: None  # noqa: SLF001 - see above
