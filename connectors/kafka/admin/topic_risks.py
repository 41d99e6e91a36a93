"""The settings under which Kafka could delete or lose records of one of DWCP's topics. Pure."""

import math
import shlex
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from connectors.log import TopicDescription, TopicSpec

POLICY: Final = "cleanup.policy"
MIN_IN_SYNC: Final = "min.insync.replicas"
UNCLEAN: Final = "unclean.leader.election.enable"
TOMBSTONE_MS: Final = "delete.retention.ms"
SIZE_LIMIT: Final = "max.message.bytes"
MAX_LAG: Final = "max.compaction.lag.ms"
MIN_LAG: Final = "min.compaction.lag.ms"
SEGMENT: Final = "segment.ms"
_LIMITS: Final = {"delete": ("retention.ms", "retention.bytes"), "compact": (TOMBSTONE_MS,)}
# Kafka's lowest defaults. DWCP asks for more on some topics, but works with these.
_ENOUGH: Final = {TOMBSTONE_MS: 86_400_000, SIZE_LIMIT: 1_000_000}
# Operators also write the largest integer for -1, and Redpanda stores it as this many milliseconds.
UNLIMITED_MS: Final = 9_223_372_036_854
COSTS: Final[Mapping[str, str]] = {
    POLICY: "Kafka removes records that are still needed",
    "retention.ms": "Kafka deletes records after that time",
    "retention.bytes": "Kafka deletes the oldest records of a larger partition",
    TOMBSTONE_MS: "a consumer that is away for longer misses deletes",
    SIZE_LIMIT: "a larger record cannot be written",
    MAX_LAG: "Kafka may keep erased data for ever; any limit that it allows will do",
    MIN_IN_SYNC: "a broker's loss can lose records",
    UNCLEAN: "an election can lose records",
}


class Risk(NamedTuple):
    """A setting's unsafe value, and the one that the topic needs."""

    name: str
    found: str
    needed: str

    def __str__(self) -> str:
        """Return the setting and what it costs."""
        return f"{self.name} = {self.found} ({COSTS[self.name]})"


def risks_of(spec: TopicSpec, topic: TopicDescription) -> Iterator[Risk]:
    """Yield the unsafe settings of a topic, among those that its cluster tells."""
    found = topic.effective_settings
    wanted_policy = spec.settings[POLICY]
    in_force = policies(found.get(POLICY, wanted_policy))
    if in_force - policies(wanted_policy):
        yield Risk(POLICY, found[POLICY], wanted_policy)
    limits = {SIZE_LIMIT, *(name for policy in in_force for name in _LIMITS.get(policy, ()))}
    for name in sorted(limits & spec.settings.keys() & found.keys()):
        if not is_enough(name, found[name], spec.settings[name]):
            yield Risk(name, found[name], spec.settings[name])
    if MAX_LAG in spec.settings:
        yield from erasure_risks(spec.settings[MAX_LAG], topic)
    if topic.replication_factor == 1:  # there is no follower that could lag
        return
    needed = majority(topic.replication_factor)
    if MIN_IN_SYNC in found and limit_of(found[MIN_IN_SYNC]) < needed:
        yield Risk(MIN_IN_SYNC, found[MIN_IN_SYNC], str(needed))
    if found.get(UNCLEAN) == "true":
        yield Risk(UNCLEAN, "true", "false")


def erasure_risks(wanted_lag_ms: str, topic: TopicDescription) -> Iterator[Risk]:
    """Yield a risk unless Kafka says that it compacts a topic within some time, however long."""
    found = topic.effective_settings
    if limit_of(found.get(MAX_LAG, "-1")) == math.inf:
        needed = max(wanted_lag_ms, found.get(MIN_LAG, "0"), key=limit_of)  # Kafka refuses less
        yield Risk(MAX_LAG, found.get(MAX_LAG, "unknown"), needed)


def is_enough(name: str, found: str, wanted: str) -> bool:
    """Tell whether a limit of time or size keeps what DWCP relies on."""
    return limit_of(found) >= min(limit_of(wanted), _ENOUGH.get(name, math.inf))


def limit_of(value: str) -> float:
    """Return a setting's number; infinite for one that limits nothing."""
    return int(value) if value.isdecimal() and int(value) < UNLIMITED_MS else math.inf


def policies(value: str) -> set[str]:
    """Return the parts of a `cleanup.policy`."""
    return {policy.strip() for policy in value.split(",")} - {""}


def majority(replication_factor: int) -> int:
    """Return the `min.insync.replicas` with which no minority of brokers can lose a record."""
    return replication_factor // 2 + 1


def alter_command(topic: str, changes: Mapping[str, str | None], bootstrap: str = "BROKERS") -> str:
    """Return the shell command that changes a topic's settings; None removes one."""
    added = ",".join(
        f"{name}=[{value}]" if "," in value else f"{name}={value}"
        for name, value in changes.items()
        if value is not None
    )
    deleted = ",".join(name for name, value in changes.items() if value is None)
    words = ["--bootstrap-server", bootstrap, "--alter"]
    words += ["--entity-type", "topics", "--entity-name", topic]
    words += ["--add-config", added] if added else []
    words += ["--delete-config", deleted] if deleted else []
    return f"kafka-configs.sh {shlex.join(words)}"
