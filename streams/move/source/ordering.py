"""Keeps moves that depend on each other in the order in which they were given."""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host import qcow2, qmp
from streams.move.host.tasks import in_thread
from streams.move.link.session import MoveLink
from streams.move.link.sessions import is_named
from streams.move.model.disks import parse_disks
from streams.move.status import MoveOrder

_MONITOR_S: Final = 2.0


@dataclass(eq=False)
class Place:
    """A move in the line.

    Attributes:
        destination: Its path at the target, as if that had our folder.
        needed: An image's backing files, or all images of a guest.
        written: The images that a guest writes.
    """

    order: MoveOrder
    path: Path
    destination: Path
    needed: set[Path] = field(default_factory=set)
    written: set[Path] = field(default_factory=set)
    described: asyncio.Event = field(default_factory=asyncio.Event)
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    async def describe(self) -> None:
        """Find the files that the move needs. If that fails, the move itself will say why."""
        with contextlib.suppress(MoveError, OSError, RuntimeError):  # the last for a link loop
            if self.path.is_socket():
                await self._describe_guest()
            else:
                await in_thread(self._describe_image)
        self.described.set()

    def follows(self, earlier: "Place", link: MoveLink) -> bool:
        """Tell whether this move, which goes over that link, must wait for an earlier one."""
        if self.path in earlier.written:
            return True
        if self.order.to != earlier.order.to or not is_named(link, earlier.order.node):
            return False
        is_needed = self.needs(earlier) or earlier.needs(self)
        return is_needed or self.destination == earlier.destination

    def needs(self, other: "Place") -> bool:
        """Tell whether another move carries a file that this one needs."""
        return other.path in self.needed or other.destination in self.needed

    def _describe_image(self) -> None:
        here = self.path
        there = self.destination
        for name in qcow2.backing_chain(self.path):
            here = here.parent / name
            there = there.parent / name
            self.needed |= {here.resolve(), there.resolve()}

    async def _describe_guest(self) -> None:
        async with asyncio.timeout(_MONITOR_S), qmp.monitor(self.path) as qemu:
            disks = parse_disks(await qemu.ask("query-block"))
        for image in (image for disk in disks for image in disk.images if not image.is_network):
            path = await in_thread((self.path.parent / image.name).resolve)
            self.needed.add(path)
            if image.is_writable:
                self.written.add(path)


class Line:
    """The moves of a node that have not ended, the oldest first."""

    def __init__(self) -> None:
        self._places: list[Place] = []

    @contextlib.contextmanager
    def joined(self, place: Place) -> Iterator[None]:
        """Keep a move in the line."""
        self._places.append(place)
        try:
            yield
        finally:
            self._places.remove(place)
            place.described.set()
            place.ended.set()

    async def wait_for_earlier(self, place: Place, link: MoveLink) -> None:
        """Wait until the moves that this one depends on have ended, in whatever way."""
        for earlier in self._places[: self._places.index(place)]:
            await earlier.described.wait()
            if place.follows(earlier, link):
                await earlier.ended.wait()
