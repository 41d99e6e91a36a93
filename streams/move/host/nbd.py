"""As much of the NBD protocol as QEMU's mirror and QEMU's exports need.

Source:
    doc/proto.md of the NBD project: fixed newstyle negotiation, and `base:allocation`.
"""

import asyncio
import contextlib
import errno
import os
import socket
import struct
from collections.abc import AsyncIterator
from enum import IntEnum
from pathlib import Path
from typing import Final, Protocol

from schemas.errors import MoveError
from streams.move.host import qmp
from streams.move.host.listeners import Listener
from streams.move.host.sockets import accept

_OPTION_MAGIC: Final = b"IHAVEOPT"
_OPTION_REPLY_MAGIC: Final = 0x3E889045565A9
_REQUEST_MAGIC: Final = 0x25609513
_SIMPLE_REPLY_MAGIC: Final = 0x67446698

_GREETING: Final = struct.Struct(">8s8sH")  # two magics, flags
_WORD: Final = struct.Struct(">I")
_OPTION: Final = struct.Struct(">8sII")  # magic, option, length
_OPTION_REPLY: Final = struct.Struct(">QIII")  # magic, option, type, length
_EXPORT: Final = struct.Struct(">QH")  # size, flags
_REQUEST: Final = struct.Struct(">IHHQQI")  # magic, flags, command, cookie, offset, length
_SIMPLE_REPLY: Final = struct.Struct(">IIQ")  # magic, error, cookie
_CHUNK: Final = struct.Struct(">IHHQ")  # magic, flags, type, cookie; a length follows
_DESCRIPTOR: Final = struct.Struct(">II")  # length, state

_FIXED_WITHOUT_PADDING: Final = 0b11
_READ_ONLY: Final = 1 << 1
_TAKES_ZEROES: Final = 1 | 1 << 6
_ACK: Final = 1
_OPTION_ERROR: Final = 1 << 31
_UNSUPPORTED: Final = _OPTION_ERROR | 1
_IN_ONE_CHUNK: Final = 1 << 2
_LAST_CHUNK: Final = 1
_CHUNK_ERROR: Final = 1 << 15
_OFFSET_BYTES: Final = 8

# The contexts of `Client.status`, and the bits of their states.
ALLOCATION: Final = "base:allocation"
READS_AS_ZERO: Final = 1 << 1
BITMAP_PREFIX: Final = "qemu:dirty-bitmap:"
DIRTY: Final = 1
DEPTH: Final = "qemu:allocation-depth"  # 1 for the top image, and 0 where no image has data

_STATUS_BYTES_MAX: Final = 1 << 30
_BUFFER_BYTES: Final = 1 << 20


class _Option(IntEnum):
    EXPORT_NAME = 1
    STRUCTURED_REPLY = 8
    SET_META_CONTEXT = 10


class _Command(IntEnum):
    READ = 0
    WRITE = 1
    DISCONNECT = 2
    FLUSH = 3
    WRITE_ZEROES = 6
    BLOCK_STATUS = 7


class Sink(Protocol):
    """A disk that can only be written."""

    size_bytes: int

    async def write(self, offset: int, content: bytes) -> None:
        """Take data."""

    async def zero(self, offset: int, length: int) -> None:
        """Take zeros."""


async def serve(listener: socket.socket, sink: Sink) -> None:
    """Accept one client, and pass on its writes in order until it leaves."""
    connection = await accept(listener)
    reader, writer = await asyncio.open_unix_connection(sock=connection, limit=_BUFFER_BYTES)
    # If QEMU leaves early, its monitor tells why.
    with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
        await _greet(reader, writer, sink.size_bytes)
        while True:
            _, _, command, cookie, offset, length = await _read(reader, _REQUEST)
            error = 0
            content = b""
            match command:
                case _Command.READ if length <= _BUFFER_BYTES:
                    # A newer mirror reads a small target, and skips zeros if it finds only those.
                    content = b"\xff" * length
                case _Command.WRITE:
                    await sink.write(offset, await reader.readexactly(length))
                case _Command.WRITE_ZEROES:
                    await sink.zero(offset, length)
                case _Command.DISCONNECT:
                    return
                case _:
                    error = errno.EINVAL
            _write(writer, _SIMPLE_REPLY.pack(_SIMPLE_REPLY_MAGIC, error, cookie) + content)


async def _greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, size: int) -> None:
    _write(writer, _GREETING.pack(b"NBDMAGIC", _OPTION_MAGIC, _FIXED_WITHOUT_PADDING))
    await _read(reader, _WORD)
    while True:
        _, option, length = await _read(reader, _OPTION)
        await reader.readexactly(length)
        if option == _Option.EXPORT_NAME:
            _write(writer, _EXPORT.pack(size, _TAKES_ZEROES))
            return
        _write(writer, _OPTION_REPLY.pack(_OPTION_REPLY_MAGIC, option, _UNSUPPORTED, 0))


class Client:
    """A connection to an export of a QEMU. It makes one request at a time.

    Its methods raise `MoveError`.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self.size_bytes = 0
        self.is_writable = False

    async def negotiate(self, export: bytes, context: str) -> None:
        """Choose the export, and what `status` tells."""
        query = _counted(export) + _WORD.pack(1) + _counted(context.encode())
        async with _answering():
            await _read(self._reader, _GREETING)
            _write(self._writer, _WORD.pack(_FIXED_WITHOUT_PADDING))
            await self._require(_Option.STRUCTURED_REPLY, b"")
            await self._require(_Option.SET_META_CONTEXT, query)
            self._send_option(_Option.EXPORT_NAME, export)
            self.size_bytes, flags = await _read(self._reader, _EXPORT)
        self.is_writable = not flags & _READ_ONLY

    async def read(self, offset: int, length: int) -> bytes:
        """Return what the guest would read."""
        chunk = await self._request(_Command.READ, offset, length, flags=_IN_ONE_CHUNK)
        return chunk[_OFFSET_BYTES:]

    async def write(self, offset: int, content: bytes) -> None:
        """Write data."""
        await self._request(_Command.WRITE, offset, len(content), content)

    async def zero(self, offset: int, length: int) -> None:
        """Write zeros."""
        await self._request(_Command.WRITE_ZEROES, offset, length)

    async def flush(self) -> None:
        """Make the writes durable."""
        await self._request(_Command.FLUSH, 0, 0)

    async def data_ranges(self, offset: int, end: int) -> AsyncIterator[range]:
        """Yield the parts that are not known to read as zeros."""
        async for part, state in self.status(offset, end):
            if not state & READS_AS_ZERO:
                yield part

    async def status(self, offset: int, end: int) -> AsyncIterator[tuple[range, int]]:
        """Yield each part, and its state in the connection's context."""
        while offset < end:
            asked = min(end - offset, _STATUS_BYTES_MAX)
            chunk = await self._request(_Command.BLOCK_STATUS, offset, asked)
            for length, state in _DESCRIPTOR.iter_unpack(chunk[_WORD.size :]):
                yield range(offset, min(offset + length, end)), state
                offset += length

    def _send_option(self, option: _Option, body: bytes) -> None:
        _write(self._writer, _OPTION.pack(_OPTION_MAGIC, option, len(body)) + body)

    async def _require(self, option: _Option, body: bytes) -> None:
        self._send_option(option, body)
        while True:
            _, _, kind, length = await _read(self._reader, _OPTION_REPLY)
            text = await self._reader.readexactly(length)
            if kind & _OPTION_ERROR:
                raise MoveError(f"QEMU refused NBD's {option.name}: {text!r}")
            if kind == _ACK:
                return

    async def _request(
        self, command: _Command, offset: int, length: int, content: bytes = b"", flags: int = 0
    ) -> bytes:
        header = _REQUEST.pack(_REQUEST_MAGIC, flags, command, 0, offset, length)
        async with _answering():
            _write(self._writer, header + content)
            error, payload = await self._reply()
        if error:
            raise qmp.DiskError(f"a disk of QEMU failed: {os.strerror(error)}")
        return payload

    async def _reply(self) -> tuple[int, bytes]:
        payload = b""
        while True:
            header = await self._reader.readexactly(_SIMPLE_REPLY.size)
            magic, error, _ = _SIMPLE_REPLY.unpack(header)
            if magic == _SIMPLE_REPLY_MAGIC:
                return error, b""
            _, flags, kind, _ = _CHUNK.unpack(header)
            (length,) = await _read(self._reader, _WORD)
            chunk = await self._reader.readexactly(length)
            if kind & _CHUNK_ERROR:
                return _WORD.unpack_from(chunk)[0], b""
            payload += chunk
            if flags & _LAST_CHUNK:
                return 0, payload


@contextlib.asynccontextmanager
async def connect(
    server: Path | Listener, export: str, context: str = ALLOCATION
) -> AsyncIterator[Client]:
    """Open an export."""
    if isinstance(server, Listener):
        connection = await Listener.connect(server)
        reader, writer = await asyncio.open_connection(sock=connection, limit=_BUFFER_BYTES)
    else:
        reader, writer = await asyncio.open_unix_connection(server, limit=_BUFFER_BYTES)
    try:
        client = Client(reader, writer)
        await client.negotiate(export.encode(), context)
        yield client
        _write(writer, _REQUEST.pack(_REQUEST_MAGIC, 0, _Command.DISCONNECT, 0, 0, 0))
        async with _answering():
            with contextlib.suppress(ConnectionError):  # its server may have stopped
                await reader.read()  # until QEMU has let go of the export
    finally:
        writer.transport.abort()


@contextlib.asynccontextmanager
async def _answering() -> AsyncIterator[None]:
    try:
        async with qmp.deadline("a disk of QEMU did not answer", qmp.STREAM_SILENT_S):
            yield
    except (EOFError, ConnectionError) as error:
        raise qmp.GuestGoneError("QEMU ended") from error


async def _read(reader: asyncio.StreamReader, layout: struct.Struct) -> tuple[int, ...]:
    return layout.unpack(await reader.readexactly(layout.size))


def _write(writer: asyncio.StreamWriter, content: bytes) -> None:
    if not writer.is_closing():  # uvloop would raise RuntimeError; the next read tells the end
        writer.write(content)


def _counted(text: bytes) -> bytes:
    return _WORD.pack(len(text)) + text
