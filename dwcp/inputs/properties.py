"""Reads Java properties files, the format of Kafka's and MirrorMaker's settings."""

import re
from collections.abc import Iterator
from typing import Final

from schemas.text.decoding import TextError

_ENTRY: Final = re.compile(r"((?:\\.|[^=: \t\f\\])*+)[ \t\f]*[=:]?[ \t\f]*(.*)")
_ESCAPE: Final = re.compile(r"\\(?:u([0-9a-fA-F]{4})|(.))")
_CONTROLS: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def property_entries(text: str) -> Iterator[tuple[int, str, str]]:
    """Yield line number, key and trimmed value, repeated keys too; raises `TextError`."""
    for number, lines in written_entries(text):
        key, value = (_unescaped(part, number) for part in _ENTRY.findall("".join(lines))[0])
        yield number, key, value.strip()


def written_entries(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield each entry's line number and lines, without the backslashes that join them."""
    parts: list[str] = []
    for number, written in enumerate([*text.split("\n"), ""], 1):
        line = written.lstrip(" \t\f")
        if not parts and line[:1] in ("", "#", "!"):
            continue
        if (len(line) - len(line.rstrip("\\"))) % 2:
            parts.append(line[:-1])
        else:
            yield number - len(parts), [*parts, line]
            parts = []


def _unescaped(text: str, line: int) -> str:
    def character(escape: re.Match[str]) -> str:
        if escape[2] == "u":
            raise TextError(line, r"\u needs four hexadecimal digits; write a backslash as \\")
        return chr(int(escape[1], 16)) if escape[1] else _CONTROLS.get(escape[2], escape[2])

    try:
        return _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeError as error:
        raise TextError(line, r"half a surrogate pair (\ud800 to \udfff); remove it") from error
