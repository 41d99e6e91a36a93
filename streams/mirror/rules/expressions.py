"""Users' regular expressions, matched against whole names in linear time. Pure.

RE2 never backtracks, and therefore has no lookarounds. MirrorMaker's files use them to leave names
out, so those at either end of an alternative become separate conditions on the whole name.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

import re2

LENGTH_MAX: Final = 20_000
INSTRUCTIONS_MAX: Final = 50_000  # matching takes at most this many steps per character

_TOKEN: Final = re.compile(r"\\Q.*?(?:\\E|$)|\\.|\[\^?\]?(?:\\.|[^]\\])*+\]?|.", re.DOTALL)
_FLAGS: Final = re.compile(r"\(\?[a-zA-Z-]+\)")
_GROUP: Final = re.compile(r"\((?:\?:|(?!\?))(.*)\)", re.DOTALL)
_LOOKAROUND: Final = re.compile(r"\(\?<?[=!]")
_LITERAL: Final = re.compile(r"[A-Za-z0-9_-]|\\[._-]")
_DEPTH_MAX: Final = 50


class ExpressionError(ValueError):
    """A regular expression is malformed, too large, or needs backtracking."""


class _Branch(NamedTuple):
    """One alternative: its literal beginning, and what a name must and must not match."""

    prefix: str
    conditions: list[tuple[str, bool]]


class Expression:
    """A compiled expression; raises ExpressionError.

    Attributes:
        prefixes: Every name that matches begins with one of these.
    """

    def __init__(self, text: str) -> None:
        if len(text) > LENGTH_MAX:
            raise ExpressionError(f"it is longer than {LENGTH_MAX:,} characters")
        branches = [*_branches(_items(text), "")]
        self.prefixes = sorted({branch.prefix for branch in branches})
        self._instructions = 0
        alternatives = [branch.conditions for branch in branches]
        if not _LOOKAROUND.search(text):
            alternatives = [[(text, True)]]
        self._alternatives = [
            [(self._compile(part), must_match) for part, must_match in conditions]
            for conditions in alternatives
        ]

    def matches(self, name: str) -> bool:
        """Tell whether the whole name matches."""
        encoded = name.encode(errors="replace")
        return any(
            all(bool(part.fullmatch(encoded)) == must_match for part, must_match in conditions)
            for conditions in self._alternatives
        )

    def _compile(self, text: str) -> Any:
        options = re2.Options()
        options.log_errors, options.never_capture = False, True
        try:
            program = re2.compile(text.encode(errors="replace"), options)
        except re2.error as error:
            if _LOOKAROUND.search(text):
                raise ExpressionError(
                    "lookaheads work only at the start, lookbehinds only at the end: use exclude"
                ) from None
            raise ExpressionError(error.args[0].decode(errors="replace")[:200]) from None
        self._instructions += program.programsize
        if self._instructions > INSTRUCTIONS_MAX:
            raise ExpressionError("it is too complex: use fewer counted repetitions")
        return program


compiled = lru_cache(maxsize=4_096)(Expression)


def _items(text: str) -> list[str]:
    """Split an expression into characters, escapes, classes and outermost groups."""
    items: list[str] = []
    depth = 0
    for token in _TOKEN.findall(text):
        if token.startswith("[") and re.search(r"&&|(?<!\\)\[", token[1:]):
            raise ExpressionError("nested character classes are not supported: list the characters")
        if depth:
            items[-1] += token
        else:
            items.append(token)
        depth += (token == "(") - (token == ")")  # noqa: S105 - not a password
        if depth < 0:
            break
        if depth > _DEPTH_MAX:
            raise ExpressionError(f"groups are nested deeper than {_DEPTH_MAX}")
    if depth:
        raise ExpressionError("its parentheses do not match")
    return items


def _branches(items: list[str], flags: str) -> Iterator[_Branch]:
    branch: list[str] = []
    for item in (*items, "|"):
        if item != "|":
            branch.append(item)
            continue
        while branch and (branch[0] == "^" or _FLAGS.fullmatch(branch[0])):
            flags += branch.pop(0).removeprefix("^")
        if branch[-1:] == ["$"]:
            branch.pop()
        if len(branch) == 1 and (group := _GROUP.fullmatch(branch[0])):
            yield from _branches(_items(group[1]), flags)
        else:
            yield _branch([*branch], flags)
        flags += "".join(filter(_FLAGS.fullmatch, branch))
        branch = []


def _branch(items: list[str], flags: str) -> _Branch:
    conditions = []
    while items and items[0].startswith(("(?=", "(?!")):
        ahead = items.pop(0)
        conditions.append((f"{flags}(?:{ahead[3:]}.*", ahead[2] == "="))
    final_flags = flags + "".join(filter(_FLAGS.fullmatch, items))
    while items and items[-1].startswith(("(?<=", "(?<!")):
        behind = items.pop()
        conditions.append((f"{final_flags}.*(?:{behind[4:]}", behind[3] == "="))
    if items[1:] in (["*"], ["+"]) and (group := _GROUP.fullmatch(items[0])):
        repeated = _items(group[1])
        if repeated[1:] == ["."] and repeated[0].startswith("(?!"):  # ((?!x).)*: contains no x
            conditions.append((f"{flags}.*(?:{repeated[0][3:]}.*", False))
            items[0] = "."
    return _Branch("" if flags else _prefix(items), [*conditions, (flags + "".join(items), True)])


def _prefix(items: list[str]) -> str:
    prefix = ""
    for item in items:
        if not _LITERAL.fullmatch(item):
            return prefix[:-1] if item in ("*", "?", "{") else prefix
        prefix += item[-1]
    return prefix
