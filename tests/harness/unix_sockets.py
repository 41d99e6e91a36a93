"""Unix sockets on the virtual loopback. Bytes arrive at once, and no cut affects them.

A bound socket has an ordinary file at its path, which stays until somebody removes it.
"""

import asyncio
import contextlib
import errno
import os
import socket
import stat
from pathlib import Path
from unittest.mock import patch

from tests.harness.loopback import _Socket

_SOCKET_MODE = stat.S_IFREG | 0o500  # tells a socket's file from others


class _Wire:
    """Stands in for a `Pipe`."""

    def __init__(self, far):
        self.send = far.arrive

    def lose_tail(self):
        """Nothing is under way."""


class _UnixSocket(_Socket):
    """It never blocks."""

    family = socket.AF_UNIX

    def __init__(self):
        super().__init__()
        self._is_blocking = False
        self._copies = 1
        self._backlog = 0
        self._stirred = asyncio.Event()
        self.on_readable = self._stirred.set

    def settimeout(self, timeout_s):
        assert timeout_s == 0

    def dup(self):
        self._copies += 1
        return self

    def close(self):
        self._copies -= 1
        if not self._copies:
            super().close()

    def bind(self, address):
        Path(address).touch(stat.S_IMODE(_SOCKET_MODE), exist_ok=False)
        # A successor may get the same inode, and in real time also the same timestamp.
        os.utime(address, (self.fileno(), self.fileno()))
        self.region = str(Path(address).resolve())

    def listen(self, backlog=socket.SOMAXCONN):
        self._backlog = backlog
        super().listen(backlog)

    def connect(self, address):
        door = self.network.doors.get(str(Path(address).resolve(strict=True)))
        if door is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        if len(door.knocking) > door._backlog:
            raise BlockingIOError
        far = _UnixSocket()
        self.out = _Wire(far)
        far.out = _Wire(self)
        door.knock(far)

    def send(self, data):
        if self.is_ended:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        return super().send(data)

    async def readable(self):
        """Wait without the loop's selector, so that the socket may be closed meanwhile."""
        while not self.is_readable:
            self._stirred.clear()
            await self._stirred.wait()


class _AnySocket(_Socket):
    def __new__(cls, family=socket.AF_INET, *_, **__):
        return _UnixSocket() if family == socket.AF_UNIX else super().__new__(cls)


def _is_socket(path):
    return path.exists() and path.stat().st_mode == _SOCKET_MODE


@contextlib.contextmanager
def unix_sockets():
    """Enter it within `on_loopback`."""
    loop = asyncio.get_running_loop()
    connect_to_host = loop.sock_connect

    async def connect(near, address):
        if near.family == socket.AF_UNIX:
            near.connect(address)
        else:
            await connect_to_host(near, address)

    with (
        patch("socket.socket", _AnySocket),
        patch.object(loop, "sock_connect", connect),
        patch.object(Path, "is_socket", _is_socket),
    ):
        yield
