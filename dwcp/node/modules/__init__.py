"""The modules of a node. One that is off is not imported."""
# ruff: noqa: PLC0415 - see above

from dwcp.config.region import RegionConfig
from dwcp.node.module import Module, Node
from dwcp.node.modules.failovers import FailoversModule
from dwcp.node.modules.own_topics import OwnTopicsModule
from dwcp.node.modules.restrictions import RestrictionsModule
from streams.mirror.mirror import Mirror
from streams.security.kafka_access import group_of


def is_mirror_only(config: RegionConfig) -> bool:
    """Tell whether a node needs neither state nor links, as that of a plain `dwcp mirror run`.

    `state.enabled: false` is not enough. In the region's consumer group such a node still answers
    for the state of the others, and its links carry the directory of regions and tunnels.
    """
    has_own_group = config.group.id not in ("", group_of(config.region))
    needs_more = (
        config.peers
        or config.is_linked
        or config.fallback.kafka
        or config.encryption.keys
        or config.consensus.enabled
        or config.forecast.enabled
        or config.placement.enabled
    )
    return config.mirror.enabled and has_own_group and not needs_more


def modules_on(config: RegionConfig) -> dict[str, bool]:
    """Return what is on, by the names that health has for it."""
    has_links = not is_mirror_only(config)
    return {
        "links": has_links and config.link.enabled,
        "encoding": has_links and config.hde.enabled and config.hde.compression_level > 0,
        "state": config.state.enabled,
        "mirror": config.mirror.enabled,
        "consensus": config.consensus.enabled,
        "service_logs": has_links and config.mirror.enabled,
        "forecast": config.forecast.enabled,
        "placement": config.placement.enabled,
    }


def build_modules(node: Node, mirror: Mirror) -> list[Module]:
    """Return the modules that are on, in the order in which they start."""
    has_links = not is_mirror_only(node.config)
    modules = _with_state_and_links(node, mirror) if has_links else _mirror_only(node, mirror)
    return [
        RestrictionsModule(node, is_reporting=has_links),
        *modules,
        OwnTopicsModule(node, modules),
    ]


def _mirror_only(node: Node, mirror: Mirror) -> list[Module]:
    from dwcp.node.modules.mirror import MirrorModule
    from dwcp.node.modules.stateless import StatelessModule

    return [
        StatelessModule(node, mirror),
        MirrorModule(node, mirror),
        FailoversModule(node, mirror),
    ]


def _with_state_and_links(node: Node, mirror: Mirror) -> list[Module]:
    from dwcp.node.link_ends import NO_FORECAST, LinkPlan, OutgoingLinks
    from dwcp.node.link_identity import LinkIdentity
    from dwcp.node.modules.consensus import ConsensusModule
    from dwcp.node.modules.dead_letters import DeadLettersModule
    from dwcp.node.modules.erasure import ErasureModule
    from dwcp.node.modules.history import HistoryModule
    from dwcp.node.modules.links import LinksModule
    from dwcp.node.modules.move import MoveModule
    from dwcp.node.modules.services import ServicesModule
    from dwcp.node.modules.state import StateModule
    from dwcp.node.modules.table_drops import TableDropsModule
    from dwcp.node.modules.table_rules import TableRulesModule
    from dwcp.node.modules.tables import TablesModule
    from streams.erasure.io.ledger import Ledger

    config = node.config
    mirroring = placement = forecast = None
    running_mirror = mirror if config.mirror.enabled else None
    erasures = Ledger(config.region, node.settings)
    state = StateModule(node)
    consensus, tables = ConsensusModule(node, state), TablesModule(node, state, erasures)
    rules = TableRulesModule(node, state, tables.tables)
    if config.mirror.enabled:
        from dwcp.node.modules.mirror import MirrorModule

        mirroring = MirrorModule(node, mirror)

    identity = LinkIdentity(node, state.partitions)
    outgoing = OutgoingLinks(node, identity)
    move = MoveModule(node, outgoing.capacities)
    if config.forecast.enabled:
        from dwcp.node.modules.forecast import ForecastModule

        forecast = ForecastModule(node, outgoing)
    plan = LinkPlan(identity, outgoing, forecast.for_links if forecast else NO_FORECAST, erasures)
    links = LinksModule(node, state, plan, move.mover, running_mirror)

    if config.placement.enabled:
        from dwcp.node.modules.placement import PlacementModule

        placement = PlacementModule(node, state, links)
    services = ServicesModule(node, state, links.exchange, consensus.keys, running_mirror)
    history = HistoryModule(node, state, links.exchange, services, tables.tables, erasures)
    writers = (tables.settle_erasures, history.undoer.settle)
    erasure = ErasureModule(
        node, state, links.exchange, services, consensus.keys, mirror, writers, erasures
    )
    # What links carry stops after they do, and the mirror hands over before state does.
    modules = (
        state,
        tables,
        rules,
        move,
        links,
        placement,
        forecast,
        services,
        erasure,
        history,
        TableDropsModule(node, tables.tables, links.exchange, services),
        DeadLettersModule(node, tables.tables, services),
        mirroring,
        consensus,
        FailoversModule(node, mirror, erasures),
    )
    return [module for module in modules if module is not None]
