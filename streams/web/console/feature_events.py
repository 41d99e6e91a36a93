"""The timeline's events about moves and takeovers of service logs. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any

from streams.service_logs.epochs import Succession
from streams.web.console.timeline import Level, TimelineEvent

Json = Mapping[str, Any]


def takeover_event(takeover: Succession) -> TimelineEvent:
    """Describe it from its record alone, so that all nodes give the same event."""
    epoch, taken = takeover.epoch, takeover.taken
    title = f"Took over the log {takeover.log} in epoch {epoch.number}"
    text = f"It continues {taken.epoch} after entry {taken.last_index:,}."
    return TimelineEvent(takeover.at_ms, "warning", title, text)


def move_events(
    now_ms: int, node: str, before: Json | None, current: Json
) -> Iterator[TimelineEvent]:
    """Yield what has changed between two samples of `moves` in a node's status."""
    if before is None:
        resumed = [move for move in current["active"] if not move["is_in_doubt"]]
        before = {"active": resumed, "recent": [], "ended": {}}
    ended = _new_moves(before, current, "recent")
    for move in (*ended, *_new_moves(before, current, "active")):
        level, verb, detail = _describe(move)
        title = f"The move of {move['path']} to {move['to']} {verb}"
        yield TimelineEvent(now_ms, level, title, f"Move {move['id']} on {node}{detail}.")
    unlisted_count = sum(current["ended"].values()) - sum(before["ended"].values()) - len(ended)
    if unlisted_count > 0:
        text = f"{unlisted_count} on {node}: see `dwcp moves list`."
        yield TimelineEvent(now_ms, "warning", "More moves ended", text)


def _new_moves(before: Json, current: Json, group: str) -> list[Json]:
    """Return the moves that have joined a group, or have come into doubt."""
    was_in_doubt = {move["id"]: move["is_in_doubt"] for move in before[group]}
    return [
        move
        for move in current[group]
        if move["id"] not in was_in_doubt or (move["is_in_doubt"] and not was_in_doubt[move["id"]])
    ]


def _describe(move: Json) -> tuple[Level, str, str]:
    if move["is_in_doubt"]:
        return "alarm", "is in doubt", ": the guest was handed over, and may run at the target"
    match move["state"]:  # a node that only mirrors does not import their names
        case "done":
            return "info", "finished", f" took {move['duration_s']:.1f} s"
        case "failed":
            return "warning", "failed", f": {move['reason']}"
        case "cancelled":
            return "info", "was cancelled", ""
    return "info", "began", ""
