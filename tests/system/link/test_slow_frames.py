"""A frame that crawls counts as progress at both ends, long before it is whole."""

import asyncio
import socket
import sys
from unittest.mock import Mock

import pytest

from tests.harness.links import WAIT_S, Region, shipping
from tests.harness.waiting import pause_s, until
from transport.aio.options import SocketOptions
from transport.aio.sending import POLL_S, SendStreams
from transport.amst.limits import SchedulerLimits
from transport.amst.scheduler import SendScheduler
from transport.amst.traffic import Traffic
from transport.frame import Frame, FrameType, encode_frame
from transport.session.control import STATE_FLOW
from transport.session.events import LinkSettings

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="TCP_INFO as here is Linux' own")


async def test_a_stream_stalls_only_when_its_bytes_stop():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        sender = socket.create_connection(server.getsockname())
        receiver, _ = server.accept()
    scheduler, ended = SendScheduler(SchedulerLimits(stall_ms=2_000)), []
    scheduler.open_flow(STATE_FLOW, 1 << 30)
    scheduler.window.size_bytes = 1 << 30  # the link was fast until now
    streams = SendStreams(scheduler, SocketOptions((), dead_ms=120_000), ended.append)
    streams.add(1, sender, "here")
    streams.submit(STATE_FLOW, Traffic.STATE, bytes(4 << 20))
    with receiver:
        for _ in range(60):
            await asyncio.to_thread(receiver.recv, 8_192)
            await pause_s(0.05)
        ended_early = list(ended)
        await until(lambda: bool(ended), WAIT_S, "the stall")
        await streams.close()

    assert not ended_early
    assert ended[0].error == "the data stream stalled"


async def test_an_idle_stream_sleeps_and_still_counts_as_starved():
    with socket.create_server(("127.0.0.1", 0)) as server:
        sender = socket.create_connection(server.getsockname())
        receiver, _ = server.accept()
    scheduler = SendScheduler(SchedulerLimits())
    scheduler.take, scheduler.poll = Mock(wraps=scheduler.take), Mock(wraps=scheduler.poll)
    streams = SendStreams(scheduler, SocketOptions(()), print)
    stream = streams.add(1, sender, "here")
    with receiver:
        await until(lambda: stream.starved_since_ns is not None, WAIT_S, "the first wait")
        take_count, poll_count = scheduler.take.call_count, scheduler.poll.call_count
        await until(lambda: scheduler.poll.call_count > poll_count + 3, WAIT_S, "some polls")
        starved_ns = streams.take_starved_ns()
        wake_count = scheduler.take.call_count - take_count
        await streams.close()

    assert wake_count == 0
    assert starved_ns > 2 * POLL_S * 1e9


async def test_a_receiver_without_heartbeats_waits_only_while_bytes_arrive(monkeypatch):
    ams, iad = Region("ams"), Region("iad")
    async with (
        iad.listening(LinkSettings(heartbeat_ms=50, silence_ms=2_000)),
        shipping(ams, "iad", iad.address) as link,
    ):
        await until(lambda: link.sessions and link.session.keeper.streams.streams, WAIT_S, "one")
        first = link.session
        (stream,) = first.keeper.streams.streams.values()
        monkeypatch.setattr(first.session, "control_to_send", bytes)
        for byte in encode_frame(Frame(FrameType.UNIT, bytes(100_000), STATE_FLOW))[:60]:
            assert not first.ended.is_set()
            stream.connection.sendall(bytes([byte]))
            await pause_s(0.05)

        await until(first.ended.is_set, WAIT_S, "the silence to be noticed")
