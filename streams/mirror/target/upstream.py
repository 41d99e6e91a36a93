"""The target's end of one connection to a source: a link session, or the source's Kafka."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary

import structlog

from connectors.log import TopicPartition
from connectors.throughput import RecentRate
from connectors.timing import now_s, wall_ms
from schemas.errors import DwcpError, SchemaRegistryError
from schemas.registry import Record
from streams.mirror.model.copy_status import FRESH_S
from streams.mirror.model.problems import NO_BROKER, Cause, Problem
from streams.mirror.offset_sync.exchange import GroupReceiver
from streams.mirror.offset_sync.group_sync import GroupSync
from streams.mirror.protocol.messages import (
    Listing,
    SourceNode,
    SourceReport,
    read_listing,
    read_report,
    request,
)
from streams.mirror.protocol.units import Range, UnitReader
from streams.mirror.registry.kept_ids import is_about_ids
from streams.mirror.registry.schema_translator import SchemaTranslator
from streams.mirror.rules.rule import PRIORITIES
from streams.mirror.target.partition import Partition, Phase
from transport.amst.traffic import Traffic

log = structlog.get_logger(__name__)

REGISTRY_RETRY_S: Final = 5.0
COMPRESSED_INLINE_BYTES: Final = 65_536  # more is compressed in a thread


class Receiver(Protocol):
    """The task's copier, as an upstream sees it."""

    @property
    def partitions(self) -> Mapping[TopicPartition, Partition]:
        """The partitions that this node mirrors."""

    def on_listing(self) -> None:
        """Take note that an upstream has a new list of topics."""

    def on_reports(self) -> None:
        """Take note that an upstream has news about the status of partitions."""

    def on_range(self, partition: Partition, part: Range) -> None:
        """Take a range that is ready to be written."""

    def on_problem(self, partition: Partition, problem: Problem) -> None:
        """Take note that no more ranges will come for a partition's request."""


class Upstream:
    """Decodes what one source node sends. It holds no position, so it can end at any time.

    Attributes:
        heard_s: When it last answered; a node whose mirror is off never does.
        listing: Its topics, as received at `listed_s`.
        kafka_error: Why it cannot list topics now.
        silent_since_s: Since when that says that none of its brokers answers; else None.
        slow_bytes_per_s: The rate of a path that it says holds records back; else 0.
        arriving: The rate of its link while a unit takes long.
        reports: Its last report on each partition. It sends only changes, so each answer confirms
            all of them.
        sent_states: What it was last told about each partition.
        sent_up: For those that were `up` without warnings then, what else that word depended on.
    """

    def __init__(
        self,
        node: SourceNode,
        send: Callable[[Record], None],
        task: Receiver,
        groups: GroupSync,
        schemas: SchemaTranslator,
    ) -> None:
        self.node = node
        self.heard_s: float | None = None
        self.listing: Listing | None = None
        self.listed_s = 0.0
        self.kafka_error = ""
        self.silent_since_s: float | None = None
        self.slow_bytes_per_s = 0
        self.arriving = RecentRate()
        self.reports: dict[TopicPartition, SourceReport] = {}
        self.sent_states: dict[TopicPartition, Record] = {}
        self.sent_up: dict[TopicPartition, object] = {}
        self._send = send
        self._task = task
        self.groups = GroupReceiver(groups, node, lambda message: self.ask(**message))
        self.schemas = schemas
        # The source's window bounds them. They wait compressed, and are opened one at a time.
        self._units = {traffic: asyncio.Queue[bytes]() for traffic in PRIORITIES.values()}
        self._untranslated: asyncio.Queue[tuple[Partition, Range]] = asyncio.Queue()
        self._turns: WeakKeyDictionary[Partition, asyncio.Lock] = WeakKeyDictionary()
        self._send_errors: asyncio.Queue[DwcpError] = asyncio.Queue(1)

    @property
    def is_alive(self) -> bool:
        """Whether it has answered recently."""
        return self.heard_s is not None and now_s() - self.heard_s <= FRESH_S

    def forget_report(self, partition: Partition) -> None:
        """Drop the report on a partition's earlier request."""
        self.reports.pop(partition.tp, None)

    def ask(self, **fields: Any) -> None:
        """Send a `MirrorRequest`. A broken link ends `run`, not the caller."""
        try:
            self._send(request(**fields))
        except DwcpError as error:
            if self._send_errors.empty():
                self._send_errors.put_nowait(error)

    def on_answer(self, answer: Record) -> None:
        """Take a `MirrorAnswer`."""
        self.heard_s = now_s()
        if answer["kafka_error"] is not None:
            self._note_kafka_error(answer["kafka_error"])
        if answer["slow_bytes_per_s"] is not None:
            self.slow_bytes_per_s = answer["slow_bytes_per_s"]
        if answer["topics"] is not None:
            self.listing, self.listed_s = read_listing(answer), now_s()
            self._task.on_listing()
        for record in answer["lag"]:
            if (partition := self._addressee(record)) is not None:
                self.reports[partition.tp] = read_report(record)
        if answer["lag"]:
            self._task.on_reports()
        for record in answer["errors"]:
            if (partition := self._addressee(record)) is not None:
                problem = Problem(record["reason"], record["text"], record["resume_offset"])
                self._task.on_problem(partition, problem)
                if problem.cause == Cause.RETENTION_OVERRUN and partition.phase is Phase.IDLE:
                    _log_passed(partition, problem)
        self.schemas.hear(answer["schemas"])
        self.groups.on_answer(answer)

    def on_unit(self, traffic: Traffic, unit: bytes) -> None:
        """Take a unit of the flow of a class of traffic."""
        if self._units:  # otherwise `run` has ended, and the next session asks again
            self._units[traffic].put_nowait(unit)

    def on_ranges(self, ranges: Iterable[Range]) -> None:
        """Take ranges; raises `ProtocolError` if one leaves a hole."""
        for part in ranges:
            partition = self._task.partitions.get((part.topic, part.partition))
            if partition is None or not partition.receive(part, wall_ms()):
                continue
            self.groups.on_records(part.topic)
            if partition.topic.rule.schema_ids:
                self._untranslated.put_nowait((partition, part))
            else:
                self._task.on_range(partition, part)

    async def run(self) -> None:
        """Decode units, translate schema ids and pass on group offsets, until the link breaks.

        Raises:
            ProtocolError: A unit is damaged, or leaves a hole.
        """
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.groups.run())
                tasks.create_task(self._translate_all(tasks))
                for units in self._units.values():
                    tasks.create_task(self._decode_all(units))
                raise await self._send_errors.get()
        finally:
            self._units.clear()

    async def _decode_all(self, units: asyncio.Queue[bytes]) -> None:
        """Compressing a backlog again would hold the loop, which also serves state and locks."""
        reader = UnitReader(self.node.capabilities)
        while True:
            unit = reader.open(await units.get())
            is_large = unit.work_bytes > COMPRESSED_INLINE_BYTES
            self.on_ranges(await asyncio.to_thread(unit.finish) if is_large else unit.finish())
            del unit  # it may be large, and the next one far away

    def _note_kafka_error(self, error: str) -> None:
        self.kafka_error = error
        if Problem.parse(error).cause != NO_BROKER:
            self.silent_since_s = None
        elif self.silent_since_s is None:
            self.silent_since_s = now_s()

    def _addressee(self, record: Record) -> Partition | None:
        """Return the partition that a message is about, unless it answers an earlier request."""
        partition = self._task.partitions.get((record["topic"], record["partition"]))
        is_current = partition is not None and record["generation"] in (None, partition.request_id)
        return partition if is_current else None

    async def _translate_all(self, tasks: asyncio.TaskGroup) -> None:
        while True:
            tasks.create_task(self._translate(*await self._untranslated.get()))

    async def _translate(self, partition: Partition, part: Range) -> None:
        """Hand on a range with the schema ids of our registry, in the order of arrival.

        While a registry fails, the partition is not requested, so it takes no room from others.
        This range is tried again instead, and the partition restarts once that works.
        """
        async with self._turns.setdefault(partition, asyncio.Lock()):
            request_id = part.request_id
            while partition.request_id == request_id:
                rule = partition.topic.rule
                try:
                    batches, kept_ids = await self.schemas.translated(
                        rule, part.topic, part.batches
                    )
                except SchemaRegistryError as error:
                    if partition.request_id == part.request_id:
                        partition.wait_for_registry(Problem.of(error), now_s())
                        request_id = partition.request_id
                        self._task.on_reports()
                    await asyncio.sleep(REGISTRY_RETRY_S)
                else:
                    earlier = partition.warnings
                    warning = await self.schemas.warning(rule, part.topic, kept_ids, earlier)
                    if partition.request_id == part.request_id:
                        if warning is not None:  # it is committed with these records
                            partition.clear_warnings(is_about_ids)
                            partition.warn(warning)
                        self._task.on_range(partition, part._replace(batches=batches))
                    elif partition.request_id == request_id:
                        partition.rewind()
                    return


def _log_passed(partition: Partition, overrun: Problem) -> None:
    fields = {"topic": partition.topic.name, "partition": partition.number, "text": overrun.text}
    if overrun.resume_offset is None:
        log.warning("mirror.overrun_passed", **fields)
    else:
        log.info("mirror.purge_passed", **fields)
