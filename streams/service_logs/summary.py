"""How a log is shown to services and operators. Pure."""

from collections.abc import Iterable, Iterator
from typing import NotRequired

from typing_extensions import TypedDict

from connectors.kafka.admin.topic_risks import alter_command
from connectors.log import KEPT_AS_SHIPPED, TopicInfo
from streams.service_logs.history import History, Stretch


class LogSnapshot(TypedDict):
    """The newest snapshot."""

    index: int
    term: int
    bytes: int
    sha256: str


class LogEpoch(TypedDict):
    """A takeover."""

    epoch: int
    origin: str


class StrandedTail(TypedDict):
    """Entries that this region accepted as origin, and that the present history lacks."""

    epoch: int
    first_index: int
    last_index: int


class CoveredLog(TypedDict):
    """What an empty snapshot covers and can still be read: a snapshot, and entries after it."""

    snapshot: LogSnapshot | None
    first_index: int
    has_gap: bool
    """Whether only an empty snapshot leads to the log's end"""


class UnknownRecord(TypedDict):
    """A record whose schema the node lacks."""

    topic: str
    offset: int
    schema: str


class LogSummary(TypedDict):
    """A log in this region. Equal logs have equal checksums."""

    log: str
    origin: str
    topic: str
    first_index: int
    last_index: int
    last_term: int | None
    checksum: str
    ignored_records: int
    leader_term: int
    failover: bool
    epoch: int
    snapshot: LogSnapshot | None
    superseded_by: LogEpoch | None
    """A later takeover, whose history this is not"""
    stranded: StrandedTail | None
    stranded_tails: list[StrandedTail]
    """All that are kept, the newest first"""
    covered: CoveredLog | None
    incomplete: UnknownRecord | None
    """The log is shown only up to this record"""


class RegionLag(TypedDict):
    """How far a target is behind, in indexes; null if that is unknown."""

    last_index: int | None
    lag_entries: int | None
    reason: str


class LogStatus(TypedDict):
    """A row of a node's status. The numbers are null until the node has read the log."""

    log: str
    origin: str
    topic: str
    failover: bool
    epoch: int | None
    last_index: int | None
    snapshot: LogSnapshot | None
    superseded_by: LogEpoch | None
    stranded: StrandedTail | None
    ignored_records: int | None
    troubles: list[str]
    regions: dict[str, RegionLag]
    silent_targets: NotRequired[dict[str, str]]
    """Those of `troubles` that say that a target does not answer, by target"""


def snapshot_of(history: History | Stretch) -> LogSnapshot | None:
    """Describe a history's snapshot, if it has one."""
    if (snapshot := history.snapshot) is None:
        return None
    return LogSnapshot(
        index=snapshot.index, term=snapshot.term, bytes=snapshot.size_bytes, sha256=snapshot.sha256
    )


def covered_of(history: History) -> CoveredLog | None:
    """Describe what a history keeps because its snapshot may be a slip."""
    if not history.covered:
        return None
    oldest = history.covered[0]
    return CoveredLog(
        snapshot=snapshot_of(oldest),
        first_index=oldest.index.first_index,
        has_gap=oldest is not history.basis,
    )


def unknown_record(history: History, topic: str) -> UnknownRecord | None:
    """Describe the record that has halted a history, if one has."""
    if (halt := history.halt) is None:
        return None
    return UnknownRecord(topic=topic, offset=halt.offset, schema=halt.schema)


def stranded_tails(own_histories: Iterable[History], present: History) -> Iterator[StrandedTail]:
    """Yield the tail of each history that has entries which the present one lacks."""
    for history in own_histories:
        is_earlier = (history.epoch or history.halt) and history.epoch < present.epoch
        if is_earlier and (tail := history.stranded(present)):
            epoch = history.epoch.number
            yield StrandedTail(epoch=epoch, first_index=tail[0], last_index=tail[-1])


def topic_troubles(topic: TopicInfo) -> Iterator[str]:
    """Say what about a topic would break its log."""
    settings = {**KEPT_AS_SHIPPED, **topic.settings}
    needed = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
    for name, value in needed.items():
        if settings[name] != value:
            yield (
                f"{topic.name} has {name} = {settings[name]}, so Kafka will delete entries: "
                f"set it to {value} with {alter_command(topic.name, {name: value})}"
            )
    if topic.partition_count > 1:
        yield f"{topic.name} has {topic.partition_count} partitions, and only partition 0 is read"
