"""Loopback servers that close every socket, at whatever moment they are stopped."""

import asyncio
import contextlib
import socket

from schemas.addresses import split_address
from tests.harness.kafka import free_port
from transport.aio.listening import Listening


@contextlib.asynccontextmanager
async def serving(talk, address=""):
    """Run `talk(reader, writer)` for each connection, and yield the address."""
    address, tasks, errors = address or f"127.0.0.1:{free_port()}", [], []

    async def converse(connection):
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            await talk(reader, writer)
        finally:
            writer.transport.abort()

    def accept(connection, _host):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tasks.append(asyncio.create_task(converse(connection)))
        tasks[-1].add_done_callback(lambda _: connection.close())

    # Not `asyncio.start_server`: it leaks a connection that it is accepting when it is closed.
    server = Listening(accept, errors.append)
    await server.start(*split_address(address))
    try:
        yield address
    finally:
        await server.stop()
        await _cancel(tasks)
    assert errors == []


async def hang_up(_reader, _writer):
    """End the talk at once, as a server does that is starting or stopping."""


async def _cancel(tasks):
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
