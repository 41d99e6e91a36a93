"""JSON within limits, without contradictory keys, infinite numbers or broken characters."""

import json
import math
import re
from typing import Any, Final

from schemas.text.decoding import TextError

DEPTH_MAX: Final = 128
CONTAINERS_MAX: Final = 4_000_000
VALUES_MAX: Final = 12_000_000

_SURROGATE: Final = re.compile(r"\\u[dD][89a-fA-F]")
_TOKEN: Final = re.compile(r'("(?:[^"\\]++|\\.)*+")(\s*:)?|[\[\]{}]|[\w.+-]+')
_TOO_DEEP: Final = "the limit is {} levels of nesting; make it smaller"


class NumberError(TextError):
    """NaN, or a number that overflows."""

    def __init__(self, line: int | None, written: str) -> None:
        super().__init__(line, "JSON has finite numbers only; use null")
        self.written = written


class _RepeatedKeyError(ValueError):
    """An object has two values for the key that is the argument."""


def check_size(text: str) -> int:
    """Return how many objects and arrays a text has at most; raises `TextError` above a limit."""
    containers = text.count("{") + text.count("[")
    if containers > CONTAINERS_MAX or text.count(",") > VALUES_MAX:
        limits = f"{CONTAINERS_MAX:,} objects and arrays, and {VALUES_MAX:,} values"
        raise TextError(None, f"the limit is {limits}; make it smaller")
    return containers


def parse_json(text: str, depth_max: int = DEPTH_MAX) -> Any:
    """Return the value of JSON text; raises `TextError`."""
    containers = check_size(text)
    try:
        value = _DECODER.decode(text)
        if _SURROGATE.search(text):
            json.dumps(value, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise _explained(text, error, depth_max) from error
    if containers > depth_max and _is_too_deep(value, depth_max):
        raise TextError(_locate(text), _TOO_DEEP.format(depth_max))
    return value


def _explained(text: str, error: Exception, depth_max: int) -> TextError:
    match error:
        case json.JSONDecodeError():
            return TextError(error.lineno, f"not JSON at character {error.colno} ({error.msg})")
        case NumberError():
            return NumberError(_locate(text, word=error.written), error.written)
        case _RepeatedKeyError(args=(key,)):
            return TextError(_locate(text, key=key), f"the key {key[:80]!r} is repeated; keep one")
        case RecursionError():
            return TextError(_locate(text), _TOO_DEEP.format(depth_max))
        case UnicodeEncodeError():
            return TextError(None, "half a surrogate pair (\\ud800 to \\udfff); remove it")
    return TextError(None, "a number has too many digits; make it smaller")


def _locate(text: str, *, key: str | None = None, word: str | None = None) -> int | None:
    """Return the line of a repeated key, a word or too deep nesting, which `json` does not tell."""
    key_counts = [0]
    for token in _TOKEN.finditer(text):
        if token[0] in ("{", "["):
            key_counts.append(0)
        elif token[0] in ("}", "]"):
            key_counts.pop()
        elif token[2] and json.loads(token[1]) == key:
            key_counts[-1] += 1
        is_word = word is not None and token[0].startswith(word)
        if is_word or key_counts[-1] > 1 or len(key_counts) > DEPTH_MAX + 1:
            return text.count("\n", 0, token.start()) + 1
    return None


def _is_too_deep(value: Any, depth_max: int) -> bool:
    level = [value] if isinstance(value, (dict, list)) else []
    for _ in range(depth_max):
        level = [
            child
            for parent in level
            for child in (parent.values() if isinstance(parent, dict) else parent)
            if isinstance(child, (dict, list))
        ]
    return bool(level)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        for key, value in pairs:
            if members[key] != value:
                raise _RepeatedKeyError(key)
    return members


def _finite(written: str) -> float:
    value = float(written)
    if not math.isfinite(value):
        raise NumberError(None, written)
    return value


_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_object, parse_float=_finite, parse_constant=_finite
)
