"""Turns the records of a service log's topics into the entries that the log accepted. Pure.

A topic also holds appends that lost a race, and entries that a later leader replaced. Users'
consumers tell them apart with this class, by the nodes' rules; so does clients/go/logreader.go.
"""

from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from schemas.errors import MalformedEventError, UnknownSchemaError
from schemas.registry import Record, decode_event
from streams.service_logs.buffered_reader import BufferedReader, Entry
from streams.service_logs.empty_start import EmptyStart
from streams.service_logs.epochs import Epoch, Lineage
from streams.service_logs.errors import SecondLogError
from streams.service_logs.history import History
from streams.service_logs.index import LogIndex, check_batch
from streams.service_logs.records import BATCH, Chunk, Parsed, Snapshot, parse

__all__ = ["EVENT", "Accepted", "Entry", "LogReader", "StoredSnapshot", "batch_of", "chunk_of"]

EVENT: Final = BATCH
BUFFER_BYTES_MAX: Final = 1 << 30


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    """A service's state up to an entry. Its bytes are `chunk_of` the records at `offsets`."""

    index: int
    term: int
    size_bytes: int
    sha256: str
    topic: str
    offsets: tuple[int, ...]


class _Change(NamedTuple):
    entries: list[Entry]
    dropped: range


class Accepted(_Change):
    """What one record did to the log: forget `dropped`, then add `entries`. It unpacks to these.

    Attributes:
        entries: The log now ends with them. With failover there may be gaps, or none.
        dropped: Indexes of the tail that is overwritten or stranded, gaps included.
        starts_over: First forget everything. Only with failover.
        snapshot: What to start over from, unless the entries are the whole log.
    """

    starts_over: bool = False
    snapshot: StoredSnapshot | None = None


class LogReader:
    """Takes the committed records of a log's topic or mirror topic, from its first one on.

    After a takeover the log continues in another topic. Given the records of all, in any order
    between the topics, it follows the whole history with the highest epoch.

    Args:
        buffer_bytes_max: For the entries of one topic that wait until their history is whole,
            and for those that follow an empty snapshot until it is replaced.

    Attributes:
        next_offset: After the last record taken.
        coming_epoch: Set it to a takeover whose whole history is known to be in the topics. An
            unknown schema in an earlier epoch is then no error.
    """

    def __init__(self, *, buffer_bytes_max: int = BUFFER_BYTES_MAX) -> None:
        self.next_offset = 0
        self.coming_epoch = Epoch()
        self._buffer_bytes_max = buffer_bytes_max
        self._empty_start: EmptyStart | None = None
        self._history = History(Lineage(), LogIndex())
        self._topics = defaultdict[str, BufferedReader](partial(BufferedReader, buffer_bytes_max))

    @property
    def index(self) -> LogIndex:
        """The log so far."""
        return self._history.index

    @property
    def ignored_records(self) -> int:
        """How many were refused, or were no record of a log at all."""
        return sum(topic.rules.ignored_records for topic in self._topics.values())

    @property
    def epoch(self) -> Epoch:
        """That of the entries so far; its number is 0 without failover."""
        return self._history.epoch

    @property
    def superseded_by(self) -> Epoch | None:
        """A takeover whose history has not been read yet. The last entries may be stranded."""
        fences = (topic.rules.history.fenced_by for topic in self._topics.values())
        return max((epoch for epoch in fences if epoch and epoch > self.epoch), default=None)

    def apply(
        self, value: bytes | None, offset: int, topic: str = "", *, may_be_ahead: bool = False
    ) -> Accepted | None:
        """Return what a record did to the log; None if nothing, or if it was taken before.

        Args:
            value: The record's.
            offset: The record's.
            topic: The record's, if there are several.
            may_be_ahead: Before a restart, the consumer may have handled records of other topics
                that this reader has not had. A takeover then starts over.

        Raises:
            UnknownSchemaError: This record, or an earlier one of its epoch, cannot be judged. A
                caller that reads on gets entries again after a forced takeover.
            SecondLogError: Two topics hold unrelated logs.
            ConfigError: The buffer is full.
        """
        reader = self._topics[topic]
        accepted = None
        if offset >= reader.rules.next_offset:
            accepted = self._take(parse(value), offset, topic, may_be_ahead=may_be_ahead)
        latest = reader.rules.latest
        if latest.halt is not None and offset >= latest.halt.offset:
            known = max(self.epoch, self.coming_epoch)
            is_stranded = known.number > latest.stamp.epoch or (
                isinstance(latest, History) and known > latest.epoch
            )
            if not is_stranded:
                raise UnknownSchemaError(str(latest.halt.error(topic)))
        if accepted and self._empty_start:
            self._empty_start.add(accepted.entries)
        return accepted

    def _take(
        self, record: Parsed, offset: int, topic: str, *, may_be_ahead: bool
    ) -> Accepted | None:
        reader = self._topics[topic]
        held = range(self.index.first_index, self.index.last_index + 1)
        end = self.index.end if isinstance(record.body, Snapshot) else None
        may_have_slipped = bool(self._history.covered)
        entries = reader.apply(record, offset)
        self.next_offset = offset + 1
        history = reader.rules.history
        accepted = None
        if history is self._history:
            snapshot = history.snapshot
            if end and end.checksum != self.index.end.checksum:  # it has replaced the entries
                accepted = self._start_over([], held, topic)
            elif (start := self._empty_start) and snapshot and snapshot.size_bytes:
                if may_have_slipped or snapshot.index == start.index:
                    accepted = self._start_over(start.entries_after(snapshot.index), held, topic)
                self._empty_start = None
            elif entries:
                accepted = Accepted(entries, range(max(entries[0].index, held.start), held.stop))
        elif self._is_successor(history, topic):
            shared = _last_shared_index(self.index, history.index)
            is_unsure = may_be_ahead or self.index.is_empty  # the old topic may have been deleted
            self._history = history
            if shared is None or self._empty_start or (is_unsure and history.lineage.ancestors):
                accepted = self._start_over(entries, held, topic)
            else:
                accepted = _after(shared, entries, held)
        if history.trim is not None and history.trim.floor.index > history.index.floor.index:
            history.forget(history.trim)
        return accepted

    def _is_successor(self, history: History, topic: str) -> bool:
        if history.epoch:
            return history.epoch >= self.epoch
        if history.index.is_empty or self.epoch.number > 1:
            return False
        if self.epoch or not self.index.is_empty:
            raise SecondLogError(f"{topic} holds a second log: read it with a reader of its own")
        return True

    def _start_over(self, entries: list[Entry], held: range, topic: str) -> Accepted:
        snapshot = None
        basis = self._history.basis
        self._empty_start = None
        if (stored := basis.snapshot) and basis.sealed:
            if not stored.size_bytes:
                self._empty_start = EmptyStart(stored.index, self._buffer_bytes_max)
            offsets = tuple(basis.chunk_offsets)
            snapshot = StoredSnapshot(
                stored.index, stored.term, stored.size_bytes, stored.sha256, topic, offsets
            )
            entries = [entry for entry in entries if entry.index > stored.index]
            self.index.forget(basis.sealed)  # the consumer cannot drop a part of a snapshot
        accepted = Accepted(entries, held)
        accepted.starts_over = True
        accepted.snapshot = snapshot
        return accepted


def _last_shared_index(held: LogIndex, new: LogIndex) -> int | None:
    """Return up to where two logs are equal; None if the entries of `new` cannot make them so."""
    if held.is_empty:
        return new.floor.index if new.floor.term is None else None
    return held.last_shared_index(new)


def _after(shared_index: int, entries: list[Entry], held: range) -> Accepted | None:
    added = [entry for entry in entries if entry.index > shared_index]
    dropped = range(max(shared_index + 1, held.start), held.stop)
    return Accepted(added, dropped) if added or dropped else None


def batch_of(value: bytes | None) -> Record:
    """Return the checked `ServiceLogBatch` of a record; raises EventError or InvalidChangeError."""
    name, batch = decode_event(value or b"")
    if name != EVENT:
        raise MalformedEventError(f"{name} in a service log")
    check_batch(batch)
    return batch


def chunk_of(value: bytes | None) -> bytes:
    """Return the checked piece of a snapshot in a record; raises EventError."""
    body = parse(value).body
    if not isinstance(body, Chunk):
        raise MalformedEventError("the record is no chunk of a snapshot")
    return body.data
