"""Holds a request while its partition moves or recovers, so that the client need not retry."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from connectors.retries import backoff_s
from schemas.errors import PartitionNotHeldError

HOLD_S: Final = 4.0
HELD_MAX: Final = 24  # fewer than the server's places, so that other partitions are still served
_PAUSE_MAX_S: Final = 0.2

_T = TypeVar("_T")


class Holding:
    """The requests that one node holds."""

    def __init__(self) -> None:
        self._count = 0
        self._is_stopping = False

    @property
    def has_room(self) -> bool:
        """Whether another request may be held."""
        return self._count < HELD_MAX and not self._is_stopping

    async def until_owned(self, attempt: Callable[[], Awaitable[_T]]) -> _T:
        """Repeat an attempt for up to `HOLD_S` after its first `PartitionNotHeldError`."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + HOLD_S
        failure_count = 1
        self._count += 1
        try:
            while True:
                await asyncio.sleep(backoff_s(failure_count, _PAUSE_MAX_S))
                try:
                    return await attempt()
                except PartitionNotHeldError:
                    if self._is_stopping or loop.time() >= deadline_s:
                        raise
                failure_count += 1
        finally:
            self._count -= 1

    async def stop(self, _app: object) -> None:
        """Let clients go to another node, because this server shuts down."""
        self._is_stopping = True
