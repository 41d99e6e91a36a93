"""Moves a log's snapshot between a file and HTTP, one piece at a time."""

import asyncio
import hashlib
import io
import threading
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import IO, Final

import aiohttp

from ._values import DwcpError, LogSnapshot, invalid

_PIECE_BYTES: Final = 1 << 18


class Upload:
    """A whole file, wherever its position is: a repeated call must not store only the rest.

    Attributes:
        sha256: Of the bytes, once an attempt has read them all.
    """

    def __init__(self, data: bytes | IO[bytes]) -> None:
        file = io.BytesIO(data) if isinstance(data, bytes | bytearray | memoryview) else data
        if not (hasattr(file, "seekable") and file.seekable() and file.read(0) == b""):
            raise invalid("data", data, "give bytes, or a binary file that can seek")
        self._file = file
        self._reading = threading.Lock()  # the thread of a failed attempt may still be at it
        self.size_bytes = file.seek(0, io.SEEK_END)
        self.sha256: str | None = None

    async def pieces(self) -> AsyncIterator[bytes]:
        """Yield the bytes; raises OSError."""
        digest = hashlib.sha256()
        sent_bytes = 0
        while sent_bytes < self.size_bytes:
            piece = await asyncio.to_thread(self._read, sent_bytes)
            if not piece:
                raise OSError("the snapshot's file has shrunk")
            digest.update(piece)
            sent_bytes += len(piece)
            if sent_bytes == self.size_bytes:
                self.sha256 = digest.hexdigest()
            yield piece

    def _read(self, position: int) -> bytes:
        with self._reading:
            self._file.seek(position)
            return self._file.read(min(_PIECE_BYTES, self.size_bytes - position))


async def download(response: aiohttp.ClientResponse, file: IO[bytes]) -> LogSnapshot:
    """Write an answer to a file and verify it; raises `ValueError` if it is not a node's."""
    try:
        index = int(response.headers["DWCP-Snapshot-Index"])
        term = int(response.headers["DWCP-Snapshot-Term"])
        sha256 = response.headers["DWCP-Snapshot-SHA256"]
        epoch = int(response.headers["DWCP-Log-Epoch"])
    except KeyError as error:
        raise ValueError(f"this is not a node's answer: it lacks the header {error}") from error
    digest = hashlib.sha256()
    size_bytes = 0
    async for piece in response.content.iter_chunked(_PIECE_BYTES):
        digest.update(piece)
        size_bytes += len(piece)
        await asyncio.to_thread(file.write, piece)
    if digest.hexdigest() != sha256:
        text = f"the snapshot at {index} does not match its SHA-256: fetch it again"
        raise DwcpError("BadAnswer", text, HTTPStatus.OK)
    return LogSnapshot(index, term, size_bytes, sha256, epoch)
