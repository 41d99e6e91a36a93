"""What an erasure has to know about the other regions."""

from schemas.partitioning import key_space_of
from streams.security.gate import Target
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.origins import Standing
from streams.state.gossip.routes import OriginPartition
from streams.state.repair.filtering import clear_writes


class Regions:
    """Answers from the directory and the routes, as they are now."""

    def __init__(self, exchange: Exchange) -> None:
        self.own = exchange.region
        self._exchange = exchange

    def counted(self) -> frozenset[str]:
        """Return the regions that have to confirm, ours too."""
        return frozenset({self.own, *self._exchange.standings}) - self.evicted()

    def evicted(self) -> frozenset[str]:
        """Return the regions that never will."""
        return frozenset(self._exchange.evicted())

    def too_old(self) -> frozenset[str]:
        """Return the regions with a node that knows no requests."""
        entries = self._exchange.directory.entries
        return frozenset(
            name for name in self.counted() & entries.keys() if not entries[name].erases
        )

    def orphans(self) -> frozenset[str]:
        """Return the regions whose changes no longer reach any other."""
        mute = (Standing.EVICTED, Standing.NOT_REPLICATED)
        return frozenset(name for name, one in self._exchange.standings.items() if one in mute)

    def is_received(self, origin: str, partition: int) -> bool:
        """Tell whether more of a region's log is to be expected here."""
        exchange = self._exchange
        if origin == self.own:
            return True
        if exchange.standings.get(origin) is not Standing.ACTIVE:
            return False
        route = exchange.routes.get(OriginPartition(origin, partition))
        if origin in exchange.peers.linked or (route is not None and route.chosen):
            return True
        return any(map(exchange.trusts, exchange.path_to(origin, partition)[:1]))

    def is_withheld(self, origin: str, entity_id: str) -> bool:
        """Tell whether a region's changes of an entity cannot come here."""
        directory = self._exchange.directory
        if origin == self.own or origin not in directory.entries:
            return False
        if directory.entries[origin].residency.entity_refusal(self.own, entity_id):
            return True
        return not directory.has_path(key_space_of(entity_id), origin, self.own)

    def withheld_clear_offsets(self, entity: Entity) -> set[int]:
        """Return the offsets of our writes in an entity that stay here as clear text."""
        if key_space_of(entity.entity_id) not in self._exchange.settings.residency.clear_text:
            return set()
        writes = clear_writes(entity_record(entity, {}))
        return {write.offset for write in writes if write.region == self.own}

    def would_spread(self, origin: str, entity_id: str) -> bool:
        """Tell whether our record about a region's write could go where that region forbids it."""
        exchange, key_space = self._exchange, key_space_of(entity_id)
        entry = exchange.directory.entries.get(origin)
        if origin == self.own or entry is None or key_space not in entry.key_spaces:
            return False
        ours, theirs = exchange.settings.residency, entry.residency
        targets: list[str | Target] = [Target.EVERYWHERE, *(exchange.standings.keys() - {origin})]
        return any(
            key_space in theirs.kept_from(target) and key_space not in ours.kept_from(target)
            for target in targets
        )
