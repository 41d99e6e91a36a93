"""Finds the flows that the connectors of a Kafka Connect cluster make together. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dwcp.mirrormaker.companions import WORK, compare_with_source, switched_off, work_of
from dwcp.mirrormaker.model import Cluster, Flow, Scope, Spelling, missing_key, producer_id

CLASS: Final = "connector.class"

_ENDS: Final = ("source", "target")
_MISSING: Final = {
    "checkpoint": "group offsets and checkpoints are not carried: add a MirrorCheckpointConnector",
    "heartbeat": "no heartbeats are written: add a MirrorHeartbeatConnector",
}


@dataclass(frozen=True, slots=True, eq=False)
class Connector:
    """One connector; `state` is as in Connect's status."""

    settings: Scope
    state: str = "RUNNING"
    default_offsets_topic: str = "connect-offsets"

    @property
    def kind(self) -> str:
        """`source`, `checkpoint` or `heartbeat`; empty if it is not one of MirrorMaker's."""
        # Connect also accepts a class's simple name, with or without `Connector`.
        name = self.settings.peek(CLASS).rpartition(".")[2].removesuffix("Connector")
        return next((kind for kind in ("source", *WORK) if name == f"Mirror{kind.title()}"), "")

    @property
    def aliases(self) -> tuple[str, ...]:
        """Those of its source and its target."""
        return tuple(self.settings.text(f"{end}.cluster.alias") or end for end in _ENDS)


def connect_flows(connectors: Sequence[Connector]) -> list[Flow]:
    """Return a flow for each running source connector; raises ConfigError."""
    if not any(connector.kind == "source" for connector in connectors):
        for connector in connectors:
            connector.settings.refuse(CLASS, "give the MirrorSourceConnector's configuration too")
        return []
    running = [*filter(_is_running, connectors)]
    sources = [connector for connector in running if connector.kind == "source"]
    companions: dict[tuple[str, ...], dict[str, Scope]] = {c.aliases: {} for c in sources}
    idle = {c.aliases for c in connectors if c.kind == "source"} - companions.keys()
    # One in the flow's own direction goes before one in the opposite direction.
    for connector in sorted(running, key=lambda connector: connector.aliases not in companions):
        if connector.kind == "checkpoint" and connector.aliases in idle:
            connector.settings.leave_out(CLASS, "skipped: its source connector is not running")
        elif connector.kind != "source":
            _add_companion(connector, companions)
    return [_flow(source, companions[source.aliases]) for source in sources]


def _is_running(connector: Connector) -> bool:
    settings, state = connector.settings, connector.state.lower()
    settings.text(CLASS)
    if not connector.kind:
        settings.leave_out(CLASS, "skipped: it is not one of MirrorMaker's connectors")
    elif state in ("paused", "stopped"):
        settings.leave_out(CLASS, f"skipped: this connector is {state}")
    elif not settings.flag("enabled", default=True):
        settings.leave_out(CLASS, "skipped: this connector is not enabled")
    else:
        return True
    return False


def _add_companion(
    connector: Connector, companions: dict[tuple[str, ...], dict[str, Scope]]
) -> None:
    settings, kind, pair = connector.settings, connector.kind, connector.aliases
    no_source = f"no running source connector has the aliases {'->'.join(pair)}"
    if kind == "checkpoint" and pair not in companions:
        settings.refuse(CLASS, f"{no_source}: add it, correct the aliases, or leave this one out")
    elif pair in companions and kind in companions[pair]:
        settings.refuse(CLASS, f"{'->'.join(pair)} has two {kind} connectors: merge them")
    elif pair in companions:
        companions[pair][kind] = settings
    elif pair[::-1] in companions and kind not in companions[pair[::-1]]:
        # MirrorMaker's way to get heartbeats mirrored: it writes them into the source.
        settings.leave_out(CLASS, f"DWCP writes these heartbeats to {pair[0]}, not to {pair[1]}")
        companions[pair[::-1]][kind] = work_of(kind, settings)
    else:
        settings.leave_out(CLASS, f"skipped: {no_source}")


def _flow(connector: Connector, companions: dict[str, Scope]) -> Flow:
    own = settings = connector.settings
    consumer = own.under("consumer.") | own.under("source.consumer.")
    client_id = own.matching(r"client\.id")
    source = client_id | own.under("source.cluster.") | consumer
    target = client_id | own.under("target.cluster.") | producer_id(own)
    target |= own.under("producer.override.")
    for end, cluster in zip(_ENDS, (source, target), strict=True):
        if "bootstrap.servers" not in cluster:
            remedy = "name its brokers, and add the login if the Connect worker had it"
            raise missing_key(_spelling(own, end).brokers, remedy)
    for kind in WORK:
        if kind in companions:
            compare_with_source(kind, companions[kind], own)
            settings = settings.without(WORK[kind]) | work_of(kind, companions[kind])
        else:
            settings = switched_off(kind) | settings
            _warn_of_missing(kind, own)
    source_alias, target_alias = connector.aliases
    return Flow(
        Cluster(source_alias, source, _spelling(own, "source")),
        Cluster(target_alias, target, _spelling(own, "target")),
        settings,
        consumer,
        _offsets_topic(connector),
        is_connector=True,
    )


def _spelling(settings: Scope, end: str) -> Spelling:
    names = ("alias", "bootstrap.servers", "")
    return Spelling(*(settings.spelled(f"{end}.cluster.{name}") for name in names))


def _offsets_topic(connector: Connector) -> str:
    """Connect's key for one connector has `offsets`, and overrides the worker's with `offset`."""
    settings, default = connector.settings, connector.default_offsets_topic
    topic = settings.topic("offsets.storage.topic") or settings.topic("offset.storage.topic")
    if not topic:
        remedy = "if the Connect worker's offset.storage.topic differs, add it to this connector"
        settings.warn(CLASS, f"the takeover assumes the offset topic {default}: {remedy}")
    return topic or default


def _warn_of_missing(kind: str, source: Scope) -> None:
    switches = [key for key in switched_off(kind).settings if source.peek(key).lower() == "true"]
    for key in switches:
        source.warn(key, f"DWCP follows this key; MirrorMaker needed a {kind} connector for it")
    if not switches:
        source.warn(CLASS, _MISSING[kind])
