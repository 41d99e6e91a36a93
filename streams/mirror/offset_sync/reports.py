"""What status and a failover say about a consumer group, given its rows. Pure."""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from streams.mirror.groups.homes import Home, plain_name, spelled_group
from streams.mirror.offset_sync.movement import QUIET_S
from streams.mirror.rules.patterns import PatternIndex, parse, regex_hint

LEFT_OUT: Final = "left out"  # the state of a group that has nothing to sync
NO_MATCH: Final = "no match"


def move_report(
    rows: Sequence[Mapping[str, Any]], group: str, home: str, region: str
) -> dict[str, Any]:
    """Return what there is to know before a group changes region, as JSON values.

    Args:
        rows: What `GET /mirror/groups` says of it in `region`; several for a pattern.
        group: Name or pattern.
        home: Where it is now.
        region: Where it shall go on.
    """
    partitions = [one for row in rows for one in row["partitions"]]
    name, is_void = plain_name(group), all(map(_is_left_out, rows))
    problems = [
        f"{row['group']}: {text}"
        for row in rows
        for text in _problems(row, region, needs_offsets=is_void or not _is_left_out(row))
    ]
    if not rows:
        problems = [f"{name}: {region} knows no offsets of it; does the group exist in {home}?"]
    warnings = [
        f"{row['group']}: {text}"
        for row in rows
        for text in (*_warnings(row), *_state_warnings(row))
    ]
    repeats = [partition.get("may_repeat") for partition in partitions]
    may_repeat = None if None in repeats or not repeats else sum(repeats)
    lagging = {(one["region"], one["topic"], one["partition"]): one for one in partitions}
    return {
        "group": group,
        "name": name,
        "from": home,
        "to": region,
        "problems": problems,
        "warnings": warnings,
        "exact": not problems and not warnings and may_repeat == 0,
        "may_repeat": may_repeat,
        "skipped": sum(partition["skipped"] for partition in partitions),
        "read_not_copied": sum(map(_read_not_copied, partitions)),
        "not_copied": [
            dict(zip(("region", "topic", "partition"), origin, strict=True))
            | {"from_offset": one["copied_to"], "offsets": one["lag"]}
            for origin, one in sorted(lagging.items())
            if one["lag"] and one["copied_to"] is not None
        ],
        "groups": rows,
    }


def _is_left_out(row: Mapping[str, Any]) -> bool:
    return bool(row.get("left_out")) and not row["partitions"]


def _problems(row: Mapping[str, Any], region: str, *, needs_offsets: bool) -> Iterator[str]:
    """Yield why a group cannot change to `region` without skipping or repeating records."""
    if not row["is_known"]:
        yield (
            f"{row['home']} does not answer: what was committed there last is not known; "
            f"{_knowledge(row, region)}"
        )
    yield from _state_problems(row)
    if row.get("error"):
        yield f"its offsets cannot be carried: {row['error']}"
        return
    yield from _consumers(row)
    if needs_offsets and not row["partitions"]:
        reason = row.get("left_out") or row.get("doubt") or ""
        yield f"no offsets of it have come to {region}: {reason}".removesuffix(": ")
    for partition in row["partitions"]:
        if problem := _problem(partition, region):
            yield f"{_name(partition)}{problem}"


def _consumers(row: Mapping[str, Any]) -> Iterator[str]:
    for region in row["members_in"]:
        if region in row.get("moving_in", ()):
            yield (
                f"its offsets in {region} moved within the last {QUIET_S:g} s: stop the consumer "
                "that commits them without joining the group"
            )
        else:
            yield f"it has members in {region}: stop them first, and let their transactions end"
    for region in () if row["members_in"] else row.get("unwatched_in", ()):
        yield f"its offsets in {region} have not been watched for {QUIET_S:g} s yet: try again"


def _knowledge(row: Mapping[str, Any], region: str) -> str:
    """Say what the offsets of a group with a silent home rest on, and how old that is."""
    if (age_s := row.get("age_s")) is not None:
        return f"its last answer is less than {_rounded_up(age_s)} old"
    if not row.get("is_stored"):
        return "the age of its last answer is unknown"
    if any(partition.get("deferred") for partition in row["partitions"]):
        return (
            f"{region} has checkpoints of unknown age, which are not committed until "
            "`dwcp mirror failover --force`"
        )
    if any(partition["committed"] is not None for partition in row["partitions"]):
        return f"{region} has committed offsets of unknown age"
    return f"nothing is committed in {region}"


def _rounded_up(age_s: float) -> str:
    """Coarse, because a command that waits prints each new text."""
    if age_s < 110:  # noqa: PLR2004 - from there on in minutes
        return f"{10 * (math.floor(age_s / 10) + 1)} s"
    minutes = math.floor(age_s / 60) + 1
    return f"{minutes} min" if minutes <= 120 else f"{math.ceil(minutes / 60)} h"  # noqa: PLR2004


def _state_problems(row: Mapping[str, Any]) -> Iterator[str]:
    """Yield the internal topics of a Kafka Streams application that are not known to be here."""
    for topic in () if _is_left_out(row) else row.get("internal_topics") or ():
        if topic["error"]:
            yield _state_error(topic)
        elif not row["is_known"]:
            yield f"its Kafka Streams topic {topic['topic']} may lack what was written last"
        elif len(topic["arrived"]) != topic["partition_count"]:
            yield f"its Kafka Streams topic {topic['topic']} was not checked in full: try again"


def _state_error(topic: Mapping[str, Any]) -> str:
    return f"its Kafka Streams topic {topic['topic']} {topic['error']}"


def _state_warnings(row: Mapping[str, Any]) -> Iterator[str]:
    topics = row.get("internal_topics", ())
    if topics is None and row["partitions"]:
        yield f"its Kafka Streams topics, if it has any, were not checked: upgrade {row['home']}"
    for topic in topics or ():
        if topic["warning"]:
            yield f"its Kafka Streams topic {topic['topic']}: {topic['warning']}"


def _problem(partition: Mapping[str, Any], region: str) -> str:
    if not partition["target"]:
        return f" is not copied to {region}: see `dwcp mirror status`, or add it"
    if partition.get("error"):
        return f": {partition['error']}"
    if missing := _read_not_copied(partition):
        return f": {missing:,} offsets that it has read are not copied yet"
    committed = partition["committed"]
    is_behind = committed is None or committed < partition["target_offset"]
    if is_behind and not partition.get("deferred"):
        return ": its position has not been carried yet"
    if partition["skipped"]:
        return (
            f": it has read {partition['skipped']:,} offsets more in {region}; these would be "
            f"skipped: reset it there to offset {partition['target_offset']} of "
            f"{partition['target']}"
        )
    return ""


def _warnings(row: Mapping[str, Any]) -> Iterator[str]:
    for partition in row["partitions"]:
        if partition.get("warning"):
            yield f"{_name(partition)}: {partition['warning']}"


def _name(partition: Mapping[str, Any]) -> str:
    return f"{partition['topic']}/{partition['partition']} of {partition['region']}"


def sync_state(row: Mapping[str, Any], region: str) -> dict[str, str]:
    """Return the `state` of a group's offset sync as a region sees it, and the `reason`."""
    if not row["is_known"]:
        reason = f"{row['home']} does not answer; {_knowledge(row, region)}"
        return {"state": "unknown", "reason": reason}
    if row.get("error"):
        return {"state": "failed", "reason": row["error"]}
    if _is_left_out(row):
        return {"state": LEFT_OUT, "reason": row["left_out"]}
    if row.get("doubt") and not row["partitions"]:
        return {"state": "unknown", "reason": row["doubt"]}
    if row["home"] == region:
        return {"state": "home", "reason": ""}
    return _state_of_partitions(row, region)


def _state_of_partitions(row: Mapping[str, Any], region: str) -> dict[str, str]:
    troubled = [partition for partition in row["partitions"] if _problem(partition, region)]
    failed = [partition for partition in troubled if partition.get("error") or partition["skipped"]]
    if troubled:
        worst = (failed or troubled)[0]
        reason = _name(worst) + _problem(worst, region)
        return {"state": "failed" if failed else "behind", "reason": reason}
    lacking = (_state_error(topic) for topic in row.get("internal_topics") or () if topic["error"])
    warning = next(lacking, "") or next(_warnings(row), "")
    if not warning and any(partition.get("deferred") for partition in row["partitions"]):
        return {"state": "synced", "reason": "translated, and committed here only by a failover"}
    return {"state": "behind" if warning else "synced", "reason": warning}


def unmatched_rules(
    homes: Iterable[Home], rows: Sequence[Mapping[str, Any]], silent: Collection[str]
) -> list[dict[str, str]]:
    """Return a row for each rule that covers no known group; `silent` regions did not answer."""
    rules = {home.group: home for home in homes if home.region}
    index, unmatched = PatternIndex(map(parse, rules)), []
    matched = {
        line
        for row in rows
        for line in {row["group"], *map(str, index.matching(row["group"]))}
        if line in rules and (rules[line].region == row["home"] or rules[line].region not in silent)
    }
    for home in rules.values():
        if home.group not in matched:
            state, reason = "unknown", f"{home.region} does not answer"
            if home.region not in silent:
                state = NO_MATCH
                pattern = parse(home.group)
                hint = "" if pattern.regex else regex_hint(pattern.text)
                hidden = "" if spelled_group(home.group) else ", of those that DWCP may describe"
                reason = f"no consumer group in {home.region} matches{hidden}; {hint}"
                reason = reason.removesuffix("; ")
            rule = {"group": home.group, "name": plain_name(home.group), "home": home.region}
            unmatched.append(rule | {"state": state, "reason": reason})
    return unmatched


def _read_not_copied(partition: Mapping[str, Any]) -> int:
    """Return how many offsets a group has read at its home that are not copied yet."""
    copied_to = partition["copied_to"]
    return 0 if copied_to is None else max(0, partition["offset"] - copied_to)


def joined_groups(answers: Iterable[Iterable[dict[str, Any]]], region: str) -> list[dict[str, Any]]:
    """Join what several nodes of a region say of the same groups: each knows some partitions."""
    found: dict[str, dict[str, Any]] = {}
    for row in (row for rows in answers for row in rows):
        before = found.setdefault(row["group"], row | {"partitions": []})
        was_known = before["is_known"]
        before["is_known"] &= row["is_known"]
        for key in ("error", "left_out", "doubt"):
            before[key] = before.get(key) or row.get(key, "")
        for key in ("members_in", "moving_in", "unwatched_in"):
            if key in row:
                before[key] = sorted({*before.get(key, ()), *row[key]})
        if not row["is_known"]:
            ages = [row.get("age_s"), *([] if was_known else [before.get("age_s")])]
            before["age_s"] = None if None in ages else max(age or 0.0 for age in ages)
            before["is_stored"] = before.get("is_stored") or row.get("is_stored", False)
        if "internal_topics" in row:
            before["internal_topics"] = _joined_topics(before, row)
        # Nodes learn of a move one by one, and a group's partitions at its home name no copy.
        if row["home"] == region != before["home"] and row["partitions"]:
            before["error"] = before["error"] or "its home is changing: try again"
        else:
            before["partitions"] += row["partitions"]
    for row in found.values():
        row["partitions"].sort(key=lambda one: (one["region"], one["topic"], one["partition"]))
    return [found[group] for group in sorted(found)]


def _joined_topics(*rows: Mapping[str, Any]) -> list[dict[str, Any]] | None:
    lists = [row.get("internal_topics", ()) for row in rows]
    joined: dict[str, dict[str, Any]] = {}
    for topic in (topic for topics in lists for topic in topics or ()):
        before = joined.setdefault(topic["topic"], {**topic})
        before["arrived"] = sorted({*before["arrived"], *topic["arrived"]})
        for key in ("error", "warning"):
            before[key] = before[key] or topic[key]
        counts = (before["partition_count"], topic["partition_count"])
        before["partition_count"] = max(filter(None, counts), default=None)
    return None if None in lists and not joined else [joined[name] for name in sorted(joined)]


def needs_attention(row: Mapping[str, Any]) -> bool:
    """Tell whether progress of a group that is not synced may be at risk."""
    return row["state"] not in (LEFT_OUT, NO_MATCH)


def joined_not_synced(answers: Iterable[Iterable[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Join the `groups_not_synced` of several nodes; of each group the worst row, worst first."""
    rows = sorted(
        (row for answer in answers for row in answer),
        key=lambda row: (not needs_attention(row), row["state"] != "failed", row["group"]),
    )
    joined: dict[tuple[str, str, str], dict[str, Any]] = {}
    for row in rows:
        joined.setdefault((row["group"], row["from"], row["to"]), row)
    return [*joined.values()]
