"""What would be lost if a region went now. The console and the CLI show this one model. Pure.

Each region condenses its status rows and consumer groups to a view. `readiness` joins whichever
views could be fetched. What no view reports is unknown (None), never 0.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from operator import itemgetter
from typing import Any, Final

from streams.mirror.groups.verdict import Move, group_verdict
from streams.mirror.model.copy_status import DOWN, STATES, UP, Row
from streams.mirror.model.problems import Cause
from streams.mirror.offset_sync.reports import LEFT_OUT

Json = dict[str, Any]

_HARMLESS: Final = (Cause.TIERED_SOURCE, Cause.SETTING_REFUSED)  # warnings that lose no record
_LAG: Final = ("lag_records", "lag_s", "known_lag_records")
_UNMEASURED: Final[Json] = {
    **dict.fromkeys(("lag_records", "lag_s", "stored_age_s")),
    "known_lag_records": 0,
}


class Verdict(StrEnum):
    """Whether a failover would go well; the worst first."""

    AT_RISK = "at risk"
    UNKNOWN = "unknown"
    READY = "ready"
    NOT_MIRRORED = "not mirrored"


_VERDICTS: Final = {Move.INEXACT: Verdict.AT_RISK, Move.UNKNOWN: Verdict.UNKNOWN}


def region_view(
    region: str,
    rows: Iterable[Row],
    groups: Iterable[Row],
    unmatched: Iterable[Row],
    doubt: str,
    *,
    left_out: Iterable[Row] = (),
) -> Json:
    """Condense what a region knows, so that its size does not grow with partitions.

    Args:
        region: Its name.
        rows: Status rows, joined over its nodes.
        groups: Consumer groups with their sync state, likewise.
        unmatched: Group rules that cover no known group.
        doubt: Why what it knows of groups may be incomplete; empty if it is complete.
        left_out: Topics that rules select and that are not mirrored.
    """
    briefs = [*map(_brief_group, groups)]
    # Kept apart, because older releases call a group in an unfamiliar state inexact.
    idle = [] if doubt else [group for group in briefs if group["state"] == LEFT_OUT]
    return {
        "region": region,
        "topics": [*map(brief_topic, rows)],
        "left_out": [{"is_copy": False} | row for row in left_out],
        "groups": [group for group in briefs if doubt or group["state"] != LEFT_OUT],
        "left_out_groups": [{key: row[key] for key in ("group", "home", "reason")} for row in idle],
        "unmatched": [*unmatched],
        "doubt": doubt,
    }


def brief_topic(row: Row) -> Json:
    """Return a status row with totals instead of its partitions."""
    partitions = row["partitions"].values()
    ages = [partition.get("checked_s") for partition in partitions]
    return {name: value for name, value in row.items() if name != "partitions"} | {
        "partition_count": len(partitions),
        "known_lag_records": sum(partition["lag_records"] or 0 for partition in partitions),
        "checked_s": None if None in ages else max(ages, default=None),
    }


def readiness(views: Sequence[Json], silent: Iterable[str] = ()) -> Json:
    """Judge every direction, topic and group, each list with the worst first.

    Args:
        views: At most one for each region.
        silent: Regions or nodes that were asked for their view and gave none.
    """
    topics = sorted(_topics(views), key=_topic_order)
    groups = sorted(_groups(views, topics), key=_group_order)
    left_out = [row for view in views for row in view.get("left_out", ())]
    left_out.sort(key=itemgetter("is_copy", "topic", "from", "to"))
    idle = {(g["group"], g["home"]): g for v in views for g in v.get("left_out_groups", ())}
    rights = {(row["from"], row["to"]): row for view in views for row in view.get("rights", ())}
    judged = (
        _with_rights(direction, rights.get((direction["from"], direction["to"])))
        for direction in _directions(topics, groups, left_out)
    )
    vanished = [*{repr(row): row for v in views for row in v.get("vanished_acls", ())}.values()]
    acl_doubts = {k: text for view in views for k, text in view.get("acl_doubts", {}).items()}
    by_acls = dict.fromkeys(acl_doubts, Verdict.UNKNOWN)
    by_acls |= {row["region"]: Verdict.AT_RISK for row in vanished}
    directions = [_with_added_acls(_with_strays(row, views), by_acls) for row in judged]
    directions.sort(key=_direction_order)
    unheard = sorted(silent)
    verdicts = [direction["verdict"] for direction in directions]
    unmatched = {(rule["group"], rule["home"]): rule for v in views for rule in v["unmatched"]}
    return {
        "verdict": _worst([*verdicts, *by_acls.values(), *([Verdict.UNKNOWN] if unheard else [])]),
        "seen_from": sorted(view["region"] for view in views),
        "silent": unheard,
        "directions": directions,
        "topics": topics,
        "groups": groups,
        "left_out": left_out,
        "left_out_groups": [idle[key] for key in sorted(idle)],
        "unmatched": [rule for rule in unmatched.values() if rule["state"] != "unknown"],
        "missing_rights": [
            {"from": source, "to": target} | right
            for source, target in sorted(rights)
            for right in rights[source, target]["missing"]
        ],
        "vanished_acls": vanished,
        "acl_doubts": acl_doubts,
        "drills": [drill for view in views for drill in view.get("drills", ())],
        "cutovers": [cutover for view in views for cutover in view.get("cutovers", ())],
    }


def _with_rights(direction: Json, rights: Json | None) -> Json:
    """Add the applications' rights, which only the standby reports, and no older release."""
    if rights is None:
        return direction | {"rights_missing": None, "rights_doubt": ""}
    count, doubt = rights["count"], rights["doubt"]
    verdict = Verdict.AT_RISK if count else Verdict.UNKNOWN if doubt else Verdict.READY
    return direction | {
        "verdict": _worst([direction["verdict"], verdict]),
        "rights_missing": None if verdict == Verdict.UNKNOWN else count,
        "rights_doubt": doubt,
    }


def _with_strays(direction: Json, views: Sequence[Json]) -> Json:
    """Say why groups that are not synced may have gone unnoticed: only the standby finds them."""
    source, target = direction["from"], direction["to"]
    by_region, doubt = {view["region"]: view for view in views}, ""
    if target in by_region:
        doubt = by_region[target].get("group_doubts", {}).get(source, "")
    elif target and {*by_region.get(source, {}).get("home_regions", ())} - {source}:
        doubt = f"some are at home elsewhere, and no node of {target} was asked"
    verdict = _worst([direction["verdict"], *([Verdict.UNKNOWN] if doubt else [])])
    return direction | {"verdict": verdict, "groups_doubt": doubt}


def _with_added_acls(direction: Json, verdicts: Mapping[str, Verdict]) -> Json:
    ends = verdicts.keys() & {direction["from"], direction["to"]}
    return direction | {"verdict": _worst([direction["verdict"], *(verdicts[end] for end in ends)])}


def _brief_group(row: Row) -> Json:
    return {name: row[name] for name in ("group", "home", "members_in", "state", "reason")} | {
        "is_stray": row.get("is_stray", False),
        "origins": sorted({partition["region"] for partition in row["partitions"]}),
        "has_topics": any(partition.get("target") for partition in row["partitions"]),
    }


def _topics(views: Sequence[Json]) -> Iterator[Json]:
    """Yield the target's row, with what only the source knows: the lag while the link is down."""
    by_topic: dict[tuple[str, str, str], dict[str, Json]] = defaultdict(dict)
    for view in views:
        for row in view["topics"]:
            by_topic[row["from"], row["to"], row["topic"]][view["region"]] = row
    mirrored = {(source, topic) for source, _, topic in by_topic}
    for (source, target, _), ends in by_topic.items():
        row, at_source = ends.get(target) or ends[source], ends.get(source, {})
        names = ["retention_loss_s", *(_LAG if row["state"] == DOWN else ())]
        row = row | {name: at_source[name] for name in names if name in at_source}
        if _is_promoted(row) and (target, row["target"]) not in mirrored:
            reason = f"it was promoted in {target} and has no standby: run `dwcp mirror reverse`"
            yield row | {"verdict": Verdict.AT_RISK, "reason": reason}
        else:
            yield row | {"verdict": topic_verdict(row), "reason": topic_reason(row)}


def _is_promoted(row: Json) -> bool:
    return row.get("cause") == Cause.PROMOTED


def topic_verdict(row: Json) -> Verdict:
    """Judge a status row on its own."""
    if _is_promoted(row):
        return Verdict.NOT_MIRRORED
    is_known = None not in (row["lag_records"], row["lag_s"])
    if not is_known and row["state"] in ("starting", UP):
        return Verdict.UNKNOWN
    warnings = risks(row)
    if row["state"] != UP or not all(text.startswith(Cause.NOT_CHECKED) for text in warnings):
        return Verdict.AT_RISK
    return Verdict.UNKNOWN if warnings else Verdict.READY


def topic_reason(row: Json) -> str:
    """Explain `topic_verdict`: a row's own reason may be a harmless warning before a risk."""
    reason: str = row["reason"]
    return next(iter(risks(row)), reason) if reason.startswith(_HARMLESS) else reason


def risks(row: Json) -> list[str]:
    """Return the warnings of a status row that fail readiness, a drill and a cutover."""
    warnings = () if _is_promoted(row) else row.get("warnings", ())
    return [text for text in warnings if not text.startswith(_HARMLESS)]


def _groups(views: Sequence[Json], topics: Sequence[Json]) -> Iterator[Json]:
    """Yield each group once for each home: after a forced failover, two regions may claim it."""
    targets: dict[str, set[str]] = defaultdict(set)
    for topic in topics:
        if not _is_promoted(topic):
            targets[topic["from"]].add(topic["to"])
    by_group: dict[tuple[str, str], dict[str, Json]] = defaultdict(dict)
    idle_in: dict[tuple[str, str], set[str]] = defaultdict(set)
    for view in views:
        for row in view.get("left_out_groups", ()):
            idle_in[row["group"], row["home"]].add(view["region"])
        # A rule whose home is silent stands for groups of which nothing is known.
        blind = [rule for rule in view["unmatched"] if rule["state"] == "unknown"]
        for row in (*view["groups"], *blind):
            doubt = {"state": "unknown", "reason": view["doubt"]} if view["doubt"] else {}
            name = row.get("name", row["group"])
            by_group[name, row["home"]][view["region"]] = row | doubt
    for (name, home), rows in by_group.items():
        origins = {origin for row in rows.values() for origin in row.get("origins", ())}
        carrying = {region for region, row in rows.items() if row.get("has_topics")}
        regions = (targets[home] | origins | carrying) - {home} or rows.keys() - {home}
        if is_stray := all(row.get("is_stray") for row in rows.values()):
            regions = {*rows}
        elif regions and not (regions := regions - idle_in[name, home]):
            continue
        members_in = sorted({one for row in rows.values() for one in row.get("members_in", ())})
        standbys = [_standby(region, rows.get(region), members_in) for region in sorted(regions)]
        reason = "no other region mirrors its topics"
        yield {
            "group": name,
            "home": home,
            "members_in": members_in,
            "is_stray": is_stray,
            "seen_from": sorted(rows),
            "standbys": standbys or [{"region": None, "move": Move.INEXACT, "reason": reason}],
        }


def _standby(region: str, row: Json | None, members_in: Sequence[str]) -> Json:
    if row is None:
        move, reason = Move.UNKNOWN, f"no node of {region} has reported it"
    else:
        move, reason, _ = group_verdict(row | {"members_in": members_in}, region)
    return {"region": region, "move": move, "reason": reason}


def _directions(
    topics: Sequence[Json], groups: Sequence[Json], left_out: Sequence[Json]
) -> Iterator[Json]:
    rows: dict[tuple[str, str | None], list[Json]] = defaultdict(list)
    moves: dict[tuple[str, str | None], Counter[Move]] = defaultdict(Counter)
    for topic in topics:
        if not _is_promoted(topic):
            rows[topic["from"], topic["to"]].append(topic)
        elif topic["verdict"] == Verdict.AT_RISK:  # nothing measures what is written to it now
            rows[topic["to"], topic["from"]].append(topic | _UNMEASURED)
    missing: Counter[tuple[str, str | None]] = Counter(
        (row["from"], row["to"]) for row in left_out if not row["is_copy"]
    )
    for way, count in missing.items():
        rows[way] += [_UNMEASURED | {"verdict": Verdict.AT_RISK, "checked_s": None}] * count
    for group in groups:
        for standby in group["standbys"]:
            moves[group["home"], standby["region"]][standby["move"]] += 1
    for source, target in rows.keys() | moves.keys():
        totals = _totals(rows[source, target], moves[source, target])
        yield {"from": source, "to": target, **totals, "topics_left_out": missing[source, target]}


def _totals(topics: Sequence[Json], moves: Mapping[Move, int]) -> Json:
    records, ages = [row["lag_records"] for row in topics], [row["lag_s"] for row in topics]
    verdicts = [row["verdict"] for row in topics]
    stored_ages = [age for row in topics if (age := row.get("stored_age_s")) is not None]
    return {
        "verdict": _worst([*verdicts, *(_VERDICTS.get(move, Verdict.READY) for move in moves)]),
        # Without a mirror topic, nothing measures what the other region would lack.
        "records_at_risk": None if None in records or not topics else sum(records),
        "seconds_at_risk": None if None in ages else max(ages, default=None),
        "known_records_at_risk": sum(row["known_lag_records"] for row in topics),
        "checked_s": max(filter(None, (row["checked_s"] for row in topics)), default=None),
        "stored_age_s": min(stored_ages, default=None),
        "topics": len(topics),
        "topics_not_ready": len(topics) - verdicts.count(Verdict.READY),
        "groups": {move.name.lower(): moves.get(move, 0) for move in Move},
    }


def _worst(verdicts: Iterable[Verdict]) -> Verdict:
    return min(verdicts, key=_rank, default=Verdict.NOT_MIRRORED)


def _rank(value: StrEnum) -> int:
    return [*type(value)].index(value)


def _topic_order(row: Json) -> tuple[Any, ...]:
    state = STATES.index(row["state"]) if row["state"] in STATES else 0
    lag = (row["lag_records"] is not None, -(row["lag_s"] or 0), -row["known_lag_records"])
    return _rank(row["verdict"]), state, *lag, row["topic"], row["from"], row["to"]


def _group_order(group: Json) -> tuple[int, str, str]:
    return min(_rank(one["move"]) for one in group["standbys"]), group["group"], group["home"]


def _direction_order(direction: Json) -> tuple[int, str, str]:
    return _rank(direction["verdict"]), direction["from"], direction["to"] or ""
