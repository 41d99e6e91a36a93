"""Notices what a publisher's writes would not: lost records, others' records, lost markers."""

import abc
import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import structlog

from connectors.log import (
    Append,
    Log,
    LogRecord,
    NewRecord,
    Outcome,
    PartitionOffsets,
    TopicPartition,
)
from connectors.shared_transactions import SharedTransactions
from schemas.errors import LogError, LogUnavailableError
from streams.state.merged.layout import TopicLayout
from streams.state.merged.output import ReadContents
from streams.state.merged.records import version_of
from streams.state.merged.rounds import Rounds, TopicCheck
from streams.state.merged.takeover import POLL_S

log = structlog.get_logger(__name__)

OTHERS_S: Final = 3.0  # for the transactions that other publishers have open at a takeover

Bounds = Mapping[int, PartitionOffsets]


class WatchedTopic(NamedTuple):
    """What the watches of one topic share; see `Publishing`."""

    log: Log
    rounds: Rounds
    id_prefix: str
    transactions: SharedTransactions


class PublisherWatch(abc.ABC):
    """The watch over a topic during one attempt of one publisher.

    It raises `LogError` if the topic must be compared anew.

    Attributes:
        misplaced: A partition in which another producer has put a key that belongs elsewhere.
        damage: What the last check has found, unless it may be our own aborted transaction.
    """

    def __init__(self, topic: WatchedTopic, layout: TopicLayout, own: int) -> None:
        self.misplaced: int | None = None
        self.damage = ""
        self._log, self._rounds, self._id_prefix, self._transactions = topic
        self._topic = topic.rounds.topic
        self._layout = layout
        self._own = own
        self._abort_count = topic.transactions.abort_count  # when records were last superseded
        self._partitions = layout.partitions_for(own)
        self._offsets: dict[int, range] = {}  # that each partition had, as far as we know

    @abc.abstractmethod
    async def begin(self) -> Bounds:
        """Return the partitions' bounds, once nothing before their ends is undecided."""

    @abc.abstractmethod
    def note_read(self, contents: ReadContents) -> None:
        """Take what was read up to those ends."""

    def note_written(self, append: Append, offsets: Sequence[int]) -> None:
        """Take a committed append."""
        known = self._offsets[append.partition]
        self._offsets[append.partition] = range(known.start, offsets[-1] + 1)

    async def doubtful_keys(self) -> Collection[bytes]:
        """Return the keys for which consumers may have got a wrong record since the last call."""
        self.damage = ""
        check = await self._rounds.check(self._partitions)
        if check.topic_id != self._layout.topic_id:
            self.damage = "something keeps deleting the topic: stop that"
            raise LogUnavailableError(f"{self._topic} was recreated, and is filled again")
        bounds = self._ours(check.offsets)
        for number, (start, _, end, _) in bounds.items():
            if start > self._offsets[number].start or end < self._offsets[number].stop:
                raise self._loss(number)
        return await self._doubtful_keys(check, bounds)

    @abc.abstractmethod
    async def _doubtful_keys(self, check: TopicCheck, bounds: Bounds) -> Collection[bytes]: ...

    async def _bounds(self) -> Bounds:
        tps = [(self._topic, number) for number in self._partitions]
        return self._ours(await self._log.partition_offsets(tps))

    def _ours(self, offsets: Mapping[TopicPartition, PartitionOffsets | LogError]) -> Bounds:
        ours = {}
        for number in self._partitions:
            if isinstance(bounds := offsets[self._topic, number], LogError):
                raise bounds
            ours[number] = bounds
        return ours

    async def _accept(self, bounds: Bounds, later: Bounds) -> None:
        """Begin at these bounds, unless later ones show an open transaction before them."""
        for number, (start, _, end, _) in bounds.items():
            if (stable := later[number].last_stable_offset) < end:
                await self._end_hanging(number)  # the next attempt finds its marker
                raise LogUnavailableError(
                    f"{self._topic}/{number} has an open transaction at offset {stable}"
                )
            self._offsets[number] = range(start, end)

    async def _end_hanging(self, number: int) -> None:
        tp = (self._topic, number)
        if not await self._log.end_hanging_transactions({tp: None}, self._id_prefix):
            return
        if undecided := await self._log.undecided_transactions([tp], self._id_prefix):
            # Nothing is lost: the next attempt writes whatever the topic lacks of the entities.
            await self._log.decide_transactions(undecided, Outcome.ABORT)
            raise LogUnavailableError(
                f"{self._topic}/{number} has lost a transaction's marker, and is filled again"
            )

    def _note_strays(self, keys: Collection[bytes], number: int, offset: int) -> None:
        abort_count = self._transactions.abort_count
        if keys and abort_count == self._abort_count:  # else they may be our own
            log.warning("merged.foreign_records", partition=number, after=offset)
            self.damage = "it keeps getting records of another producer, or aborted ones"
        self._abort_count = abort_count

    def _loss(self, number: int) -> LogUnavailableError:
        self.damage = "Kafka keeps losing or deleting its records: check its cleanup.policy"
        return LogUnavailableError(f"{self._topic}/{number} has lost records, and is filled again")


class OwnPartitionWatch(PublisherWatch):
    """The watch over a partition that has one publisher.

    Another producer's records show as offsets that our records and commit markers do not account
    for. So do the transactions of some brokers, such as Redpanda's. All records since the last
    check are then read, and a key is doubtful unless its last record is a committed one of ours.
    """

    def __init__(self, topic: WatchedTopic, layout: TopicLayout, own: int) -> None:
        super().__init__(topic, layout, own)
        self._unchecked = range(0)  # since the last check, if nobody else has written
        self._committed: list[Sequence[int]] = []  # the offsets of our appends in `_unchecked`
        self._uncommitted = range(0)  # at the last check

    async def begin(self) -> Bounds:
        """See `PublisherWatch`."""
        bounds = await self._bounds()
        await self._accept(bounds, bounds)
        self._note_checked(bounds[self._own].high_watermark)
        return bounds

    def note_read(self, contents: ReadContents) -> None:
        """See `PublisherWatch`. The offsets tell all that is needed."""

    def note_written(self, append: Append, offsets: Sequence[int]) -> None:
        """See `PublisherWatch`."""
        super().note_written(append, offsets)
        taken = len(offsets) + 1  # with the commit marker
        self._unchecked = range(self._unchecked.start, self._unchecked.stop + taken)
        span = range(offsets[0], offsets[-1] + 1)
        self._committed.append(span if len(span) == len(offsets) else offsets)

    async def _doubtful_keys(self, check: TopicCheck, bounds: Bounds) -> Collection[bytes]:
        del check
        _, stable, end, _ = bounds[self._own]
        uncommitted_before, self._uncommitted = self._uncommitted, range(stable, end)
        if stable < end and self._uncommitted == uncommitted_before:
            await self._end_hanging(self._own)
        if end > self._unchecked.stop:
            return await self._keys_in(range(self._unchecked.start, end))
        if stable == end == self._unchecked.stop:  # a pending marker could hide a record
            self._note_checked(end)
        return ()

    def _note_checked(self, end: int) -> None:
        self._unchecked = range(end, end)
        self._committed.clear()

    async def _keys_in(self, offsets: range) -> Collection[bytes]:
        """Return the keys whose last record at these offsets is another producer's, or aborted."""
        last = await self._log.written_keys(self._topic, self._own, offsets.start, offsets.stop)
        ours = set[int]().union(*self._committed)
        keys = [key for key, offset in last.items() if offset not in ours]
        self._note_strays(keys, self._own, offsets.start)
        self._note_checked(offsets.stop)
        return keys


class KeyedWatch(PublisherWatch):
    """The watch over a keyed topic. All publishers share its partitions, so offsets prove nothing.

    So the new batches are searched for stray keys, which may be any publisher's. And the others
    may fill the place of lost records, so after an election our last records are looked up.
    """

    def __init__(self, topic: WatchedTopic, layout: TopicLayout, own: int) -> None:
        super().__init__(topic, layout, own)
        self._last_bounds: Bounds = {}
        self._searched_to: dict[int, int] = {}
        self._latest: dict[int, tuple[int, NewRecord | LogRecord]] = {}  # ours, with its offset
        self._latest_checked = dict(self._latest)

    async def begin(self) -> Bounds:
        """See `PublisherWatch`."""
        bounds = later = await self._bounds()
        for _ in range(round(OTHERS_S / POLL_S)):
            if all(later[n].last_stable_offset >= one.high_watermark for n, one in bounds.items()):
                break
            await asyncio.sleep(POLL_S)
            later = await self._bounds()
        await self._accept(bounds, later)
        self._last_bounds = bounds
        self._searched_to = {number: one.high_watermark for number, one in bounds.items()}
        return bounds

    def note_read(self, contents: ReadContents) -> None:
        """See `PublisherWatch`."""
        self.misplaced = contents.misplaced
        self._latest = {n: (record.offset, record) for n, record in contents.last_records.items()}
        self._latest_checked = dict(self._latest)

    def note_written(self, append: Append, offsets: Sequence[int]) -> None:
        """See `PublisherWatch`."""
        super().note_written(append, offsets)
        self._latest[append.partition] = (offsets[-1], append.records[-1])

    async def _doubtful_keys(self, check: TopicCheck, bounds: Bounds) -> Collection[bytes]:
        keys = []
        for number, (_, stable, end, epoch) in bounds.items():
            before = self._last_bounds[number]
            if epoch != before.leader_epoch:
                await self._check_kept(number)
            if before.last_stable_offset == stable < min(end, before.high_watermark):
                await self._end_hanging(number)
            keys += await self._search(check, number, stable)
        self._last_bounds, self._latest_checked = bounds, dict(self._latest)
        return keys

    async def _search(self, check: TopicCheck, number: int, stable: int) -> list[bytes]:
        offsets = range(self._searched_to[number], stable)
        if not offsets:
            return []
        keys = await self._rounds.stray_keys(check, number, offsets)
        self._searched_to[number] = stable
        placed = [key for key in keys if self._layout.partition_of(key, self._own) == number]
        if len(placed) < len(keys):
            self.misplaced = number
        self._note_strays(placed, number, offsets.start)
        return placed

    async def _check_kept(self, number: int) -> None:
        known = (self._latest_checked.get(number), self._latest.get(number))
        for offset, ours in dict(filter(None, known)).items():
            stored = await self._log.written_record((self._topic, number), offset)
            if stored is None or _identity(stored) != _identity(ours):
                raise self._loss(number)


def _identity(record: NewRecord | LogRecord) -> tuple[bytes | None, int | None]:
    return record.key, version_of(record.headers)
