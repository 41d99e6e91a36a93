"""The consumer group of a region's mirror nodes, whose members come and go by dice."""

import asyncio
from functools import partial

from schemas.errors import LogError, LogUnavailableError
from streams.ownership.assignment import CAPABILITIES, Assignment, Share


def deal(dice, slot_count, node_count):
    """Return the slots of each node."""
    holders = [dice.randrange(node_count) for _ in range(slot_count)]
    return [
        frozenset(slot for slot, holder in enumerate(holders) if holder == number)
        for number in range(node_count)
    ]


class Group:
    """A node that is left out may keep what it had; a member may hear of its assignment late.

    Args:
        is_unruly: As during an upgrade from 0.1.0: nodes often hold whole slots, and cannot ask
            whether their assignment is current, so that they fence back.
    """

    def __init__(self, dice, nodes, *, is_unruly):
        self.nodes = self.members = nodes
        self._dice = dice
        self._is_unruly = is_unruly
        self._generation = 1
        self._heard = dict.fromkeys(nodes, 0)  # the latest generation
        for number, node in enumerate(nodes):
            self._tell(node, 1, frozenset(), Share(number, len(nodes), "1"))

    def rebalance(self):
        """Assign shares, or whole slots."""
        dice, loop = self._dice, asyncio.get_running_loop()
        self._generation += 1
        self.members = dice.sample(self.nodes, len(self.nodes) - (dice.random() < 0.8))
        has_shares = dice.random() < (0.5 if self._is_unruly else 0.9)
        slots = deal(dice, self.nodes[0].settings.partition_count, len(self.members))
        for node in self.nodes:
            held, share = frozenset(), None
            if node in self.members:
                number = self.members.index(node)
                held = slots[number]
                share = Share(number, len(slots), str(self._generation)) if has_shares else None
            elif dice.random() < 0.8:
                continue
            delay_s = dice.uniform(0, 5) if dice.random() < 0.2 else 0
            loop.call_later(delay_s, self._tell, node, self._generation, held, share)

    def shrink_to_first(self):
        """Give all slots to the first node; the others know it at once."""
        self._generation += 1
        self.members = self.nodes[:1]
        for node in self.nodes:
            held = range(node.settings.partition_count) if node in self.members else ()
            self._tell(node, self._generation, frozenset(held), None)

    def reachable(self):
        """Return the nodes that have links for a while: the members, or any but one."""
        if self._dice.random() < 0.4:
            return self.members
        return self._dice.sample(self.nodes, len(self.nodes) - 1)

    async def settle(self, asking, source):
        """See `AskOthers`."""
        try:
            for node in self.members:
                if node is not asking:
                    await node.settler.settle(source)
        except LogError:
            return False
        return True

    def _tell(self, node, generation, held, share):
        if generation > self._heard[node]:
            self._heard[node] = generation
            confirm = None if self._is_unruly else partial(self._confirm, node, generation)
            node.assign(Assignment(held, share, CAPABILITIES, confirm=confirm))

    async def _confirm(self, node, generation):
        if generation != self._generation or node not in self.members:
            raise LogUnavailableError("the group has gone on")
