"""Builds and reads the mirror's link messages, `MirrorRequest` and `MirrorAnswer`. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from connectors.log import SettingSource, TopicPartition
from schemas.registry import Record
from streams.mirror.model import copy_status as status
from streams.mirror.model.origin_rules import OriginRule
from streams.mirror.model.problems import Problem
from streams.mirror.model.source_topic import SourceTopic
from streams.mirror.protocol.units import NO_EPOCH
from streams.mirror.rules.rule import Rule


class SourceNode(NamedTuple):
    """Who is at the other end.

    Attributes:
        capabilities: Of the session.
        is_fallback: It is no link: this node reads the region's Kafka, or a tunnel.
        is_tunnelled: It is reached through other regions, and serves only `CONTROL_TOPICS`.
        is_direct: Reading the region's Kafka is the normal route, not a stopgap.
    """

    region: str
    name: str
    capabilities: frozenset[str]
    is_fallback: bool = False
    is_tunnelled: bool = False
    is_direct: bool = False


class Start(NamedTuple):
    """Where the source is asked to begin; `offset` may be `EARLIEST` or `LATEST`."""

    offset: int
    topic_id: str
    leader_epoch: int = NO_EPOCH


class SourceReport(NamedTuple):
    """What the source says about a partition.

    Attributes:
        records: Its own count of the lag.
        age_s: Age of the oldest record that is not acknowledged.
        problem: Why it does not know where the partition ends.
    """

    records: int
    age_s: float
    high_watermark: int | None = None
    last_stable_offset: int | None = None
    problem: Problem | None = None


class Listing(NamedTuple):
    """The source's topics that match what the target asked for.

    Attributes:
        patterns: What it had been asked for; None if it does not say.
        left_out: Topics that patterns skip only because their names look like mirror topics.
        origins: The rules that a copy inherits, also of the topics that the target only holds.
    """

    topics: Mapping[str, SourceTopic]
    patterns: frozenset[str] | None = None
    left_out: Sequence[str] = ()
    origins: Mapping[str, Sequence[OriginRule]] = {}

    def covers(self, rule: Rule) -> bool:
        """Tell whether the source had been asked for a rule's topics, as far as it says."""
        asked = self.patterns
        return asked is None or str(rule.pattern) in asked


def request(**fields: Any) -> Record:
    """Return a `MirrorRequest` that says nothing but these fields."""
    return {"topics": None, "positions": [], "durable": [], **fields}


def answer(**fields: Any) -> Record:
    """Return a `MirrorAnswer` that says nothing but these fields."""
    return {
        "topics": None,
        "lag": [],
        "errors": [],
        "groups": None,
        "schemas": [],
        "kafka_error": None,
        "slow_bytes_per_s": None,
        **fields,
    }


def state_record(tp: TopicPartition, copy: status.CopyStatus, *, is_routed: bool) -> Record:
    """Return the `MirrorState` that tells a source node how a partition is doing.

    The node that serves a healthy partition knows its offset and lag. They are left out, so that
    nothing needs to be sent while all is well.
    """
    is_healthy = copy.state in (status.UP, status.CATCHING_UP) and not copy.cause
    return {
        "topic": tp[0],
        "partition": tp[1],
        "target": copy.target,
        "is_routed": is_routed,
        "state": status.UP if is_healthy else copy.state,
        "cause": copy.cause,
        "reason": copy.reason,
        "warnings": [str(warning) for warning in copy.warnings],
        "offset": None if is_healthy and is_routed else copy.offset,
    }


def read_listing(record: Record) -> Listing:
    """Read the topics of a `MirrorAnswer`."""
    defaults = {
        entry["name"]: (entry["value"], SettingSource(entry["source"]))
        for entry in record["broker_defaults"]
    }
    origins = {
        name: tuple(map(OriginRule.from_record, rules))
        for name, rules in record.get("origins", {}).items()
    }
    topics = {}
    for fields in record["topics"]:
        topic = SourceTopic.from_record(fields, defaults)
        topics[topic.info.name] = topic._replace(origins=origins.get(topic.info.name, ()))
    patterns = None if record["patterns"] is None else frozenset(record["patterns"])
    return Listing(topics, patterns, record["left_out"], origins)


def read_report(record: Record) -> SourceReport:
    """Read a `MirrorLag`."""
    problem = Problem(record["cause"], record["text"]) if record["cause"] else None
    return SourceReport(
        record["records"],
        record["age_ms"] / 1_000,
        record["high_watermark"],
        record["last_stable_offset"],
        problem,
    )
