"""Lets writes whose claims conflict take turns.

Writes with equal claims share a turn. So when puts and adds of one entity alternate, all the
waiting puts go together, and then all the adds.
"""

import asyncio
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from streams.state.writes.claims import CONFLICTING, Mode

_Name = TypeVar("_Name", bound=Hashable)
_ClaimSet = frozenset[tuple[Hashable, Mode]]


@dataclass(slots=True, eq=False)
class Turn:
    """It has begun once `earlier` is empty, and ends when its last writer leaves."""

    claims: _ClaimSet
    earlier: list["Turn"]
    on_end: Callable[["Turn"], None]
    writer_count: int = 0
    ended: asyncio.Event | None = None  # only if a later turn waits for it

    @property
    def can_be_joined(self) -> bool:
        """Joining a turn that has begun could keep the next one waiting for ever."""
        return bool(self.earlier) or self.ended is None

    async def begin(self) -> None:
        """Wait for the earlier turns that claim one of its names in another mode."""
        for earlier in reversed(self.earlier):  # the last usually ends last
            assert earlier.ended is not None
            await earlier.ended.wait()
        self.earlier = []

    def leave(self) -> None:
        """Undo one `Turns.join`."""
        self.writer_count -= 1
        if not self.writer_count:
            self.on_end(self)


class Turns:
    """All claims of a turn are queued at once, so turns cannot deadlock."""

    def __init__(self) -> None:
        self._queues: dict[Hashable, dict[Turn, Mode]] = {}
        self._last_shared: dict[_ClaimSet, Turn] = {}

    def join(self, claims: Mapping[_Name, Mode]) -> Turn:
        """Return a writer's turn, which may not have begun yet."""
        claim_set = frozenset(claims.items())
        turn = self._last_shared.get(claim_set)
        if turn is None or not turn.can_be_joined:
            turn = self._enqueue(claim_set)
            if Mode.EXCLUSIVE not in claims.values():
                self._last_shared[claim_set] = turn
        turn.writer_count += 1
        return turn

    def _enqueue(self, claims: _ClaimSet) -> Turn:
        turn = Turn(claims, [], self._end)
        earlier: dict[Turn, None] = {}
        for name, mode in claims:
            queue = self._queues.setdefault(name, {})
            for other, other_mode in queue.items():
                if other_mode in CONFLICTING[mode]:
                    other.ended = other.ended or asyncio.Event()
                    earlier[other] = None
            queue[turn] = mode
        turn.earlier += earlier
        return turn

    def _end(self, turn: Turn) -> None:
        if turn.ended is not None:
            turn.ended.set()
        if self._last_shared.get(turn.claims) is turn:
            del self._last_shared[turn.claims]
        for name, _ in turn.claims:
            del self._queues[name][turn]
            if not self._queues[name]:
                del self._queues[name]
