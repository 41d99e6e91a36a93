"""The detours that one partition's owner runs."""

from typing import Final

from schemas.errors import NotYetError
from streams.state.partitions.appending.detour import Decode, Detour
from streams.state.partitions.core import PartitionCore
from streams.topics import STATE

SURPLUS_OWNER: Final = 0  # this partition's owner also follows the added ones


class DetourSet:
    """The set has the partition's own detour, and perhaps those of surplus partitions.

    Somebody may add partitions to `dwcp.state`. No entity belongs there, so all their changes are
    misplaced. They have no owner, and borrow the writer of `SURPLUS_OWNER`.

    Attributes:
        own: Reroutes the misplaced changes of this partition.
        surplus: Those of the added partitions that it follows, by their numbers.
    """

    def __init__(self, core: PartitionCore) -> None:
        self._core = core
        self._number = core.state.partition
        self.own = Detour(core, self._number)
        self.surplus: dict[int, Detour] = {}

    @property
    def by_partition(self) -> dict[int, Detour]:
        """All of them, by the partition that each reads."""
        return {self._number: self.own, **self.surplus}

    def follow_surplus(self, number: int, offsets: range, decode: Decode) -> None:
        """Reroute an added partition's changes. `offsets` are those that may still wait."""
        detour = self.surplus[number] = Detour(self._core, number, decode)
        detour.load(offsets.stop)
        detour.follow(offsets.start)

    async def settle(self) -> None:
        """Return when the misplaced changes that are known now have their copies."""
        if self._number == SURPLUS_OWNER:
            actual_count = len(await self._core.context.log.end_offsets(STATE))
            if self._core.state.partition_count + len(self.surplus) < actual_count:
                raise NotYetError(f"nobody follows the added partitions of {STATE} yet")
        for detour in self.by_partition.values():
            await detour.settle()

    async def close(self) -> None:
        """Give up the rounds that are under way."""
        for detour in self.by_partition.values():
            await detour.close()
