"""State changes of a region that there is no link from, passed on by a third region.

The third region has them in its replica topic, with their offsets in the origin's log. So the link
from the origin, once it is back, goes on where the relay ended. Only records without a gap are
taken: whoever passes them on cannot say what a gap was.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Final, Protocol

import structlog
import zstandard

from connectors.log import Log, LogRecord, RecordRange
from schemas.changes import WITHHELD, is_withheld
from schemas.errors import EventError, MalformedMessageError, MissingOriginError
from schemas.registry import Record
from streams import topics
from streams.gossip.io.direct_copy import DirectCopy, finished
from streams.replication import decode_batch, encode_batch, read_origin
from streams.residency import Residency
from streams.state.io.replica import Replica
from streams.state.outcomes import changes_of

log = structlog.get_logger(__name__)

RECORDS_MAX: Final = 4_000  # read for one answer, of all origins
ANSWER_BYTES: Final = 1 << 20
RAW_BYTES_MAX: Final = 2 * (ANSWER_BYTES + topics.SHIPPED_BYTES_MAX)  # one large record, too
WATCH_S: Final = 1.0
SILENT_LOOKS: Final = 2  # without a link, before somebody else is asked
UNKNOWN: Final = -1  # where the peer has a partition
GAP: Final = -2  # it lacks something of a partition: the link has to bring that

_ORIGIN_HEADERS: Final = 3


class RelaySource:
    """The end that has the records.

    Args:
        log_: Our region's log.
        peer: Region that asks.
        residency: What it must not have.
        answer: Sends a `RelayAnswer`.
    """

    def __init__(
        self, log_: Log, peer: str, residency: Residency, answer: Callable[[Record], None]
    ) -> None:
        self._log = log_
        self._peer = peer
        self._residency = residency
        self._answer = answer
        self._requests: asyncio.Queue[Record] = asyncio.Queue()

    def on_request(self, request: Record) -> None:
        """Take a `RelayRequest`."""
        self._requests.put_nowait(request)

    async def run(self) -> None:
        """Answer, until cancelled.

        Raises:
            LogError: Kafka is away.
        """
        while True:
            request = await self._requests.get()
            wanted = {one["partition"]: one for one in request["positions"]}
            unknown = {p: one["since_ms"] for p, one in wanted.items() if one["place"] < 0}
            places = {p: one["place"] for p, one in wanted.items() if p not in unknown}
            if unknown:
                places |= await self._log.offsets_at(topics.REPLICA, unknown)
            ends = await self._log.end_offsets(topics.REPLICA, list(wanted))
            ranges: list[RecordRange] = []
            room = ANSWER_BYTES
            for partition, place in places.items():
                if place < ends[partition] and room > 0:  # else the next request asks again
                    end = min(ends[partition], place + RECORDS_MAX)
                    found = await self._log.read(topics.REPLICA, partition, place, end)
                    ours = _records_of(request["origin"], wanted[partition]["offset"], found)
                    part, places[partition] = _first_of(ours, found, room)
                    room -= sum(record.size_bytes for record in part.records)
                    ranges += [part] if part.records else []
            ranges, _ = self._residency.withhold(ranges, self._peer)
            batch = zstandard.compress(encode_batch(ranges, topics.SHIPPED_BYTES_MAX))
            told = [{"partition": p, "place": place} for p, place in places.items()]
            self._answer({"origin": request["origin"], "places": told, "batch": batch})


def _records_of(origin: str, wanted: int, found: RecordRange) -> list[tuple[int, LogRecord]]:
    """Return an origin's records from an offset on, each behind its place in our topic."""
    records = []
    for record in found.records:
        try:
            place = read_origin(record.headers)
        except MissingOriginError:
            continue  # of a stranger; our own fold has put it to the dead letters
        if place.region == origin and place.offset >= wanted:
            headers = record.headers[:-_ORIGIN_HEADERS]
            there = record._replace(offset=place.offset, headers=headers)
            records.append((record.offset, there))
    return records


def _first_of(
    records: list[tuple[int, LogRecord]], found: RecordRange, room: int
) -> tuple[RecordRange, int]:
    """Return as many as there is room for, up to a gap, and where to go on here."""
    kept: list[LogRecord] = []
    for place, record in records:
        is_end = bool(kept) and (room < 0 or record.offset != kept[-1].offset + 1)
        if is_end or _is_withheld(record):
            return _range(found.partition, kept), place
        kept.append(record)
        room -= record.size_bytes
    return _range(found.partition, kept), found.to_offset


def _is_withheld(record: LogRecord) -> bool:
    """Tell whether we were not given all of a record; who asks may have to get the rest."""
    if record.value is None or WITHHELD.encode() not in record.value:
        return False
    try:
        _, changes = changes_of(record.value, "")
    except EventError:
        return False
    return any(map(is_withheld, changes))


def _range(partition: int, records: list[LogRecord]) -> RecordRange:
    if not records:
        return RecordRange(partition, 0, 0, [])
    return RecordRange(partition, records[0].offset, records[-1].offset + 1, records)


class ServedLogs(Protocol):
    """Which regions' logs come; the listener of links knows."""

    def is_served(self, region: str) -> bool:
        """Tell whether its log comes, over a link or another way."""

    def copying(self, copy: DirectCopy) -> AbstractContextManager[None]:
        """Let a copy write until a link from there opens."""


class RelayTarget:
    """The end that lacks records of regions that there is no link from.

    Args:
        listener: Knows which these are.
        replica: Where the records go.
        ask: Sends a `RelayRequest`.
    """

    def __init__(
        self, listener: ServedLogs, replica: Replica, ask: Callable[[Record], None]
    ) -> None:
        self._listener = listener
        self._replica = replica
        self._ask = ask
        self._answers: dict[str, asyncio.Queue[Record]] = {}

    def on_answer(self, answer: Record) -> None:
        """Take a `RelayAnswer`; one that nobody waits for any more is dropped."""
        if (answers := self._answers.get(answer["origin"])) is not None:
            answers.put_nowait(answer)

    async def run(self, peer: str, partitions: frozenset[int]) -> None:
        """Take what a peer passes on, whenever a region's own link is away; until cancelled.

        Raises:
            DwcpError: Of the peer, or of our Kafka.
        """
        silent = Counter[str]()
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(WATCH_S)
                for origin in self._replica.regions - {self._replica.region, peer}:
                    silent[origin] = 0 if self._listener.is_served(origin) else silent[origin] + 1
                    if silent[origin] == SILENT_LOOKS:
                        tasks.create_task(self._copy(DirectCopy(origin, peer), partitions))

    async def _copy(self, copy: DirectCopy, partitions: frozenset[int]) -> None:
        """Take the log of a region until a link from there opens."""
        origin = copy.peer
        if self._listener.is_served(origin):
            return  # another session began to relay it at the same moment
        answers = self._answers[origin] = asyncio.Queue()
        places: dict[int, int] = {}
        log.warning("relay.began", origin=origin, relay=copy.relay)
        with self._listener.copying(copy):
            while not copy.ending.is_set():
                positions = self._positions(origin, partitions, places)
                self._ask({"origin": origin, "positions": positions})
                answer = await answers.get()
                places |= {one["partition"]: one["place"] for one in answer["places"]}
                if not await finished(self._take(origin, answer["batch"], places)):
                    await copy.wait_for_end(WATCH_S)
        log.info("relay.ended", origin=origin)

    def _positions(
        self, origin: str, partitions: frozenset[int], places: Mapping[int, int]
    ) -> list[Record]:
        states = self._replica.store.partitions
        return [
            {
                "partition": partition,
                "offset": offset,
                "since_ms": states[partition].heard_ms.get(origin, 0),
                "place": places.get(partition, UNKNOWN),
            }
            for partition, offset in self._replica.cursors(origin).items()
            if partition in partitions and places.get(partition) != GAP
        ]

    async def _take(self, origin: str, batch: bytes, places: dict[int, int]) -> int:
        """Take records in; returns how many were new."""
        try:
            raw = zstandard.ZstdDecompressor().decompress(batch, max_output_size=RAW_BYTES_MAX)
        except zstandard.ZstdError as error:
            raise MalformedMessageError(f"RelayAnswer: {error}") from error
        count, cursors = 0, self._replica.cursors(origin)
        for part in decode_batch(raw):
            if part.from_offset > cursors.get(part.partition, -1):
                places[part.partition] = GAP
                log.warning("relay.gap", origin=origin, partition=part.partition)
            else:
                count += await self._replica.take_in(origin, part)
        return count
