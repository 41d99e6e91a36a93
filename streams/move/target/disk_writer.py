"""Carries out the source's messages on one exported disk."""

import asyncio
from typing import Final

from schemas.errors import MoveError
from streams.move.host import nbd
from streams.move.model.messages import BLOCK_BYTES, Held, Message, Verb
from streams.move.model.pages import EXTENT_BYTES, changed_runs, extent_count, page_hashes
from streams.move.model.patches import apply_patch
from streams.move.target.raw_file import RawFile

_RUNS_MAX: Final = 8_192  # so that `Held` fits into an answer
_FLUSH_S: Final = 0.5


class DiskWriter:
    """Writes only what differs, so holes stay holes and an overlay stays thin.

    Args:
        disk: The export.
        flushing: A second connection to it, on which a flush holds up no write.
    """

    def __init__(self, disk: nbd.Client | RawFile, flushing: nbd.Client | RawFile) -> None:
        self._disk = disk
        self._flushing = flushing
        self._flush_turn = asyncio.Lock()
        self._is_finished = False

    async def held(self) -> Held:
        """Return where the disk may have data."""
        runs: list[tuple[int, int]] = []
        async for data in self._disk.data_ranges(0, self._disk.size_bytes):
            first = data.start // EXTENT_BYTES
            if runs and (first <= runs[-1][1] or len(runs) == _RUNS_MAX):
                first, _ = runs.pop()
            runs.append((first, extent_count(data.stop)))
        return Held(extents=runs)

    async def apply(self, message: Message) -> bytes:
        """Return the reply to a message, or raise `MoveError`."""
        disk = self._disk
        offset = message.offset
        match message.verb:
            case Verb.HASHES if offset < disk.size_bytes:
                content = await disk.read(offset, min(EXTENT_BYTES, disk.size_bytes - offset))
                return b"" if content == bytes(len(content)) else page_hashes(content)
            case Verb.WRITE:
                await disk.write(offset, message.body)
            case Verb.ZERO:
                async for data in disk.data_ranges(offset, offset + message.length):
                    await disk.zero(data.start, len(data))
            case Verb.PATCH if message.length <= BLOCK_BYTES:
                before = await disk.read(offset, message.length)
                content = apply_patch(message.body, before)
                for start, end in changed_runs(content, before):
                    await disk.write(offset + start, content[start:end])
            case _:
                raise MoveError(f"the source sent no valid {message.verb.name}")
        return b""

    async def flush(self, *, is_last: bool = False) -> None:
        """Make all writes durable. QEMU's connections to an export share one cache."""
        async with self._flush_turn:
            if not self._is_finished:
                self._is_finished = is_last
                await self._flushing.flush()

    async def keep_flushing(self) -> None:
        """Leave little to the last flush, for which the paused guest waits."""
        while not self._is_finished:
            await asyncio.sleep(_FLUSH_S)
            await self.flush()
