"""Judges a consumer group for readiness, the drill and the cutover. Pure."""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from streams.mirror.model.copy_status import Row


class Move(StrEnum):
    """How a consumer group would arrive in another region, by its offset sync; the worst first."""

    INEXACT = "not exact"
    UNKNOWN = "unknown"
    ONCE_STOPPED = "exact once stopped"  # after a sudden loss it repeats its last seconds
    EXACT = "exact"


class GroupVerdict(NamedTuple):
    """A group that is only behind is not exact, but has no obstacle.

    Attributes:
        obstacles: What waiting does not resolve. They fail a drill, and stop a cutover.
    """

    move: Move
    reason: str
    obstacles: list[str]


def group_verdict(row: Row, region: str) -> GroupVerdict:
    """Judge a row that the standby `region` reports; those of readiness lack the partitions."""
    obstacles = [f"group {row['group']}: {text}" for text in _obstacles(row, region)]
    if row["state"] == "unknown":
        return GroupVerdict(Move.UNKNOWN, row["reason"], obstacles)
    if region in row["members_in"]:
        return GroupVerdict(Move.INEXACT, f"it has members in {region} too", obstacles)
    if row["state"] != "synced" or obstacles:
        return GroupVerdict(Move.INEXACT, row["reason"], obstacles)
    is_running = row["home"] in row["members_in"]
    return GroupVerdict(Move.ONCE_STOPPED if is_running else Move.EXACT, "", obstacles)


def stray_row(group: str, source: str, home: str, *, has_members: bool) -> Row:
    """Return a row for a group that consumes at a source, and is not synced from there."""
    if home == source:
        state = "unknown"
        reason = (
            f"it consumes in {source}, but the offset sync has not reported it: if that lasts, "
            f"check that {source} has the same group rules"
        )
    else:
        state = "failed"
        reason = (
            f"it consumes in {source}, but is at home in {home}, so its offsets are not synced: "
            f"name it with `dwcp mirror add-group --home {source}`, after `remove-group` if it has "
            f"failed over. If it no longer runs in {source}, delete it there"
        )
    return {
        "group": group,
        "home": source,
        "members_in": [source] if has_members else [],
        "state": state,
        "reason": reason,
        "partitions": [],
        "is_stray": True,
    }


def _obstacles(row: Row, region: str) -> Iterator[str]:
    if row["state"] in ("failed", "unknown"):
        yield row["reason"]
    unmirrored = {entry["topic"] for entry in row.get("partitions", ()) if not entry["target"]}
    for name in sorted(unmirrored):
        yield f"it reads {name}, which is not mirrored to {region}"
    for topic in row.get("internal_topics") or ():
        if topic["error"]:
            yield f"its Kafka Streams topic {topic['topic']} {topic['error']}"
    if region in row["members_in"]:
        yield f"it has consumers in {region} already"
