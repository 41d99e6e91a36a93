"""Dialling while SYNs are lost, and how long a connection waits after a cut."""

import asyncio
import socket
import time
from collections.abc import Callable
from typing import Any

import pytest

from schemas.errors import LinkClosedError, PeerSilentError
from tests.harness.faults.relays import hang_up, serving
from tests.harness.kafka import free_port
from tests.harness.links import Region, shipping
from tests.harness.waiting import until
from transport.aio import connection
from transport.aio.connection import dial, pump_control
from transport.aio.options import rto_max_ms
from transport.session.control import ControlConnection
from transport.session.events import Identity, LinkSettings

WAIT_S = 10


class Attempts:
    """Attempts to connect, which the test lets through, fail or wait."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, outcome: Callable[[int], bool]) -> None:
        self.sockets: list[socket.socket] = []
        self._outcome = outcome
        self._connect = asyncio.get_running_loop().sock_connect
        monkeypatch.setattr(connection, "ATTEMPT_S", 0.01)
        monkeypatch.setattr(asyncio.get_running_loop(), "sock_connect", self._wait_or_connect)

    async def _wait_or_connect(self, one: socket.socket, address: Any) -> None:
        self.sockets.append(one)
        if not self._outcome(len(self.sockets)):
            await asyncio.Event().wait()
        await self._connect(one, address)

    async def closed(self):
        await until(lambda: all(one.fileno() < 0 for one in self.sockets), 1, "closed sockets")


def listener() -> socket.socket:
    return socket.create_server(("127.0.0.1", 0))


async def test_another_attempt_begins_while_nobody_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = Attempts(monkeypatch, lambda number: number == 3)
    with listener() as server:
        wire = await dial(f"127.0.0.1:{server.getsockname()[1]}", WAIT_S)
    wire.close()
    assert len(attempts.sockets) == 3
    await attempts.closed()


@pytest.mark.parametrize("turns", range(6))
async def test_a_dial_that_is_cancelled_as_it_connects_leaves_no_socket(monkeypatch, turns):
    attempts = Attempts(monkeypatch, lambda number: number == 2)
    loop, connected = asyncio.get_running_loop(), asyncio.Event()
    connect = loop.sock_connect

    async def connect_and_tell(*arguments):
        await connect(*arguments)
        connected.set()

    monkeypatch.setattr(loop, "sock_connect", connect_and_tell)
    with listener() as server:
        dialling = asyncio.ensure_future(dial(f"127.0.0.1:{server.getsockname()[1]}", WAIT_S))
        await connected.wait()
        for _ in range(turns):
            await asyncio.sleep(0)
        if not dialling.cancel():
            dialling.result().close()
        await asyncio.wait([dialling])
    await attempts.closed()


async def test_a_sender_that_is_stopped_as_its_handshake_fails_leaves_no_socket(monkeypatch):
    attempts = Attempts(monkeypatch, lambda _: True)
    joining = asyncio.Event()

    async def join_threads_slowly(*_):
        joining.set()
        await asyncio.sleep(1)

    monkeypatch.setattr(asyncio, "to_thread", join_threads_slowly)
    async with serving(hang_up) as address, shipping(Region("ams"), "iad", address):
        await joining.wait()
    await attempts.closed()


async def test_attempts_are_bounded_and_end_with_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = Attempts(monkeypatch, lambda _: False)
    with pytest.raises(PeerSilentError, match=r"did not answer within 0\.5 s"):
        await dial("127.0.0.1:1", 0.5)
    assert len(attempts.sockets) == connection.ATTEMPTS_MAX
    await attempts.closed()


async def test_who_is_refused_is_told_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = Attempts(monkeypatch, lambda _: True)
    with pytest.raises(LinkClosedError, match="nobody listens there"):
        await dial(f"127.0.0.1:{free_port()}", WAIT_S)
    assert len(attempts.sockets) == 1


@pytest.mark.parametrize(
    ("rtt_us", "deviation_us", "expected_ms"),
    [(0, 0, 1_000), (80_000, 10_000, 1_000), (900_000, 100_000, 2_600), (10_000_000, 0, 20_000)],
)
def test_long_round_trips_wait_for_two(rtt_us: int, deviation_us: int, expected_ms: int) -> None:
    assert rto_max_ms(rtt_us, deviation_us) == expected_ms


async def test_nobody_waits_to_say_goodbye_to_a_silent_peer() -> None:
    settings = LinkSettings(heartbeat_ms=10, silence_ms=50)
    identity = Identity("test", "iad", "iad-1", "", 1)
    session = ControlConnection(identity, settings, time.monotonic_ns())

    async def never(_: object) -> None:
        raise AssertionError("nothing came")

    with listener() as server:
        wire = await dial(f"127.0.0.1:{server.getsockname()[1]}", WAIT_S)
        with pytest.raises(PeerSilentError):
            await pump_control(session, wire, lambda *_: [], never)
        assert wire.is_closing
