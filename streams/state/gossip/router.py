"""Chooses where this node takes each other region's log from."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

import structlog

from streams.federation.directory import REGIONS_MAX
from streams.federation.gaps import Gaps
from streams.federation.io.membership import Membership
from streams.state.gossip.routes import Kind, Offer, OriginPartition, Route, share_backlogs
from streams.state.partitions.owning.manager import PartitionManager

log = structlog.get_logger(__name__)


class Advertisement(NamedTuple):
    """What a node tells its neighbours of one partition of an origin's log.

    Attributes:
        path: The regions that it passes, from the origin to ours; empty if it does not arrive.
        log_id: The id of the origin's topic.
    """

    path: tuple[str, ...] = ()
    log_id: str = ""


class LogSource(Protocol):
    """A source of other regions' records: an inbound session, or another region's Kafka."""

    def offers(self) -> Iterable[tuple[OriginPartition, Offer]]:
        """Return what it could bring now, whether trusted or not."""

    def follow_routes(self) -> None:
        """Start and stop reading, as `OriginRouter.routes` say."""


class OriginRouter:
    """Keeps a `Route` for each partition of each origin, and tells it which offers it may take.

    An offer counts if it comes from the origin itself, or from a trusted neighbour. There is one
    more condition, because a forwarder applies its own residency rules too. For example, A lets C
    have `patients`, but B keeps that key-space from C. Through B, A's changes to it would arrive
    as gaps. So C refuses B's offer while it has a link from A. Without that link it takes the
    offer, and notes the gaps for a refill.

    Attributes:
        sources: They add and remove themselves.
        routes: Of the partitions that this node holds.
        advertised: How each of those arrives, for the neighbours.
    """

    def __init__(self, membership: Membership, partitions: PartitionManager) -> None:
        self.sources: list[LogSource] = []
        self.routes: dict[OriginPartition, Route] = {}
        self.advertised: dict[OriginPartition, Advertisement] = {}
        self._membership = membership
        self._partitions = partitions
        self._offers: dict[OriginPartition, list[Offer]] = {}

    def gather_offers(self) -> set[str]:
        """Ask all sources; returns the origins that one receives now, or has more of than we do."""
        self._offers = {}
        live_origins = set()
        next_offsets: dict[str, dict[int, int]] = {}  # by origin and partition
        for source in self.sources:
            for key, offer in source.offers():
                if key.origin not in next_offsets and len(next_offsets) < REGIONS_MAX:
                    next_offsets[key.origin] = self._partitions.cursors(key.origin)
                offset = next_offsets.get(key.origin, {}).get(key.partition)
                if offset is None or key.origin == self._membership.region:
                    continue
                self._offers.setdefault(key, []).append(offer)
                if offer.path or offer.offset > offset:
                    live_origins.add(key.origin)
        return live_origins

    def choose_routes(self, now_s: float) -> None:
        """Update `routes` and `advertised` by the offers that were gathered last."""
        membership = self._membership
        previous, self.routes, self.advertised = self.routes, {}, {}
        peers, excluded = membership.peers.linked, membership.peers.left
        trusted = set(filter(membership.trusts, membership.callers))
        for origin in [origin for origin in membership.standings if origin not in excluded]:
            for partition, offset in self._partitions.cursors(origin).items():
                key = OriginPartition(origin, partition)
                route = self.routes[key] = previous.get(key) or Route(offset, now_s)
                former_source = route.chosen and route.chosen.source
                route.update(offset, self._acceptable(key, trusted), now_s, is_peer=origin in peers)
                if (chosen := route.chosen) is not None:
                    if chosen.source != former_source and chosen.via != origin:
                        log.info("gossip.route", **key._asdict(), via=chosen.via)
                    if withheld := self._withheld_by(origin, chosen):
                        membership.store.note_gaps(origin, Gaps(key_spaces=tuple(withheld)))
        share_backlogs(self.routes.values())
        for key, route in self.routes.items():
            self._advertise(key, route.path(now_s))
        membership.note_log_paths({key: told.path for key, told in self.advertised.items()})

    def routed_through(self, kind: Kind, via: str) -> list[OriginPartition]:
        """Return what is to be read from one source."""
        return [
            key
            for key, route in self.routes.items()
            if route.chosen and route.chosen.source == (kind, via)
        ]

    def relays(self) -> dict[str, str]:
        """Return which neighbour forwards the log of which origin."""
        paths = ((key.origin, advertised.path) for key, advertised in self.advertised.items())
        return {origin: path[-2] for origin, path in paths if path and path[-2] != origin}

    def has_link(self, key: OriginPartition) -> bool:
        """Tell whether a link from its origin carries a partition."""
        return any(offer.kind is Kind.LINK for offer in self._offers_of(key))

    def holders(self, key: OriginPartition) -> set[str]:
        """Return the neighbours that receive a partition of another origin, or are ahead in it."""
        offset = self._partitions.cursors(key.origin).get(key.partition, 0)
        offers = self._offers_of(key)
        return {offer.via for offer in offers if offer.path or offer.offset > offset} - {key.origin}

    def offset_at(self, neighbour: str, key: OriginPartition) -> int:
        """Return how far a neighbour says that it has a partition of an origin's log."""
        offsets = (offer.offset for offer in self._offers_of(key) if offer.via == neighbour)
        return max(offsets, default=0)

    def is_current(self, peer: str, partition: int) -> bool:
        """Tell whether we have applied as much of a peer's log as its link last reported."""
        applied = self._partitions.get(partition).state.vector.get(peer, 0)
        offers = self._offers_of(OriginPartition(peer, partition))
        return any(offer.kind is Kind.LINK and 0 < offer.offset <= applied for offer in offers)

    def _offers_of(self, key: OriginPartition) -> Sequence[Offer]:
        return self._offers.get(key, ())

    def _acceptable(self, key: OriginPartition, trusted: set[str]) -> list[Offer]:
        offers = [
            offer
            for offer in self._offers_of(key)
            if offer.via == key.origin or offer.via in trusted
        ]
        if self._has_rules and self.has_link(key):  # also while that link waits for a transfer
            return [offer for offer in offers if not self._withheld_by(key.origin, offer)]
        return offers

    @property
    def _has_rules(self) -> bool:
        return bool(self._partitions.view.store.resident)

    def _withheld_by(self, origin: str, offer: Offer) -> set[str]:
        """Return the key-spaces that we may have, and that would arrive as gaps on this route."""
        if offer.via == origin or not self._has_rules:
            return set()
        path = offer.path or (origin, offer.via)
        return self._membership.directory.withheld_on((*path, self._membership.region))

    def _advertise(self, key: OriginPartition, path: tuple[str, ...]) -> None:
        whole_path = (*path, self._membership.region) if path else ()
        log_id = self._partitions.get(key.partition).log_id(key.origin)
        self.advertised[key] = Advertisement(whole_path, log_id)
