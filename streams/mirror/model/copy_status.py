"""The mirror's status model, which the CLI, HTTP, health, console and metrics all read. Pure.

A row describes one topic between two regions. Its state is the worst of its partitions', and its
lag is unknown (None) if that of any partition is.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, cast

from streams.forecast.catch_up import worst_outlook
from streams.mirror.model.problems import Problem
from streams.mirror.model.topic_rows import (
    CatchUpForecast,
    MirrorHealth,
    PartitionRow,
    TopicRow,
    TopicTotals,
    TopicTraffic,
    no_forecast,
)

CATCHING_UP_S: Final = 2.0  # the copy of a busy topic is always a moment behind
FRESH_S: Final = 7.0  # an older answer of the other region is no evidence

UP: Final = "up"
"""Both clusters were checked recently, and the copy is at most 2 s behind."""
CATCHING_UP: Final = "catching up"
"""Both clusters were checked recently, and the copy is more than 2 s behind."""
STARTING: Final = "starting"
"""It has not been checked yet."""
PAUSED: Final = "paused"
"""You have paused or promoted it."""
WAITING: Final = "waiting"
"""Something holds it up, and DWCP retries every 1 to 10 s."""
DOWN: Final = "down"
"""The other region does not answer, or no node works on the partition."""
STOPPED: Final = "stopped"
"""Continuing would lose, duplicate or change records, or is not allowed."""

STATES: Final = (STOPPED, DOWN, WAITING, PAUSED, STARTING, CATCHING_UP, UP)  # worst first


@dataclass(slots=True)
class CopyStatus:
    """One mirrored partition at one moment.

    Attributes:
        target: Name of the mirror topic.
        reason: Why it is not `up`, and what to do; `cause` is the same in one word.
        lag_records: Offsets between `offset` and the source's high watermark.
        offset: Source offset up to which everything is copied.
        lag_s: Age of the oldest missing record.
        records: Copied since this node started; `bytes` likewise.
        warnings: Ways in which the mirror topic may differ although copying goes on.
        checked_s: Age of the last comparison with the source.
        resume_offset: Where `resume --at next` would continue.
        topic_id: Present id of the source topic; `target_id` of the mirror topic.
        timed_records: Those of `records` that have a timestamp.
        latency_sum_s: The time from their timestamps to their commits here, summed.
        stored_age_s: Age of the stored position, if that is all there is to go by.
    """

    target: str
    state: str = STARTING
    reason: str = ""
    lag_records: int | None = None
    offset: int | None = None
    lag_s: float | None = None
    records: int = 0
    bytes: int = 0
    cause: str = ""
    warnings: Sequence[Problem] = ()
    checked_s: float | None = None
    resume_offset: int | None = None
    topic_id: str = ""
    target_id: str = ""
    timed_records: int = 0
    latency_sum_s: float = 0.0
    stored_age_s: float | None = None

    def set_state(self, state: str, problem: Problem | None) -> None:
        """Set the state together with its cause and reason."""
        self.state = state
        self.cause = "" if problem is None else str(problem.cause)
        self.reason = "" if problem is None else str(problem)

    def to_json(self) -> PartitionRow:
        """Return the partition's entry in a row."""
        warnings = [str(warning) for warning in self.warnings]
        row: PartitionRow = {
            "state": self.state,
            "cause": self.cause,
            "reason": self.reason or next(iter(warnings), ""),
            "warnings": warnings,
            "offset": self.offset,
            "lag_records": self.lag_records,
            "lag_s": _rounded(self.lag_s),
            "checked_s": _rounded(self.checked_s),
            "resume_offset": self.resume_offset,
        }
        if self.stored_age_s is not None:
            row["stored_age_s"] = round(self.stored_age_s, 3)
        return row


class LastKnown(NamedTuple):
    """When a source last told where a partition ends, and how many of those records are lacking."""

    age_s: float
    missing: int


class SilentSource(NamedTuple):
    """A source none of whose brokers answers; `age_s` is None if this node has never heard one."""

    error: str
    age_s: float | None


class _PartitionSummary(MirrorHealth):
    stored_age_s: float | None
    partitions: dict[str, PartitionRow]


def total(counts: Iterable[int | None]) -> int | None:
    """Return a sum, which is unknown if any part is."""
    parts = [*counts]
    return None if None in parts else sum(filter(None, parts))


def longest(durations_s: Iterable[float | None]) -> float | None:
    """Return a maximum, which is unknown if any part is, or if there is none."""
    parts = [*durations_s]
    return None if None in parts else max((part or 0.0 for part in parts), default=None)


def state_rank(state: str) -> int:
    """Sort the worst first; a state that only a later release knows counts as the worst."""
    return STATES.index(state) if state in STATES else 0


def copying_state(lag_s: float) -> str:
    """Return the state of a partition that nothing holds up."""
    return CATCHING_UP if lag_s > CATCHING_UP_S else UP


def topic_row(
    source: str,
    target_region: str,
    topic: str,
    copies: Mapping[int, CopyStatus],
    side: str = "target",
) -> TopicRow:
    """Return the row of a topic; `side` says which of the two regions reports it."""
    traffic: TopicTraffic = {
        "from": source,
        "to": target_region,
        "topic": topic,
        "target": next(iter(copies.values())).target,
        "side": side,
        "records": sum(copy.records for copy in copies.values()),
        "bytes": sum(copy.bytes for copy in copies.values()),
        "timed_records": sum(copy.timed_records for copy in copies.values()),
        "latency_sum_s": sum(copy.latency_sum_s for copy in copies.values()),
    }
    partitions = {str(number): copy.to_json() for number, copy in copies.items()}
    return {**traffic, **no_forecast(), **_summary(partitions)}


def joined_rows(
    answers: Iterable[Iterable[TopicRow]], expected: Iterable[TopicRow] = ()
) -> list[TopicRow]:
    """Join the rows of a region's nodes.

    Args:
        answers: Each node's rows. If two report a partition, the more recent evidence counts.
        expected: What to show for partitions that no node reports.
    """
    rows: dict[tuple[str, str, str], TopicRow] = {}
    for row in (row for answer in answers for row in answer):
        known = rows.get(row_key(row))
        rows[row_key(row)] = row if known is None else _joined(known, row)
    for row in expected:
        known = rows.get(row_key(row), row)
        if known is row or row["partitions"].keys() - known["partitions"].keys():
            known = {**known, **_worst_forecast(known, row)}
        rows[row_key(row)] = {**known, **_summary(row["partitions"] | known["partitions"])}
    return [rows[key] for key in sorted(rows)]


def row_key(row: TopicTotals) -> tuple[str, str, str]:
    """Return what identifies a row."""
    return row["from"], row["to"], row["topic"]


def _joined(first: TopicRow, second: TopicRow) -> TopicRow:
    partitions = dict(first["partitions"])
    for number, entry in second["partitions"].items():
        partitions[number] = min(partitions.get(number, entry), entry, key=_evidence_age)
    if not partitions:
        return min(first, second, key=_severity)
    return {
        **second,
        **first,
        "records": first["records"] + second["records"],
        "bytes": first["bytes"] + second["bytes"],
        "timed_records": first["timed_records"] + second["timed_records"],
        "latency_sum_s": first["latency_sum_s"] + second["latency_sum_s"],
        **_worst_forecast(first, second),
        **_summary(partitions),
    }


def _worst_forecast(*rows: CatchUpForecast) -> CatchUpForecast:
    return cast("CatchUpForecast", worst_outlook(*rows))


def _summary(partitions: Mapping[str, PartitionRow]) -> _PartitionSummary:
    ordered = {number: partitions[number] for number in sorted(partitions, key=int)}
    entries = ordered.values()
    # Advice to resume at `earliest` would also move the partitions that have an exact offset.
    worst = min(entries, key=lambda entry: (_severity(entry), entry["resume_offset"] is None))
    lag_records = total(entry["lag_records"] for entry in entries)
    warnings = [*dict.fromkeys(text for entry in entries for text in entry["warnings"])]
    stored_ages = [entry["stored_age_s"] for entry in entries if "stored_age_s" in entry]
    return {
        "state": worst["state"],
        "cause": worst["cause"],
        "reason": worst["reason"] or next(iter(warnings), ""),
        "warnings": warnings,
        "lag_records": lag_records,
        "lag_s": None if lag_records is None else longest(entry["lag_s"] for entry in entries),
        "stored_age_s": min(stored_ages, default=None),  # an idle partition's position stays old
        "partitions": ordered,
    }


def _severity(entry: MirrorHealth) -> tuple[int, bool]:
    return state_rank(entry["state"]), not entry["cause"]


def _evidence_age(entry: PartitionRow) -> float:
    return math.inf if entry["checked_s"] is None else entry["checked_s"]


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 3)
