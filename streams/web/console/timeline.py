"""What happened, for the timeline: the last few hundred events of one node. Pure."""

from collections import deque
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
        newest = list(self._events)[-count:][::-1]
        return [asdict(event) | {"region": self._region} for event in newest]


def _is_same(last: TimelineEvent, event: TimelineEvent) -> bool:
    what = (last.title, last.origin, last.target)
    return what == (event.title, event.origin, event.target) and event.at_ms - last.at_ms < SAME_MS
