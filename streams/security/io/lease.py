"""Keeps a node from sending content whose restrictions it may not have read yet.

A sender reads its content first, and then confirms that the node has been at the end of
`dwcp.settings` within the last `LEASE_S`. A node that announces a stricter rule takes no write and
is not ready until `NOTICE_S` later. So whoever has read such a write has also read the rule before
it sends, even after a pause or a cut from Kafka. Nobody waits for a dead node, and a busy one asks
Kafka once in `LEASE_S`. While the topic has no leader, `notices` stand in for its end.

The nodes' clocks need not agree. Each has to measure durations to within a fifth, and to count
the time for which its machine was frozen.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, Self

from connectors.retries import Retries
from schemas.errors import LinkClosedError
from streams.security.residency import Residency

LEASE_S: Final = 2.0
NOTICE_S: Final = 3.0

Confirm = Callable[[], Awaitable[None]]
"""Returns once all that was read so far may be judged by the restrictions that the node knows."""


async def nothing_to_confirm() -> None:
    """Confirm for content that stays in the region, or whose restrictions never change."""


class _Instant(NamedTuple):
    """Both clocks, because the monotonic one stands still while the host is suspended."""

    monotonic_s: float
    wall_s: float

    @classmethod
    def now(cls) -> Self:
        return cls(time.monotonic(), time.time())

    def is_recent_at(self, later: Self) -> bool:
        age_s = later.monotonic_s - self.monotonic_s
        return age_s <= 0 or max(age_s, later.wall_s - self.wall_s) < LEASE_S


class Lease:
    """How lately a node has read its region's restrictions.

    Args:
        residency: Holds them.
        read: Brings them up to date; raises LogError.
    """

    def __init__(self, residency: Residency, read: Confirm) -> None:
        self._residency = residency
        self._read = read
        self._read_began: _Instant | None = None
        self._reading = asyncio.Lock()

    @classmethod
    def within_process(cls) -> Self:
        """Return one that confirms nothing, for content that does not leave this process."""
        return cls(Residency(), nothing_to_confirm)

    async def renew(self) -> None:
        """Read the restrictions, unless that was done lately. It waits for Kafka."""
        asked = _Instant.now()
        if not self._covers(asked):
            async with self._reading:
                if not self._covers(asked):
                    await Retries("residency.unconfirmed").until_done(self._read_now)

    def guard(self) -> Confirm:
        """Return what to await between reading and sending, for work that begins now.

        It raises `LinkClosedError` once the restrictions have changed, because the work may rest on
        the earlier ones.
        """
        restrictions = self._residency.restrictions

        async def confirm() -> None:
            await self.renew()
            if self._residency.restrictions is not restrictions:
                raise LinkClosedError("this region's restrictions have changed")

        return confirm

    def _covers(self, asked: _Instant) -> bool:
        return self._read_began is not None and self._read_began.is_recent_at(asked)

    async def _read_now(self) -> None:
        began = _Instant.now()
        await self._read()
        self._read_began = began
