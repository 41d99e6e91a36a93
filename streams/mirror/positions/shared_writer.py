"""The transactional writer that a node's slots of one source region have in common."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

from connectors.log import AtomicWriter, Log
from schemas.errors import LogError
from streams.ownership.io.membership import Membership

SPARE_IDS: Final = 7  # transactional ids beside the first one


class SharedWriter:
    """Opens a writer for its first user, and closes it after the last one or a failure.

    A partition that fails within a transaction blocks the transactional id until it is back. The
    next writer then has a spare id.

    Attributes:
        transactional_id: The first one that it tries.
        current: The open writer, if there is one.
        membership: Hears of its failures, and must hold before it fences anybody.
    """

    def __init__(
        self, log_: Log, transactional_id: str, membership: Membership | None = None
    ) -> None:
        self.transactional_id = transactional_id
        self.membership = membership or Membership()
        self.current: AtomicWriter | None = None
        self._log = log_
        self._users: set[object] = set()
        self._opening = asyncio.Lock()

    async def take(self, user: object) -> AtomicWriter:
        """Return the writer; a new one fences the id's last owner. Raises LogError."""
        async with self._opening:  # two writers of ours would fence each other
            if self.current is None:
                self.current = await self._open(self.transactional_id)
            self._users.add(user)
            return self.current

    async def release(self, user: object) -> None:
        """Close the writer unless it has other users."""
        self._users.discard(user)
        if self.current is not None and not self._users:
            await self._close(self.current)

    async def fence(self, transactional_id: str) -> None:
        """Abort the open transaction of another id, whose owner is gone. Raises LogError."""
        await (await self._open(transactional_id)).close()

    @contextlib.asynccontextmanager
    async def watching(self, writer: AtomicWriter) -> AsyncIterator[None]:
        """Close a writer for all its users if the block fails."""
        try:
            yield
        except LogError as error:
            self.membership.note_failure(error)
            await self._close(writer)
            raise

    async def _open(self, transactional_id: str) -> AtomicWriter:
        await self.membership.require()
        spares = (f"{transactional_id}.{number + 1}" for number in range(SPARE_IDS))
        return await self._log.open_writer(transactional_id, *spares)

    async def _close(self, writer: AtomicWriter) -> None:
        if self.current is writer:
            self.current = None
            self._users.clear()
        await writer.close()
