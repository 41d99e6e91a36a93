"""Position stores outside a mirror."""

from streams.mirror.positions.store import PositionStore, PositionStores
from streams.mirror.sharing.workload import Workload, duty_of
from streams.ownership.assignment import Assignment


def lone_store(log, region, source):
    """Return the store of a node that owns all of slot 0."""
    return PositionStore(log, region, source, duty_of(Assignment(frozenset({0})), 1))


class Writers(Workload):
    """A node's workload with its stores, which follow a rebalance together as in `Mirror`."""

    def __init__(self, log, region, slot_count=1):
        super().__init__(log, slot_count)
        self.stores = PositionStores(log, region, self)

    def assign(self, assignment):
        super().assign(assignment)
        self.stores.revoke(assignment.confirm)
