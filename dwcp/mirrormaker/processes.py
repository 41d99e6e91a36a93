"""The `dwcp mirror run` processes of this user and machine, so that commands find them."""

import contextlib
import json
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from connectors.embedded.host import data_folder, free_port
from connectors.embedded.locks import is_locked, try_lock
from schemas.errors import ConfigError

FIRST_PORT: Final = 6066


def _folder() -> Path:
    return data_folder() / "mirror-run"


@contextlib.contextmanager
def reserved_port(wanted: int | None, count: int = 1) -> Iterator[int]:
    """Reserve consecutive web ports, by default the first free ones, and yield the first.

    A node binds its port seconds after its start, so a lock keeps other processes from choosing it.

    Raises:
        ConfigError: Another process has reserved a wanted port.
    """
    first = wanted or free_port(FIRST_PORT)
    while True:
        with contextlib.ExitStack() as locks:
            for port in range(first, first + count):
                is_free = wanted or port == first or free_port(port) == port
                if not (is_free and _lock(port, locks)):
                    break
            else:
                yield first
                return
        if wanted:
            raise ConfigError("--port", port, "another `dwcp mirror run` uses it")
        first = free_port(port + 1)


def _lock(port: int, locks: contextlib.ExitStack) -> bool:
    with contextlib.suppress(OSError):  # a container's home may be read-only
        _folder().mkdir(parents=True, exist_ok=True)
        if (lock := try_lock(_folder() / f"{port}.json")) is None:
            return False
        locks.callback(os.close, lock)
        os.ftruncate(lock, 0)
    return True


def announce(port: int, region: str, url: str, aliases: Mapping[str, str]) -> None:
    """Say what runs at a reserved port."""
    with contextlib.suppress(OSError):  # commands then need --url
        entry = {"region": region, "url": url, "aliases": aliases}
        (_folder() / f"{port}.json").write_text(json.dumps(entry))


def running() -> list[dict[str, Any]]:
    """Return what live processes have announced."""
    entries, paths = [], []
    with contextlib.suppress(OSError):  # a container's home may be another user's
        paths = sorted(_folder().glob("*.json"))
    for path in paths:
        with contextlib.suppress(OSError, ValueError):  # it is starting
            if is_locked(path):
                entries.append(json.loads(path.read_text()))
    return entries
