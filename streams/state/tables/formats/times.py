"""Avro's counts of days and of fractions of a second as ISO 8601 text, over their whole range.

The text is that of Python's `isoformat`. A year outside 0 to 9999 has a sign.
"""

import datetime as dt
import functools
import re
import struct
from typing import Final

from streams.state.tables.formats.errors import MisfitError

_SECOND_NS: Final = 10**9
_DAY_NS: Final = 86_400 * _SECOND_NS
_EPOCH: Final = dt.date(1970, 1, 1).toordinal()
_MICROSECOND_NS: Final = 1_000
_MICROSECOND: Final = dt.timedelta(microseconds=1)
_EPOCHS: Final = {zone: dt.datetime.fromisoformat(f"1970-01-01T00:00{zone}") for zone in ("", "Z")}
_DATETIME_MIN_US, _DATETIME_END_US = -62_135_596_800 * 10**6, 253_402_300_800 * 10**6
_CYCLE_YEARS, _CYCLE_DAYS = 400, 146_097  # after which the calendar repeats
_YEAR_MAX: Final = 9_999
_DATES_KEPT: Final = 4_096
_TWO_DIGITS: Final = [f"{number:02}" for number in range(60)]
_DATE: Final = re.compile(r"(\d{4}|[+-]\d{4,12})-(\d\d)-(\d\d)", re.ASCII)
_AFTER_HOUR: Final = r":([0-5]\d):([0-5]\d)(?:\.(\d{1,9}))?"
_TIME: Final = re.compile(rf"(-?)(\d{{2,12}}){_AFTER_HOUR}", re.ASCII)
_TIMESTAMP: Final = re.compile(
    rf"([\d+-]{{10,19}})[T ]([01]\d|2[0-3]){_AFTER_HOUR}(Z|[+-][0-2]\d:[0-5]\d)?", re.ASCII
)
_USUAL_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{1,6})?Z?", re.ASCII)
_DURATION: Final = re.compile(
    r"P(?=.)(?:(\d{1,10})M)?(?:(\d{1,10})D)?(?:T(\d{1,10})(?:\.(\d{1,3}))?S)?", re.ASCII
)
_DURATION_BYTES: Final = struct.Struct("<III")


@functools.lru_cache(maxsize=_DATES_KEPT)
def date_text(days: int) -> str:
    """Return the date that lies so many days after 1970-01-01."""
    cycles, day = divmod(days + _EPOCH - 1, _CYCLE_DAYS)
    date = dt.date.fromordinal(day + 1)
    year = date.year + cycles * _CYCLE_YEARS
    digits = f"{year:04}" if 0 <= year <= _YEAR_MAX else f"{year:+05}"
    return digits + date.isoformat()[4:]


@functools.lru_cache(maxsize=_DATES_KEPT)  # it keeps no text that it refuses
def date_count(text: str) -> int:
    """Reverse `date_text`; raises `MisfitError`."""
    if not (parts := _DATE.fullmatch(text)):
        raise MisfitError("has no date such as 2024-12-31")
    cycles, year = divmod(int(parts[1]) - 1, _CYCLE_YEARS)
    try:
        date = dt.date(year + 1, int(parts[2]), int(parts[3]))
    except ValueError:
        raise MisfitError("has a date that does not exist") from None
    return date.toordinal() - _EPOCH + cycles * _CYCLE_DAYS


def time_text(unit_ns: int, count: int) -> str:
    """Return a time of day. Databases also have negative ones, and more than 24 hours."""
    return ("-" if count < 0 else "") + _clock(abs(count) * unit_ns)


def time_count(unit_ns: int, text: str) -> int:
    """Reverse `time_text`; raises `MisfitError`."""
    if not (parts := _TIME.fullmatch(text)):
        raise MisfitError("is no time such as 23:59:00")
    sign, *clock = parts.groups()
    count = _in_units(_clock_ns(*clock), unit_ns)
    return -count if sign else count


def timestamp_text(unit_ns: int, zone: str, count: int) -> str:
    """Return a date and a time. `zone` is "Z", or empty for local time."""
    time_us, rest_ns = divmod(count * unit_ns, _MICROSECOND_NS)
    if not rest_ns and _DATETIME_MIN_US <= time_us < _DATETIME_END_US:
        return (_EPOCHS[""] + _MICROSECOND * time_us).isoformat() + zone
    days, time_ns = divmod(count * unit_ns, _DAY_NS)
    return f"{date_text(days)}T{_clock(time_ns)}{zone}"


def timestamp_count(unit_ns: int, zone: str, text: str) -> int:
    """Reverse `timestamp_text`, also for other offsets from UTC; raises `MisfitError`."""
    if _USUAL_TIMESTAMP.fullmatch(text):
        try:
            time_us = (dt.datetime.fromisoformat(text) - _EPOCHS[zone]) // _MICROSECOND
        except (TypeError, ValueError):
            pass  # the slower way names the fault
        else:
            return _in_units(time_us * _MICROSECOND_NS, unit_ns)
    parts = _TIMESTAMP.fullmatch(text)
    if not parts or bool(parts[6]) != bool(zone):
        raise MisfitError(f"is no timestamp such as 2024-12-31T23:59:00{zone}")
    date, hours, minutes, seconds, fraction, offset = parts.groups()
    time_ns = date_count(date) * _DAY_NS + _clock_ns(hours, minutes, seconds, fraction)
    if offset and offset != "Z":
        offset_ns = _clock_ns(offset[1:3], offset[4:], "0", None)
        time_ns += offset_ns if offset[0] == "-" else -offset_ns
    return _in_units(time_ns, unit_ns)


def duration_text(data: bytes) -> str:
    """Return Avro's months, days and milliseconds, such as P1M2DT3.5S."""
    months, days, time_ms = _DURATION_BYTES.unpack(data)
    seconds = f"{time_ms // 1_000}.{time_ms % 1_000:03}".rstrip("0").rstrip(".")
    return f"P{f'{months}M' if months else ''}{f'{days}D' if days else ''}T{seconds}S"


def duration_bytes(text: object) -> bytes:
    """Reverse `duration_text`; raises `MisfitError`."""
    if not isinstance(text, str) or not (parts := _DURATION.fullmatch(text)):
        raise MisfitError("is no duration such as P1M2DT3.5S")
    months, days, seconds, fraction = parts.groups("0")
    try:
        return _DURATION_BYTES.pack(int(months), int(days), int(seconds + fraction.ljust(3, "0")))
    except struct.error:
        raise MisfitError("is too long a duration") from None


def _clock(time_ns: int) -> str:
    seconds, fraction_ns = divmod(time_ns, _SECOND_NS)
    hours, seconds = divmod(seconds, 3_600)
    text = f"{str(hours).zfill(2)}:{_TWO_DIGITS[seconds // 60]}:{_TWO_DIGITS[seconds % 60]}"
    return f"{text}.{str(fraction_ns).zfill(9).removesuffix('000')}" if fraction_ns else text


def _clock_ns(hours: str, minutes: str, seconds: str, fraction: str | None) -> int:
    whole = int(hours) * 3_600 + int(minutes) * 60 + int(seconds)
    return whole * _SECOND_NS + (int(fraction.ljust(9, "0")) if fraction else 0)


def _in_units(time_ns: int, unit_ns: int) -> int:
    if time_ns % unit_ns:
        raise MisfitError("has more digits of a second than its type holds")
    return time_ns // unit_ns
