"""Reads blocks of an image through a QEMU, below its format, and never writes it.

QEMU activates what it exports. A waiting QEMU that activated a shared qcow2 would write its header,
and later run the guest on stale tables. So both ends read the storage under the format.
Only a read-only image whose storage differs is also read through its format.
"""

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from streams.move.host import nbd, qmp
from streams.move.model.sharing import SAMPLE_BLOCK_BYTES, Hashes, block_hash, blocks_of

_BUDGET_S: Final = 0.5  # no request begins after this
_BLOCKS_MIN: Final = 20  # the first blocks of two qcow2 images are often equal
_BUDGET_MAX_S: Final = 5.0  # for those
_SCAN_S: Final = 2.0
_SILENT_S: Final = 10.0
_SILENT: Final = "a disk that is not copied did not answer"


def in_time(blocks: Sequence[int]) -> Iterator[int]:
    """Yield the first of these blocks, and more until reading them has taken too long."""
    began_s = time.monotonic()
    for count, block in enumerate(blocks, 1):
        yield block
        budget_s = _BUDGET_MAX_S if count < _BLOCKS_MIN else _BUDGET_S
        if time.monotonic() - began_s > budget_s:
            return


async def hash_blocks(address: Path, export: str, blocks: Sequence[int], end: int) -> Hashes:
    """Hash the first of these blocks, and as many more as time allows, up to the byte `end`."""
    hashes = {}
    async with qmp.deadline(_SILENT, _SILENT_S), nbd.connect(address, export) as disk:
        for block in in_time(blocks):
            offset = block * SAMPLE_BLOCK_BYTES
            length = min(offset + SAMPLE_BLOCK_BYTES, end, disk.size_bytes) - offset
            hashes[block] = block_hash(await disk.read(offset, length) if length > 0 else b"")
    return hashes


async def marked_blocks(address: Path, export: str, bitmap: str | None = None) -> list[range]:
    """Return the runs of blocks that may be set in a bitmap, or without one, that may hold data."""
    runs: list[range] = []
    context = nbd.BITMAP_PREFIX + bitmap if bitmap else nbd.ALLOCATION
    async with qmp.deadline(_SILENT, _SILENT_S), nbd.connect(address, export, context) as disk:
        end_s = time.monotonic() + _SCAN_S
        async for part, state in disk.status(0, disk.size_bytes):
            is_marked = state & nbd.DIRTY if bitmap else not state & nbd.READS_AS_ZERO
            if is_marked:
                runs.append(blocks_of(part))
            if time.monotonic() > end_s and part.stop < disk.size_bytes:
                runs.append(blocks_of(range(part.stop, disk.size_bytes)))
                break
    return runs


async def shows_any(address: Path, export: str, blocks: Sequence[int], depth: int) -> bool:
    """Tell whether a disk shows the whole of one of these blocks of its image at that depth."""
    async with qmp.deadline(_SILENT, _SILENT_S), nbd.connect(address, export, nbd.DEPTH) as disk:
        for block in blocks:
            offset = block * SAMPLE_BLOCK_BYTES
            end = min(offset + SAMPLE_BLOCK_BYTES, disk.size_bytes)
            depths = {found async for _, found in disk.status(offset, end)}
            if depths and depths.isdisjoint(range(1, depth)):
                return True
    return False
