"""What the reader learns from the kernel's TCP statistics, and what it does about it."""

import asyncio
import contextlib
import shutil
import socket
import sys

import pytest
from confluent_kafka import Producer

from benchmarks.mm2.site import Site
from benchmarks.wan.emulator import EmulatedWan, LinkShape, why_missing
from connectors.kafka.consumer.batch_reader import KafkaBatchReader
from connectors.kafka.consumer.rounds import DISTANT_S, SPREAD
from connectors.kafka.transfers import tcp_round_trip_s, unacknowledged_bytes
from tests.harness.waiting import pause_s

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells")

IDLE_S = 0.6  # two retransmission timeouts, after which CUBIC is in slow start again


async def test_the_kernel_tells_the_round_trip_and_what_waits_in_the_socket():
    with socket.create_server(("127.0.0.1", 0)) as never_reads:
        _, writer = await asyncio.open_connection(*never_reads.getsockname())
        transport = writer.transport
        writer.write(bytes(16 << 20))
        try:
            assert 0 < tcp_round_trip_s(transport) < DISTANT_S
            assert unacknowledged_bytes(transport) > transport.get_write_buffer_size()
            transport.close()
            assert unacknowledged_bytes(transport) == 0
        finally:
            transport.abort()


@contextlib.asynccontextmanager
async def across(wan, folder):
    """Yield a producer beside a new broker, and a reader of its topic at the WAN's other end."""
    site = Site(folder, wan)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(site.source.stop)
        stack.callback(site.source.kill)
        with wan.inside("a"):
            await site.source.start()
            producer = Producer({"bootstrap.servers": site.source.bootstrap})
        site.create("a", "orders", SPREAD)
        del site.admins
        stack.enter_context(wan.inside("b"))
        reader = KafkaBatchReader(
            {"bootstrap_servers": site.source_from_b, "request_timeout_ms": 10_000}
        )
        reader.start()
        stack.push_async_callback(reader.close)
        for partition in range(SPREAD):
            reader.follow("orders", partition, 0)
        yield producer, reader


@pytest.mark.skipif(why_missing() is not None, reason=str(why_missing()))
@pytest.mark.skipif(shutil.which("ip") is None, reason="needs iproute2")
async def test_a_distant_brokers_connection_is_replaced_after_a_loss_but_not_a_slow_start(tmp_path):
    async def deliver(size_bytes):
        producer.produce("orders", bytes(size_bytes), partition=0)
        while not any(fetched.batches for fetched in await reader.read()):
            pass

    def fetch_connections():
        opened = reader._cluster.connections._open
        return {lane: opened[address, lane] for address, lane in opened if lane in range(SPREAD)}

    with EmulatedWan(LinkShape(100, rtt_ms=50)) as wan:
        wan.set_congestion_control("cubic")
        async with across(wan, tmp_path) as (producer, reader), asyncio.timeout(60):
            for _ in range(6):
                await deliver(2_000)
            first = fetch_connections()
            assert len(first) == SPREAD

            for _ in range(3):
                await deliver(40_000)
                await pause_s(IDLE_S)
            assert fetch_connections() == first

            wan.change("ab", loss=0.05)
            while fetch_connections() == first:
                await deliver(40_000)
