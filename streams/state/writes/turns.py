"""Lets writes whose claims conflict take turns.

Writes with equal claims share a turn. So when puts and adds of one entity alternate, all the
waiting puts go together, and then all the adds.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Hashable
from dataclasses import dataclass, field

from streams.state.writes.claims import Claims, Mode

_ClaimSet = frozenset[tuple[Hashable, Mode]]


@dataclass(slots=True, eq=False)
class _Turn:
    claims: _ClaimSet
    earlier: list["_Turn"]  # those that it still waits for
    writer_count: int = 0
    is_awaited: bool = False
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def can_be_joined(self) -> bool:
        """Joining a turn that has begun could keep the next one waiting for ever."""
        return bool(self.earlier) or not self.is_awaited


class Turns:
    """All claims of a turn are queued at once, so turns cannot deadlock."""

    def __init__(self) -> None:
        self._queues: dict[Hashable, dict[_Turn, Mode]] = {}
        self._last_shared: dict[_ClaimSet, _Turn] = {}

    @contextlib.asynccontextmanager
    async def take(self, claims: Claims) -> AsyncIterator[None]:
        """Wait for the earlier turns that claim one of these names in another mode."""
        claim_set = frozenset(claims.items())
        turn = self._last_shared.get(claim_set)
        if turn is None or not turn.can_be_joined:
            turn = self._enqueue(claim_set)
            if Mode.EXCLUSIVE not in claims.values():
                self._last_shared[claim_set] = turn
        turn.writer_count += 1
        try:
            for earlier in reversed(turn.earlier):  # the last usually ends last
                await earlier.ended.wait()
            turn.earlier = []
            yield
        finally:
            turn.writer_count -= 1
            if not turn.writer_count:
                self._end(turn)

    def _enqueue(self, claims: _ClaimSet) -> _Turn:
        turn = _Turn(claims, [])
        earlier: dict[_Turn, None] = {}
        for name, mode in claims:
            queue = self._queues.setdefault(name, {})
            for other, other_mode in queue.items():
                if mode is not other_mode or mode is Mode.EXCLUSIVE:
                    other.is_awaited = True
                    earlier[other] = None
            queue[turn] = mode
        turn.earlier = list(earlier)
        return turn

    def _end(self, turn: _Turn) -> None:
        turn.ended.set()
        if self._last_shared.get(turn.claims) is turn:
            del self._last_shared[turn.claims]
        for name, _ in turn.claims:
            del self._queues[name][turn]
            if not self._queues[name]:
                del self._queues[name]
