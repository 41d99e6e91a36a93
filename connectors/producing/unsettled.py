"""A producer's changes that are not yet durable, and the room that they take."""

import asyncio
from typing import Any

from connectors.tracing import traceparent
from schemas.changes import StateChange
from schemas.ids import Dot


class Waiting(asyncio.Future[Dot]):
    """A queued change, and the future of its place.

    They are one object, because the garbage collector visits all that a backlog holds several
    times. It frees its room itself, because a callback would cost a fifth of a put.

    Attributes:
        change: Until it has been sent: a caller may keep the future for long.
        trace: The one that it belongs to.
        is_timed: The change has its event's time.
        after: The stamp that it has to win over; None: this producer's last one of the entity.
        old_stamp: What it was stamped with when it was first sent, if it has to keep that.
    """

    __slots__ = ("after", "change", "is_timed", "old_stamp", "size_bytes", "trace", "unsettled")
    change: StateChange
    size_bytes: int
    trace: str
    is_timed: bool
    after: int | None
    old_stamp: int
    unsettled: "UnsettledChanges"

    def set_result(self, dot: Dot, /) -> None:
        """See `asyncio.Future`."""
        super().set_result(dot)
        self.unsettled.remove(self)

    def set_exception(self, error: type | BaseException, /) -> None:
        """See `asyncio.Future`."""
        super().set_exception(error)
        self.exception()  # seen: whoever wants it awaits the future
        self.unsettled.remove(self)

    def cancel(self, msg: Any = None) -> bool:
        """See `asyncio.Future`. The change is sent all the same."""
        is_cancelled = super().cancel(msg)
        if is_cancelled:
            self.unsettled.remove(self)
        return is_cancelled


class UnsettledChanges:
    """Hands out a future for each change, up to a limit.

    Attributes:
        room: A caller acquires it before `add`; the change's future releases it when it is done.
    """

    def __init__(self, changes_max: int) -> None:
        self.room = asyncio.Semaphore(changes_max)
        self._futures: dict[Waiting, None] = {}  # oldest first

    def add(
        self, change: StateChange, after: int | None, old_stamp: int, *, is_timed: bool
    ) -> Waiting:
        """Return the future of a new change, in the caller's trace."""
        waiting = Waiting()
        waiting.change = change
        waiting.size_bytes = _size_bytes(change)
        waiting.trace = traceparent.get()
        waiting.is_timed = is_timed
        waiting.after = 0 if is_timed else after
        waiting.old_stamp = old_stamp
        waiting.unsettled = self
        self._futures[waiting] = None
        return waiting

    def remove(self, waiting: Waiting) -> None:
        """Free the room of a future that is done."""
        del self._futures[waiting]
        self.room.release()

    def fail(self, error: Exception) -> None:
        """Give every future an error."""
        for waiting in list(self._futures):
            waiting.set_exception(error)

    async def wait(self) -> None:
        """Wait until the futures so far are done, and their callbacks have run."""
        for waiting in reversed(list(self._futures)):  # older ones are then mostly done
            if not waiting.done():
                await asyncio.wait((waiting,))
        await asyncio.sleep(0)


def _size_bytes(change: StateChange) -> int:
    """Return about how many bytes a change adds to a batch."""
    size = 128 + len(change["entity_id"].encode()) + _utf8_bytes(change["document"] or "")
    for delta in change["deltas"]:
        value = delta["value"]
        text = value["json"] if isinstance(value, dict) else value
        size += 16 + _utf8_bytes(delta["path"])
        size += _utf8_bytes(text) if isinstance(text, str) else 0
    return size


def _utf8_bytes(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())
