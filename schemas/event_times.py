"""The time of the event that a change reports, by which the later event wins. Pure.

Such a *timed* change is an ordinary late one, so every release applies it alike. Its hybrid
timestamp is the event's time, with the fraction of the millisecond as the count.

A change as JSON in `dwcp.state` cannot have one: that format has no such field.
"""

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from schemas.changes import AGE_MS_MAX, DRIFT_MS_MAX, LATE, FieldDelta, StateChange
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import InvalidChangeError
from schemas.patching import has_index
from schemas.stamp_counts import EVENT_NS_PER_COUNT

EVENT_TIME: Final = "event_time"
TIMED: Final = f"+event{LATE}"
"""Ends the id of a timed change."""
EVENT_AGE_MS_MAX: Final = AGE_MS_MAX - 60_000  # leaves a checked change the time to be appended

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_RFC_3339: Final = re.compile(
    r"(?P<seconds>\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d)"
    r"(\.(?P<fraction>\d+))?"
    r"(?P<zone>Z|[+-]\d\d:\d\d)",
    re.ASCII,
)


def event_stamp(event_time: object) -> int:
    """Return the hybrid timestamp of a `datetime`, or of a text in RFC 3339.

    Raises:
        InvalidChangeError: It is neither, or has no time zone.
    """
    remedy = "give a time with its zone, such as 2027-01-02T15:04:05.123456Z"
    text = event_time.isoformat() if isinstance(event_time, datetime) else event_time
    parts = _RFC_3339.fullmatch(text.upper()) if isinstance(text, str) else None
    if parts is None:
        raise InvalidChangeError(EVENT_TIME, text, remedy)
    try:
        second = datetime.fromisoformat(parts["seconds"] + parts["zone"])
    except ValueError as error:
        raise InvalidChangeError(EVENT_TIME, text, remedy) from error
    fraction_ns = int((parts["fraction"] or "")[:9].ljust(9, "0"))
    fraction_ms, rest_ns = divmod(fraction_ns, 1_000_000)
    time_ms = (second - _EPOCH) // timedelta(milliseconds=1) + fraction_ms
    if time_ms <= 0:
        raise InvalidChangeError(EVENT_TIME, text, "give a time of the last seven days")
    return pack_stamp(time_ms, rest_ns // EVENT_NS_PER_COUNT)


def check_timed_deltas(deltas: Iterable[FieldDelta]) -> None:
    """Raise `InvalidChangeError` for a delta whose result would depend on the order of arrival."""
    for delta in deltas:
        if delta["operation"] not in ("set", "remove"):
            remedy = f"{EVENT_TIME} orders only document, patch and remove: send it without"
            raise InvalidChangeError(delta["operation"], delta["path"], remedy)
        if has_index(delta["path"]):
            remedy = f"it may lead into an array: with {EVENT_TIME}, write that array or object"
            raise InvalidChangeError("path", delta["path"], remedy)


def with_event_time(change: StateChange, written: Mapping[str, Any]) -> StateChange:
    """Give a drafted change the `event_time` that it was written with, if any."""
    if (event_time := written.get(EVENT_TIME)) is not None:
        check_timed_deltas(change["deltas"])
        change["hybrid_timestamp"] = event_stamp(event_time)
        change["change_id"] = TIMED
    return change


def is_timed(change: StateChange) -> bool:
    """Tell whether a change has its event's time."""
    return change["change_id"].endswith(TIMED)


def event_time_error(
    change: StateChange, kafka_ms: float, age_ms_max: int = EVENT_AGE_MS_MAX
) -> InvalidChangeError | None:
    """Return why a timed change cannot be appended at a time of Kafka's clock, if it cannot."""
    time_ms = stamp_wall_ms(change["hybrid_timestamp"] or 0)
    ahead_ms = time_ms - kafka_ms
    if ahead_ms > DRIFT_MS_MAX:
        remedy = f"it is over {DRIFT_MS_MAX} ms ahead of Kafka's clock: correct the writer's clock"
    elif ahead_ms < -age_ms_max:
        remedy = "give a time of the last seven days"
    else:
        return None
    return InvalidChangeError(f"{EVENT_TIME} in Unix ms", time_ms, remedy)
