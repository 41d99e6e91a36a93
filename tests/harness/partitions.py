"""A partition manager that tests can drive without a consumer group."""

from streams.state.partitions.owning.maintenance import Maintenance
from streams.state.partitions.owning.manager import PartitionManager, StateSettings


def _raise(error):
    raise error


async def _allow(_feature):
    """All nodes are of this release."""


class DrivenManager(PartitionManager):
    """Only what is assigned is recovered again after a loss; `loss_listeners` hear of any loss."""

    def __init__(self, region, count, log, on_moved=lambda: None, fail=_raise, **settings):
        settings = StateSettings(region, count, lambda _: [], _allow, **settings)
        super().__init__(settings, log, on_moved, fail)
        self.maintenance = Maintenance(self)
        self.letters = self.context.letters
        self.loss_listeners = []

    async def recover_all(self, numbers=None):
        for number in range(self.view.store.partition_count) if numbers is None else numbers:
            await self.recover(number)

    async def snapshot_all(self):
        """Return the number of records written."""
        return sum([await partition.snapshot() for partition in self.active.values()])

    def _on_lost(self, number, error):
        super()._on_lost(number, error)
        for listener in self.loss_listeners:
            listener(number, error)
