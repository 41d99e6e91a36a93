"""JSON in which no number is rounded: one that a float would print differently is a `Decimal`."""

import json
import re
from decimal import Decimal
from typing import Any, Final, NamedTuple, NoReturn

import orjson

JSON_ERRORS: Final = (ValueError, ArithmeticError, RecursionError)
NUMBERS: Final = frozenset({int, float, Decimal})
SPACE: Final = " \t\r\n"
_TO_NEXT_VALUE: Final = re.compile(r"[ \t\r\n]*[{:,}][ \t\r\n]*")


class Style(NamedTuple):
    """How JSON is written. Python's `json.dumps` has spaces and escapes by default."""

    has_spaces: bool = False
    has_escapes: bool = False
    is_sorted: bool = False

    def dump(self, value: Any) -> str:
        """Write a value, with numbers that do not depend on the version of a library."""
        comma, colon = (", ", ": ") if self.has_spaces else (",", ":")
        if type(value) is str:
            return _QUOTE[self.has_escapes](value)
        if type(value) is dict:
            names = sorted(value) if self.is_sorted else value
            members = [self.dump(name) + colon + self.dump(value[name]) for name in names]
            return f"{{{comma.join(members)}}}"
        if type(value) is list:
            return f"[{comma.join(map(self.dump, value))}]"
        return str(value) if type(value) in NUMBERS else json.dumps(value)


def load(text: str) -> Any:
    """Read one value; raises one of `JSON_ERRORS`."""
    return _DECODER.decode(text)


def dump(value: Any) -> bytes:
    """Write a value compactly; raises one of `JSON_ERRORS`."""
    try:
        return orjson.dumps(value, default=_digits)
    except orjson.JSONEncodeError:  # it takes no integer of over 64 bits
        return Style().dump(value).encode()


def member_text(text: str, name: str) -> str:
    """Return the exact text of a member that a valid JSON object has."""
    found, position = "", 0
    while (gap := _TO_NEXT_VALUE.match(text, position)) and gap.end() < len(text):
        member, position = _DECODER.raw_decode(text, gap.end())
        gap = _TO_NEXT_VALUE.match(text, position)
        assert gap
        _, position = _DECODER.raw_decode(text, gap.end())
        if member == name:
            found = text[gap.end() : position]
    return found


def _fraction(text: str) -> float | Decimal:
    number = float(text)
    return number if repr(number) == text else Decimal(text)


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"JSON has no {name}")


def _digits(number: Decimal) -> orjson.Fragment:
    return orjson.Fragment(str(number))


_DECODER: Final = json.JSONDecoder(parse_float=_fraction, parse_constant=_refuse_constant)
_QUOTE: Final = {False: json.encoder.encode_basestring, True: json.encoder.encode_basestring_ascii}
