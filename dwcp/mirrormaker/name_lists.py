"""Reads MirrorMaker's lists of regular expressions, and catches those that cannot be meant. Pure.

A mistyped exclusion matches nothing, so MirrorMaker copies what its author wanted to keep back.
"""

import re
from typing import Final

from dwcp.mirrormaker.model import Scope, shown
from schemas.errors import InvalidChangeError
from streams.mirror.rules.patterns import Pattern

_QUOTES: Final = "\"'`\u2018\u2019\u201c\u201d\u201e\u00ab\u00bb"
_TOKEN: Final = re.compile(
    r"\\Q(?P<quoted>.*?)(?:\\E|$)"
    r"|\\[pPx]\{\w*\}|\\[^\W_st]|\[\^?\]?(?:\\.|[^]\\])*+\]"  # classes
    r"|\(\?(?:<?[=!]|P?<\w+>|[a-zA-Z-]*:?)|\{\d+,?\d*\}|[.*+?()|^]|\$(?!\w)"  # syntax
    r"|(?P<literal>\\?.)(?P<optional>[?*]|\{0\b[,\d]*\})?",
    re.DOTALL,
)


def name_patterns(settings: Scope, key: str, default: str = "", *, kind: str) -> list[str]:
    """Return the usable expressions of a list; `kind` is `topic`, `setting` or `group`."""
    patterns = []
    for pattern in settings.items(key, default):
        if fault := _fault(pattern, kind):
            settings.refuse(key, fault)
            continue
        patterns.append(pattern)
        for doubt in _doubts(pattern, kind):
            settings.warn(key, doubt)
    return patterns


def _fault(pattern: str, kind: str) -> str:
    if re.search(r"\s#|\$\{", pattern):
        return f"{shown(pattern)} has a comment or an unresolved variable"
    if pattern[0] in _QUOTES:
        return f"{shown(pattern)} would match the quotes too: remove them"
    try:
        Pattern(pattern, regex=True).check("pattern")
    except InvalidChangeError as error:
        return f"{shown(pattern)}: {error.remedy.partition('=')[0]}"
    if kind != "group" and (character := _foreign_character(pattern)):
        remedy = "remove it, or separate the patterns by commas"
        return f"no {kind} can match {shown(pattern)}, as no name has {character!a}: {remedy}"
    return ""


def _doubts(pattern: str, kind: str) -> list[str]:
    doubts = Pattern(pattern, regex=True).hints()
    if re.fullmatch(r"\[[\w.*]{4,}\]", pattern) and not pattern[1:-1].isdigit():
        doubts.append(f"{pattern} matches names of one character: remove the brackets")
    # Kafka allows any character in a group's name, so this is no reason to refuse.
    if kind == "group" and (character := _foreign_character(pattern)) in (" ", ";", "\\"):
        doubts.append(
            f"{shown(pattern)} needs {character!a} in a name: separate patterns by commas"
        )
    return doubts


def _foreign_character(pattern: str) -> str:
    """Return a character that the expression asks for, and that no topic's name can have."""
    for token in _TOKEN.finditer(pattern):
        literal = "" if token["optional"] else token["literal"] or ""
        text = token["quoted"] or (" " if literal in (r"\s", r"\t") else literal[-1:])
        if foreign := re.search(r"[^A-Za-z0-9._-]", text):
            return foreign[0]
    return ""
