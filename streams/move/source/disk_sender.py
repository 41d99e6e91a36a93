"""Turns the writes of QEMU's mirror into messages.

A write is acknowledged to QEMU once it is in the tunnel, so the mirror never waits for a round
trip. That is safe because nothing reads the target's disk before the handover, which waits until
the target has confirmed and flushed everything.
"""

import asyncio
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from streams.move.link.tunnel import Tunnel
from streams.move.model.messages import BLOCK_BYTES, Held, Message, Verb
from streams.move.model.pages import EXTENT_BYTES, EXTENT_PAGES, HASH_BYTES, PAGE_BYTES
from streams.move.model.patches import make_patch

_EXTENTS_AHEAD: Final = 16
_EXTENTS_BEHIND: Final = 8  # the mirror's requests overtake each other
_ZEROS_BYTES_MAX: Final = 1 << 30
_ZEROS: Final = bytes(BLOCK_BYTES)


class _Hashes(NamedTuple):
    reply: asyncio.Future[bytes]
    is_stale: NDArray[np.bool_]  # by page: written since we asked


class DiskSender:
    """One disk; see `nbd.Sink`.

    Attributes:
        data_bytes: What QEMU has written, without holes.
        queued_bytes: What of it the target has not confirmed.
    """

    def __init__(self, tunnel: Tunnel, number: int, size_bytes: int, held: Held) -> None:
        self.size_bytes = size_bytes
        self.data_bytes = 0
        self.queued_bytes = 0
        self._tunnel = tunnel
        self._number = number
        self._unasked = chain.from_iterable(range(*run) for run in held.extents)
        self._hashes: dict[int, _Hashes] = {}
        self._zeros = range(0)

    async def write(self, offset: int, content: bytes) -> None:
        """See `nbd.Sink`."""
        # Blocks are aligned, so that none spans two extents.
        for edge in range(-(offset % BLOCK_BYTES), len(content), BLOCK_BYTES):
            start = max(edge, 0)
            block = content[start : edge + BLOCK_BYTES]
            if _ZEROS.startswith(block):
                await self.zero(offset + start, len(block))
            else:
                await self._send_block(offset + start, block)
            self.data_bytes += len(block)

    async def zero(self, offset: int, length: int) -> None:
        """See `nbd.Sink`. Neighbouring holes become one message."""
        if offset != self._zeros.stop or len(self._zeros) >= _ZEROS_BYTES_MAX:
            await self.send_zeros()
        self._zeros = range(self._zeros.start if self._zeros else offset, offset + length)

    async def send_zeros(self) -> None:
        """Send the holes that wait for their neighbours."""
        if zeros := self._zeros:
            self._zeros = range(0)
            self._mark_stale(zeros.start, zeros.stop)
            await self._tunnel.send(Message(Verb.ZERO, b"", self._number, zeros.start, len(zeros)))

    async def _send_block(self, offset: int, block: bytes) -> None:
        await self.send_zeros()
        await self._ask_ahead(offset // EXTENT_BYTES)
        patch = await self._patch(offset, block)
        self._mark_stale(offset, offset + len(block))
        verb = Verb.WRITE if patch is None else Verb.PATCH
        message = Message(verb, patch or block, self._number, offset, len(block))
        reply = await self._tunnel.send(message)
        self.queued_bytes += len(block)
        reply.add_done_callback(partial(self._confirm, len(block)))

    def _confirm(self, size_bytes: int, _: asyncio.Future[bytes]) -> None:
        self.queued_bytes -= size_bytes

    async def _ask_ahead(self, current: int) -> None:
        """Ask for the hashes of the next extents with data. The first pass goes upwards."""
        first = current - _EXTENTS_BEHIND
        self._hashes = {index: held for index, held in self._hashes.items() if index >= first}
        while len(self._hashes) < _EXTENTS_BEHIND + _EXTENTS_AHEAD:
            index = next((index for index in self._unasked if index >= first), None)
            if index is None:
                return
            question = Message(Verb.HASHES, disk=self._number, offset=index * EXTENT_BYTES)
            reply = await self._tunnel.send(question)
            self._hashes[index] = _Hashes(reply, np.zeros(EXTENT_PAGES, np.bool_))

    async def _patch(self, offset: int, block: bytes) -> bytes | None:
        hashes = self._hashes.get(offset // EXTENT_BYTES)
        if hashes is None or offset % PAGE_BYTES or len(block) % PAGE_BYTES:
            return None
        if not (reply := await self._tunnel.unless_overflowing(hashes.reply)):
            return None
        first = offset % EXTENT_BYTES // PAGE_BYTES
        end = first + len(block) // PAGE_BYTES
        held = reply[first * HASH_BYTES : end * HASH_BYTES]
        return make_patch(block, held, hashes.is_stale[first:end])

    def _mark_stale(self, start: int, end: int) -> None:
        for index, hashes in self._hashes.items():
            first = start // PAGE_BYTES - index * EXTENT_PAGES
            last = (end - 1) // PAGE_BYTES - index * EXTENT_PAGES
            if last >= 0:
                hashes.is_stale[max(first, 0) : last + 1] = True
