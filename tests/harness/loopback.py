"""Loopback on the virtual network: links, asyncio's streams and aiohttp run on it unchanged.

Its sockets take all that is written, and speak no TLS: tests of full buffers, of socket options and
of encryption need real ones.
"""

import asyncio
import contextlib
import errno
import itertools
import selectors
import socket
from random import Random
from unittest.mock import patch

import pytest

from tests.harness.network import Network, Path, VirtualSocket, virtual_sockets
from tests.harness.virtual_time import OWNER, VirtualCondition, virtual_process
from tests.harness.waiting import pause_s, until


class Loopback(Network):
    """One path for all connections, in both directions; a place is `(host, port)`."""

    def __init__(self, loop):
        super().__init__(loop, Random(1))
        self.path = Path(delay_ms_min=0.05, delay_ms_mean=0.01, jitter_ms=0, split_share=0.1)
        self.ports = itertools.count(40_000)
        self.stirred = set()  # the sockets that may be readable, so that a select asks no others

    def path_between(self, _source, _target):
        return self.path

    def cut(self):
        self.path.is_cut = True

    def heal(self):
        self.reopen(self.path)

    def reset_all_of(self, owner):
        """Do what a kernel does with the sockets of a process that has ended."""
        self.doors = {place: door for place, door in self.doors.items() if door.owner is not owner}
        for end in [end for end in self.sockets.values() if end.owner is owner]:
            end.reset()

    async def connect(self, near, address):
        if getattr(near.owner, "is_killed", False):
            await pause_s(0.1)
            raise ConnectionRefusedError("the process has ended")
        host = getattr(near.owner, "address", "127.0.0.1")
        self.dial(near, near.region or (host, next(self.ports)), address[:2])
        far = self.connections[-1][1]
        far.owner = None  # until it knocks at a door
        near.peer, far.peer = far.region, near.region
        await near.opened


class _Socket(VirtualSocket):
    family, type, proto = socket.AF_INET, socket.SOCK_STREAM, 0
    network = peer = None

    def __init__(self, *_, **__):
        super().__init__()
        self.owner = OWNER.get()

    def knock(self, connection):
        connection.owner = self.owner
        super().knock(connection)

    def _find_network(self):
        return self.network  # also for fixtures that run while the loop does not

    def _tell(self):
        self.network.stirred.add(self)
        super()._tell()

    def bind(self, address):
        if address[0] == "0.0.0.0":  # noqa: S104 - a simulated host has one interface
            address = (getattr(self.owner, "address", address[0]), address[1])
        if address[:2] in self.network.doors:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        self.region = (address[0], address[1] or next(self.network.ports))

    def listen(self, backlog=0):
        super().listen(backlog)

    def accept(self):
        connection, _ = super().accept()
        return connection, connection.peer

    def getsockname(self):
        return self.region

    def getpeername(self):
        return self.peer

    def getsockopt(self, level, option, *_):
        is_buffer = (level, option) == (socket.SOL_SOCKET, socket.SO_RCVBUF)
        return 0 if is_buffer else super().getsockopt()

    def close(self):
        while self.knocking:
            self.knocking.pop().close()
        super().close()


class _Selector(selectors._BaseSelectorImpl):
    """Tells the loop which sockets are ready; the clock goes on only when none is."""

    def __init__(self, network, clock):
        super().__init__()
        self._network = network
        self._clock = clock
        self._writers = set()

    def register(self, fileobj, events, data=None):
        key = super().register(fileobj, events, data)
        if events & selectors.EVENT_WRITE:
            self._writers.add(key.fd)
        if end := self._network.sockets.get(key.fd):
            self._network.stirred.add(end)
        return key

    def unregister(self, fileobj):
        key = super().unregister(fileobj)
        self._writers.discard(key.fd)
        return key

    def select(self, timeout=None):
        ready = self._ready() if self._network.stirred or self._writers else ()
        self._clock.select(0 if ready else timeout)
        return ready

    def _ready(self):
        network, keys = self._network, self._fd_to_key
        network.stirred = {
            end
            for end in network.stirred
            if end.is_readable and end.fileno() in keys and not _is_paused(end)
        }
        readable = {end.fileno() for end in network.stirred}
        return [
            (keys[fd], keys[fd].events if fd in readable else selectors.EVENT_WRITE)
            for fd in sorted(readable | self._writers)
            if not _is_paused(network.sockets.get(fd))
        ]


def _is_paused(end):
    return end is not None and getattr(end.owner, "is_paused", False)


class _Condition(VirtualCondition):
    def wait(self, timeout_s=None):
        if timeout_s is not None:  # it may wake others too early, which they have to expect
            asyncio.get_running_loop().call_later(max(timeout_s, 1e-6), self.notify_all)
        super().wait()


async def _resolve(host, port, **_):
    return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]


def _run_from_thread(coroutine):
    """Stand in for `asyncio.run` in a command that `asyncio.to_thread` runs."""
    task, ended = asyncio.ensure_future(coroutine), VirtualCondition()
    task.add_done_callback(lambda _: ended.notify_all())
    ended.wait()
    return task.result()


def current_loopback():
    """Return the network of `on_loopback`, or None outside it."""
    return _Socket.network


@pytest.fixture
async def loopback():
    """Give a test in `tests/simulation` sockets and threads; it must close its sockets."""
    async with on_loopback() as network:
        yield network


@contextlib.asynccontextmanager
async def on_loopback(network_class=Loopback):
    loop = asyncio.get_running_loop()
    network = network_class(loop)
    with (
        virtual_process(loop),
        virtual_sockets(_Socket),
        patch.object(_Socket, "network", network),
        patch.multiple(
            loop,
            _selector=_Selector(network, loop._selector),
            getaddrinfo=_resolve,
            sock_connect=network.connect,
        ),
        patch("threading.Condition", _Condition),
        patch("asyncio.run", _run_from_thread),
        patch("connectors.embedded.host.require_free_port", lambda _: None),
    ):
        yield network
        await until(lambda: not network.sockets, 1, "the test's sockets to be closed")
