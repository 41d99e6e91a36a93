"""`GET /watch?from=`: a watch that reads `dwcp.merged`, so it has versions and can resume.

It needs Kafka only: any node serves it, and it outlives a rebalance. Each watch has a reader of its
own, which fetches as fast as its client reads. Lines without an entity tell how far it has got:
a position would otherwise expire while nothing that matches changes.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import Any, Final, NamedTuple

from aiohttp import web

from connectors.batches.record_batch import read_records
from connectors.ciphertext.encrypted_parts import open_document
from connectors.errors import TopicIdChangedError
from connectors.log import (
    BatchReader,
    FetchedBatches,
    Log,
    LogRecord,
    PartitionOffsets,
    plain_headers,
)
from schemas.absence import Absence, absence_in
from schemas.errors import DwcpError, LogError, LogUnavailableError, OffsetOutOfRangeError
from schemas.framing import merged_entity
from streams.state.merged.records import entity_id_of, version_of
from streams.state.partitions.view import StateView
from streams.state.queries.client_table import ClientTable
from streams.state.queries.filters import Filter
from streams.topics import MERGED
from streams.web.server.access import json_error
from streams.web.server.forwarding import FILTERED, KNOWN_S, Forwarder
from streams.web.server.lines import begin_lines, error_line
from streams.web.state.positions import (
    FROM,
    NOW,
    START,
    Cursor,
    Position,
    PositionExpiredError,
    hash_of,
)
from streams.web.state.watching import CHUNK_BYTES, KEEP_ALIVE_S

RESUMABLE_MAX: Final = 32
_LOOK_S: Final = 0.1  # while catching up: a fetch without records wakes nobody
_FILLING_S: Final = 2.0  # between questions whether the topic is filled


class TopicEnds(NamedTuple):
    """The topic at one moment; `asked_s` is the Unix time before Kafka was asked."""

    asked_s: int
    topic_id: str
    retention_s: int
    partitions: list[PartitionOffsets]
    is_filled: bool  # it has all entities, not only those that were written to it so far


class ResumableWatches:
    """The watches with `from` at one node.

    Args:
        log_: The region's log.
        view: Names the region, and decrypts.
        forwarder: Asks the region's other nodes.
        status: Returns this node's `merged_topic` of `/status`.
    """

    def __init__(
        self,
        log_: Log,
        view: StateView,
        forwarder: Forwarder,
        status: Callable[[], dict[str, Any] | None],
    ) -> None:
        self.log = log_
        self.view = view
        self._forwarder = forwarder
        self._status = status
        self._handlers: set[asyncio.Task[Any] | None] = set()

    async def serve(self, request: web.Request, wanted: Filter) -> web.StreamResponse:
        """Send lines for as long as the client reads."""
        if len(self._handlers) >= RESUMABLE_MAX:
            text = f"{RESUMABLE_MAX} watches with `{FROM}` are open: try later, or at another node"
            return json_error(503, "TooManyWatchers", text)
        handler = asyncio.current_task()
        self._handlers.add(handler)
        try:
            return await self._serve(request, wanted)
        finally:
            self._handlers.discard(handler)

    async def stop(self, _: web.Application) -> None:
        """End all watches: the web server would wait for them."""
        for handler in filter(None, self._handlers):
            handler.cancel()

    async def open(self, start: str, wanted: Filter) -> "TopicWatch":
        """Begin a watch now, at the topic's start, or at a position.

        Raises:
            InvalidChangeError: `start` is none of these.
            PositionExpiredError: Changes since the position may be missing.
            LogError: Kafka cannot tell.
        """
        region = self.view.region
        given = None if start in (NOW, START) else Position.parse(start, region, wanted.identity)
        ends = await self.ask_ends(was_filled=False)
        cursors = [
            Cursor(bounds.last_stable_offset, bounds.leader_epoch)
            if start == NOW
            else Cursor(bounds.start_offset)
            for bounds in ends.partitions
        ]
        hashes = hash_of(ends.topic_id), hash_of(wanted.identity)
        position = given or Position(region, *hashes, ends.asked_s, ends.retention_s, cursors)
        _check(position, ends)
        return TopicWatch(self, wanted, position, ends, ClientTable(is_empty=start == START))

    async def ask_ends(self, *, was_filled: bool) -> TopicEnds:
        """Ask Kafka and, until they have once said so, the owners whether the topic is filled."""
        if not was_filled:
            others = await self._forwarder.ask_others("/status", within_s=KNOWN_S)
            statuses = filter(None, (self._status(), *(s.get("merged_topic") for s in others)))
            filled = {partition for status in statuses for partition in status["publishing"]}
            was_filled = len(filled) == self.view.store.partition_count
        return await _ask_kafka(self.log, is_filled=was_filled)

    async def _serve(self, request: web.Request, wanted: Filter) -> web.StreamResponse:
        try:
            watch = await self.open(request.query[FROM], wanted)
        except PositionExpiredError as error:
            return json_error(410, error.reason, str(error))
        except LogError as error:
            return json_error(503, error.reason, str(error))
        response = await begin_lines(request, {FILTERED: "true"})
        try:
            async with contextlib.aclosing(watch.chunks()) as chunks:
                async for chunk in chunks:
                    await response.write(chunk)
        except DwcpError as error:
            await response.write(error_line(error.reason, str(error)))
        return response


class TopicWatch:
    """One client's way through the topic; see `ResumableWatches.open`."""

    def __init__(
        self,
        watches: ResumableWatches,
        wanted: Filter,
        position: Position,
        ends: TopicEnds,
        table: ClientTable,
    ) -> None:
        self._watches = watches
        self._opened = watches.view.opened
        self._filter = wanted
        self._table = table
        self._position = position
        self._goal = ends  # reaching it makes the position as young as it is
        self._is_reached = False

    async def chunks(self) -> AsyncGenerator[bytes, None]:
        """Yield whole lines for ever.

        Raises:
            PositionExpiredError: Going on could miss changes.
            LogError, EventError: The topic cannot be read for now.
        """
        yield self._progress(is_caught_up=False)
        reader, topic_id = (
            await self._watches.log.open_batches(is_joining=False),
            self._goal.topic_id,
        )
        try:
            for partition, (offset, epoch) in enumerate(self._position.cursors):
                reader.follow(MERGED, partition, offset, topic_id=topic_id, leader_epoch=epoch)
            loop = asyncio.get_running_loop()
            while True:
                due_s = loop.time() + (KEEP_ALIVE_S if self._goal.is_filled else _FILLING_S)
                while (wait_s := due_s - loop.time()) > 0:
                    results = await _read(reader, wait_s if self._is_reached else _LOOK_S)
                    # After the fetch: what it returned had all tombstones until then.
                    self._position.check_age(_now_s(), self._goal.retention_s)
                    with self._holding_back(reader, results):
                        for chunk in self._chunks_of(results):
                            yield chunk
                            await asyncio.sleep(0)  # applying records shares this thread
                    if not self._is_reached and self._has_reached_goal(reader):
                        self._is_reached = True
                        self._position.complete_s = self._goal.asked_s
                        self._position.retention_s = self._goal.retention_s
                        yield self._progress(is_caught_up=self._goal.is_filled)
                if not self._is_reached:
                    yield self._progress(is_caught_up=False)
                await self._renew_goal()
        finally:
            await reader.close()

    async def _renew_goal(self) -> None:
        ends = await self._watches.ask_ends(was_filled=self._goal.is_filled)
        _check(self._position, ends)
        if self._is_reached:  # a goal that kept moving might never be reached
            self._goal, self._is_reached = ends, False

    @contextlib.contextmanager
    def _holding_back(self, reader: BatchReader, results: list[FetchedBatches]) -> Iterator[None]:
        """Fetch nothing while a backlog is written; after a small fetch the reader waits anyway."""
        size = sum(len(batch) for fetched in results for batch in fetched.batches)
        partitions = range(len(self._position.cursors) if size > CHUNK_BYTES else 0)
        for partition in partitions:
            reader.pause(MERGED, partition)
        yield
        for partition in partitions:
            reader.resume(MERGED, partition)

    def _has_reached_goal(self, reader: BatchReader) -> bool:
        """Only a leader's answer shows that the log still is the one that the position means."""
        return all(
            self._position.cursors[partition].offset >= bounds.last_stable_offset
            and reader.status(MERGED, partition).answered_s is not None
            for partition, bounds in enumerate(self._goal.partitions)
        )

    def _chunks_of(self, results: list[FetchedBatches]) -> Iterator[bytes]:
        cursors = self._position.cursors
        for fetched in results:
            if isinstance(fetched.error, OffsetOutOfRangeError | TopicIdChangedError):
                raise PositionExpiredError(str(fetched.error))
            if fetched.error is not None:
                raise fetched.error
            for batch in fetched.batches:
                chunk = bytearray()
                for record in read_records(batch):
                    if record.offset >= fetched.from_offset:
                        cursors[fetched.partition] = Cursor(record.offset + 1, fetched.leader_epoch)
                        chunk += self._line(record)
                    if len(chunk) >= CHUNK_BYTES:
                        yield bytes(chunk)
                        chunk.clear()
                yield bytes(chunk)
            cursors[fetched.partition] = Cursor(fetched.to_offset, fetched.leader_epoch)

    def _line(self, record: LogRecord) -> bytes:
        entity_id, entity_type, document = entity_id_of(record.key), "", None
        if not entity_id.startswith(self._filter.prefix):
            return b""
        headers = plain_headers(record.headers)
        if (version := version_of(headers)) is None:  # a stranger's record
            return b""
        absence = absence_in(headers) if record.value is None else Absence.UNMATCHED
        if record.value is not None:
            entity_type, document = self._if_matching(entity_id, record.value)
        if not self._filter.is_by_id:
            if document is not None:
                self._table.add(entity_id)
            elif not self._table.remove(entity_id, absence):
                return b""
        line = {"entity": entity_id, "type": entity_type, "document": document, "version": version}
        if document is None and absence is not None:
            line["absence"] = absence
        return self._with_position(line)

    def _if_matching(self, entity_id: str, value: bytes) -> tuple[str, Any]:
        """Return a record's type and document, or those of a delete if it does not match."""
        entity, wanted = merged_entity(value), self._filter
        entity_type, text = entity["entity_type"], entity["document"]
        if wanted.selects(entity_id, entity_type) and not wanted.rules_out(text):
            document = open_document(entity_id, json.loads(text), self._opened)
            if wanted.matches(document):
                return entity_type, document
        return "", None

    def _progress(self, *, is_caught_up: bool) -> bytes:
        return self._with_position({"caught_up": is_caught_up})

    def _with_position(self, line: dict[str, Any]) -> bytes:
        line["position"] = str(self._position)
        return json.dumps(line, separators=(",", ":")).encode() + b"\n"


async def _read(reader: BatchReader, wait_s: float) -> list[FetchedBatches]:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            return await reader.read()
    return []


async def _ask_kafka(log_: Log, *, is_filled: bool) -> TopicEnds:
    asked_s = _now_s()
    description = (await log_.inspect_topics([MERGED])).get(MERGED)
    if description is None:
        raise LogUnavailableError(f"there is no {MERGED} yet: see `dwcp status`, and try later")
    if isinstance(description, LogError):
        raise description
    wanted = [(MERGED, partition) for partition in range(description.info.partition_count)]
    answers, partitions = await log_.partition_offsets(wanted), []
    for tp in wanted:
        if isinstance(bounds := answers[tp], LogError):
            raise bounds
        partitions.append(bounds)
    retention_ms = description.effective_settings.get("delete.retention.ms")
    if retention_ms is None:
        raise LogUnavailableError(f"Kafka does not tell the delete.retention.ms of {MERGED}")
    retention_s = int(retention_ms) // 1_000
    return TopicEnds(asked_s, description.info.topic_id, retention_s, partitions, is_filled)


def _check(position: Position, ends: TopicEnds) -> None:
    is_same = position.topic_hash == hash_of(ends.topic_id)
    if not is_same or len(position.cursors) != len(ends.partitions):
        raise PositionExpiredError(f"{MERGED} was recreated or repartitioned since this position")
    for partition, bounds in enumerate(ends.partitions):
        offset = position.cursors[partition].offset
        if not bounds.start_offset <= offset <= bounds.high_watermark:
            raise PositionExpiredError(f"{MERGED}/{partition} no longer has offset {offset}")
    position.check_age(_now_s(), ends.retention_s)


def _now_s() -> int:
    return time.time_ns() // 1_000_000_000
