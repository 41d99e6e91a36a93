"""Strangers at the listener: what they say, and how a test hears what became of it."""

import asyncio
import contextlib
import resource
import socket
import ssl
from collections.abc import AsyncIterator
from typing import Final

from schemas.addresses import split_address
from transport.aio.tls import TlsFiles

_DESCRIPTORS: Final = 4_096


def trusting(files: TlsFiles, *, shows_certificate: bool = True) -> ssl.SSLContext:
    """Return a dialler's context that believes whoever answers."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if shows_certificate:
        context.load_cert_chain(files.cert, files.key)
    return context


async def said_by(address: str, data: bytes, context: ssl.SSLContext | None = None) -> bytes:
    """Dial, say something, and return all that is answered until the end."""
    host, port = split_address(address)
    answer = b""
    with contextlib.suppress(OSError):  # how it ends is for the other side to tell
        reader, writer = await asyncio.open_connection(host, port, ssl=context)
        try:
            writer.write(data)
            while part := await reader.read(1 << 16):
                answer += part
        finally:
            writer.transport.abort()
    return answer


async def drip(address: str, data: bytes, pause_s: float) -> int:
    """Say it byte by byte; return how many bytes were taken before the end."""
    host, port = split_address(address)
    reader, writer = await asyncio.open_connection(host, port)
    ended = asyncio.ensure_future(reader.read())
    sent = 0
    try:
        for byte in data:
            writer.write(bytes([byte]))
            sent += 1
            done, _ = await asyncio.wait({ended}, timeout=pause_s)
            if done:
                break
    finally:
        ended.cancel()
        await asyncio.gather(ended, return_exceptions=True)
        writer.transport.abort()
    return sent


@contextlib.asynccontextmanager
async def silent(
    address: str, count: int, source: str = "127.0.0.1"
) -> AsyncIterator[list[socket.socket]]:
    """Open many connections from one address and say nothing on them."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, _DESCRIPTORS)), hard))
    loop = asyncio.get_running_loop()
    target = split_address(address)
    opened: list[socket.socket] = []
    try:
        for _ in range(count):
            one = socket.socket()
            opened.append(one)
            one.setblocking(False)  # noqa: FBT003 - the socket module's signature
            one.bind((source, 0))
            await loop.sock_connect(one, target)
        yield opened
    finally:
        for one in opened:
            one.close()
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
