"""Finds the sockets at which a VM manager has made a QEMU listen.

An address that QEMU reports may lead elsewhere for this node, as when QEMU runs in a container. So
only those count that the kernel lists for QEMU's process.
"""

import asyncio
import contextlib
import re
import socket
from pathlib import Path
from typing import Any, Final, NamedTuple

import psutil

from streams.move.host.qmp import CommandError, Monitor, deadline, peer_pid
from streams.move.host.tasks import in_thread

_LOOPBACK_OF: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing is bound here
_CHARACTER_DEVICE: Final = re.compile(r"(?:unix:(.+?)|:(\d+)),server")
_FORWARDED_PORT: Final = re.compile(r"TCP\[HOST_FORWARD\]\s+\d+\s+\S+\s+(\d+)")


class Listener(NamedTuple):
    """A listening socket of a process."""

    family: socket.AddressFamily
    address: str | tuple[str, int]
    pid: int

    async def connect(self) -> socket.socket:
        """Return a connection, or raise `OSError` or `MoveError`."""
        with socket.socket(self.family) as connection:
            connection.settimeout(0)
            async with deadline("QEMU accepted no connection"):
                await asyncio.get_running_loop().sock_connect(connection, self.address)
            if self.family != socket.AF_UNIX:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            elif peer_pid(connection) != self.pid:
                raise OSError(f"{self.address} belongs to another process than that QEMU")
            return connection.dup()


async def migration_listener(qemu: Monitor) -> Listener | None:
    """Return where `migrate-incoming` or -incoming has made QEMU listen, if it can be reached."""
    listeners = await in_thread(_listeners, qemu.pid)
    places = await _migration_places(qemu)
    return next((listeners[place] for place in places if place in listeners), None)


async def nbd_listener(qemu: Monitor) -> Listener | None:
    """Return the address of an NBD server that QEMU is known to run, unless that is in doubt.

    No command tells it, and a trial connection could start a migration or pause the guest in a
    debugger. So it must be the only socket whose purpose QEMU does not tell.
    """
    listeners = await in_thread(_listeners, qemu.pid)
    explained = {*await _migration_places(qemu), *await _other_places(qemu)}
    match [listener for place, listener in listeners.items() if place not in explained]:
        case [only]:
            return only
    return None


def _listeners(pid: int) -> dict[str, Listener | None]:
    """Return a process's sockets by their places: a port or a path. None stands for a lost path."""
    found: dict[str, Listener | None] = {}
    if not pid:
        return found
    with contextlib.suppress(psutil.Error):  # another user's process, or one that has ended
        for row in psutil.Process(pid).net_connections("all"):
            address: Any = row.laddr
            if row.status == psutil.CONN_LISTEN:
                host = _LOOPBACK_OF.get(address.ip, address.ip)
                found[str(address.port)] = Listener(row.family, (host, address.port), pid)
            elif row.family == socket.AF_UNIX and address:
                is_there = Path(address).is_absolute() and Path(address).is_socket()
                found[address] = Listener(row.family, address, pid) if is_there else None
    return found


async def _migration_places(qemu: Monitor) -> list[str]:
    addresses = (await qemu.ask("query-migrate")).get("socket-address", [])
    return [address.get("port") or address.get("path", "") for address in addresses]


async def _other_places(qemu: Monitor) -> list[str]:
    """Return those of monitors, serial ports, displays and forwarded ports."""
    places = [
        found[1] or found[2]
        for device in await qemu.ask("query-chardev")
        if (found := _CHARACTER_DEVICE.search(device["filename"]))
    ]
    with contextlib.suppress(CommandError):  # a build of QEMU may lack each of these
        for display in await qemu.ask("query-vnc-servers"):
            places += (server[part] for server in display["server"] for part in ("host", "service"))
    with contextlib.suppress(CommandError):
        spice = await qemu.ask("query-spice")
        places += (str(spice[name]) for name in ("host", "port", "tls-port") if name in spice)
    with contextlib.suppress(CommandError):
        table = await qemu.ask("human-monitor-command", **{"command-line": "info usernet"})
        places += _FORWARDED_PORT.findall(table)
    return places
