"""`dwcp.merged` as watches see it: its ends, its records as changes, and its lost records."""

import asyncio
import contextlib
import json
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from connectors.batches.record_batch import read_records
from connectors.ciphertext.encrypted_parts import open_document
from connectors.errors import LogDivergedError, TopicIdChangedError
from connectors.log import (
    BatchReader,
    EpochOffset,
    FetchedBatches,
    Log,
    LogRecord,
    PartitionOffsets,
    plain_headers,
)
from schemas.absence import absence_in
from schemas.errors import LogError, LogUnavailableError, OffsetOutOfRangeError
from schemas.framing import merged_entity
from streams.state.crdt.documents import parse_value
from streams.state.live.positions import Cursor, Position, PositionExpiredError, hash_of
from streams.state.merged.records import entity_id_of, version_of
from streams.state.partitions.view import StateView
from streams.state.queries.filters import Filter
from streams.state.queries.watch_index import EntityChange
from streams.topics import MERGED
from transport.aio.shared_question import SharedQuestion

StatusSurvey = Callable[[], Awaitable[tuple[list[dict[str, Any]], object]]]
"""Returns the statuses of the other owners, and who was silent."""


class Siblings(Protocol):
    """The region's other nodes, which publish the partitions that this one does not."""

    @property
    def is_behind_group(self) -> bool:
        """Whether one of them knows newer owners than our last assignment has."""

    def owner_of(self, partition: int) -> str:
        """Return the address of the one that holds a partition; empty if none does."""


class PublishersReport(NamedTuple):
    """What the owners of all partitions say of the topic.

    Attributes:
        lag_s: How far it is behind; None unless it has all of their entities.
        trouble: Why it lacks some; empty if no owner knows a cause.
        left_out: The entities whose records are outdated, as `GET /tables/left-out` gives them.
        has_unnamed: There are more of those, as at a node of 0.8.0, which names none.
    """

    lag_s: float | None = None
    trouble: str = ""
    left_out: Sequence[Mapping[str, str]] = ()
    has_unnamed: bool = False

    def outdated_for(self, wanted: Filter) -> str:
        """Return why a watch may show a false value however far it reads; empty if it cannot."""
        for row in self.left_out:
            if "type" in row and wanted.selects(row["entity"], row["type"]):
                return f"{MERGED} is outdated: entity {row['entity']!r} {row['reason']}"
        return f"{MERGED} has outdated entities: see `dwcp status`" if self.has_unnamed else ""


class TopicEnds(NamedTuple):
    """The topic at one moment; `asked_s` is the Unix time before Kafka was asked."""

    asked_s: int
    topic_id: str
    retention_s: int
    partitions: list[PartitionOffsets]

    @property
    def first_cursors(self) -> list[Cursor]:
        """Where the topic begins."""
        return [Cursor(bounds.start_offset) for bounds in self.partitions]

    @property
    def last_cursors(self) -> list[Cursor]:
        """Where its committed records end."""
        return [Cursor(b.last_stable_offset, b.leader_epoch) for b in self.partitions]

    @property
    def size(self) -> int:
        """Its offsets; compaction may have left far fewer records."""
        return self.lag(self.first_cursors)

    def is_of_topic(self, other: "TopicEnds") -> bool:
        """Tell whether both are of one topic, with the same partitions."""
        return self.topic_id == other.topic_id and len(self.partitions) == len(other.partitions)

    def lag(self, cursors: Sequence[Cursor]) -> int:
        """Return by how many offsets some cursors are behind."""
        pairs = zip(self.partitions, cursors, strict=False)
        return sum(max(0, bounds.last_stable_offset - cursor.offset) for bounds, cursor in pairs)

    def check(self, position: Position) -> None:
        """Raise PositionExpiredError unless the topic has all changes since an earlier position."""
        is_same = position.topic_hash == hash_of(self.topic_id)
        if not is_same or len(position.cursors) != len(self.partitions):
            cause = f"{MERGED} was recreated or repartitioned since this position"
            raise PositionExpiredError(cause)
        for partition, bounds in enumerate(self.partitions):
            offset = position.cursors[partition].offset
            if not bounds.start_offset <= offset <= bounds.high_watermark:
                raise PositionExpiredError(f"{MERGED}/{partition} no longer has offset {offset}")
        position.check_age(now_s(), self.retention_s)


class Source:
    """The topic of one region.

    Args:
        log_: The region's log.
        view: Names the region, and decrypts.
        siblings: The region's other nodes.
        survey: Asks them.
        status: Returns this node's `merged_topic` of `/status`.
        ask_left_out: Returns the answer of `GET /tables/left-out` for the topic.

    Attributes:
        ends: Asks Kafka; raises LogError.
    """

    def __init__(
        self,
        log_: Log,
        view: StateView,
        siblings: Siblings,
        survey: StatusSurvey,
        status: Callable[[], Mapping[str, Any] | None],
        ask_left_out: Callable[[], Awaitable[Mapping[str, Any]]],
    ) -> None:
        self.region = view.region
        self._log = log_
        self._view = view
        self._siblings = siblings
        self._survey = survey
        self._status = status
        self._ask_left_out = ask_left_out
        self.ends = SharedQuestion(self._ask_for_ends)

    async def ask_publishers(self) -> PublishersReport:
        """Ask the owners how far the topic is behind, and why."""
        statuses: list[Mapping[str, Any]] = [*await self._others_statuses()]
        if own := self._status():
            statuses.append(own)
        if self._cover_topic(statuses):
            lag_s = max(float(status["behind_s"]) for status in statuses)
            count = sum(status["left_out"] for status in statuses)
            rows = (await self._ask_left_out())["rows"] if count else []
            return PublishersReport(lag_s, left_out=rows, has_unnamed=len(rows) < count)
        troubles = (text for status in statuses if status["waiting"] for text in status["troubles"])
        return PublishersReport(trouble=next(troubles, ""))

    async def is_replaced(self) -> bool:
        """Ask whether other nodes publish all partitions, even those that we take for ours."""
        if not self._cover_topic(await self._others_statuses()):
            return False
        owners = map(self._siblings.owner_of, range(self._view.store.partition_count))
        return self._siblings.is_behind_group or not all(owners)

    async def diverged(
        self, partition: int, cursors: Iterable[Cursor], leader_epoch: int
    ) -> dict[Cursor, LogError]:
        """Return the cursors before which an election has removed records. Raises LogError."""
        tp = MERGED, partition
        errors: dict[Cursor, LogError] = {}
        intact_epochs = set()
        for cursor in sorted(set(cursors), key=lambda cursor: -cursor.offset):
            offset, epoch = cursor
            if epoch is None or epoch >= leader_epoch or epoch in intact_epochs:
                continue
            position = {tp: EpochOffset(offset, epoch)}
            error = (await self._log.check_positions(position, needs_commit=False)).get(tp)
            if error is None:
                intact_epochs.add(epoch)
            elif isinstance(error, LogDivergedError):
                errors[cursor] = error
            else:
                raise error
        return errors

    async def open_reader(self, topic_id: str, cursors: Sequence[Cursor]) -> BatchReader:
        """Follow all partitions."""
        reader = await self._log.open_batches(is_joining=False)
        for partition, (offset, epoch) in enumerate(cursors):
            reader.follow(MERGED, partition, offset, topic_id=topic_id, leader_epoch=epoch)
        return reader

    def change_in(self, record: LogRecord) -> tuple[EntityChange, int] | None:
        """Return a record's change and version; None for a stranger's. Raises EventError."""
        entity_id, headers = entity_id_of(record.key), plain_headers(record.headers)
        if (version := version_of(headers)) is None:
            return None
        if record.value is None:
            return EntityChange(entity_id, absence=absence_in(headers)), version
        entity = merged_entity(record.value)
        text = entity["document"]

        def read_document() -> Any:
            return open_document(entity_id, _parse(text), self._view.opened)

        return EntityChange(entity_id, entity["entity_type"], read_document, text=text), version

    async def _others_statuses(self) -> list[dict[str, Any]]:
        others, _ = await self._survey()  # a silent one leaves its partitions uncovered
        return [status for other in others if (status := other.get("merged_topic"))]

    def _cover_topic(self, statuses: Iterable[Mapping[str, Any]]) -> bool:
        filled = {partition for status in statuses for partition in status["publishing"]}
        return len(filled) == self._view.store.partition_count

    async def _ask_for_ends(self) -> TopicEnds:
        asked_s = now_s()
        description = (await self._log.inspect_topics([MERGED])).get(MERGED)
        if description is None:
            raise LogUnavailableError(
                f"there is no {MERGED} yet: see `dwcp status`, and try later; nodes with "
                "`state.merged_topic: false` create none"
            )
        if isinstance(description, LogError):
            raise description
        wanted = [(MERGED, partition) for partition in range(description.info.partition_count)]
        answers, partitions = await self._log.partition_offsets(wanted), []
        for tp in wanted:
            if isinstance(bounds := answers[tp], LogError):
                raise bounds
            partitions.append(bounds)
        retention_ms = description.effective_settings.get("delete.retention.ms")
        if retention_ms is None:
            raise LogUnavailableError(f"Kafka does not tell the delete.retention.ms of {MERGED}")
        retention_s = int(retention_ms) // 1_000
        return TopicEnds(asked_s, description.info.topic_id, retention_s, partitions)


async def read_for(reader: BatchReader, wait_s: float) -> list[FetchedBatches]:
    """Return the next results, or none after a while."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            return await reader.read()
    return []


def batches_of(fetched: FetchedBatches) -> list[bytes]:
    """Return a result's batches; raises PositionExpiredError or LogError."""
    if isinstance(fetched.error, OffsetOutOfRangeError | TopicIdChangedError):
        raise PositionExpiredError(str(fetched.error))
    if fetched.error is not None:
        raise fetched.error
    return fetched.batches


def records_in(fetched: FetchedBatches, from_offset: int) -> Iterator[LogRecord]:
    """Yield a result's records from an offset on; raises as `batches_of`."""
    for batch in batches_of(fetched):
        yield from (record for record in read_records(batch) if record.offset >= from_offset)


def now_s() -> int:
    """Return the Unix time as positions hold it."""
    return time.time_ns() // 1_000_000_000


def _parse(text: str) -> Any:
    try:
        return parse_value(text)
    except ValueError:  # a merge function's result can hold what only the slower parser takes
        return json.loads(text)
