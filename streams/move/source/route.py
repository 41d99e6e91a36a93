"""What the source asks of the target in each phase before the handover."""

from pathlib import Path
from typing import Protocol

from streams.move.host.qmp import Monitor, monitor
from streams.move.link.tunnel import Tunnel
from streams.move.model.disks import Survey
from streams.move.model.messages import Held, Message, Verb, from_body
from streams.move.model.window import Window
from streams.move.source.agreement import Agreement
from streams.move.source.disk_sender import DiskSender
from streams.move.source.mirrors import Mirrors
from streams.move.status import MoveStatus


class Route(Protocol):
    """A way to one kind of target. The methods come in this order, and raise `MoveError`."""

    window: Window

    async def agree(self, ours: Survey, *, is_running: bool) -> int:
        """Check that the guest can arrive, and return about how many bytes of disks will move."""

    async def start_disks(self) -> None:
        """Begin to copy the disks of the running guest."""

    async def settle_disks(self) -> None:
        """Wait until the target has stored what was sent, so that the pause need not."""

    async def send_memory(self, block: bytes) -> None:
        """Send a part of QEMU's migration stream."""

    async def finish_disks(self, qemu: Monitor) -> None:
        """Use the last moment at which the paused guest's QEMU holds its disks."""

    async def finish(self, *, was_running: bool) -> None:
        """Wait until the target has the whole guest."""


class TunnelRoute:
    """To a node of 0.5.0 or later; see `Route`."""

    def __init__(self, move: MoveStatus, path: Path, tunnel: Tunnel, mirrors: Mirrors) -> None:
        self.window = tunnel.window
        self._path = path
        self._tunnel = tunnel
        self._mirrors = mirrors
        self._agreement = Agreement(move, tunnel)

    async def agree(self, ours: Survey, *, is_running: bool) -> int:  # noqa: ARG002 - either will do
        """See `Route`."""
        await self._agreement.reach(ours)
        return sum(copy.disk.data_bytes for copy in self._agreement.copies)

    async def start_disks(self) -> None:
        """See `Route`."""
        async with monitor(self._path) as qemu:
            await self._start_mirrors(qemu, are_distinct=True)

    async def settle_disks(self) -> None:
        """See `Route`."""
        await self._mirrors.send_zeros()
        await self._tunnel.ask(Message(Verb.FLUSH))

    async def send_memory(self, block: bytes) -> None:
        """See `Route`."""
        await self._tunnel.send(Message(Verb.MEMORY, block))

    async def finish_disks(self, qemu: Monitor) -> None:
        """See `Route`."""
        await self._start_mirrors(qemu, are_distinct=False)
        await self._mirrors.finish(qemu)
        await self._tunnel.send(Message(Verb.CLOSE))

    async def finish(self, *, was_running: bool) -> None:  # noqa: ARG002 - the handover says it
        """See `Route`."""
        await self._agreement.compare_paused()
        await self._tunnel.ask(Message(Verb.END))

    async def _start_mirrors(self, qemu: Monitor, *, are_distinct: bool) -> None:
        for number, copy in enumerate(self._agreement.copies):
            if copy.is_distinct == are_distinct:
                held = from_body(Held, await self._tunnel.ask(Message(Verb.OPEN, disk=number)))
                sender = DiskSender(self._tunnel, number, copy.disk.size_bytes, held)
                await self._mirrors.start(qemu, copy.disk, sender)
