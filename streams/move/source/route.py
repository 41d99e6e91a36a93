"""What the source asks of the target in each phase before the handover."""

from contextlib import AbstractContextManager
from pathlib import Path

from schemas.errors import MoveError
from streams.move.host.cpu import feature_names
from streams.move.host.notes import Journal
from streams.move.host.qmp import Monitor, monitor
from streams.move.link.tunnel import Tunnel
from streams.move.model.disks import Cpu, Disk, Survey
from streams.move.model.messages import Features, Held, Message, Verb, from_body, to_body
from streams.move.source.agreement import Agreement, warn_uncompared_cpu
from streams.move.source.disk_sender import DiskSender
from streams.move.source.mirrors import Mirrors
from streams.move.source.shared_disks import SharedDisks
from streams.move.status import MoveStatus


class Route:
    """A guest's way to its target. The methods come in this order, and raise `MoveError`."""

    def __init__(
        self, move: MoveStatus, path: Path, tunnel: Tunnel, mirrors: Mirrors, journal: Journal
    ) -> None:
        self.window = tunnel.window
        self._move = move
        self._path = path
        self._tunnel = tunnel
        self._mirrors = mirrors
        self._agreement = Agreement(move, tunnel)
        self._shared = SharedDisks(move, path, tunnel, journal)

    async def agree(self, ours: Survey) -> int:
        """Check that the guest can arrive, and return about how many bytes of disks will move."""
        theirs = await self._agreement.reach(ours)
        if ours.cpu is not None:
            await self._require_features(ours.cpu, theirs.cpu)
        await self._shared.sample(self._agreement.unproven, ours)
        return sum(copy.disk.data_bytes for copy in self._agreement.copies)

    async def start_disks(self) -> None:
        """Begin to copy the disks of the running guest."""
        senders = await self._open(are_distinct=True)
        with self.unblocking():
            async with monitor(self._path) as qemu:
                for disk, sender in senders:
                    await self._mirrors.start(qemu, disk, sender)

    def unblocking(self) -> AbstractContextManager[None]:
        """Surround a use of the monitor while disks are copied.

        For a reset of the guest and for some commands, QEMU stands still until we have taken the
        writes that its mirrors have in flight. A silent monitor is the only sign of that.
        """
        return self._tunnel.overflowing_if_slow()

    async def settle_disks(self) -> None:
        """Wait until the target has stored what was sent, so that the pause need not."""
        with self.unblocking():
            await self._shared.note_written()
        await self._mirrors.send_zeros()
        await self._tunnel.ask(Message(Verb.FLUSH))

    async def send_memory(self, block: bytes) -> None:
        """Send a part of QEMU's migration stream."""
        await self._tunnel.send(Message(Verb.MEMORY, block))

    async def finish_disks(self, qemu: Monitor) -> None:
        """Use the last moment at which the paused guest's QEMU holds its disks."""
        for disk, sender in await self._open(are_distinct=False):
            await self._mirrors.start(qemu, disk, sender)
        await self._mirrors.finish(qemu)
        await self._tunnel.send(Message(Verb.CLOSE))
        await self._shared.open_paused(qemu)

    async def finish(self) -> None:
        """Wait until the target has the whole guest."""
        await self._agreement.compare_paused()
        await self._shared.compare_paused()
        await self._tunnel.ask(Message(Verb.END))

    async def _require_features(self, ours: Cpu, theirs: Cpu | None) -> None:
        if theirs is None or not (ours.words and theirs.words):
            warn_uncompared_cpu(self._move, ours)
            return
        if theirs.covers(ours):
            return
        async with monitor(self._path) as qemu:
            needed = Features(names=await feature_names(qemu, ours))
        reply = await self._tunnel.ask(Message(Verb.FEATURES, to_body(needed)))
        if missing := set(needed.names) - set(from_body(Features, reply).names):
            raise MoveError(
                f"the waiting QEMU's CPU lacks {', '.join(sorted(missing))}: "
                "give it these features (-cpu), or choose a host that has them"
            )

    async def _open(self, *, are_distinct: bool) -> list[tuple[Disk, DiskSender]]:
        senders = []
        for number, copy in enumerate(self._agreement.copies):
            if copy.is_distinct == are_distinct and await self._agreement.is_needed(copy):
                held = from_body(Held, await self._tunnel.ask(Message(Verb.OPEN, disk=number)))
                sender = DiskSender(self._tunnel, number, copy.disk.size_bytes, held)
                senders.append((copy.disk, sender))
        return senders
