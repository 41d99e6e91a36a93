"""What the machine has to give: folders of the user, free disk, free ports on loopback."""

import contextlib
import errno
import os
import secrets
import shutil
import socket
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from schemas.addresses import join_address
from schemas.errors import DiskSpaceError, PortInUseError


def _loopback() -> str:
    try:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
    except OSError as error:
        if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
            return "::1"
    return "127.0.0.1"


LOOPBACK: Final = _loopback()
"""This machine's own address, which is that of IPv6 only if it has none of IPv4."""
OPEN_TO_ALL: Final = "Kafka has no login: every user of this machine can read and write its topics"
_FAMILY: Final = socket.AF_INET6 if ":" in LOOPBACK else socket.AF_INET
_CONNECT_TIMEOUT_S: Final = 1.0
_PORTS: Final = (20_000, 32_000)
_given: set[int] = set()
_claims: list[contextlib.ExitStack] = []


def _home() -> Path:
    try:
        return Path.home()
    except RuntimeError:  # no HOME and no passwd entry; Docker gives such a user `/`, too
        return Path("/")


def cache_folder(environ: Mapping[str, str] = os.environ) -> Path:
    """Return DWCP's folder for what can be fetched again (XDG's rules; Apple's on a Mac)."""
    if chosen := environ.get("XDG_CACHE_HOME"):
        return Path(chosen) / "dwcp"
    where = "Library/Caches" if sys.platform == "darwin" else ".cache"
    return _home() / where / "dwcp"


def data_folder(environ: Mapping[str, str] = os.environ) -> Path:
    """Return DWCP's folder for what the user wants to keep (XDG's rules; Apple's on a Mac)."""
    if chosen := environ.get("XDG_DATA_HOME"):
        return Path(chosen) / "dwcp"
    where = "Library/Application Support" if sys.platform == "darwin" else ".local/share"
    return _home() / where / "dwcp"


def require_room(folder: Path, needed_bytes: int) -> None:
    """Check that the disk under `folder` has room; the folder itself need not exist.

    Args:
        folder: Where something is to be written.
        needed_bytes: How much must be free, bytes.

    Raises:
        DiskSpaceError: Less is free.
    """
    existing = folder.absolute()
    while not existing.exists():
        existing = existing.parent
    free = shutil.disk_usage(existing).free
    if free < needed_bytes:
        raise DiskSpaceError(
            f"{folder} has {free >> 20} MiB free, {needed_bytes >> 20} MiB are needed: "
            "make room there or choose another folder"
        )


def local_address(port: int) -> str:
    """Return `host:port` for a port on loopback."""
    return join_address(LOOPBACK, port)


def free_port(first: int | None = None) -> int:
    """Return a TCP port that nobody listened on a moment ago, on loopback, never the same twice.

    It lies below the range from which systems take ports for outgoing connections (32,768 on
    Linux, 49,152 elsewhere): a broker that is stopped and started again must find it free.

    Args:
        first: Return the first one that is free from here on; None: any.
    """
    while True:
        port = first or secrets.choice(range(*_PORTS))
        first = first and first + 1
        with contextlib.suppress(PortInUseError):
            require_free_port(port)
            if port not in _given:
                _claim(port)
                _given.add(port)
                return port


@contextlib.contextmanager
def claiming_ports() -> Iterator[None]:
    """Keep the ports that `free_port` returns in this block from other processes in such a block.

    Seconds pass until a broker binds its port, in which a parallel test could choose the same. A
    claim is a UDP socket with the port's number, so it hinders no listener and ends with us.
    """
    with contextlib.ExitStack() as claims:
        _claims.append(claims)
        try:
            yield
        finally:
            _claims.remove(claims)


def _claim(port: int) -> None:
    if _claims:
        claim = _claims[-1].enter_context(socket.socket(_FAMILY, socket.SOCK_DGRAM))
        try:
            claim.bind((LOOPBACK, port))
        except OSError as error:
            raise port_in_use(port) from error


def require_free_port(port: int) -> None:
    """Check that nobody listens on `port` of loopback.

    Raises:
        PortInUseError: Somebody does, or the port may not be bound.
    """
    # Binding alone is not enough: BSD lets 127.0.0.1 be bound beside a listener on all addresses.
    with socket.socket(_FAMILY) as probe:
        probe.settimeout(_CONNECT_TIMEOUT_S)
        if probe.connect_ex((LOOPBACK, port)) == 0:
            raise port_in_use(port)
    with socket.socket(_FAMILY) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError as error:
            raise port_in_use(port) from error


def port_in_use(port: int) -> PortInUseError:
    """Word the error for a port that cannot be listened on."""
    return PortInUseError(
        f"port {port} on {LOOPBACK} is taken: stop the program that listens there "
        "or choose another port"
    )
