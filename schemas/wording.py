"""How messages write a count, a list and a duration."""

from collections.abc import Sequence
from typing import Final

_TENTHS_BELOW_S: Final = 10


def plural(count: int, noun: str) -> str:
    """Return a regular noun, or one such as `entity`, in the form for this count."""
    if count == 1:
        return noun
    return f"{noun[:-1]}ies" if noun.endswith("ty") else f"{noun}s"


def counted(count: int, noun: str) -> str:
    """Return such as `1 topic` or `1,200 keys`."""
    return f"{count:,} {plural(count, noun)}"


def shown_names(names: Sequence[str], count_max: int = 3) -> str:
    """Return the first few names, and how many follow: `a, b, c and 2 more`."""
    shown = ", ".join(names[:count_max])
    more = len(names) - count_max
    return f"{shown} and {more:,} more" if more > 0 else shown


def duration(seconds: float) -> str:
    """Return such as `45 ms`, `2.4 s`, `42 s`, `3 min 5 s` or `26 h 10 min`."""
    if 0 < round(seconds, 3) < 1:
        return f"{seconds * 1_000:.0f} ms"
    if seconds < _TENTHS_BELOW_S:
        return f"{round(seconds, 1):g} s"
    minutes, seconds = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{hours:,} h {minutes} min"
    return f"{minutes} min {seconds} s" if minutes else f"{seconds} s"
