"""Joins a node's features to its links: their channels, tunnels and the exchange of state."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from dwcp.config.region import RegionConfig
from dwcp.node.health.restrictions import federation_problems, name_problems
from streams.federation.io.membership import Membership
from streams.federation.standings import PRESENT
from streams.links.channel import InboundFactory, OutboundFactory
from streams.mirror.mirror import Mirror
from streams.mirror.routes import tunnel as tunnelled
from streams.mirror.routes.link import MirrorReceiver, MirrorSender
from streams.monitoring.problems import Problem
from streams.move.channel import ImageReceiver, ImageSender
from streams.move.mover import Mover
from streams.security.rule_checks import without_tables
from streams.state.gossip.exchange import Exchange, ExchangeSettings
from streams.state.gossip.peer_kafkas import CallerCheck, DialledCheck, PeerKafkas
from streams.state.gossip.receiving.receiver import StateReceiver
from streams.state.gossip.routes import OriginPartition
from streams.state.gossip.sending.sender import StateSender
from streams.state.gossip.status import silence
from streams.state.partitions.owning.transaction_monitor import TransactionMonitor
from streams.state.repair.channel import VerifyClient, VerifyServer


@dataclass(frozen=True, slots=True)
class LinkChannels:
    """Channel factories for both ends of a session."""

    inbound: list[InboundFactory]
    outbound: list[OutboundFactory]


def link_channels(
    exchange: Exchange, kafkas: PeerKafkas, mover: Mover, mirror: Mirror | None
) -> LinkChannels:
    """Return the channels of the features that are enabled."""
    verifier = exchange.verifier
    pairs: list[tuple[InboundFactory, OutboundFactory]] = [
        (partial(CallerCheck, kafkas), partial(DialledCheck, kafkas)),  # before an id is stored
        (partial(StateReceiver, exchange), partial(StateSender, exchange, exchange.log)),
        (partial(VerifyClient, verifier), partial(VerifyServer, verifier)),
        (partial(ImageReceiver, mover), partial(ImageSender, mover)),
    ]
    if mirror is not None:
        pairs.append((partial(MirrorReceiver, mirror), partial(MirrorSender, mirror)))
    return LinkChannels([inbound for inbound, _ in pairs], [outbound for _, outbound in pairs])


async def mirror_through_tunnels(mirror: Mirror, membership: Membership) -> None:
    """Exchange control topics with regions that are not neighbours, until cancelled."""
    membership.tunnels.services[tunnelled.SERVICE] = partial(tunnelled.serve, mirror)
    await tunnelled.take_from_distant(mirror, membership.distant_regions, membership.tunnels.open)


def exchange_settings(config: RegionConfig) -> ExchangeSettings:
    """Return how a node exchanges state with other regions."""
    return ExchangeSettings(
        flush_ms=config.link.flush_ms,
        verify_interval_s=config.state.verify_interval_s,
        drop_excluded=config.state.drop_excluded,
    )


def rule_problems(config: RegionConfig, membership: Membership) -> Iterator[Problem]:
    """Check the region's residency rules against what is known of other regions."""
    own = without_tables(membership.residency.restrictions, config.restrictions)
    others = {
        name: entry.restrictions
        for name, entry in membership.directory.entries.items()
        if membership.standings.get(name) in PRESENT
    }
    yield from federation_problems(config.region, own, others)
    read_directly = {*config.fallback.kafka, *config.mirror.sources}
    known = {config.region, *membership.standings, *read_directly, *config.web.regions}
    known |= membership.uncounted
    yield from name_problems(own, known)


def obstacle(
    exchange: Exchange, transactions: TransactionMonitor, origin: str, partition: int
) -> str:
    """Say what holds back an origin's changes to a partition; empty if nothing is known."""
    if origin == exchange.region:
        return transactions.cause(partition)
    return silence(exchange, OriginPartition(origin, partition))
