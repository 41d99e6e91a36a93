"""The problems of mirrored topics and consumer groups, at the source and at the target. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from dwcp.node.health.lateness import as_first_copy
from streams.federation.departures import Departure
from streams.mirror.model.copy_status import (
    CATCHING_UP,
    DOWN,
    PAUSED,
    STARTING,
    STOPPED,
    UP,
    WAITING,
)
from streams.mirror.model.group_rows import SyncCount
from streams.mirror.model.origin_rules import OriginRule
from streams.mirror.model.problems import Cause
from streams.mirror.model.topic_rows import TopicRow
from streams.monitoring.ages import AgeLimit, FirstCopies, Positions
from streams.monitoring.problems import (
    OWN_KAFKA,
    Dependency,
    Problem,
    ProblemKind,
    Severity,
    kafka_of,
    link_with,
)

RETENTION_NOTICE_S: Final = 6 * 3_600


class TopicHealth:
    """Judges a node's rows. A paused topic may be as old as it likes."""

    def __init__(self) -> None:
        self._limit = AgeLimit[tuple[str, str, str]]()
        self._first_copies = FirstCopies[tuple[str, str, str]]()

    def problems(self, rows: Sequence[TopicRow], now_s: float) -> Iterator[Problem]:
        """Yield what is not copied, too old, at risk or not checked."""
        lagging = (row for row in rows if row["state"] == CATCHING_UP)
        too_old = self._limit.too_old({_key(row): row["lag_s"] or 0.0 for row in lagging}, now_s)
        # What a pause has held back is copied like a first copy.
        running = {_key(row): _positions(row) for row in rows if row["state"] != PAUSED}
        gaining = self._first_copies.gaining(running, now_s)
        for row in rows:
            name = f"{row['from']} {row['topic']}"
            if row["state"] in (STOPPED, DOWN, WAITING):
                cause = f"{name}: {row['reason'] or row['state']}"
                kind = ProblemKind.TOPIC_NOT_MIRRORED
                yield Problem("mirror", kind, Severity.DEGRADED, cause, needs=_needs(row))
            elif (lag_s := too_old.get(_key(row))) is not None:
                cause = f"{name}: {row['to']} is {lag_s:,.0f} s behind"
                cause += f" ({row['reason']})" if row["cause"] else ""
                problem = Problem("mirror", ProblemKind.TOPIC_TOO_OLD, Severity.DEGRADED, cause)
                yield as_first_copy(problem) if _key(row) in gaining else problem
            yield from _risks(name, row)
        yield from _unchecked_topics(rows)


def source_down(source: str, error: str) -> Problem:
    """Say that no broker of a source answers."""
    return Problem(
        "mirror",
        ProblemKind.SOURCE_DOWN,
        Severity.DEGRADED,
        f"the Kafka of {source} cannot be read: {error}",
        breaks=(kafka_of(source),),
        needs=(link_with(source),),
    )


def _unchecked_topics(rows: Iterable[TopicRow]) -> Iterator[Problem]:
    """Count the topics that have not been compared with their source yet."""
    if count := sum(row["state"] == STARTING for row in rows):
        cause = f"mirror topics that are not checked yet: {count:,}"
        yield Problem("mirror", ProblemKind.NOT_CHECKED, Severity.UNKNOWN, cause)


def unsynced_groups(counts: Iterable[SyncCount], remedies: Mapping[str, str]) -> Iterator[Problem]:
    """Count the consumer groups whose offsets here may be out of date; remedies are by home."""
    for count in counts:
        if count["state"] in ("failed", "unknown"):
            groups = f"groups of {count['home']} whose offset sync is in the state {count['state']}"
            cause = f"{groups}: {count['groups']:,}"
            remedy = remedies.get(count["home"], "")
            kind = ProblemKind.GROUPS_NOT_SYNCED
            needs = (OWN_KAFKA, link_with(count["home"]), kafka_of(count["home"]))
            yield Problem("mirror", kind, Severity.UNKNOWN, cause, remedy, needs=needs)


def absent_home_remedy(home: str, departure: Departure, region: str) -> str:
    """Say what a region can do about the groups of one that was taken out."""
    return (
        f"{departure.describe(home)}; to move them here: `dwcp mirror failover --all --from {home} "
        f"--to {region} --force`; to give one up: `dwcp mirror remove-group GROUP`"
    )


def _needs(row: TopicRow) -> tuple[Dependency, ...]:
    """A stopped topic needs a decision, whatever else is repaired."""
    other = row["from"] if row["side"] == "target" else row["to"]
    if row["cause"] == Cause.NO_LINK:
        return link_with(other), OWN_KAFKA, kafka_of(other)
    return () if row["state"] == STOPPED else (OWN_KAFKA, kafka_of(other))


def _risks(name: str, row: TopicRow) -> Iterator[Problem]:
    if row["warnings"]:
        cause = f"{name}: {row['warnings'][0]}"
        yield Problem("mirror", ProblemKind.TOPIC_MAY_DIFFER, Severity.WARNING, cause)
    loss_s = row["retention_loss_s"]
    if loss_s is not None and loss_s < RETENTION_NOTICE_S:
        cause = f"{name}: in {loss_s // 60} min retention may delete records that {row['to']} lacks"
        remedy = f"raise the topic's retention in {row['from']}"
        yield Problem("mirror", ProblemKind.RETENTION_RISK, Severity.WARNING, cause, remedy)


def _positions(row: TopicRow) -> Positions | None:
    if row["state"] not in (CATCHING_UP, UP) or row["lag_records"] is None:
        return None
    copied = sum(partition["offset"] or 0 for partition in row["partitions"].values())
    # A busy topic that is `up` always lacks a few records.
    return Positions(copied if row["state"] == UP else copied + row["lag_records"], copied)


def _key(row: TopicRow) -> tuple[str, str, str]:
    return row["from"], row["to"], row["topic"]


def misplaced_copies(region: str, rules: Mapping[str, OriginRule]) -> Iterator[Problem]:
    """Warn of the copies that a region holds against their origins' present rules, by origin."""
    for origin in sorted({rule.region for rule in rules.values()}):
        first, *others = sorted(copy for copy in rules if rules[copy].region == origin)
        more = f"; likewise {len(others):,} more, such as {others[0]}" if others else ""
        yield Problem(
            "mirror",
            ProblemKind.RESTRICTED_DATA_HELD,
            Severity.WARNING,
            f"{region} still holds the topic {first}, against {rules[first].refusal(region)}{more}",
            f"allow {region} in {origin}, or delete the topic with Kafka's tools after you have "
            "saved any records that were written to it here",
        )
