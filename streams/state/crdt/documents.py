"""Parses and writes documents as `json` does, several times faster. Pure."""

import json
from collections.abc import Collection, Sequence
from typing import Any, Final

import orjson

from schemas.kernel.selection import kernel

_SEARCHED_NAMES_MAX: Final = 16  # for more, parsing is quicker


def parse_value(text: str) -> Any:
    """Return checked JSON text as a fresh value."""
    data = text.encode()
    is_long = kernel.has_long_number(data)  # orjson rounds integers beyond 64 bits
    return json.loads(text) if is_long else orjson.loads(data)


def parse_document(text: str | None) -> dict[str, Any]:
    """Return a checked document as a fresh object, which is empty for None."""
    document: dict[str, Any] = parse_value(text) if text else {}
    return document


def lacks_names(text: str, names: Collection[str]) -> bool:
    """Tell quickly that a document has none of some members; False if it may have one."""
    if len(names) > _SEARCHED_NAMES_MAX:
        return parse_document(text).keys().isdisjoint(names)
    if "\\" in text:  # an escape could spell one
        return not names
    return all(f'"{name}"' not in text for name in names)


def in_one_line(text: str) -> str:
    """Return JSON text without its line breaks: a row may be indented."""
    return text.replace("\n", " ").replace("\r", " ")


def compact_text(value: Any) -> str:
    """Write a JSON value."""
    try:
        return orjson.dumps(value).decode()
    except orjson.JSONEncodeError:  # an integer beyond 64 bits, or too deep for it
        return json.dumps(value, separators=(",", ":"))


def compact_texts(values: Sequence[Any]) -> list[str]:
    """Return each value's `compact_text`."""
    try:
        return [*map(bytes.decode, map(orjson.dumps, values))]
    except orjson.JSONEncodeError:
        return [*map(compact_text, values)]
