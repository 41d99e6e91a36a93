"""Appends an owner's time marks, which tell all regions when its partition took writes.

A mark is a plain append, so it gets through while HTTP writes wait for a transaction coordinator or
behind an open transaction. It therefore says `SERVING` only when the previous such mark is applied,
and the writes that were under way then have ended. A stall leaves a gap: `crdt.outages`.
"""

import contextlib
from collections.abc import Iterator

from connectors.broker_clock import BrokerClock
from connectors.log import Headers, NewRecord
from schemas.state_records import MARK
from schemas.time_marks import MarkKind


class Marker:
    """The marks of one owner of one partition."""

    def __init__(self, clock: BrokerClock) -> None:
        self._clock = clock
        self._serving_offset: int | None = None  # of the last mark that said so
        self._writes: set[object] = set()
        self._earlier_writes: set[object] = set()  # under way since before that mark

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Note that a user's write waits for Kafka."""
        write = object()
        self._writes.add(write)
        try:
            yield
        finally:
            self._writes.remove(write)
            self._earlier_writes.discard(write)

    async def append(self, headers: Headers, position: int) -> int:
        """Append a mark and return its append time; `position` is the next offset to apply."""
        kind = self._next_kind(position)
        appended = await self._clock.append(NewRecord(None, MARK, (*headers, kind.header)))
        if kind is not MarkKind.TIME_ONLY:
            self._serving_offset = appended[0]
            self._earlier_writes = set(self._writes)
        return appended.time_ms

    def _next_kind(self, position: int) -> MarkKind:
        if self._serving_offset is None:
            return MarkKind.FIRST
        is_held_up = position <= self._serving_offset or bool(self._earlier_writes)
        return MarkKind.TIME_ONLY if is_held_up else MarkKind.SERVING
