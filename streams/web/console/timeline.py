"""What happened, for the timeline: the last few hundred events of one node. Pure."""

from collections import deque
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any, Final, Literal

EVENTS_MAX: Final = 500
SAME_MS: Final = 10_000

Level = Literal["alarm", "warning", "info"]


@dataclass(frozen=True, slots=True)
class TimelineEvent:
    """Something that an operator may want to know.

    Attributes:
        at_ms: When, Unix milliseconds.
        level: How urgent: `alarm` means that somebody has to act.
        title: What, in a few words; `text` says why.
        origin: Where the link begins that it is about, `target` where it ends; or both empty.
    """

    at_ms: int
    level: Level
    title: str
    text: str = ""
    origin: str = ""
    target: str = ""

    def to_json(self, region: str) -> dict[str, Any]:
        """Return it as an event of a region."""
        return asdict(self) | {"region": region}


class Timeline:
    """The events of one node.

    Args:
        region: Its region.
    """

    def __init__(self, region: str) -> None:
        self._region = region
        self._events: deque[TimelineEvent] = deque(maxlen=EVENTS_MAX)

    def note(self, event: TimelineEvent) -> None:
        """Add an event; the same once more within seconds takes the place of the first."""
        last = self._events[-1] if self._events else None
        if last is not None and _is_same(last, event):
            self._events.pop()
        self._events.append(event)

    def to_json(self, count: int = EVENTS_MAX) -> list[dict[str, Any]]:
        """Return the newest events, newest first."""
        return [event.to_json(self._region) for event in list(self._events)[-count:][::-1]]


def newest(events: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the events of several nodes, newest first. What several of them saw comes once."""
    distinct = []
    later_by_subject: dict[tuple[str, ...], dict[str, Any]] = {}
    for event in sorted(events, key=lambda event: event["at_ms"], reverse=True):
        # Each node has its own sessions of a link, and so its own causes and figures.
        is_of_link = bool(event["target"])
        names = ("region", "origin", "target") if is_of_link else ("region", "title", "text")
        subject = tuple(event[name] for name in names)
        later = later_by_subject.get(subject)
        if later and later["title"] == event["title"] and later["at_ms"] - event["at_ms"] < SAME_MS:
            continue
        later_by_subject[subject] = event
        distinct.append(event)
    return distinct


def _is_same(last: TimelineEvent, event: TimelineEvent) -> bool:
    what = (last.title, last.origin, last.target)
    return what == (event.title, event.origin, event.target) and event.at_ms - last.at_ms < SAME_MS
