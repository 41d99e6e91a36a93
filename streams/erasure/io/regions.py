"""What an erasure has to know about the other regions."""

from schemas.partitioning import key_space_of
from streams.federation.io.membership import Membership
from streams.federation.standings import Standing
from streams.security.gate import Target
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record
from streams.state.gossip.router import OriginRouter
from streams.state.gossip.routes import OriginPartition
from streams.state.repair.filtering import clear_writes


class Regions:
    """Answers from the directory and the routes, as they are now."""

    def __init__(self, membership: Membership, router: OriginRouter) -> None:
        self.own = membership.region
        self._membership = membership
        self._router = router

    def counted(self) -> frozenset[str]:
        """Return the regions that have to confirm, ours too."""
        return frozenset({self.own, *self._membership.others()})

    def evicted(self) -> frozenset[str]:
        """Return the regions that never will."""
        return frozenset(self._membership.evicted())

    def orphans(self) -> frozenset[str]:
        """Return the regions whose changes no longer reach any other."""
        mute = (Standing.EVICTED, Standing.NOT_REPLICATED)
        return frozenset(self._membership.with_standing(*mute))

    def is_received(self, origin: str, partition: int) -> bool:
        """Tell whether more of a region's log is to be expected here."""
        membership = self._membership
        if origin == self.own:
            return True
        if membership.standings.get(origin) is not Standing.ACTIVE:
            return False
        route = self._router.routes.get(OriginPartition(origin, partition))
        if origin in membership.peers.linked or (route is not None and route.chosen):
            return True
        return any(map(membership.trusts, membership.path_to(origin, partition)[:1]))

    def is_withheld(self, origin: str, entity_id: str) -> bool:
        """Tell whether a region's changes of an entity cannot come here."""
        directory = self._membership.directory
        if origin == self.own or origin not in directory.entries:
            return False
        if directory.entries[origin].residency.entity_refusal(self.own, entity_id):
            return True
        return not directory.has_path(key_space_of(entity_id), origin, self.own)

    def withheld_clear_offsets(self, entity: Entity) -> set[int]:
        """Return the offsets of our writes in an entity that stay here as clear text."""
        if key_space_of(entity.entity_id) not in self._membership.residency.clear_text:
            return set()
        writes = clear_writes(entity_record(entity, {}))
        return {write.offset for write in writes if write.region == self.own}

    def would_spread(self, origin: str, entity_id: str) -> bool:
        """Tell whether our record about a region's write could go where that region forbids it."""
        membership, key_space = self._membership, key_space_of(entity_id)
        entry = membership.directory.entries.get(origin)
        if origin == self.own or entry is None or key_space not in entry.key_spaces:
            return False
        ours, theirs = membership.residency, entry.residency
        targets: list[str | Target] = [Target.EVERYWHERE, *(membership.standings.keys() - {origin})]
        return any(
            key_space in theirs.kept_from(target) and key_space not in ours.kept_from(target)
            for target in targets
        )
