"""Reads MirrorMaker's lists of regular expressions, and catches those that cannot be meant. Pure.

A mistyped exclusion matches nothing, so MirrorMaker copies what its author wanted to keep back.
"""

import re
from typing import Final

from dwcp.mirrormaker.model import Scope, Setting, shown
from schemas.errors import InvalidChangeError
from streams.mirror.rules.patterns import EXCLUDES_MAX, Pattern

_JOINED_LENGTH_MAX: Final = 2_000  # well within the limits of one expression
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


def exclude_key(settings: Scope, stem: str) -> str:
    """Return the key that counts; as in MirrorMaker, `exclude` wins whatever its prefix."""
    return f"{stem}.exclude" if f"{stem}.exclude" in settings else f"{stem}.blacklist"


def exclusions(settings: Scope, stem: str, default: str = "", *, kind: str) -> list[str]:
    """Return the expressions that `topics`, `groups` or `config.properties` exclude."""
    key = exclude_key(settings, stem)
    if blacklist := settings.settings.get(f"{stem}.blacklist"):
        warn_of_replaced_list(blacklist, settings.settings[key])
    patterns = name_patterns(settings, key, default, kind=kind)
    if len(patterns) > EXCLUDES_MAX:
        remedy = f"give at most {EXCLUDES_MAX}, or join some with | in place of commas"
        settings.refuse(key, f"it has {len(patterns):,} patterns: {remedy}")
    return patterns[:EXCLUDES_MAX]


def warn_of_replaced_list(replaced: Setting, winner: Setting) -> None:
    """Point out two keys for one list, since their author may expect both to count."""
    if replaced.value not in ("", winner.value):
        replaced.warn(f"ignored: {winner.key} on line {winner.line} replaces it; merge the two")


def within_limit(exclude: list[str]) -> list[str]:
    """Join exclusions into alternatives, if those that DWCP adds make them too many for a rule."""
    if len(exclude) <= EXCLUDES_MAX:
        return exclude
    separate, joined = [], list[str]()
    for pattern in exclude:
        # Quoting and lookarounds cannot be nested, and large repetitions or classes add up.
        if re.search(r"\\Q|\(\?P?[<=!]|\{[\d,]*\d\d|\\[pP]", pattern):
            separate.append(pattern)
        elif joined and len(joined[-1]) + len(pattern) < _JOINED_LENGTH_MAX:
            joined[-1] += f"|(?:{pattern})"
        else:
            joined.append(f"(?:{pattern})")
    return separate + joined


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
