"""The Unix sockets between a node and a QEMU. They lie hidden beside its monitor."""

import asyncio
import contextlib
import os
import socket
import stat
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host.qmp import POLL_S

_PATH_BYTES_MAX: Final = 107


class Socket(Enum):
    """Their suffixes."""

    MEMORY_OUT = "out"
    MEMORY_IN = "in"
    MIRROR = "nbd"
    EXPORTS = "ex"

    def beside(self, monitor_path: Path) -> Path:
        """Return its path."""
        return monitor_path.with_name(f".{monitor_path.name}.{self.value}")

    def require_room(self, monitor_path: Path) -> None:
        """Raise `MoveError` if its path would be too long."""
        excess = len(os.fsencode(self.beside(monitor_path))) - _PATH_BYTES_MAX
        if excess > 0:
            raise MoveError(f"no socket fits beside {monitor_path}: shorten that by {excess} bytes")


async def accept(listener: socket.socket) -> socket.socket:
    """Wait for a connection. Unlike `sock_accept`, this loses none when it is cancelled."""
    while True:
        with contextlib.suppress(BlockingIOError):
            connection, _ = listener.accept()
            connection.settimeout(0)
            return connection
        await asyncio.sleep(POLL_S)


@contextlib.contextmanager
def listening(path: Path) -> Iterator[socket.socket]:
    """Listen at a path, for our own user and root, and remove it afterwards."""
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        try:
            path.chmod(path.stat().st_mode & stat.S_IRWXU)
            listener.listen()
            listener.settimeout(0)
            yield listener
        finally:
            path.unlink(missing_ok=True)
