"""Parses and writes documents as `json` does, several times faster. Pure."""

import json
from typing import Any, Final

import orjson

_ZEROED_DIGITS: Final = bytes.maketrans(b"123456789", b"0" * 9)
_LONG_NUMBER: Final = b"0" * 19  # orjson rounds integers beyond 64 bits


def parse_value(text: str) -> Any:
    """Return checked JSON text as a fresh value."""
    data = text.encode()
    is_long = _LONG_NUMBER in data.translate(_ZEROED_DIGITS)
    return json.loads(text) if is_long else orjson.loads(data)


def parse_document(text: str | None) -> dict[str, Any]:
    """Return a checked document as a fresh object, which is empty for None."""
    document: dict[str, Any] = parse_value(text) if text else {}
    return document


def lacks_name(text: str, name: str) -> bool:
    """Tell without parsing that no object in a JSON text has a member; False if it may."""
    return "\\" not in text and f'"{name}"' not in text  # an escape could spell it


def compact_text(value: Any) -> str:
    """Write a JSON value."""
    try:
        return orjson.dumps(value).decode()
    except orjson.JSONEncodeError:  # an integer beyond 64 bits, or too deep for it
        return json.dumps(value, separators=(",", ":"))
