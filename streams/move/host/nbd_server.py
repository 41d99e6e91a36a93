"""The NBD server inside a QEMU. It can run only one, so its user's may be in the way."""

import asyncio
import contextlib
from pathlib import Path
from typing import Final

from streams.move.host.qmp import CommandError, Monitor, deadline
from streams.move.host.sockets import Socket

_REMOVE_S: Final = 1.0  # the undo tries again, and leaves the monitor free in between


class NbdServer:
    """A move's server in the QEMU at a monitor."""

    def __init__(self, qemu: Monitor, monitor_path: Path) -> None:
        self.address = Socket.EXPORTS.beside(monitor_path)
        self._qemu = qemu

    async def start(self) -> None:
        """Start the server, or raise `CommandError`."""
        await self.stop_leftover()
        address = {"type": "unix", "data": {"path": str(self.address)}}
        await self._qemu.ask("nbd-server-start", addr=address)

    async def export(self, name: str, node: str, **options: object) -> None:
        """Export a node, by default read-only. QEMU activates it and all nodes below it."""
        await self._qemu.ask(
            "block-export-add", type="nbd", id=name, name=name, **{"node-name": node}, **options
        )

    async def stop(self) -> None:
        """Stop the server that `start` started, with its exports."""
        await self._qemu.ask("nbd-server-stop")
        self.address.unlink(missing_ok=True)

    async def stop_leftover(self) -> None:
        """Stop the server only if it listens at our address."""
        try:
            reader, writer = await asyncio.open_unix_connection(self.address)
        except (FileNotFoundError, ConnectionRefusedError):
            return
        # An older QEMU can crash if its server stops while a client is still negotiating.
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            writer.write_eof()
            async with deadline("QEMU's NBD server did not answer"):
                await reader.read()
        await self._remove_exports()
        with contextlib.suppress(CommandError):
            await self.stop()

    async def _remove_exports(self) -> None:
        """Wait here for reads of a silent disk, because `stop` would freeze the guest for them."""
        async with deadline("a disk of QEMU did not answer", _REMOVE_S):
            while exports := await self._own_exports():
                for name in exports:
                    with contextlib.suppress(CommandError):  # it is being removed already
                        await self._qemu.ask("block-export-del", id=name, mode="hard")
                await self._qemu.wait_for_event()

    async def _own_exports(self) -> list[str]:
        exports = await self._qemu.ask("query-block-exports")
        return [export["id"] for export in exports if export["type"] == "nbd"]
