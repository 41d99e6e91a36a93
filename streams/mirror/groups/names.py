"""The names and patterns of consumer groups, as they are shown and looked up. Pure."""

import re

from streams.mirror.rules.patterns import parse, spelled_name


def plain_name(line: str) -> str:
    """Return a rule's name or pattern without its options.

    A leading `^` means nothing: it only keeps the equal patterns of two sources apart.
    """
    pattern = parse(line)
    if not pattern.regex:
        return _escaped_name(line) or pattern.text
    return re.sub(r"^\^+(?=.)", "^" if pattern.text.endswith("$") else "", pattern.text)


def spelled_group(line: str) -> str | None:
    """Return the group that a rule spells out, also if its dots stand for any character."""
    spelled = spelled_name(parse(line))
    return _escaped_name(line) if spelled is None else spelled[0]


def own_line(group: str) -> str:
    """Return the rule for this group alone: a `*` or `?` in its name must match no other."""
    return re.sub(r"[*?[]", r"[\g<0>]", group) if "*" in group or "?" in group else group


def _escaped_name(line: str) -> str | None:
    name = re.sub(r"\[([*?[])]", r"\1", line)
    return name if name != line and own_line(name) == line else None
