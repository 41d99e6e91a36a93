"""Loads a guest's memory and devices into the waiting QEMU, and leaves it paused."""

import asyncio
import socket
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host import qmp
from streams.move.host.listeners import Listener, migration_listener
from streams.move.host.qmp import GuestGoneError, Monitor
from streams.move.host.settings import UNUSABLE_AT_TARGET, LeftoverSettings
from streams.move.host.sockets import Socket

_LATE_ACTIVATION: Final = "late-block-activate"
_CANNOT_LOAD: Final = "QEMU cannot load the guest ({}): start both with the same options"
_RESTART: Final = (
    "end it, start it with -incoming defer, and send it neither `migrate-incoming` nor "
    "`nbd-server-start`, which the move does itself"
)
_UNCONNECTED: Final = (None, "none", "setup")  # a newer QEMU says `setup` while it listens


class Loader:
    """One incoming migration. QEMU is told nothing before the first block."""

    def __init__(self, qemu: Monitor, monitor_path: Path) -> None:
        self.has_begun = False
        self._qemu = qemu
        self._address = Socket.MEMORY_IN.beside(monitor_path)
        self._stream = socket.socket(socket.AF_UNIX)
        self._stream.settimeout(0)
        self._had_late_activation = False
        self._leftovers = LeftoverSettings()

    async def write(self, block: bytes) -> None:
        """Pass on a part of the migration stream, or raise `MoveError`."""
        if not self.has_begun:
            await self._begin()
        try:
            async with qmp.deadline("the waiting QEMU read nothing"):
                await asyncio.get_running_loop().sock_sendall(self._stream, block)
        except ConnectionError:  # QEMU has given up, or needs no more
            await self._require_loaded()

    async def finish(self) -> None:
        """Wait until QEMU has the guest, or raise `MoveError`."""
        self.close()
        await self._require_loaded()
        await self._qemu.set_capability(_LATE_ACTIVATION, is_on=self._had_late_activation)
        await self._leftovers.put_back(self._qemu)

    def close(self) -> None:
        """End the stream."""
        self._stream.close()

    async def _begin(self) -> None:
        qemu = self._qemu
        listener = await require_waiting(qemu)  # another source may have come during the disks
        self.has_begun = True
        self._leftovers = await LeftoverSettings.read(qemu, UNUSABLE_AT_TARGET)
        await self._leftovers.set_aside(qemu)
        self._had_late_activation = await qemu.has_capability(_LATE_ACTIVATION)
        await qemu.set_capability(_LATE_ACTIVATION, is_on=True)  # shared disks are not ours yet
        await qemu.ask("stop")  # it must not run when all is there, but when it is told to
        if listener is not None:
            self._stream.close()
            self._stream = await listener.connect()
            return
        try:
            await qemu.ask("migrate-incoming", uri=f"unix:{self._address}")
            await asyncio.get_running_loop().sock_connect(self._stream, str(self._address))
        finally:
            self._address.unlink(missing_ok=True)

    async def _require_loaded(self) -> None:
        try:
            migration = await self._qemu.ended_migration(("completed", "failed"))
        except GuestGoneError as error:
            raise MoveError(_CANNOT_LOAD.format("it ended; see its standard error")) from error
        if migration.status != "completed":
            raise MoveError(_CANNOT_LOAD.format(migration.error or "see its standard error"))


async def require_waiting(qemu: Monitor) -> Listener | None:
    """Raise `MoveError` unless QEMU is free to take a guest. Return where it listens already."""
    state = await qemu.run_state()
    if state != "inmigrate":
        raise MoveError(f"the waiting QEMU is {state}: start it with -incoming defer")
    migration = await qemu.migration()
    if migration.has_ended and not migration.is_listening:
        return None
    if migration.status not in _UNCONNECTED:
        raise MoveError(f"the waiting QEMU is in another migration: {_RESTART}")
    # Setting TLS aside, as in a QEMU that does not listen yet, would open its port to anybody.
    if (await qemu.ask("query-migrate-parameters")).get("tls-creds"):
        raise MoveError(f"the waiting QEMU expects a migration over TLS: {_RESTART}")
    if (listener := await migration_listener(qemu)) is None:
        raise MoveError(
            "the waiting QEMU expects a migration at an address that this node cannot confirm as "
            f"its own, as with another user or in a container: {_RESTART}"
        )
    return listener
