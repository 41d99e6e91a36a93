"""The mirror's status model, which the CLI, HTTP, health, console and metrics all read. Pure.

A row describes one topic between two regions. Its state is the worst of its partitions', and its
lag is unknown (None) if that of any partition is.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from streams.forecast.catch_up import worst_outlook
from streams.mirror.model.problems import Problem

CATCHING_UP_S: Final = 2.0  # the copy of a busy topic is always a moment behind
FRESH_S: Final = 7.0  # an older answer of the other region is no evidence

UP: Final = "up"
CATCHING_UP: Final = "catching up"
STARTING: Final = "starting"
PAUSED: Final = "paused"
WAITING: Final = "waiting"  # for something that is retried: a topic, a broker, a transaction
DOWN: Final = "down"
STOPPED: Final = "stopped"
STATES: Final = (STOPPED, DOWN, WAITING, PAUSED, STARTING, CATCHING_UP, UP)  # worst first

Row = dict[str, Any]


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
    warnings: Sequence[str] = ()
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
        self.cause, self.reason = (
            ("", "") if problem is None else (str(problem.cause), str(problem))
        )

    def to_json(self) -> Row:
        """Return the partition's entry in a row."""
        return {
            "state": self.state,
            "cause": self.cause,
            "reason": self.reason or next(iter(self.warnings), ""),
            "warnings": [*self.warnings],
            "offset": self.offset,
            "lag_records": self.lag_records,
            "lag_s": _rounded(self.lag_s),
            "checked_s": _rounded(self.checked_s),
            "resume_offset": self.resume_offset,
        } | ({} if self.stored_age_s is None else {"stored_age_s": _rounded(self.stored_age_s)})


def total(counts: Iterable[int | None]) -> int | None:
    """Return a sum, which is unknown if any part is."""
    parts = [*counts]
    return None if None in parts else sum(filter(None, parts))


def copying_state(lag_s: float) -> str:
    """Return the state of a partition that nothing holds up."""
    return CATCHING_UP if lag_s > CATCHING_UP_S else UP


def topic_row(
    source: str,
    target_region: str,
    topic: str,
    copies: Mapping[int, CopyStatus],
    side: str = "target",
) -> Row:
    """Return the row of a topic; `side` says which of the two regions reports it."""
    return {
        "from": source,
        "to": target_region,
        "topic": topic,
        "target": next(iter(copies.values())).target,
        "side": side,
        "records": sum(copy.records for copy in copies.values()),
        "bytes": sum(copy.bytes for copy in copies.values()),
        "timed_records": sum(copy.timed_records for copy in copies.values()),
        "latency_sum_s": sum(copy.latency_sum_s for copy in copies.values()),
        **_summary({str(number): copy.to_json() for number, copy in copies.items()}),
    }


def joined_rows(answers: Iterable[Iterable[Row]], expected: Iterable[Row] = ()) -> list[Row]:
    """Join the rows of a region's nodes.

    Args:
        answers: Each node's rows. If two report a partition, the more recent evidence counts.
        expected: What to show for partitions that no node reports.
    """
    rows: dict[tuple[str, str, str], Row] = {}
    for row in (row for answer in answers for row in answer):
        known = rows.get(row_key(row))
        rows[row_key(row)] = row if known is None else _joined(known, row)
    for row in expected:
        known = rows.get(row_key(row), row)
        if known is row or row["partitions"].keys() - known["partitions"].keys():
            known = known | worst_outlook(known, row)
        rows[row_key(row)] = known | _summary(row["partitions"] | known["partitions"])
    return [rows[key] for key in sorted(rows)]


def row_key(row: Row) -> tuple[str, str, str]:
    """Return what identifies a row."""
    return row["from"], row["to"], row["topic"]


def legacy_row(row: Row) -> Row:
    """Return a row that a node of release 0.1.0 can join: it fails on new states and on None."""
    state = WAITING if row["state"] == STARTING else row["state"]
    return row | {"state": state, "lag_s": row["lag_s"] or 0.0}


def _joined(first: Row, second: Row) -> Row:
    partitions = dict(first["partitions"])
    for number, entry in second["partitions"].items():
        partitions[number] = min(partitions.get(number, entry), entry, key=_evidence_age)
    if not partitions:
        return min(first, second, key=_severity)
    counters = ("records", "bytes", "timed_records", "latency_sum_s")
    sums = {name: first.get(name, 0) + second.get(name, 0) for name in counters}
    return second | first | sums | worst_outlook(first, second) | _summary(partitions)


def _summary(partitions: Mapping[str, Row]) -> Row:
    """Sum up partitions; entries from nodes of release 0.1.0 lack the newer keys."""
    ordered = {number: partitions[number] for number in sorted(partitions, key=int)}
    entries = ordered.values()
    worst = min(entries, key=_severity)
    lags = [entry["lag_records"] for entry in entries]
    ages = [entry["lag_s"] for entry in entries]
    warnings = [*dict.fromkeys(text for entry in entries for text in entry.get("warnings", ()))]
    stored_ages = [entry["stored_age_s"] for entry in entries if "stored_age_s" in entry]
    return {
        "state": worst["state"],
        "cause": worst.get("cause", ""),
        "reason": worst["reason"] or next(iter(warnings), ""),
        "warnings": warnings,
        "lag_records": None if None in lags else sum(lags),
        "lag_s": None if None in lags or None in ages else max(ages),
        "stored_age_s": min(stored_ages, default=None),  # an idle partition's position stays old
        "partitions": ordered,
    }


def _severity(entry: Row) -> tuple[int, bool, bool]:
    """Sort the worst first; a state that only a later release knows counts as the worst."""
    rank = STATES.index(entry["state"]) if entry["state"] in STATES else 0
    # Advice to resume at `earliest` would also move the partitions that have an exact offset.
    return rank, not entry.get("cause"), entry.get("resume_offset") is None


def _evidence_age(entry: Row) -> float:
    checked_s: float | None = entry.get("checked_s")
    return math.inf if checked_s is None else checked_s


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 3)
