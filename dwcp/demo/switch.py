"""Kills a region of `dwcp up` and restarts it, to rehearse its loss."""

import asyncio
import enum
from collections.abc import Awaitable, Callable
from typing import Protocol

from schemas.errors import DwcpError


class RegionState(enum.StrEnum):
    """Whether a region's processes run. One that lacks any of them is down."""

    RUNNING = "running"
    STARTING = "starting"
    DOWN = "down"


class Killable(Protocol):
    """A region's processes."""

    @property
    def url(self) -> str:
        """Its console's address."""

    @property
    def is_running(self) -> bool:
        """Whether all of them are there."""

    def kill(self) -> None:
        """Send SIGKILL to all of them."""

    async def stop(self) -> None:
        """Stop them, and wait until they are gone."""

    async def restart(self) -> None:
        """Start all of them again, and wait until they are ready."""


class RegionSwitch:
    """Takes one region's kills and restarts in turn. Repeating either changes nothing.

    Args:
        region: What it switches.
        settle: Awaited after a restart, before the region counts as running.

    Attributes:
        failure: Why the last restart failed; empty if it did not.
    """

    def __init__(self, region: Killable, settle: Callable[[], Awaitable[None]]) -> None:
        self.region = region
        self.failure = ""
        self._settle = settle
        self._turn = asyncio.Lock()
        self._starting: asyncio.Task[None] | None = None

    @property
    def state(self) -> RegionState:
        """The region's state, also after a kill by other means."""
        if self._starting is not None and not self._starting.done():
            return RegionState.STARTING
        return RegionState.RUNNING if self.region.is_running else RegionState.DOWN

    async def kill(self) -> None:
        """Kill the region, even while it starts, and wait until it is gone."""
        async with self._turn:
            self.region.kill()  # first, because a cancelled start shuts its broker down cleanly
            await self.cancel_start()
            await self.region.stop()
            self.failure = ""

    async def begin_restart(self) -> None:
        """Restart the region in the background if it is down; `state` tells how that ends."""
        async with self._turn:
            if self.state is RegionState.DOWN:
                self._starting = asyncio.create_task(self._restart())

    async def cancel_start(self) -> None:
        """Return once no restart launches anything more."""
        if self._starting is not None:
            self._starting.cancel()
            await asyncio.wait([self._starting])

    async def _restart(self) -> None:
        self.failure = ""
        try:
            await self.region.restart()
            await self._settle()
        except (DwcpError, OSError) as error:
            self.failure = str(error)
