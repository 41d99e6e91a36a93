"""Joins what regions say of logs, state and keys with the mirror topics that carry them. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from streams.mirror.model.readiness_rows import (
    Finding,
    KeyCount,
    KeyReadiness,
    LogReadiness,
    RegionView,
    StateReadiness,
    TopicReadiness,
    Verdict,
    finding,
    worst,
)
from streams.mirror.status.topic_readiness import topic_rank
from streams.topics import LOG, LOG_SNAPSHOTS, SERVICE_LOGS

_REGIONAL: Final = "regional"
_KEY_TOPICS: Final = (LOG, LOG_SNAPSHOTS)


class _Way(NamedTuple):
    source: str
    target: str | None
    topic: str


def judge_logs(views: Sequence[RegionView], topics: Sequence[TopicReadiness]) -> list[LogReadiness]:
    """Return a row for each log and target, the worst first."""
    checks = _promotion_checks(views)
    mirrored = {_topic_way(row): row for row in topics if row["topic"].startswith(SERVICE_LOGS)}
    with_failover = {way.topic for way in checks if way.target is not None}
    heard = {view["region"] for view in views}
    rows = []
    for way, topic in mirrored.items():
        if check := checks.get(way) or checks.get(way._replace(target=None)):
            rows.append(_with_mirror(check, topic))
        elif way.topic not in with_failover:  # else it is the topic of a former origin
            reason = "no node that was asked can tell whether it could be promoted"
            rows.append(_with_mirror(_log_row(way, Verdict.UNKNOWN, reason), topic))
    with_targets = {way._replace(target=None) for way in (*mirrored, *checks) if way.target}
    for way, check in checks.items():
        if way.target is not None and way not in mirrored:
            rows.append(_without_mirror(check, is_certain=way.target in heard))
        elif way.target is None and way not in with_targets and way.source in heard:
            rows.append(_log_row(way, Verdict.NOT_MIRRORED, "no region is known to mirror it"))
    return sorted(rows, key=lambda row: (_rank(row), row["log"]))


def with_log_verdicts(
    topics: Iterable[TopicReadiness], logs: Iterable[LogReadiness]
) -> list[TopicReadiness]:
    """Return the topics, the worst first, with none judged better than the log in it."""
    by_way = {_log_way(log): log for log in logs}
    rows: list[TopicReadiness] = []
    for topic in topics:
        log = by_way.get(_topic_way(topic))
        if log is None or log["verdict"] == topic["verdict"]:
            rows.append(topic)
        else:
            rows.append({**topic, "verdict": log["verdict"], "reason": log["reason"]})
    return sorted(rows, key=topic_rank)


def judge_state(views: Sequence[RegionView]) -> list[StateReadiness]:
    """Return a row for each pair of regions, the worst first. The receiver knows best."""
    rows: dict[tuple[str, str | None], StateReadiness] = {}
    for view in views:
        region = view["region"]
        for row in view["services"]["state"]:
            if row["to"] == region or (row["from"], row["to"]) not in rows:
                rows[row["from"], row["to"]] = row
    return sorted(rows.values(), key=_rank)


def judge_keys(
    views: Sequence[RegionView], topics: Sequence[TopicReadiness], state: Sequence[StateReadiness]
) -> list[KeyReadiness]:
    """Return the rows of each region that has keys or may have some, the worst first."""
    mirrors: dict[str, dict[str, list[TopicReadiness]]] = defaultdict(dict)
    for topic in topics:
        if topic["topic"] in _KEY_TOPICS:
            mirrors[topic["from"]].setdefault(topic["to"], []).append(topic)
    reported = {view["region"]: view["services"] for view in views}
    regions = {view["region"] for view in views} | mirrors.keys()
    regions.update(row["from"] for services in reported.values() for row in services["state"])
    rows: list[KeyReadiness] = []
    for region in regions:
        counts = [KeyCount(scope=_REGIONAL, keys=None)]
        if region in reported and (reported[region]["keys"] or not mirrors[region]):
            counts = reported[region]["keys"]
        withheld = {one["to"]: one["withheld"] for one in state if one["from"] == region}
        for count in counts:
            for row in _key_findings(region, count, mirrors[region]):
                is_regional = count["scope"] == _REGIONAL
                rows.append({**(_with_residency(row, withheld) if is_regional else row), **count})
    return sorted(rows, key=_rank)


def _promotion_checks(views: Sequence[RegionView]) -> dict[_Way, LogReadiness]:
    """The target's own check counts first: it knows which regions it can reach."""
    checks: dict[_Way, LogReadiness] = {}
    for view in views:
        for check in view["services"]["logs"]:
            if check["to"] == view["region"] or _log_way(check) not in checks:
                checks[_log_way(check)] = check
    return checks


def _with_mirror(check: LogReadiness, topic: TopicReadiness) -> LogReadiness:
    verdict = worst([check["verdict"], topic["verdict"]])
    reason = check["reason"] if verdict == check["verdict"] else _mirror_reason(topic)
    return {**check, "to": topic["to"], "verdict": verdict, "reason": reason}


def _without_mirror(check: LogReadiness, *, is_certain: bool) -> LogReadiness:
    if check["verdict"] != Verdict.READY:
        return check
    verdict = Verdict.AT_RISK if is_certain else Verdict.UNKNOWN
    reason = f"no mirror of it is reported: see `dwcp status` in {check['from']}"
    return {**check, "verdict": verdict, "reason": reason}


def _key_findings(
    region: str, count: KeyCount, mirrors: Mapping[str, Sequence[TopicReadiness]]
) -> Iterator[Finding]:
    is_regional = count["scope"] == _REGIONAL
    if is_regional and mirrors:
        yield from (_mirrored_keys(region, target, topics) for target, topics in mirrors.items())
    elif count["keys"] is None:
        yield finding(region, None, Verdict.UNKNOWN, f"no node of {region} has reported them")
    elif count["keys"]:
        remedy = f"mirror {LOG} and {LOG_SNAPSHOTS}" if is_regional else "use another scope"
        yield finding(region, None, Verdict.AT_RISK, f"they would be lost; to keep them, {remedy}")


def _with_residency(row: Finding, withheld: Mapping[str | None, Sequence[str]]) -> Finding:
    """Explain regional keys that are at risk; `withheld` has the kept key-spaces by target."""
    targets = [row["to"]] if row["to"] else [*filter(None, withheld)]
    barred = {target: withheld[target] for target in targets if withheld.get(target)}
    if not barred or row["verdict"] != Verdict.AT_RISK:
        return row
    rules = "; ".join(f"{', '.join(names)} must not be in {to}" for to, names in barred.items())
    reason = f"a residency rule on any key-space stops the copy of all keys: {rules}"
    has_other_target = len(barred) < len(targets)
    return {**row, "reason": f"{row['reason']}, but {reason}" if has_other_target else reason}


def _mirrored_keys(source: str, target: str, topics: Sequence[TopicReadiness]) -> Finding:
    if missing := set(_KEY_TOPICS) - {topic["topic"] for topic in topics}:
        return finding(source, target, Verdict.AT_RISK, f"mirror {min(missing)} too")
    topic = min(topics, key=topic_rank)
    reason = "" if topic["verdict"] == Verdict.READY else _mirror_reason(topic)
    return finding(source, target, topic["verdict"], reason)


def _mirror_reason(topic: TopicReadiness) -> str:
    return f"{topic['topic']} is {topic['state']}: {topic['reason']}".removesuffix(": ")


def _log_row(way: _Way, verdict: Verdict, reason: str) -> LogReadiness:
    name = way.topic.removeprefix(SERVICE_LOGS)
    return {**finding(way.source, way.target, verdict, reason), "log": name, "refusal": ""}


def _log_way(log: LogReadiness) -> _Way:
    return _Way(log["from"], log["to"], SERVICE_LOGS + log["log"])


def _topic_way(topic: TopicReadiness) -> _Way:
    return _Way(topic["from"], topic["to"], topic["topic"])


def _rank(row: Finding) -> tuple[int, str, str]:
    return list(Verdict).index(row["verdict"]), row["from"], row["to"] or ""
