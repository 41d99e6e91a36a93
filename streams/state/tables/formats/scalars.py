"""The JSON for each of Avro's scalar and logical types, and the way back. Nothing is rounded.

Faust apps write the same JSON for the same values: see `dwcp.faust.avro_values`.
"""

import binascii
import functools
import json
import math
import re
import uuid
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final, NamedTuple

from schemas.datum_reader import FLOATS, Conversion, Type
from streams.state.tables.formats import times
from streams.state.tables.formats.errors import MisfitError
from streams.state.tables.formats.exact_json import NUMBERS

SCALE_MAX: Final = 1_000
DIGITS_MAX: Final = 4_000  # Python converts no integer of over 4,300
NOT_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_BITS: Final = {"int": 32, "long": 64}
_UNITS_NS: Final = {"millis": 10**6, "micros": 10**3, "nanos": 1}
_DECIMAL: Final = re.compile(r"(-?\d+)(?:\.(\d+))?", re.ASCII)
_UUID: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")


class Scalar(NamedTuple):
    """The conversions between a type's underlying values and JSON.

    Attributes:
        to_json: None if the values are JSON already.
        from_json: Raises `MisfitError` for what the type cannot hold exactly.
        meaning: Its logical type with any scale; empty if it has no valid one.
    """

    to_json: Conversion | None
    from_json: Conversion
    meaning: str = ""


def scalar_of(type_: Type) -> Scalar:
    """Return the conversions of a definition. As in Avro, an invalid logical type is ignored."""
    kind, logical = type_["type"], type_.get("logicalType")
    if kind == "fixed" and (type(type_["size"]) is not int or type_["size"] < 0):
        raise ValueError("a fixed type needs a size")
    if kind in ("bytes", "fixed"):
        return _binary(type_, type_["size"] if kind == "fixed" else None)
    if kind == "enum":
        return Scalar(None, functools.partial(_symbol, frozenset(type_["symbols"])))
    return _TIMES.get((kind, str(logical))) or _PRIMITIVES[kind]


def integer_of(bits: int) -> Conversion:
    """Return the check for a signed integer."""
    limit = 1 << bits - 1

    def from_json(value: Any) -> int:
        if type(value) is int and -limit <= value < limit:
            return value
        if type(value) in NUMBERS and -limit <= value < limit:
            exact = Decimal(str(value))  # the digits that were written, not the float's
            if exact == int(exact):
                return int(exact)
        raise MisfitError(f"is no whole number of {bits} bits")

    return from_json


def decimal_text(scale: int, data: bytes) -> str:
    """Return the digits of a decimal, with as many places as its scale says."""
    unscaled = int.from_bytes(data, signed=True)
    if scale <= 0:
        return str(unscaled * 10**-scale)
    digits = str(abs(unscaled)).zfill(scale + 1)
    return f"{'-' if unscaled < 0 else ''}{digits[:-scale]}.{digits[-scale:]}"


def decimal_bytes(precision: int, scale: int, size: int | None, value: Any) -> bytes:
    """Reverse `decimal_text`, also for a JSON number; raises `MisfitError`."""
    if type(value) in NUMBERS and abs((exact := Decimal(str(value))).adjusted()) <= DIGITS_MAX:
        value = f"{exact:f}"
    parts = type(value) is str and len(value) <= DIGITS_MAX and _DECIMAL.fullmatch(value)
    if not parts:
        raise MisfitError("is no decimal")
    whole, fraction = parts.groups("")
    unscaled, shift = int(whole + fraction), scale - len(fraction)
    unscaled, rest = (unscaled * 10**shift, 0) if shift >= 0 else divmod(unscaled, 10**-shift)
    size_min = max(unscaled, ~unscaled).bit_length() // 8 + 1
    digits = len((whole + fraction).strip("-0"))  # as fastavro counts, so that its rows fit
    if rest or digits > precision or size_min > (size or size_min):
        raise MisfitError(f"has more digits than decimal({precision}, {scale}) holds")
    return int.to_bytes(unscaled, size or size_min, signed=True)


def base64_text(data: bytes) -> str:
    """Return bytes as JSON has them."""
    return binascii.b2a_base64(data, newline=False).decode()


def base64_bytes(size: int | None, value: Any) -> bytes:
    """Reverse `base64_text`; raises `MisfitError`."""
    try:
        data = binascii.a2b_base64(value, strict_mode=True)
    except (TypeError, ValueError):
        raise MisfitError("is no base64") from None
    if size not in (None, len(data)):
        raise MisfitError(f"does not have {size} bytes")
    return data


def _binary(type_: Type, size: int | None) -> Scalar:
    precision, scale = type_.get("precision"), type_.get("scale", 0)
    match type_.get("logicalType"), size:
        case "decimal", _ if _is_decimal(precision, scale, size):
            from_json = functools.partial(decimal_bytes, precision, scale, size)
            return Scalar(functools.partial(decimal_text, scale), from_json, f"decimal {scale}")
        case "uuid", 16:
            return Scalar(lambda data: str(uuid.UUID(bytes=data)), _uuid_bytes, "uuid")
        case "duration", 12:
            return Scalar(times.duration_text, times.duration_bytes, "duration")
    return Scalar(base64_text, functools.partial(base64_bytes, size))


def _is_decimal(precision: Any, scale: Any, size: int | None) -> bool:
    if type(precision) is not int or type(scale) is not int or (size or 0) > DIGITS_MAX:
        return False
    digits_max = math.inf if size is None else (8 * size - 1) * math.log10(2)
    return 0 < precision <= digits_max and 0 <= scale <= min(precision, SCALE_MAX)


def _uuid_bytes(value: Any) -> bytes:
    if type(value) is not str or not _UUID.fullmatch(value):
        raise MisfitError("is no UUID")
    return bytes.fromhex(value.replace("-", ""))


def _symbol(symbols: frozenset[str], value: Any) -> str:
    if type(value) is not str or value not in symbols:
        raise MisfitError("is none of its enum's symbols")
    return value


def _exactly(kind: type, fault: str) -> Scalar:
    def from_json(value: Any) -> Any:
        if type(value) is not kind:
            raise MisfitError(fault)
        return value

    return Scalar(None, from_json)


def _float_json(number: float) -> float | str:
    return number if math.isfinite(number) else json.dumps(number)


def _floating(kind: str, value: Any) -> float:
    """Take a number if the type's nearest, printed with as many digits, is that number."""
    if type(value) is float and kind == "double":
        return value
    if type(value) is str and value in NOT_FINITE:
        return NOT_FINITE[value]
    if type(value) not in NUMBERS:
        raise MisfitError("is no number")
    try:
        nearest: float = FLOATS[kind].unpack(FLOATS[kind].pack(float(value)))[0]
    except OverflowError:
        raise MisfitError(f"is too large for a {kind}") from None
    if nearest != value:
        exact = Decimal(str(value))
        places = max(len("".join(map(str, exact.as_tuple().digits)).rstrip("0")) - 1, 0)
        is_rounded = exact not in (Decimal(f"{nearest:.{places}e}"), Decimal(repr(nearest)))
        if is_rounded or type(value) is int:
            raise MisfitError(f"has more digits than a {kind} holds")
    return nearest


def _counted(kind: str, meaning: str, text: Conversion, count: Callable[[str], int]) -> Scalar:
    """Take a number as the underlying value, as when Avro reads a long as a timestamp."""
    integer = integer_of(_BITS[kind])
    return Scalar(text, lambda one: integer(count(one) if type(one) is str else one), meaning)


def _time(kind: str, unit: str) -> Scalar:
    text = functools.partial(times.time_text, _UNITS_NS[unit])
    count = functools.partial(times.time_count, _UNITS_NS[unit])
    return _counted(kind, f"time-{unit}", text, count)


def _timestamp(name: str, unit_ns: int, zone: str) -> Scalar:
    text = functools.partial(times.timestamp_text, unit_ns, zone)
    return _counted("long", name, text, functools.partial(times.timestamp_count, unit_ns, zone))


_PRIMITIVES: Final = {
    "null": _exactly(type(None), "is not null"),
    "boolean": _exactly(bool, "is neither true nor false"),
    "string": _exactly(str, "is no string"),
    **{kind: Scalar(None, integer_of(bits)) for kind, bits in _BITS.items()},
    **{kind: Scalar(_float_json, functools.partial(_floating, kind)) for kind in FLOATS},
}
_TIMES: Final = {
    ("int", "date"): _counted("int", "date", times.date_text, times.date_count),
    ("int", "time-millis"): _time("int", "millis"),
    ("long", "time-micros"): _time("long", "micros"),
    **{
        ("long", f"{name}-{unit}"): _timestamp(f"{name}-{unit}", unit_ns, zone)
        for name, zone in (("timestamp", "Z"), ("local-timestamp", ""))
        for unit, unit_ns in _UNITS_NS.items()
    },
}
