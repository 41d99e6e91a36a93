"""Keeps an entity of `FakeClient` in the order of its events, as a node does."""

import bisect
import contextlib
import copy
import re
import time
from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from ._documents import Delta, PlainEntity
from ._values import Document, DwcpError, invalid

_AHEAD_S_MAX: Final = 0.5
_AGE_S_MAX: Final = 7 * 86_400 - 60
_ELEMENT: Final = re.compile(r"[0-9]+|-")


class _Write(NamedTuple):
    time_s: float
    document: Document | None
    deltas: Sequence[Delta] | None  # None for a put or delete


def event_time_s(event_time: object, deltas: Sequence[Delta], now_s: float) -> float:
    """Return an `event_time` in Unix seconds; raises what a node would."""
    remedy = "give a time with its zone, of the last seven days and at most 500 ms ahead"
    try:
        when = datetime.fromisoformat(str(event_time))
    except ValueError as error:
        raise invalid("event_time", event_time, remedy) from error
    earliest_s, latest_s = time.time() - _AGE_S_MAX, max(now_s, time.time()) + _AHEAD_S_MAX
    if when.tzinfo is None or not earliest_s <= when.timestamp() <= latest_s:
        raise invalid("event_time", event_time, remedy)
    for operation, path, _ in deltas:
        if operation not in ("set", "remove") or any(map(_ELEMENT.fullmatch, path)):
            remedy = "it orders only document, patch and remove, and no path with an array index"
            raise invalid("event_time", event_time, remedy)
    return when.timestamp()


class OrderedEntity:
    """Applies its writes anew when one arrives for an earlier event."""

    def __init__(self) -> None:
        self._writes: list[_Write] = []
        self.current = PlainEntity()

    def is_late(self, time_s: float | None) -> bool:
        """Tell whether a write has a later event than this one."""
        return time_s is not None and bool(self._writes) and time_s < self._writes[-1].time_s

    def require_effect(self, time_s: float, *, is_patch: bool) -> None:
        """Raise `DwcpError` for a conditional write that may stay hidden."""
        if is_patch and not self.current.is_unknown and self.current.read() is None:
            raise DwcpError("Conflict", "it was deleted, which hides a patch; put it", 409)
        if self._writes and time_s <= self._writes[-1].time_s:
            raise DwcpError("Conflict", "with a condition, give a later event_time, or none", 409)

    def put(self, document: Document | None, time_s: float | None = None) -> None:
        """Write the document; None deletes it."""
        self._add(document, None, time_s)

    def patch(self, deltas: Sequence[Delta], time_s: float | None = None) -> None:
        """Apply all deltas, or raise `DwcpError` and apply none."""
        self._add(None, deltas, time_s)

    def _add(
        self, document: Document | None, deltas: Sequence[Delta] | None, time_s: float | None
    ) -> None:
        latest_s = max([time.time(), *(write.time_s for write in self._writes[-1:])])
        write = _Write(latest_s if time_s is None else time_s, document, deltas)
        if self.is_late(time_s):
            bisect.insort(self._writes, write, key=lambda one: one.time_s)
            self.current = PlainEntity()
            for one in self._writes:
                with contextlib.suppress(DwcpError):
                    self._apply(one)
            return
        try:
            self._apply(write)
        except DwcpError as error:
            if time_s is None or error.reason != "EntityDeleted":  # a put may be yet to arrive
                raise
        self._writes.append(write)

    def _apply(self, write: _Write) -> None:
        if write.deltas is None:
            self.current.put(copy.deepcopy(write.document))
        else:
            self.current.patch(copy.deepcopy(write.deltas))
