"""Servers close a connection that arrives while they stop.

In tests, a leaked socket fails whichever test runs when it is collected.
"""

import asyncio
import contextlib
import gc
import socket
import warnings

import pytest

from dwcp.demo.shaper import ShapedLink
from schemas.addresses import split_address
from tests.harness.faults.kafka_proxy import KafkaProxy
from tests.harness.faults.proxied import a_world, echo
from tests.harness.kafka import free_port
from transport.aio.listening import Listening


@contextlib.asynccontextmanager
async def listening():
    server, port = Listening(lambda connection, _: connection.close(), pytest.fail), free_port()
    await server.start("127.0.0.1", port)
    await asyncio.sleep(0)  # until it waits for a connection
    yield f"127.0.0.1:{port}"
    await server.stop()


@contextlib.asynccontextmanager
async def shaper():
    with socket.create_server(("127.0.0.1", 0)) as target:
        link = ShapedLink(*target.getsockname(), delay_ms=0)
        yield f"127.0.0.1:{await link.start()}"
        await link.stop()


@contextlib.asynccontextmanager
async def kafka_proxy():
    with socket.create_server(("127.0.0.1", 0)) as broker:
        proxy = KafkaProxy(broker.getsockname()[1])
        yield f"127.0.0.1:{await proxy.start()}"
        await proxy.stop()


@contextlib.asynccontextmanager
async def echo_server():
    async with a_world() as world:
        yield f"127.0.0.1:{await world.serve(echo)}"


@pytest.mark.parametrize("server", [listening, shaper, kafka_proxy, echo_server])
async def test_no_socket_leaks_in_whichever_turn_a_server_stops(server):
    with warnings.catch_warnings(record=True) as leaks:
        warnings.simplefilter("always", ResourceWarning)
        for turn_count in range(20):
            async with server() as address:
                socket.create_connection(split_address(address)).close()
                for _ in range(turn_count):
                    await asyncio.sleep(0)
        gc.collect()

    assert [str(leak.message) for leak in leaks] == []
