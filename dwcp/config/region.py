"""A region's settings. `loading` reads and validates the YAML file.

Every field has a default but `region`; `dwcp config show` prints the effective values.
"""

import hashlib
import json
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from typing import Annotated, Any, Final, Literal

from pydantic import (
    AfterValidator,
    BaseModel,
    Field,
    PlainValidator,
    PrivateAttr,
    SerializerFunctionWrapHandler,
    model_serializer,
    model_validator,
)

from connectors.embedded.host import LOOPBACK, local_address
from dwcp.config import loading
from dwcp.config.access import Section, TlsConfig, WebConfig, raised_by
from dwcp.config.baselines import BaselineConfig
from dwcp.config.compliance import check_settings
from dwcp.config.consensus import ConsensusConfig
from dwcp.config.encryption import EncryptionConfig
from dwcp.config.group import GroupConfig
from dwcp.config.kafka_client import KafkaClientConfig
from dwcp.config.mirror import MirrorConfig
from dwcp.config.mirror_sources import Addresses
from dwcp.config.modules import ForecastConfig, MemoryConfig, PlacementConfig
from dwcp.config.move import MoveConfig
from dwcp.config.novacron import Translation
from dwcp.config.presets import Preset, with_preset
from dwcp.config.residency import ResidencyConfig
from dwcp.config.rule_names import key_space_problems
from dwcp.config.state_registry import StateRegistryConfig
from dwcp.config.tables import TableConfig, table_problems
from schemas.addresses import ALL_HOSTS, DIALS_IN, DIALS_IN_NEEDS_TLS, join_address
from schemas.errors import ConfigError, InvalidChangeError
from schemas.ids import check_region
from streams.federation.peers import check_address, check_peer_addresses
from streams.links.shaping import SHARE_MAX
from streams.mirror.rules.commands import check_target_is_free
from streams.mirror.rules.fields import make_rule
from streams.mirror.rules.naming import CONTROL_TOPICS, target_name
from streams.mirror.rules.rule import Rule
from streams.security.gate import Restrictions
from streams.topics import TABLES

_PORT_MAX = 65_535
_MERGE_RULES: Final = 2


def _check_peer(value: object) -> str | list[str]:
    addresses = [value] if isinstance(value, str) else value
    if (
        not isinstance(addresses, list)
        or not addresses
        or len(set(map(str, addresses))) < len(addresses)
    ):
        raise ValueError(f"write host:port, a list of different ones, or {DIALS_IN}")
    check_peer_addresses(tuple(map(str, addresses)))
    return value if isinstance(value, str) else list(addresses)


Port = Annotated[int, Field(ge=1, le=_PORT_MAX)]
Address = Annotated[str, AfterValidator(check_address)]
Peer = Annotated[str | list[str], PlainValidator(_check_peer)]

# What should be equal in all regions.
SHARED = ("cluster", "state.partition_count", "state.retention_hours")


class KafkaConfig(Section):
    """Where the region's Kafka is."""

    bootstrap: Addresses | None = Field(
        None, description="bootstrap servers; none: start an embedded broker"
    )
    port: Port = Field(9092, description="port of the embedded broker")
    client: KafkaClientConfig = KafkaClientConfig()

    def warnings(self) -> Iterator[str]:
        """See `Section`."""
        if "bootstrap" not in self.model_fields_set and self.client.security_protocol == "SSL":
            yield "kafka.bootstrap: the embedded broker has no TLS: set it, or give --bootstrap"


class GossipConfig(Section):
    """How changes reach regions that have no link with their origin."""

    enabled: bool = Field(
        default=False, description="true: trust all peers to forward other regions' changes"
    )


class FallbackConfig(Section):
    """What happens while no link to a peer is open."""

    after_s: float = Field(
        30.0, ge=1, allow_inf_nan=False, description="link downtime before the fallback starts"
    )
    kafka: dict[str, KafkaConfig] = Field(
        {}, description="each peer's Kafka, read directly in a fallback; same keys as `kafka`"
    )
    relays: tuple[str, ...] = Field(
        (), description="peers trusted to forward the state of an unreachable region"
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        for peer, kafka in self.kafka.items():
            yield from kafka.client.problems()
            if kafka.bootstrap is None:
                name = f"fallback.kafka.{peer}.bootstrap"
                yield ConfigError(name, None, "set that region's bootstrap servers, as host:port")


class StateConfig(Section):
    """The state topics; equal in all regions."""

    partition_count: int = Field(4, ge=1, le=1_024, description="partitions of dwcp.state")
    keep_partition_count: bool = Field(
        default=False,
        description="true: `partition_count` is for a new region; an existing one keeps its count",
    )
    replication_factor: int | None = Field(
        None,
        ge=1,
        le=15,
        description="replication factor of new topics; null: 3, unless both the broker count and "
        "the factor of Kafka's transaction log are lower",
    )
    retention_hours: int = Field(
        168,
        ge=1,
        description="how long the state topics keep a change that a snapshot holds; a peer that is "
        "away for longer takes a state transfer",
    )
    history_hours: int = Field(
        24,
        ge=0,
        description="how far back `state dump --at` and `state undo` reach, up to half of "
        "`retention_hours`; 0 keeps no history",
    )
    merges: dict[str, str] = Field(
        {}, description="merge function (module:function) for concurrent fields, by entity type"
    )
    merge_rules: int = Field(_MERGE_RULES, description="only 2 is accepted; you can leave it out")
    merged_topic: bool = Field(
        default=True, description="false: do not write merged entities to the topic dwcp.merged"
    )
    tables: tuple[TableConfig, ...] = Field(
        (), description="topics that regions share as tables, as by `dwcp table add`"
    )
    indexes: list[str] = Field(
        [], max_length=16, description="fields that this node indexes for queries, such as /host"
    )
    round_ms: int = Field(
        35,
        ge=0,
        le=250,  # a time mark has to be applied well before the next one, a second later
        description="time between fetches while changes keep coming, up to 250; more saves CPU "
        "and adds delay",
    )
    snapshot_interval_s: float = Field(
        30.0, ge=1, allow_inf_nan=False, description="minimum time between snapshots"
    )
    enabled: bool = Field(default=True, description="false: this node takes no state partitions")
    replicated: bool = Field(
        default=True, description="false: other regions do not get this region's state"
    )
    drop_excluded: tuple[str, ...] = Field(
        (),
        description="key-spaces in which this region drops the values that their writers' "
        "residency rules keep from it",
    )
    verify_interval_s: float = Field(
        300.0, ge=1, allow_inf_nan=False, description="seconds between comparisons with a peer"
    )
    schema_registry: StateRegistryConfig = StateRegistryConfig()
    merged_framing: Literal["single-object", "confluent"] = Field(
        "single-object",
        description="format of the values in dwcp.merged; confluent needs state.schema_registry",
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        if self.merge_rules != _MERGE_RULES:
            remedy = (
                "remove it: every new change follows merge rules 2, and stored entities read as "
                "before. See docs/releases/0.9.0.md for the results that differ"
            )
            yield ConfigError("state.merge_rules", self.merge_rules, remedy)
        yield from key_space_problems("state.drop_excluded", self.drop_excluded)
        yield from table_problems(self.tables)
        for path in self.indexes:
            if not path.startswith("/") or "=" in path:
                yield ConfigError(
                    "state.indexes", path, "give a JSON Pointer without =, such as /host"
                )
        if self.merged_framing == "confluent" and self.schema_registry.url is None:
            remedy = "name this region's registry: state.merged_framing is confluent"
            yield ConfigError("state.schema_registry.url", None, remedy)


class SharesConfig(Section):
    """Weights of the classes of traffic that share a link; control and log go before them."""

    state: int = Field(64, ge=1, le=SHARE_MAX, description="weight of state changes on a link")
    catch_up: int = Field(
        32, ge=1, le=SHARE_MAX, description="weight of the backlog from before a session"
    )
    bulk: int = Field(
        1, ge=1, le=SHARE_MAX, description="weight of images, baselines and bulk topics"
    )


class LinkConfig(Section):
    """The links to other regions."""

    enabled: bool = Field(
        default=True,
        description="false: no links; the region catches up when they are enabled again",
    )
    listen: Address = Field(
        local_address(7400),
        description="listen address for links, host:port; the host * is all addresses",
    )
    tls: TlsConfig = TlsConfig()
    plain: bool = Field(
        default=False,
        description="true: no encryption or peer authentication; never use it on a WAN",
    )
    members_only: bool = Field(
        default=True, description="only true is accepted; you can leave it out"
    )
    heartbeat_ms: int = Field(1_000, ge=50, description="time between heartbeats")
    silence_ms: int = Field(5_000, ge=150, description="session timeout; at least three heartbeats")
    credit_mib: int = Field(
        8,
        ge=1,
        le=1_024,
        description="maximum in-flight raw MiB per incoming link; if unset, it grows from 8 to "
        "64 as needed",
    )
    flush_ms: int = Field(
        25,
        ge=0,
        le=10_000,
        description="wait for more after a small batch, like linger.ms",
    )
    data_streams_min: int = Field(
        1,
        ge=1,
        le=16,
        description="minimum TCP streams per session",
    )
    data_streams_max: int = Field(16, ge=1, le=16, description="maximum TCP streams per session")
    congestion_control: str = Field(
        "bbr", description="TCP congestion control; cubic if unavailable; empty: the system default"
    )
    pacing_mbit_s: float = Field(
        0.0,
        ge=0,
        allow_inf_nan=False,
        description="rate limit from this node to each peer region; 0: none",
    )
    shares: SharesConfig = SharesConfig()
    probe_mib_per_day: int = Field(
        1_024,
        ge=0,
        le=1 << 30,
        description="what this region's capacity probes may send to each peer; 0: no probes",
    )
    connect_ms: int = Field(5_000, ge=100, description="connect and handshake timeout")
    drain_ms: int = Field(
        2_000, ge=0, description="how long a stopping node waits for data in flight"
    )
    stall_ms: int = Field(
        60_000, ge=1_000, description="time after which a stalled TCP stream is replaced"
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        if self.silence_ms < 3 * self.heartbeat_ms:
            remedy = f"give at least three times link.heartbeat_ms, {3 * self.heartbeat_ms}"
            yield ConfigError("link.silence_ms", self.silence_ms, remedy)
        if self.data_streams_min > self.data_streams_max:
            remedy = f"give at least link.data_streams_min, {self.data_streams_min}"
            yield ConfigError("link.data_streams_max", self.data_streams_max, remedy)
        if self.plain and self.tls.is_given:
            yield ConfigError("link.plain", True, "remove it, or link.tls")  # noqa: FBT003 - the value
        if not self.members_only:
            remedy = (
                "remove it: only regions that are in `peers`, or have joined, may link. First add "
                "each region that `dwcp status` shows as region_unlisted to `peers`"
            )
            yield ConfigError("link.members_only", self.members_only, remedy)


class HdeConfig(Section):
    """How links encode what they carry; see docs/internals/protocols.md."""

    enabled: bool = Field(default=True, description="false: links do not compress")
    compression_level: int = Field(3, ge=0, le=19, description="zstd level; 0: no compression")
    adaptive_level: bool = Field(
        default=True,
        description="a narrow link may raise the level to 9; the default is false if "
        "compression_level or a preset is given",
    )
    bandwidth_threshold: float = Field(
        0.6,
        ge=0,
        le=1,
        description="share of a link's capacity above which state uses a stronger encoding; "
        "0: always the strongest, 1: only window",
    )
    memory_mib: int = Field(
        256,
        ge=1,
        le=65_536,
        description="delta caches of a node; keyed takes at most a quarter for each flow",
    )

    @model_validator(mode="before")
    @classmethod
    def _keep_explicit_level(cls, content: Any) -> Any:
        if isinstance(content, dict) and "compression_level" in content:
            return {"adaptive_level": False, **content}
        return content


class RegionConfig(Section):
    """One node of one region."""

    region: str = Field(description="this region's id, a DNS label")
    preset: Preset | None = Field(
        None,
        description="NovaCron preset: default, production or multi-region; explicit settings "
        "take precedence",
    )
    compliance: bool = Field(
        default=False,
        description="true: refuse to start without encryption, authentication, residency, quotas "
        "and replication factor 3",
    )
    cluster: str = Field(
        "novacron", min_length=1, description="federation name; must match in all regions"
    )
    node: str = Field("", description="this node's name; default `<region>-1`")
    data_dir: Path = Field(
        Path("dwcp-data"),
        description="data directory; must be absolute with `consensus.local`, or without "
        "`kafka.bootstrap`",
    )
    kafka: KafkaConfig = KafkaConfig()
    state: StateConfig = StateConfig()
    group: GroupConfig = GroupConfig()
    link: LinkConfig = LinkConfig()
    gossip: GossipConfig = GossipConfig()
    fallback: FallbackConfig = FallbackConfig()
    hde: HdeConfig = HdeConfig()
    baselines: BaselineConfig = BaselineConfig()
    mirror: MirrorConfig = MirrorConfig()
    residency: ResidencyConfig = ResidencyConfig()
    encryption: EncryptionConfig = EncryptionConfig()
    move: MoveConfig = MoveConfig()
    consensus: ConsensusConfig = ConsensusConfig()
    forecast: ForecastConfig = ForecastConfig()
    placement: PlacementConfig = PlacementConfig()
    memory: MemoryConfig = MemoryConfig()
    web: WebConfig = WebConfig()
    peers: dict[str, Peer] = Field(
        {},
        description="link address of each neighbouring region: a node's, a balancer's, or a list; "
        "dials-in: it cannot be dialled, and opens all connections",
    )
    _asks_for_baselines: bool = PrivateAttr(default=False)  # only NovaCron's keys can say so

    @model_validator(mode="before")
    @classmethod
    def _use_preset(cls, content: Any) -> Any:
        return with_preset(content)

    def model_post_init(self, context: Any, /) -> None:
        """Keep what NovaCron's keys say beyond our own settings."""
        self._asks_for_baselines = isinstance(context, Translation) and context.asks_for_baselines

    @model_serializer(mode="wrap")
    def _with_novacrons_keys(self, serialize: SerializerFunctionWrapHandler) -> Any:
        """Write NovaCron's key too, or a file of these values would configure another node."""
        values = serialize(self)
        if self.has_automatic_baselines:
            values["dwcp"] = {"compression": {"enable_dictionary": True}}
        return values

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        yield from raised_by(check_region, "region", self.region)
        for peer, address in self.peers.items():
            yield from raised_by(check_region, "peers", peer)
            if peer == self.region:
                yield ConfigError(f"peers.{peer}", address, "that is this region itself: remove it")
            if self.link.plain and DIALS_IN in self.peer_addresses[peer]:
                yield ConfigError(f"peers.{peer}", address, DIALS_IN_NEEDS_TLS)
        if self.is_linked and not (self.link.plain or self.link.tls.is_given):
            remedy = (
                "links need TLS: set ca, cert and key (`dwcp certs init`, then `dwcp certs "
                "issue`), or `plain: true` on a trusted network"
            )
            yield ConfigError("link.tls", None, remedy)
        if self.region in self.mirror.sources:
            yield ConfigError("mirror.sources", self.region, "that is this region itself")
        if self.group.id and self.state.enabled:
            remedy = "it needs state.enabled: false, since all state belongs to one group"
            yield ConfigError("group.id", self.group.id, remedy)
        yield from self._mirror_problems()
        if self.compliance:
            yield from raised_by(check_settings, self)

    def warnings(self) -> Iterator[str]:
        """See `Section`."""
        if self.is_linked and "members_only" not in self.link.model_fields_set:
            yield from self._unnamed_callers()
        if self.compliance and self._asks_for_baselines:
            yield (
                "NovaCron's keys ask for automatic baselines, which stay off under "
                "`compliance: true`, because a baseline holds parts of records"
            )

    def omissions(self) -> Iterator[ConfigError]:
        """See `Section`."""
        kafka = self.kafka
        is_left_empty = "bootstrap" in kafka.model_fields_set and kafka.client.is_encrypted
        if kafka.bootstrap is None and (kafka.client.is_sasl or is_left_empty):
            remedy = "a login is set, but no brokers: name them, or remove kafka.client"
            yield ConfigError("kafka.bootstrap", None, remedy)

    def _unnamed_callers(self) -> Iterator[str]:
        """Name the signs that the file expects links which only 0.8.0 admits."""
        rule = "only regions that are in `peers`, or have joined, may link"
        if not self.peers:
            yield f"link.listen is set, but `peers` is empty: {rule}"
        elif relays := sorted({*self.fallback.relays} - self.peers.keys()):
            yield f"fallback.relays has {', '.join(relays)}, but `peers` does not: {rule}"

    def _mirror_problems(self) -> Iterator[ConfigError]:
        sources = {**self.peers, **self.mirror.sources}
        by_target: dict[str, Rule] = {}
        for topic in self.mirror.topics:
            try:
                rule = make_rule(self.region, topic.model_dump())
                if rule.pattern.is_name:  # where patterns clash, the second topic stops
                    first = by_target.setdefault(target_name(rule, rule.topic), rule)
                    check_target_is_free(rule, [first])
            except InvalidChangeError as error:
                yield ConfigError("mirror.topics", topic.topic, str(error))
            is_common = topic.topic in CONTROL_TOPICS or topic.topic.startswith(TABLES)
            is_forwarded = self.gossip.enabled and is_common
            if topic.source not in sources and not is_forwarded:
                remedy = f"name one of the peers: {', '.join(sources) or 'there are none'}"
                yield ConfigError("mirror.topics.from", topic.source, remedy)
            if topic.schema_ids and self.mirror.schema_registry.url is None:
                remedy = "name this region's registry: its topics have schema_ids: true"
                yield ConfigError("mirror.schema_registry.url", None, remedy)
        if self.encryption.keys is not None and not self.mirror.enabled:
            remedy = (
                "remove it: encryption needs the mirror to receive other regions' keys and erasures"
            )
            yield ConfigError("mirror.enabled", False, remedy)  # noqa: FBT003 - the value

    @property
    def is_linked(self) -> bool:
        """Whether this node has to do with others: else its link port stays closed."""
        return self.link.enabled and (bool(self.peers) or "listen" in self.link.model_fields_set)

    @property
    def has_automatic_baselines(self) -> bool:
        """Whether this node trains baselines without a request."""
        is_reviewed = self.hde.enabled and self.baselines.interval_s > 0
        return self._asks_for_baselines and is_reviewed and not self.compliance

    @property
    def peer_addresses(self) -> dict[str, list[str]]:
        """Link addresses of every other region."""
        return {
            peer: [written] if isinstance(written, str) else written
            for peer, written in self.peers.items()
        }

    @property
    def node_name(self) -> str:
        """Name of this node."""
        return self.node or f"{self.region}-1"

    @property
    def web_url(self) -> str:
        """Where the region's other nodes reach this one's HTTP API."""
        web = self.web
        scheme = "http" if web.tls.cert is None else "https"
        host = LOOPBACK if web.bind == ALL_HOSTS else web.bind
        return web.advertise.rstrip("/") or f"{scheme}://{join_address(host, web.port)}"

    @property
    def restrictions(self) -> Restrictions:
        """What this file keeps from other regions. Other nodes' files may add to it."""
        topics, key_spaces = self.residency.topics, self.residency.key_spaces
        return Restrictions(topics, key_spaces, self.encryption.key_spaces, self.state.replicated)

    @property
    def shared_hash(self) -> str:
        """Hash of what should be equal in all regions; travels in the handshake."""
        shared = {name: attrgetter(name)(self) for name in SHARED}
        return hashlib.sha256(json.dumps(shared, sort_keys=True).encode()).hexdigest()[:16]


def load_config(path: Path, bootstrap: str | None = None) -> RegionConfig:
    """Read a region's YAML file.

    Args:
        path: The file.
        bootstrap: Kafka to use instead of the one that the file names.

    Raises:
        ConfigError: The file cannot be read, or a field is wrong: which, its value, the remedy.
    """
    return loading.load(RegionConfig, path, bootstrap)


def parse_config(content: dict[str, Any]) -> RegionConfig:
    """Check a region's configuration; see `load_config`."""
    return loading.parse(RegionConfig, content)


def config_problems(path: Path) -> list[ConfigError]:
    """Return all that is wrong with a file, and with the files that it names."""
    return loading.check(RegionConfig, path)


def flat_settings(section: BaseModel, prefix: str = "") -> dict[str, Any]:
    """Return all values as JSON has them, by dotted names."""
    found: dict[str, Any] = {}
    for name, value in section:
        if isinstance(value, BaseModel):
            found |= flat_settings(value, f"{prefix}{name}.")
        else:
            found[prefix + name] = section.model_dump(mode="json", include={name})[name]
    return found
