"""Two regions in memory that move images to each other."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from streams.move import status
from streams.move.mover import Mover
from streams.move.status import MoveOrder, MoveStatus
from tests.harness.links import WAIT_S, Region, shipping
from tests.harness.waiting import until

NAME = "vm/web.img"


class Movers:
    """Movers of two regions and their folders."""

    def __init__(self, folder: Path) -> None:
        self.here, self.there = folder / "here", folder / "there"
        self.source, self.target = Mover(self.here, ["iad"]), Mover(self.there, ["ams"])
        self.ams, self.iad = Region("ams"), Region("iad")

    @contextlib.asynccontextmanager
    async def linked(self) -> AsyncIterator[None]:
        self.iad.mover = self.target
        address = self.iad.address
        async with (
            self.iad.listening(),
            shipping(self.ams, "iad", address, mover=self.source) as link,
        ):
            await link.up()
            yield

    async def move(self, name: str = NAME) -> MoveStatus:
        """Move an image and wait for the end."""
        move = self.source.start(MoveOrder(name, "iad"))
        await self.ended(move)
        return move

    async def ended(self, move: MoveStatus, wait_s: float = WAIT_S) -> None:
        await until(lambda: move.state in status.ENDED, wait_s, "the move's end")

    def arrived(self) -> list[str]:
        return sorted(path.name for path in self.there.rglob("*") if path.is_file())

    async def close(self) -> None:
        await self.source.close()
        await self.target.close()
