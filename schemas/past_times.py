"""Past times as people type them, and as messages show them. Pure."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from schemas.errors import InvalidChangeError

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_LAST_MS: Final = 253_402_300_799_999  # of the year 9999, after which no time can be shown
_UNITS_MS: Final = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_AMOUNT: Final = r"(\d{1,6}) ?(s|secs?|seconds?|m|mins?|minutes?|h(?:ours?)?|d(?:ays?)?) ?"
_AGO: Final = re.compile(rf"(?:{_AMOUNT}){{1,4}}ago", re.ASCII)
_DATED: Final = re.compile(
    r"(?P<local>\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d([.,]\d+)?)?)"
    r" ?(?P<zone>Z|UTC|[+-]\d\d(:?\d\d)?)?",
    re.ASCII,
)
_FORMS: Final = (
    "give an age such as '10m ago', or a date and time with its offset, such as "
    "2027-01-02T15:04:05Z or '2027-01-02 16:04+01:00'"
)


def past_time_ms(field: str, text: str, now_ms: int) -> int:
    """Return the Unix milliseconds of a time; raises `InvalidChangeError` unless it is clear."""
    words = " ".join(text.split())
    if _AGO.fullmatch(words.lower()):
        amounts = re.findall(_AMOUNT, words.lower())
        return max(0, now_ms - sum(int(count) * _UNITS_MS[unit[0]] for count, unit in amounts))
    if (parts := _DATED.fullmatch(words.upper())) is None:
        raise InvalidChangeError(field, text, _FORMS)
    if not parts["zone"]:
        remedy = "it could be of any time zone: add Z for UTC, or an offset such as +01:00"
        raise InvalidChangeError(field, text, remedy)
    try:
        time = datetime.fromisoformat(parts["local"] + parts["zone"].replace("UTC", "Z"))
    except ValueError as error:
        raise InvalidChangeError(field, text, f"there is no such time: {error}") from error
    return min(max(0, (time - _EPOCH) // _MILLISECOND), _LAST_MS)


def time_text(time_ms: int) -> str:
    """Return a time as `past_time_ms` reads it."""
    time = _EPOCH + time_ms * _MILLISECOND
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")
