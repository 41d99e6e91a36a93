"""Which partitions a node mirrors, and under which transactional id.

A node's *share* is the partitions that it mirrors. A *duty* is what one transactional writer
commits: some slots of `dwcp.mirror`, and the share within them.

Partitions are dealt to the nodes in turn (`TopicOrder`), so several nodes write to one slot.
A node that mirrors alone owns whole slots, and its claims name no generation.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple, NoReturn

from connectors.log import Log
from connectors.retries import Retries
from connectors.timing import ROUND_ERRORS, Wakeup
from streams.mirror.sharing.roster import Roster
from streams.mirror.sharing.selection import Selection
from streams.mirror.sharing.topic_order import TopicOrder
from streams.ownership.assignment import Assignment, Share
from streams.settings_topic import SettingsView

REFRESH_S: Final = 2.0  # between looks for topics that other nodes have registered


class Duty(NamedTuple):
    """What one writer does in `dwcp.mirror`.

    Attributes:
        slots: Those that it writes to.
        writer: Ends its transactional id.
        share: Of the partitions in these slots; None if all of them are its own.
        generation: Of its claims. With an empty one it fences all writers, and any fences it.
    """

    slot_count: int
    slots: frozenset[int]
    writer: str
    share: Share | None = None
    generation: bytes = b""

    def slot_of(self, partition: int) -> int:
        """Return the slot that stores a partition's position."""
        return partition % self.slot_count

    def slot_writers(self) -> dict[int, str]:
        """Return whom to fence before a whole slot is claimed: who had it may have used its id."""
        slots = range(self.slot_count) if self.share is None else ()
        return {slot: str(slot) for slot in slots if str(slot) != self.writer}


def share_writer(number: int) -> str:
    """Return the `Duty.writer` of the share with this number."""
    return f"0_{number}" if number else "0"


def duty_of(assignment: Assignment, slot_count: int) -> Duty:
    """Return a node's duty: whole slots, unless it shares the mirror's work with others."""
    share = assignment.share
    slots = assignment.partitions if share is None else frozenset(range(slot_count))
    if share is None or share.total == 1:
        return Duty(slot_count, slots, str(min(slots, default=0)))
    return Duty(slot_count, slots, share_writer(share.number), share, share.generation.encode())


class Workload:
    """Which partitions a node mirrors; all of them until `assign`.

    Args:
        slot_count: Partitions of `dwcp.mirror`.
        selection: What the node's file selects.

    Attributes:
        roster: What the files of the nodes that share the work select.
        held: Numbers of the node's state partitions.
    """

    def __init__(
        self,
        log_: Log,
        slot_count: int = 1,
        selection: Selection | None = None,
        view: SettingsView | None = None,
    ) -> None:
        self._view = view = view or SettingsView(log_)
        self._roster_of = partial(Roster, log_, view, selection or Selection((), {}))
        self.roster = self._roster_of()
        self.held = frozenset(range(slot_count))
        self.duty = duty_of(Assignment(self.held), slot_count)
        self._order = TopicOrder(view)
        self._refreshing = Wakeup()

    @property
    def is_leader(self) -> bool:
        """True on exactly one of the region's nodes that run the mirror."""
        return 0 in self.duty.slots if self.duty.share is None else self.duty.share.number == 0

    def assign(self, assignment: Assignment) -> None:
        """Follow a rebalance."""
        self.held, self.duty = assignment.partitions, duty_of(assignment, self.duty.slot_count)
        self._order = TopicOrder(self._view)  # counts anew, as a node that has just joined does
        self.roster = self._roster_of(assignment.colleagues if self.duty.share else ())
        self._refreshing.set()

    async def register(self, source: str, partition_counts: Mapping[str, int]) -> None:
        """Settle who owns these topics' partitions. Needed before copying, after each `assign`.

        Raises:
            LogError: Kafka is unavailable.
        """
        order = None
        while self.duty.share and order is not self._order:
            order = self._order
            await self.roster.load()
            await order.register(source, partition_counts)

    async def refresh(self) -> None:
        """Bring `owns` up to date without registering anything; raises LogError."""
        if self.duty.share:
            await self._order.refresh()
            await self.roster.load()

    def owns(self, source: str, topic: str, partition: int) -> bool:
        """Tell whether this node copies a partition.

        A topic that nobody has registered has owners too, who answer for its stored positions
        while its region is unreachable.
        """
        if (share := self.duty.share) is None:
            return self.duty.slot_of(partition) in self.duty.slots
        number = self._order.first_numbers.get((source, topic), 0) + partition
        if self.roster.is_uniform:
            return number % share.total == share.number
        return self.roster.copiers(source, topic).owner(number) == share.number

    async def run(self) -> NoReturn:
        """Follow the topics that other nodes register, until cancelled."""
        retries = Retries("mirror.assignment_delayed", on=ROUND_ERRORS)
        await retries.repeat(self.refresh, REFRESH_S, sleep=self._refreshing.sleep)
