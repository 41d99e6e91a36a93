"""The JSON for the values that Avro readers return. Nothing is rounded."""

import base64
import datetime as dt
import enum
import json
import math
import re
import uuid
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from schemas.errors import InvalidChangeError

_PLAIN_DIGITS_MAX: Final = 1_000  # a decimal with a larger exponent keeps it
_MICROSECOND: Final = dt.timedelta(microseconds=1)


def json_change(written: Mapping[str, Any]) -> dict[str, Any]:
    """Return a change with JSON values. What has no JSON form stays, for the checks to name.

    Raises:
        InvalidChangeError: A counter or a lifetime would be rounded.
    """
    change = {}
    for name, value in written.items():
        if name == "entity":
            change[name] = entity_id_of(value)
        elif name == "ttl_s":
            change[name] = _number(name, value)
        elif name == "add" and isinstance(value, Mapping):
            change[name] = {path: _number(path, amount) for path, amount in value.items()}
        else:
            try:
                change[name] = _json_value(value)
            except RecursionError:
                change[name] = value
    return change


def entity_id_of(key: Any) -> Any:
    """Return the text of a row's key. Bytes may be text or not, so their owner has to say."""
    if type(key) is int:
        return str(key)
    return _json_scalar(key) if isinstance(key, uuid.UUID | Decimal | dt.date) else key


def _json_value(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {_json_scalar(key): _json_value(member) for key, member in value.items()}
    if isinstance(value, list | tuple):
        return [_json_value(member) for member in value]
    if isinstance(value, enum.Enum):
        return _json_value(value.value)
    return _json_scalar(value)


def _json_scalar(value: Any) -> Any:
    match value:
        case Decimal():
            value = _digits(value)
        case dt.date() | dt.time():
            value = re.sub(r"\+00:00$", "Z", value.isoformat())
        case dt.timedelta():
            sign = "-" if value.days < 0 else ""
            value = f"{sign}PT{_seconds(abs(value))}S"
        case uuid.UUID():
            value = str(value)
        case bytes() | bytearray() | memoryview():
            value = base64.b64encode(value).decode()
        case float() if not math.isfinite(value):
            value = json.dumps(value)
    return value


def _digits(number: Decimal) -> str:
    return f"{number:f}" if abs(number.adjusted()) <= _PLAIN_DIGITS_MAX else str(number)


def _seconds(duration: dt.timedelta) -> str:
    return f"{Decimal(f'{duration // _MICROSECOND}e-6'):f}".rstrip("0").rstrip(".")


def _number(field: str, amount: Any) -> Any:
    if not isinstance(amount, Decimal | dt.timedelta):
        return amount
    exact = amount if isinstance(amount, Decimal) else Decimal(_seconds(amount))
    if not exact.is_finite() or Decimal(repr(number := float(exact))) != exact:
        remedy = "a JSON number cannot hold it exactly: round it to 15 digits"
        raise InvalidChangeError(field, amount, remedy)
    return int(number) if number.is_integer() else number
