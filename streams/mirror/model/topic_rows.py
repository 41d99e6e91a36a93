"""The status of topics and partitions, as nodes, commands and HTTP clients exchange it. Pure.

Class names and docstrings are published in the OpenAPI description. States and causes are plain
strings, because a later release may add some.
"""

from typing import NotRequired

from typing_extensions import TypedDict

from streams.mirror.model.problems import Problem

Direction = TypedDict("Direction", {"from": str, "to": str})


class MirrorHealth(TypedDict):
    """What is reported of both a topic and a partition. Null means unknown."""

    state: str
    """Worst first: `stopped`, `down`, `waiting`, `paused`, `starting`, `catching up` or `up`."""
    cause: str
    """Why it is not `up`, in one word."""
    reason: str
    """The same for people, or else the first warning."""
    warnings: list[str]
    """How the mirror topic may differ although copying goes on, each as `Cause: text`."""
    lag_records: int | None
    lag_s: float | None
    """Age of the oldest record that is not mirrored."""


class PartitionRow(MirrorHealth):
    """One mirrored partition."""

    offset: int | None
    """The source offset up to which everything is mirrored."""
    checked_s: float | None
    """Age of the last comparison with the source."""
    resume_offset: int | None
    """Where a resume at `next` would continue."""
    stored_age_s: NotRequired[float]
    """Age of the stored position, if nothing else is known."""


class CatchUpForecast(TypedDict):
    """When a topic will have caught up, and whether retention is faster."""

    catch_up: str
    """If `catch_up_s` is null: `falling behind`, `stalled` or `unknown`."""
    catch_up_s: float | None
    """The lag, divided by the forecast copy rate less the produce rate. It does not foresee that
    the topic speeds up when another one finishes."""
    retention_checked: bool
    """False at the target, in the first 20 s of a lag, and with `dwcp mirror run` alone."""
    retention_loss_s: int | None
    """Time until retention deletes records that are not mirrored, by the last two minutes' trend in
    up to eight partitions per node."""


class TopicTraffic(Direction):
    """What is copied where, and how much of it so far."""

    topic: str
    target: str
    """Name of the mirror topic."""
    side: str
    """Which region reports it: `source` or `target`."""
    records: int
    """Copied since the nodes started; `bytes` likewise."""
    bytes: int
    timed_records: int
    latency_sum_s: float
    """From timestamp to commit in the mirror topic, summed over `timed_records`."""
    transactions: NotRequired[bool]
    """Whether it is copied exactly once. Only the target knows."""


class TopicTotals(TopicTraffic, MirrorHealth, CatchUpForecast):
    """A topic has the worst state of its partitions. Its lag is unknown if any partition's is."""

    stored_age_s: float | None


class TopicRow(TopicTotals):
    """One topic between two regions. A rule that matches no topic has no partitions."""

    partitions: dict[str, PartitionRow]


class BriefTopic(TopicTotals):
    """One topic between two regions, without its partitions."""

    partition_count: int
    known_lag_records: int
    """The lag of those partitions whose lag is known."""
    checked_s: float | None


class LeftOutTopic(Direction):
    """A topic that a pattern selects, but that is not mirrored because of its name."""

    topic: str
    reason: str
    is_copy: bool
    """It is known to be a mirror topic itself, so nothing is at risk."""


def warnings_of(row: MirrorHealth) -> list[Problem]:
    """Return the warnings of a topic or partition with their causes."""
    return [Problem.parse(text) for text in row["warnings"]]


def no_forecast() -> CatchUpForecast:
    """Return the forecast for a topic that has not been watched."""
    return {
        "catch_up": "unknown",
        "catch_up_s": None,
        "retention_checked": False,
        "retention_loss_s": None,
    }
