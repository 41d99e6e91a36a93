"""The watches that share a reader, and where each of them stands.

A watch stands where the reader does, unless it has joined further ahead. So a record moves all
positions at once, and a watch's own is brought up to date only when it gets a line or leaves.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from schemas.errors import DwcpError
from streams.state.live.positions import Cursor, Position, PositionExpiredError
from streams.state.live.watch import TopicWatch, document_head, removal_head
from streams.state.queries.watch_index import EntityChange, WatchIndex


@dataclass(frozen=True, slots=True)
class _PastOffset:
    """Contains the watches that have had the record at an offset."""

    ahead: Mapping[TopicWatch, Cursor]
    offset: int

    def __contains__(self, watch: object) -> bool:
        cursor = self.ahead.get(watch) if isinstance(watch, TopicWatch) else None
        return cursor is not None and cursor.offset > self.offset


class Audience:
    """Until `begin`, it has no cursors, and each watch keeps its own position.

    Attributes:
        cursors: Of the reader, by partition.
        ahead: By partition, the watches that were beyond the reader at its last `advance`.
        full: Watches that have got a line for which they had no room.
    """

    def __init__(self) -> None:
        self.watches: WatchIndex[TopicWatch] = WatchIndex()
        self.cursors: list[Cursor] = []
        self.ahead: list[dict[TopicWatch, Cursor]] = []
        self.full: dict[TopicWatch, None] = {}

    def begin(self) -> None:
        """Put the reader where the hindmost watch of each partition stands."""
        by_partition = zip(*(watch.position.cursors for watch in self.watches), strict=True)
        self.cursors = [min(cursors, key=lambda cursor: cursor.offset) for cursors in by_partition]
        self.ahead = [{} for _ in self.cursors]
        for watch in self.watches:
            self._note_lead(watch)

    def add(self, watch: TopicWatch) -> None:
        """Add a watch that is not behind the reader in any partition."""
        self.watches.add(watch)
        self._note_lead(watch)

    def remove(self, watch: TopicWatch) -> None:
        """Let a watch leave, with its position."""
        self.update_position(watch)
        self.watches.remove(watch)
        self.full.pop(watch, None)
        for ahead in self.ahead:
            ahead.pop(watch, None)

    def fail(self, watches: Iterable[TopicWatch], error: DwcpError) -> None:
        """End some watches, unless they have left."""
        for watch in watches:
            if watch in self.watches:
                self.remove(watch)
                watch.fail(error)

    def check(
        self, positions: Mapping[TopicWatch, Position], check: Callable[[Position], None]
    ) -> None:
        """End the watches for whose position `check` raises PositionExpiredError."""
        for watch, position in positions.items():
            try:
                check(position)
            except PositionExpiredError as error:
                self.fail([watch], error)

    def update_position(self, watch: TopicWatch) -> None:
        """Move a watch's position to the reader's, where that is further."""
        if not self.cursors:
            return
        cursors = self.cursors.copy()
        for partition, ahead in enumerate(self.ahead) if any(self.ahead) else ():
            if watch in ahead and ahead[watch].offset > cursors[partition].offset:
                cursors[partition] = ahead[watch]
        watch.position.cursors = cursors

    def deliver(self, partition: int, after: Cursor, change: EntityChange, version: int) -> int:
        """Queue the lines of the record before a cursor, and return their number."""
        ahead = self.ahead[partition]
        skipped = _PastOffset(ahead, after.offset - 1) if ahead else ()
        matching, removing = self.watches.route(change, skipped)
        self.cursors[partition] = after
        if matching:
            self._queue(matching, document_head(change, version))
        if removing:
            self._queue(removing, removal_head(change, version))
        return len(matching) + len(removing)

    def advance(self, partition: int, cursor: Cursor) -> None:
        """Note that all records before a cursor have been delivered."""
        self.cursors[partition] = cursor
        ahead = self.ahead[partition].items()
        self.ahead[partition] = {watch: own for watch, own in ahead if own.offset > cursor.offset}

    def _queue(self, watches: Iterable[TopicWatch], head: bytes) -> None:
        for watch in watches:
            self.update_position(watch)
            watch.queue(head)
            if not watch.has_room.is_set():
                self.full[watch] = None

    def _note_lead(self, watch: TopicWatch) -> None:
        for partition, cursor in enumerate(watch.position.cursors):
            if cursor.offset > self.cursors[partition].offset:
                self.ahead[partition][watch] = cursor
