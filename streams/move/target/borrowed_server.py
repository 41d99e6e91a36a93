"""Writes disks through the NBD server that a VM manager runs in the waiting QEMU.

The server and its exports stay, because the manager removes them itself once the guest runs.
"""

import contextlib

from schemas.errors import MoveError
from streams.move.host import nbd
from streams.move.host.listeners import Listener, nbd_listener
from streams.move.host.qmp import Monitor, deadline


class BorrowedServer:
    """A manager's server, with the exports that a move adds to it.

    A move writes only to exports of its own, because QEMU does not tell which disk has which name.
    """

    def __init__(self, qemu: Monitor, address: Listener) -> None:
        self.address = address
        self._qemu = qemu
        self._names: list[str] = []

    @staticmethod
    async def find(qemu: Monitor, nodes: list[str]) -> "BorrowedServer | None":
        """Return the server if it lets its clients write these nodes, so that we expose no more."""
        rows = [row for row in await qemu.ask("query-block-exports") if row["type"] == "nbd"]
        ids = {row["node-name"]: row["id"] for row in rows}
        if not ids.keys() >= {*nodes} or (address := await nbd_listener(qemu)) is None:
            return None
        for node in nodes:
            # An export's name defaults to its node, and is its id after `nbd-server-add`.
            if not (await _is_writable(address, node) or await _is_writable(address, ids[node])):
                return None
        return BorrowedServer(qemu, address)

    async def export(self, name: str, node: str) -> None:
        """Export a node for writing."""
        options = {"type": "nbd", "id": name, "name": name, "node-name": node, "writable": True}
        await self._qemu.ask("block-export-add", **options)
        self._names.append(name)

    async def remove_exports(self) -> None:
        """Remove what `export` has added."""
        qemu = self._qemu
        for name in self._names:
            await qemu.ask("block-export-del", id=name, mode="hard")
        async with deadline("QEMU did not remove the move's exports"):
            while {*self._names} & {row["id"] for row in await qemu.ask("query-block-exports")}:
                await qemu.wait_for_event()
        self._names.clear()


async def _is_writable(address: Listener, name: str) -> bool:
    with contextlib.suppress(MoveError, OSError):  # there is no such name, or the server needs TLS
        async with nbd.connect(address, name) as client:
            return client.is_writable
    return False
