"""Writes a raw disk of the waiting QEMU as a file, where that QEMU cannot export it."""

import errno
import os
from collections.abc import AsyncIterator

from streams.move.host.tasks import in_thread
from streams.move.images.files import write_all
from streams.move.model.pages import EXTENT_BYTES


class RawFile:
    """An open file, with the methods of `nbd.Client`. They raise `OSError`."""

    def __init__(self, descriptor: int, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        self._descriptor = descriptor

    async def read(self, offset: int, length: int) -> bytes:
        """Return what the guest would read. QEMU fills a file's last sector with zeros."""
        content = await in_thread(os.pread, self._descriptor, length, offset)
        return content.ljust(length, b"\0")

    async def write(self, offset: int, content: bytes) -> None:
        """Write data."""
        if offset + len(content) > self.size_bytes:
            raise OSError(errno.EINVAL, "a write ends beyond the disk")
        await in_thread(write_all, self._descriptor, content, offset)

    async def zero(self, offset: int, length: int) -> None:
        """Write zeros where there are none yet."""
        for start in range(offset, offset + length, EXTENT_BYTES):
            zeros = bytes(min(EXTENT_BYTES, offset + length - start))
            if await self.read(start, len(zeros)) != zeros:
                await self.write(start, zeros)

    async def flush(self) -> None:
        """Make the writes durable."""
        await in_thread(os.fsync, self._descriptor)

    async def data_ranges(self, offset: int, end: int) -> AsyncIterator[range]:
        """Yield the parts that are no holes."""
        while part := await in_thread(self._next_data, offset, end):
            yield part
            offset = part.stop

    def _next_data(self, offset: int, end: int) -> range:
        try:
            start = os.lseek(self._descriptor, offset, os.SEEK_DATA)
        except OSError as error:  # no data follows, or holes are unknown here
            return range(0) if error.errno == errno.ENXIO else range(offset, end)
        return range(start, min(end, os.lseek(self._descriptor, start, os.SEEK_HOLE)))
