"""What an operator's commands change, so that none claims an effect it does not have. Pure."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import NamedTuple

from schemas.errors import InvalidChangeError
from streams.mirror import status
from streams.mirror.problems import BAD_RECORD, POSITION_LOST, STORED_WARNINGS
from streams.mirror.rules import Rule, match_rules, regex_hint, rule_for
from streams.mirror.status import Row


class Plan(NamedTuple):
    """The rules to store, none if nothing would change, and what to tell the operator.

    Attributes:
        resumed: The stopped partitions that go on, as `topic/partition`.
    """

    rules: Sequence[Rule]
    warnings: Sequence[str] = ()
    resumed: Sequence[str] = ()


class _Stop(NamedTuple):
    topic: str
    partition: str
    cause: str
    reason: str
    has_next: bool

    def is_passed_by(self, at: str) -> bool:
        return self.has_next if at == "next" else bool(at) or self.cause in BAD_RECORD


def plan_add(rule: Rule, rules: Sequence[Rule] = ()) -> Plan:
    """Add a rule. `payments.*` is a plausible wildcard, but `.*` and `orders-.*` are not."""
    is_regex = re.search(r"(^|[-_.])\.\*", rule.topic)
    warnings = [regex_hint(rule.topic)] if is_regex else []
    existing = next((other for other in rules if other.topic == rule.topic), None)
    if existing is not None and replace(existing, resume_at="", resumed_ms=0) == rule:
        warnings.append(f"nothing changed: {rule.topic} already has this rule")
    elif existing is not None and existing.paused and not rule.paused:
        warnings.append(f"{rule.topic} was paused, and is now resumed")
    return Plan([rule], warnings)  # stored in any case: an equal rule may come from a file only


def removal_warnings(rule: Rule, rules: Sequence[Rule]) -> list[str]:
    """Name what other rules of the source region go on copying after this one is removed."""
    others = [other for other in rules if other.topic != rule.topic]
    warnings = [
        f"{other.topic} has a rule of its own, which stays" for other in _narrower(rule, others)
    ]
    if wider := rule_for(others, rule.topic):
        warnings.append(f"{rule.topic} is still covered by {wider.topic}: pause it instead")
    return warnings


def plan_pause(rule: Rule, rules: Sequence[Rule]) -> Plan:
    """Pause the rule of a topic or pattern; `rules` are all those of its source region."""
    warnings = [
        f"{other.topic} has a rule of its own and goes on"
        for other in _narrower(rule, rules)
        if not other.paused
    ]
    if rule.paused:
        return Plan([], [f"{rule.topic} is already paused", *warnings])
    return Plan([replace(rule, paused=True)], warnings)


def plan_resume(
    rule: Rule, rules: Sequence[Rule], rows: Sequence[Row], at: str, now_ms: int
) -> Plan:
    """End a pause, pass stops or, if there is neither, clear warnings.

    Args:
        rule: Of the topic or pattern that the operator named.
        rules: All those of its source region.
        rows: The status of that region's topics.
        at: The operator's choice for stopped partitions; empty: try again.
        now_ms: Unix time.

    Raises:
        InvalidChangeError: The choice applies to no partition, or one is needed.
    """
    rows = [row for row in rows if fnmatchcase(row["topic"], rule.topic)]
    rule_of = match_rules([*rules, rule], [row["topic"] for row in rows])
    rows = [
        row
        for row in rows
        if (own := rule_of.get(row["topic"])) and (own == rule or not own.paused)
    ]
    warnings = [
        f"{other.topic} has a rule of its own and stays paused"
        for other in _narrower(rule, rules)
        if other.paused
    ]
    stops = [*_stops(rows)]
    passed = [stop for stop in stops if stop.is_passed_by(at)]
    remaining = [stop for stop in stops if not stop.is_passed_by(at)]
    topics = {stop.topic for stop in passed}
    if not passed and not rule.paused:
        _refuse_futile(rule, rows, remaining, at)
        cleared = [
            (row["topic"], text)
            for row in rows
            for text in row.get("warnings", ())
            if text.startswith(STORED_WARNINGS)
        ]
        topics = {topic for topic, _ in cleared}
        warnings += [f"cleared {text}" for _, text in cleared] or [
            f"{rule.topic} is neither paused nor stopped"
        ]
    elif at and not passed:
        warnings.append(f"--at {at} had no effect: it applies to no stopped partition")
    retried = [stop for stop in passed if stop.cause in BAD_RECORD and at in ("", "earliest")]
    warnings += [
        f"{stop.topic}/{stop.partition} stops again unless the cause of {stop.cause} is gone"
        for stop in (*retried, *remaining)
    ]
    changed = {rule_of[topic] for topic in topics} | ({rule} if rule.paused else set())
    if passed and not at:
        at = "again"  # with an empty choice, nodes clear the warnings of topics without a stop
    return Plan(
        [
            replace(old, paused=False, resume_at=at, resumed_ms=max(now_ms, old.resumed_ms + 1))
            for old in sorted(changed, key=lambda old: old.topic)
        ],
        warnings,
        [f"{stop.topic}/{stop.partition}" for stop in passed],
    )


def _refuse_futile(rule: Rule, rows: Sequence[Row], stops: Sequence[_Stop], at: str) -> None:
    if stops:
        text = f"{stops[0].topic} is stopped: {stops[0].reason}"
        raise InvalidChangeError("at", at or None, f"choose earliest or latest (--at): {text}")
    for row in rows:
        if row["state"] == status.STOPPED:
            raise InvalidChangeError(
                "topic",
                row["topic"],
                f"it goes on by itself once this is resolved: {row['reason']}",
            )
    if at:
        raise InvalidChangeError(
            "at", at, f"no partition of {rule.topic} is stopped: see `dwcp mirror status`"
        )


def _stops(rows: Sequence[Row]) -> Iterator[_Stop]:
    for row in rows:
        for number, entry in row["partitions"].items():
            cause = entry.get("cause") or entry["reason"].partition(":")[0]  # release 0.1.0
            if cause in POSITION_LOST or cause in BAD_RECORD:
                has_next = cause in BAD_RECORD or entry.get("resume_offset") is not None
                yield _Stop(row["topic"], number, cause, entry["reason"], has_next)


def _narrower(rule: Rule, rules: Sequence[Rule]) -> list[Rule]:
    return [
        other
        for other in rules
        if other.topic != rule.topic and fnmatchcase(other.topic, rule.topic)
    ]
