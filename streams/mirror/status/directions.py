"""Tells from a region's status rows whether a command may have its regions swapped. Pure."""

from collections.abc import Iterable
from typing import Final

from schemas.wording import shown_names
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.rules.naming import is_control_copy
from streams.topics import SERVICE_LOGS

NAMES_SHOWN: Final = 3


def opposite_topics(rows: Iterable[TopicRow], source: str, target: str) -> list[str]:
    """Return the users' topics that are mirrored from `target` to `source`."""
    names = {row["topic"] for row in rows if (row["from"], row["to"]) == (target, source)}
    return sorted(name for name in names if not _is_dwcps(name))


def swap_hint(rows: Iterable[TopicRow], source: str, target: str) -> str:
    """Name the opposite direction if users' topics are mirrored in it; otherwise it is empty."""
    if not (names := opposite_topics(rows, source, target)):
        return ""
    listed = shown_names(names, NAMES_SHOWN)
    return (
        f"topics are mirrored the other way, from {target} to {source} ({listed}): "
        f"did you mean --from {target} --to {source}?"
    )


def _is_dwcps(topic: str) -> bool:
    """A region in between serves DWCP's topics under the names of their mirror topics."""
    is_passed_on = is_control_copy(topic) or f".{SERVICE_LOGS}" in topic
    return topic.startswith("dwcp.") or is_passed_on
