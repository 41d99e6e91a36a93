"""Mirror status for the overview: a summary that nodes can merge, and events. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from streams.mirror.model.copy_status import state_rank
from streams.mirror.model.problems import without_remedy
from streams.mirror.model.topic_rows import TopicRow
from streams.web.console.timeline import Level, TimelineEvent

Json = dict[str, Any]

_FIELDS: Final = ("from", "to", "topic", "state", "reason", "lag_records", "lag_s")
_LEVELS: Final[Mapping[str, Level]] = {
    "stopped": "alarm",
    "down": "alarm",
    "waiting": "warning",
    "paused": "info",
}


def brief_rows(rows: Iterable[TopicRow]) -> list[Json]:
    """Return status rows without their partitions."""
    return [{name: row[name] for name in _FIELDS} for row in rows]


def join_node_rows(views: Iterable[Json]) -> list[Json]:
    """Merge the rows of a region's nodes: the worst state, and lag only if all of them know it."""
    by_topic: dict[tuple[str, ...], list[Json]] = {}
    for view in views:
        for row in view["mirrors"]:
            by_topic.setdefault(_key(row), []).append(row)
    return [min(rows, key=_badness) | _total_lag(rows) for rows in by_topic.values()]


def summary(views: Sequence[Json]) -> Json:
    """Summarise the regions' rows. The target's row counts where both ends report a topic."""
    by_topic: dict[tuple[str, ...], Json] = {}
    for view in views:
        for row in view["mirrors"]:
            if row["to"] == view["region"] or _key(row) not in by_topic:
                by_topic[_key(row)] = row
    incomplete = {view["region"] for view in views if view.get("silent_nodes")}
    rows = [_in_doubt(row) if row["to"] in incomplete else row for row in by_topic.values()]
    troubled = [row for row in rows if row["state"] != "up" or row["reason"]]
    return {
        "topics": len(rows),
        "troubled": len(troubled),
        "worst": min(troubled, key=_badness, default=None),
        **_total_lag(rows),
    }


def state_changes(
    now_ms: int, before: Iterable[Json], now: Iterable[Json]
) -> Iterator[TimelineEvent]:
    """Yield one event per direction and new state, however many topics changed to it."""
    previous = {_key(row): row["state"] for row in before}
    changed: dict[tuple[str, str, str], list[Json]] = {}
    for row in now:
        was, state = previous.get(_key(row)), row["state"]
        if state != was and (state in _LEVELS or was in _LEVELS):
            changed.setdefault((row["from"], row["to"], state), []).append(row)
    for (source, target, state), (first, *others) in changed.items():
        names = first["topic"] + (f" and {len(others):,} more are" if others else " is")
        reason = without_remedy(first["reason"])  # the topic's page has the remedy
        text = f"From {source} to {target}: {reason}".removesuffix(": ") + "."
        yield TimelineEvent(now_ms, _LEVELS.get(state, "info"), f"Mirror {names} {state}", text)


def _in_doubt(row: Json) -> Json:
    reason = f"A node of {row['to']} does not answer, so the state of its partitions is unknown."
    return row | {"reason": row["reason"] or reason, "lag_records": None, "lag_s": None}


def _total_lag(rows: Sequence[Json]) -> Json:
    records, ages = [row["lag_records"] for row in rows], [row["lag_s"] for row in rows]
    return {
        "lag_records": None if None in records else sum(records),
        "lag_s": None if None in ages else max(ages, default=0.0),
    }


def _key(row: Json) -> tuple[str, ...]:
    return row["from"], row["to"], row["topic"]


def _badness(row: Json) -> tuple[int, bool]:
    return state_rank(row["state"]), not row["reason"]
