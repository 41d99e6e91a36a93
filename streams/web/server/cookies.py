"""Reads cookies. aiohttp keeps one of each name, but a browser sends one for each matching path."""

import re
from typing import Final

_ESCAPE: Final = re.compile(r"\\(?:([0-3][0-7]{2})|(.))")


def cookie_values(header: str, name: str) -> list[str]:
    """Return all values that a `Cookie` header has for a name.

    Example:
        >>> cookie_values('a=1; b=2; a="x y"', "a")
        ['1', 'x y']
    """
    pairs = (pair.strip().partition("=") for pair in header.split(";"))
    return [_unquoted(value) for key, _, value in pairs if key == name]


def _unquoted(value: str) -> str:
    """Undo how `set_cookie` writes characters that a cookie cannot hold."""
    if not (value.startswith('"') and value.endswith('"')):
        return value
    return _ESCAPE.sub(lambda escape: escape[2] or chr(int(escape[1], 8)), value[1:-1])
