"""The topics of a region and the settings they need."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from typing import Final

from connectors.encryption import KEYS_TOPIC
from connectors.log import TopicSpec
from connectors.regions import REGION_TOPIC

STATE: Final = "dwcp.state"
REPLICA: Final = "dwcp.replica.state"
MERGED: Final = "dwcp.merged"  # each entity as this region has merged it
SNAPSHOTS: Final = "dwcp.snapshots"
HISTORY: Final = "dwcp.history"  # older snapshots, from which the past is rebuilt
DEADLETTER: Final = "dwcp.deadletter"
LINKS: Final = "dwcp.links"
FORECASTS: Final = "dwcp.forecasts"  # the newest of each link
BASELINES: Final = "dwcp.baselines"  # dictionaries and baselines, by name
REGION: Final = REGION_TOPIC  # whose Kafka this is
MIRROR: Final = "dwcp.mirror"  # how far topics have been copied, both ways
SETTINGS: Final = "dwcp.settings"  # what commands changed of the configuration
AUDIT: Final = "dwcp.audit"  # what administrators did
KEYS: Final = KEYS_TOPIC  # by which subjects' data is encrypted
TASKS: Final = "dwcp.tasks"  # task graphs, by name
PLACEMENTS: Final = "dwcp.placements"  # where their tasks run, by the graph's name
WANTED: Final = "dwcp.wanted"  # whole documents that a node asks producers for
LOG: Final = "dwcp.log"  # entries of consensus groups, one group a partition
LOG_SNAPSHOTS: Final = "dwcp.log.snapshots"
SERVICE_LOGS: Final = "dwcp.wal."  # prefix of the consensus logs of services
TABLES: Final = "dwcp.table."  # prefix of the merged rows of users' topics
SAVED_TAIL: Final = ".stranded."  # follows a log's name in the topics of its stranded entries

APPLIED: Final = (STATE, REPLICA)  # what entities are made of
OF_CHANGES: Final = (*APPLIED, DEADLETTER)  # hold changes until their retention ends
UNREADABLE: Final = (("dwcp.unreadable", b""),)
"""The headers of what a consumer of those delivers in place of a damaged record: replay it."""

RECORD_BYTES_MAX: Final = 1 << 20  # producers split their batches below this
SHIPPED_BYTES_MAX: Final = 8 << 20  # what the link carries at most: topics may be set up to it
DEADLETTER_VALUE_BYTES_MAX: Final = 900_000

# Kafka 4 refuses what is an hour ahead: a peer's wrong clock would stop its link for ever.
FOREIGN_TIMES: Final[Mapping[str, str]] = {
    "message.timestamp.type": "CreateTime",
    "message.timestamp.after.max.ms": str((1 << 63) - 1),
    "message.timestamp.before.max.ms": str((1 << 63) - 1),
}
_HOUR_MS: Final = 3_600_000
_WANTED_MS: Final = _HOUR_MS  # who is not there to hear it sends whole documents when it returns
# A segment is compacted only when it is closed: Kafka's own 1 GiB or a week would let every start
# read all snapshots of a week. Larger than the largest record, as Kafka wants it.
_SNAPSHOT_SEGMENT_BYTES: Final = 32 << 20
SEGMENT_MS: Final = _HOUR_MS // 6
SOON_MS: Final = _HOUR_MS  # until Kafka compacts keys and merged entities
_COMPACTED: Final = {
    "cleanup.policy": "compact",
    "segment.bytes": str(_SNAPSHOT_SEGMENT_BYTES),
    "segment.ms": str(SEGMENT_MS),
    "min.cleanable.dirty.ratio": "0.1",
}
_DAY_MS: Final = 24 * _HOUR_MS
# For topics with tombstones: a reader that misses one keeps what was deleted.
_WITH_DELETES: Final = _COMPACTED | {"delete.retention.ms": str(_DAY_MS)}
# What was deleted goes soon. Kafka refuses this if the brokers' minimum lag is longer.
_SOON_COMPACTED: Final = {"min.compaction.lag.ms": "0", "max.compaction.lag.ms": str(SOON_MS)}
# Else a large topic keeps what was erased until a tenth of it has been written again.
_DAILY_COMPACTED: Final = {"max.compaction.lag.ms": str(_DAY_MS)}
_ANY_SIZE: Final = {"retention.bytes": "-1"}  # the brokers' limit would apply besides the time
# Each baseline has a name of its own, so compaction alone would keep those of peers for ever.
_DAY: Final = {"cleanup.policy": "compact,delete", "retention.ms": str(_DAY_MS), **_ANY_SIZE}
# By size, never by time: after a long stop the entries behind the last snapshot must be there. A
# group writes a snapshot each 32 MiB at the latest.
_LOG_BYTES: Final = 1 << 30
_SERVICE_LOG_SEGMENT_BYTES: Final = 64 << 20  # after a trim, Kafka frees only whole segments
_AWAY: Final = "a region that is away for longer cannot catch up from the log"
# What the cluster's own `retention.ms` costs, for the topics that still work with it.
_RETENTION_COSTS: Final = {
    STATE: _AWAY,
    REPLICA: _AWAY,
    HISTORY: "state can be undone at most that far",
    DEADLETTER: "dead letters expire after that time",
    LINKS: "the history of links reaches back only that far",
    BASELINES: "baselines expire after that time",
    WANTED: "requests for whole documents expire after that time",
    AUDIT: "acts expire, and `dwcp audit verify` then reports them as missing: export them in time",
    LOG: "after a longer stop, the last changes of locks and keys are lost",
}


@dataclass(frozen=True, slots=True)
class TopicSettings:
    """What operators choose about topics.

    Attributes:
        partition_count: Partitions of the state topics, equal in all regions, 1 to 1,024.
        replication_factor: Copies of every topic.
        retention_hours: How long a region may be away and still catch up from the log.
    """

    partition_count: int = 4
    replication_factor: int = 1
    retention_hours: int = 168


def log_specs(group_count: int, replication_factor: int) -> list[TopicSpec]:
    """Return the topics of consensus groups."""
    durable = _durable(replication_factor)
    log = {
        "cleanup.policy": "delete",
        "retention.ms": "-1",
        "retention.bytes": str(_LOG_BYTES),
        "segment.bytes": str(_LOG_BYTES // 16),
        "message.timestamp.type": "LogAppendTime",
    }
    large = {"max.message.bytes": str(2 * SHIPPED_BYTES_MAX)}
    snapshots = _COMPACTED | _DAILY_COMPACTED
    return [
        TopicSpec(LOG, group_count, replication_factor, log | large | durable, _dispensable(LOG)),
        TopicSpec(LOG_SNAPSHOTS, group_count, replication_factor, snapshots | large | durable),
    ]


def service_log_spec(topic: str, replication_factor: int) -> TopicSpec:
    """Return the topic of a service's log. Nothing expires: only a trim deletes records."""
    settings = {
        "cleanup.policy": "delete",
        "retention.ms": "-1",
        "retention.bytes": "-1",
        "max.message.bytes": str(RECORD_BYTES_MAX),
        "segment.bytes": str(_SERVICE_LOG_SEGMENT_BYTES),
        **_durable(replication_factor),
    }
    costs = {
        "segment.bytes": "a trim frees disk space later",
        "retention.ms": "entries expire after that time",
    }
    return TopicSpec(topic, 1, replication_factor, settings, dispensable=costs)


def merged_spec(settings: TopicSettings, name: str = MERGED) -> TopicSpec:
    """Return the topic of `state.merged_topic`, or with a name the output of a table."""
    own = {
        "max.message.bytes": str(2 * SHIPPED_BYTES_MAX),
        **_SOON_COMPACTED,
        # A consumer that was away for longer misses deletes.
        "delete.retention.ms": str(settings.retention_hours * _HOUR_MS),
    }
    copies = settings.replication_factor
    return TopicSpec(name, settings.partition_count, copies, _COMPACTED | own | _durable(copies))


def history_spec(settings: TopicSettings) -> TopicSpec:
    """Return the topic of checkpoints. Nodes delete them, and Kafka those that they leave."""
    own = {
        **_expiring(settings.retention_hours * _HOUR_MS),
        "max.message.bytes": str(2 * SHIPPED_BYTES_MAX),
        "message.timestamp.type": "LogAppendTime",
        "segment.ms": str(SEGMENT_MS),  # Kafka frees only whole segments
        **_durable(settings.replication_factor),
    }
    count, copies = settings.partition_count, settings.replication_factor
    return TopicSpec(HISTORY, count, copies, own, _dispensable(HISTORY))


def is_own(topic: str) -> bool:
    """Tell whether DWCP makes a topic of this name."""
    return topic.startswith((SERVICE_LOGS, TABLES)) or topic in _own_names()


def table_of(topic: str) -> str:
    """Return the table whose output a topic is, or a copy of it over any regions; else empty."""
    return f".{topic}".partition(f".{TABLES}")[2]


def compaction_lag_ms(topic: str) -> int | None:
    """Return how soon erased data should leave a compacted topic of ours, or a copy of it.

    That is for those with subjects' data or keys. For any other name it is None.
    """
    if table_of(topic) or f".{topic}".endswith((f".{KEYS}", f".{MERGED}")):
        return SOON_MS
    return _DAY_MS if f".{topic}".endswith((f".{SNAPSHOTS}", f".{LOG_SNAPSHOTS}")) else None


@cache
def _own_names() -> frozenset[str]:
    specs = (*topic_specs(TopicSettings()), *log_specs(1, 1), merged_spec(TopicSettings()))
    return frozenset({HISTORY, *(spec.name for spec in specs)})


def _durable(replication_factor: int) -> dict[str, str]:
    return {
        "min.insync.replicas": str(replication_factor // 2 + 1),
        "unclean.leader.election.enable": "false",
    }


def topic_specs(settings: TopicSettings) -> list[TopicSpec]:
    """Return every topic of a region.

    `dwcp.state` takes the broker's append time, which is what drift and staleness are measured
    with; the replica topic keeps the origin's. The replica topic takes whatever an origin took.
    """
    durable = _durable(settings.replication_factor)
    away_ms = settings.retention_hours * _HOUR_MS
    kept = _expiring(away_ms)
    large = {"max.message.bytes": str(2 * SHIPPED_BYTES_MAX)}
    # A region that was away learns from its tombstone that a key was destroyed.
    destroyed = _SOON_COMPACTED | {"delete.retention.ms": str(max(away_ms, _DAY_MS))}
    each: list[tuple[str, int, dict[str, str]]] = [
        (
            STATE,
            settings.partition_count,
            kept
            | {
                "message.timestamp.type": "LogAppendTime",
                "max.message.bytes": str(RECORD_BYTES_MAX),
            },
        ),
        (
            REPLICA,
            settings.partition_count,
            {**kept, **large, **FOREIGN_TIMES},
        ),
        (SNAPSHOTS, settings.partition_count, large | _WITH_DELETES | _DAILY_COMPACTED),
        (DEADLETTER, 1, kept | {"max.message.bytes": str(RECORD_BYTES_MAX)}),
        (LINKS, 1, kept),
        (FORECASTS, 1, _COMPACTED),
        (BASELINES, 1, large | _WITH_DELETES | _DAY),
        (MIRROR, settings.partition_count, _WITH_DELETES),
        (SETTINGS, 1, _WITH_DELETES | _DAILY_COMPACTED),
        (KEYS, 1, _COMPACTED | destroyed),
        (AUDIT, 1, _expiring(-1)),
        (TASKS, 1, large | _WITH_DELETES),
        (PLACEMENTS, 1, large | _WITH_DELETES),
        (REGION, 1, _COMPACTED),
        (WANTED, 1, _expiring(_WANTED_MS)),
    ]
    return [
        TopicSpec(name, count, settings.replication_factor, own | durable, _dispensable(name))
        for name, count, own in each
    ]


def _expiring(retention_ms: int) -> dict[str, str]:
    return {"retention.ms": str(retention_ms), "cleanup.policy": "delete", **_ANY_SIZE}


def _dispensable(topic: str) -> dict[str, str]:
    return {"retention.ms": _RETENTION_COSTS[topic]} if topic in _RETENTION_COSTS else {}
