"""Looks at the topics of any region: ours in Kafka, the others' through their nodes.

No handler here sees a topic that may not go to the asking region: see `GatedQueries`. Only `page`
carries records; the rest is metadata and hashes.
"""

import asyncio
import base64
import contextlib
import math
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Final, NamedTuple, TypeVar

from connectors.batches.record_batch import pieces, read_header, read_records
from connectors.log import Log, LogRecord, PartitionOffsets, TopicDescription, TopicPartition
from connectors.stalls import stall_timeout
from connectors.timing import now_s
from schemas.errors import LogError, LogUnavailableError
from streams.links.io.queries import Json
from streams.mirror.inspection.alignment import Digest, Window
from streams.mirror.inspection.checksums import Checksum, checksum
from streams.mirror.inspection.gated_queries import GatedQueries
from streams.mirror.inspection.hashing import WHOLE, Hashing
from streams.mirror.inspection.own_ids import without_registry
from streams.mirror.inspection.reader_acls import readers
from streams.mirror.protocol import query_kinds

RECORDS_MAX: Final = 100_000  # of one window
BYTES_PER_RECORD: Final = 2_000  # a window of larger records holds fewer
PAGE_BYTES: Final = 512 << 10  # arrives within a query's time at 64 kB/s
FETCH_S: Final = 10.0
CHECKSUM_S: Final = 55.0  # the CLI waits 60 s

Bounds = Mapping[TopicPartition, PartitionOffsets | LogError]
_T = TypeVar("_T")


class LogRange(NamedTuple):
    """Offsets [start, end) of a partition; without `end`, up to the last stable offset."""

    topic: str
    partition: int
    start: int
    end: int | None = None


class Page(NamedTuple):
    """The first committed batches of a range. The last one may reach beyond `next_offset`."""

    batches: list[bytes]
    next_offset: int
    is_last: bool

    def records(self) -> Iterator[list[LogRecord]]:
        """Yield the records of each batch."""
        for batch in self.batches:
            yield [record for record in read_records(batch) if record.offset < self.next_offset]


def or_raise(result: _T | LogError) -> _T:
    """Return one result of a request for many topics, partitions or groups, or raise its error."""
    if isinstance(result, LogError):
        raise result
    return result


async def bounds_of(log_: Log, tps: Collection[TopicPartition]) -> Bounds:
    """As `Log.partition_offsets`, but an error of the whole request is that of each partition."""
    try:
        return await log_.partition_offsets(tps) if tps else {}
    except LogError as error:
        return dict.fromkeys(tps, error)


class Inspector:
    """An inspector reads our topics, asks other regions about theirs, and answers them.

    All methods raise `LogError`.

    Args:
        add_own_ids: See `OwnIds.add_to`.
    """

    def __init__(
        self,
        region: str,
        log_: Log,
        queries: GatedQueries,
        add_own_ids: Callable[[str, str, Hashing], Awaitable[Hashing]] = without_registry,
    ) -> None:
        self.region = region
        self.queries = queries
        self.add_own_ids = add_own_ids
        self._log = log_
        queries.handlers |= {
            query_kinds.WINDOW: self._answer_window,
            query_kinds.PAGE: self._answer_page,
            query_kinds.BOUNDS: self._answer_bounds,
            query_kinds.OFFSETS_AT: self._answer_offsets_at,
            query_kinds.CHECKSUM: self._answer_checksum,
            query_kinds.PARTITIONS: self._answer_partitions,
            query_kinds.ABSENT: self._answer_absent,
            query_kinds.DESCRIBE: self._answer_describe,
            query_kinds.READERS: self._answer_readers,
            query_kinds.RETAINED: self._answer_retained,
        }

    def refusal(self, topic: str, peer: str) -> str:
        """Return why a region may learn nothing about one of our topics; empty if it may."""
        return self.queries.refusal(topic, peer)

    async def window(self, region: str, range_: LogRange, limit: int = RECORDS_MAX) -> Window:
        """Return digests of about the first `limit` records that still exist in a range.

        To compare them with those of another region, read both through a `LogPair`.
        """
        if region != self.region:
            return (await self.ask_window(region, range_, limit, WHOLE))[0]
        return await self.own_window(range_, limit, WHOLE)

    async def ask_window(
        self,
        region: str,
        range_: LogRange,
        limit: int,
        hashing: Hashing,
        *,
        is_proposal: bool = False,
    ) -> tuple[Window, Hashing]:
        """Return a region's `window`, and how it was hashed; it adds its ids to a proposal."""
        if region == self.region:
            return await self.own_window(range_, limit, hashing), hashing
        query = {
            "range": range_,
            "limit": limit,
            "hashing": hashing.to_json(),
            "is_proposal": is_proposal,
        }
        reply = await self.queries.ask(region, query_kinds.WINDOW, query)
        window = Window([Digest(*fields) for fields in reply["records"]], reply["unread_offsets"])
        return window, Hashing.from_json(reply["hashing"])

    async def own_window(self, range_: LogRange, limit: int, hashing: Hashing) -> Window:
        """Return a `window` of this region."""
        range_ = await self.existing(range_)
        end, room_bytes = range_.end or 0, limit * BYTES_PER_RECORD
        digests: list[Digest] = []
        async with contextlib.aclosing(self.batches(range_)) as batches:
            async for batch in batches:
                if len(digests) >= limit or room_bytes <= 0:
                    return Window(digests, end - read_header(batch).base_offset)
                digests += (hashing.digest(r) for r in read_records(batch) if r.offset < end)
                room_bytes -= len(batch)
                await asyncio.sleep(0)  # hashing must not hold up heartbeats
        return Window(digests)

    async def page(self, region: str, range_: LogRange) -> Page:
        """Return about `PAGE_BYTES` of the records that still exist in a range."""
        if region != self.region:
            reply = await self.queries.ask(region, query_kinds.PAGE, {"range": range_})
            decoded = [*map(base64.b64decode, reply["batches"])]
            return Page(decoded, reply["next_offset"], reply["is_last"])
        range_ = await self.existing(range_)
        end, room_bytes, taken = range_.end or 0, PAGE_BYTES, list[bytes]()
        async with contextlib.aclosing(self.batches(range_)) as batches:
            async for batch in batches:
                for piece in pieces(batch, 2 * PAGE_BYTES):
                    if room_bytes <= 0:
                        offset = min(end, read_header(piece).base_offset)
                        return Page(taken, offset, is_last=offset == end)
                    taken.append(piece)
                    room_bytes -= len(piece)
        return Page(taken, max(range_.start, end), is_last=True)

    async def first_record(self, topic: str, partition: int) -> LogRecord | None:
        """Return the first committed record of a partition of ours, if it has any."""
        range_ = await self.existing(LogRange(topic, partition, 0))
        async with contextlib.aclosing(self.batches(range_)) as batches:
            async for batch in batches:
                for record in read_records(batch):
                    return record
        return None

    async def bounds(self, region: str, topic: str, partition: int) -> PartitionOffsets:
        """Return where a partition starts and ends."""
        if region != self.region:
            arguments = {"range": LogRange(topic, partition, 0)}
            reply = await self.queries.ask(region, query_kinds.BOUNDS, arguments)
            return PartitionOffsets(*(reply[name] for name in PartitionOffsets._fields))
        return or_raise((await self._log.partition_offsets([(topic, partition)]))[topic, partition])

    async def offsets_at(
        self, region: str, topic: str, partition: int, times_ms: Sequence[int]
    ) -> list[int]:
        """Return for each time the first offset that is not older, or else the end."""
        if region != self.region:
            arguments = {"range": LogRange(topic, partition, 0), "times_ms": times_ms}
            return [*(await self.queries.ask(region, query_kinds.OFFSETS_AT, arguments))["offsets"]]
        return [
            (await self._log.offsets_at(topic, {partition: max(0, int(time_ms))}))[partition]
            for time_ms in times_ms
        ]

    async def existing(self, range_: LogRange) -> LogRange:
        """Cut a range down to the offsets that our log has."""
        tp = (range_.topic, range_.partition)
        bounds = await self.bounds(self.region, *tp)
        end = bounds.last_stable_offset if range_.end is None else range_.end
        return LogRange(
            *tp, max(range_.start, bounds.start_offset), min(end, bounds.high_watermark)
        )

    async def stored_until(self, range_: LogRange, deadline_s: float = math.inf) -> int:
        """Return how far compaction has removed nothing of a range of ours, or time has allowed."""
        topic, partition, offset, end = range_
        while end is not None and offset < end:
            reached = min(end, await self._log.stored_until((topic, partition), offset))
            if reached == offset or now_s() >= deadline_s:
                return reached
            offset = reached
        return offset

    async def batches(self, range_: LogRange) -> AsyncGenerator[bytes, None]:
        """Yield the committed batches of a range that `existing` returned."""
        topic, partition, offset, end = range_
        if end is None or offset >= end:
            return
        reader = await self._log.open_batches(is_joining=False)
        try:
            reader.follow(topic, partition, offset)
            while offset < end:
                async with stall_timeout(FETCH_S):
                    fetches = await reader.read()
                for fetched in fetches:
                    for batch in fetched.batches:
                        if read_header(batch).base_offset < end:
                            yield batch
                    if fetched.error is not None:
                        raise fetched.error
                    offset = fetched.to_offset
        except TimeoutError:
            text = f"{topic}/{partition} has no leader, or an open transaction at offset {offset}"
            raise LogUnavailableError(text) from None
        finally:
            await reader.close()

    async def checksum(self, region: str, range_: LogRange, *, without_ids: bool) -> Checksum:
        """See `checksums.checksum`. Another region does not tell its ids."""
        if region != self.region:
            arguments = {"range": range_, "without_ids": without_ids}
            reply = await self.queries.ask(region, query_kinds.CHECKSUM, arguments, CHECKSUM_S)
            return Checksum(reply["sum"], set())
        topic, partition, start, end = range_
        offsets = (start, end or 0)
        return await checksum(self._log, topic, partition, offsets, without_ids=without_ids)

    async def partitions(self, region: str, topics: Sequence[str]) -> list[Json]:
        """Return topic id, start and high watermark of each partition that reports them."""
        if region != self.region:
            reply = await self.queries.ask(region, query_kinds.PARTITIONS, {"topics": topics})
            return [*reply["rows"]]
        described = await self._log.inspect_topics(topics)
        topic_ids = {
            (name, partition): description.info.topic_id
            for name, description in described.items()
            if isinstance(description, TopicDescription)
            for partition in range(description.info.partition_count)
        }
        return [
            {"topic": tp[0], "partition": tp[1], "topic_id": topic_ids[tp], **bounds._asdict()}
            for tp, bounds in (await self._log.partition_offsets([*topic_ids])).items()
            if isinstance(bounds, PartitionOffsets)
        ]

    async def absent(self, region: str, topics: Collection[str]) -> set[str]:
        """Return the topics that do not exist; one that may only be hidden is not among them."""
        if region != self.region:
            reply = await self.queries.ask(region, query_kinds.ABSENT, {"topics": [*topics]})
            return {*topics}.intersection(reply["topics"])
        return {*topics}.difference(await self._log.inspect_topics([*topics]) if topics else ())

    async def describe(self, region: str, topic: str) -> Json:
        """Return a topic's effective settings, replicas and partitions."""
        if region != self.region:
            reply = await self.queries.ask(region, query_kinds.DESCRIBE, {"topic": topic})
            return {**reply["topic"]}
        description = (await self._log.inspect_topics([topic])).get(topic)
        if not isinstance(description, TopicDescription):
            raise description or LogUnavailableError(f"{region} has no topic {topic}")
        return {
            "settings": {**description.effective_settings},
            "setting_sources": {**description.setting_sources},
            "partition_count": description.info.partition_count,
            "replication_factor": description.replication_factor,
            "under_replicated": description.under_replicated,
            "partitions": await self.partitions(region, [topic]),
        }

    async def readers(self, region: str, topic: str) -> list[Json]:
        """Return the ACLs that allow or deny reading a topic."""
        if region != self.region:
            reply = await self.queries.ask(region, query_kinds.READERS, {"topic": topic})
            return [*reply["acls"]]
        return readers(await self._log.topic_acls(), topic)

    async def _answer_describe(self, _peer: str, query: Json) -> Json:
        return {"topic": await self.describe(self.region, query["topic"])}

    async def _answer_readers(self, _peer: str, query: Json) -> Json:
        return {"acls": await self.readers(self.region, query["topic"])}

    async def _answer_bounds(self, _peer: str, query: Json) -> Json:
        return (await self.bounds(self.region, *_range_of(query)[:2]))._asdict()

    async def _answer_offsets_at(self, _peer: str, query: Json) -> Json:
        topic, partition, *_ = _range_of(query)
        return {"offsets": await self.offsets_at(self.region, topic, partition, query["times_ms"])}

    async def _answer_retained(self, _peer: str, query: Json) -> Json:
        """Give each partition's first offset that has not expired; see `TrimCheck`."""
        topic, numbers = query["topic"], query["partitions"]
        if query["since_ms"] is None:
            offsets = await self._log.start_offsets(topic, numbers)
        else:
            times_ms = dict.fromkeys(numbers, int(query["since_ms"]))
            offsets = await self._log.offsets_at(topic, times_ms)
        return {"offsets": [offsets[number] for number in numbers]}

    async def _answer_window(self, peer: str, query: Json) -> Json:
        range_ = _range_of(query)
        hashing = Hashing.from_json(query["hashing"])
        if query["is_proposal"]:
            hashing = await self.add_own_ids(peer, range_.topic, hashing)
        window = await self.own_window(range_, min(query["limit"], RECORDS_MAX), hashing)
        return window._asdict() | {"hashing": hashing.to_json()}

    async def _answer_page(self, _peer: str, query: Json) -> Json:
        range_ = _range_of(query)
        page = await self.page(self.region, range_)
        return page._asdict() | {"batches": [base64.b64encode(b).decode() for b in page.batches]}

    async def _answer_checksum(self, _peer: str, query: Json) -> Json:
        range_ = _range_of(query)
        own = await self.checksum(self.region, range_, without_ids=query["without_ids"])
        return {"sum": own.sum}

    async def _answer_partitions(self, _peer: str, query: Json) -> Json:
        return {"rows": await self.partitions(self.region, query["topics"])}

    async def _answer_absent(self, _peer: str, query: Json) -> Json:
        return {"topics": sorted(await self.absent(self.region, query["topics"]))}


def _range_of(query: Json) -> LogRange:
    topic, partition, start, end = query["range"]
    return LogRange(topic, int(partition), int(start), None if end is None else int(end))
