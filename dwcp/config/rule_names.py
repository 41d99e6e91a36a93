"""Finds rules that cannot match what they seem to name, and so would protect nothing."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from schemas.errors import ConfigError
from streams import topics

_TOPIC_PATTERN: Final = re.compile(r"\**+(?:(?:[\w.?-]|\[!?[\w.-]++\])\**+){0,249}", re.ASCII)
_QUOTES: Final = "\"'`\u2018\u2019\u201c\u201d\u201e"
_STATE_TOPICS: Final = (topics.STATE, topics.REPLICA, topics.SNAPSHOTS, topics.HISTORY)

NOT_A_REGEX: Final = "this matches only names that begin with a dot: write * for any characters"


def key_space_problems(field: str, names: Iterable[str]) -> Iterator[ConfigError]:
    """Yield an error for each name that is not one plain key-space."""
    for name in names:
        if "/" in name or "\\" in name:
            meant = re.split(r"[/\\]", name.lstrip("/\\"))[0]
            remedy = f"a key-space is the part of an id before its first /: write {meant!r}"
        elif re.search(r"[*?\[\]]|^\^|\$$", name):
            remedy = "key-spaces take no patterns: name each one"
        elif re.search(r"[,;|]| - ", name):
            remedy = "give each key-space an entry of its own"
        elif not name or not name.isprintable() or name != name.strip(f" {_QUOTES}"):
            remedy = "give a name without surrounding spaces, quotes or invisible characters"
        else:
            continue
        yield ConfigError(field, name, remedy)


def key_space_warnings(field: str, names: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each name that is possible, but may be two that lack a comma."""
    for name in names:
        if " " in name:
            yield f"{field}: {name!r} is one key-space with a space in its name, not two"


def topic_problems(field: str, patterns: Iterable[str]) -> Iterator[ConfigError]:
    """Yield an error for each pattern that no mirrored topic can match."""
    for pattern in patterns:
        if pattern in ("", ".", "..") or not _TOPIC_PATTERN.fullmatch(pattern):
            remedy = (
                "no topic can have that name: give each topic an entry of its own, with letters, "
                "digits, '.', '_' and '-', and * or ? as wildcards"
            )
            yield ConfigError(field, pattern, remedy)
        elif pattern.startswith(".*"):
            yield ConfigError(field, pattern, NOT_A_REGEX)
        elif pattern in _STATE_TOPICS:
            remedy = "state is not mirrored: use residency.key_spaces or state.replicated: false"
            yield ConfigError(field, pattern, remedy)
