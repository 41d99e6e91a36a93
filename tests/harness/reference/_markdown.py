"""Markdown from the plain text of docstrings, descriptions and help."""

import re
from collections.abc import Iterable, Mapping


def prose(text: str) -> str:
    """Return one line, in which Markdown takes only code spans for markup."""
    line = " ".join(text.split())
    return re.sub(r"(`[^`]*`)|[*$]|<(?!=)", lambda match: match[1] or f"\\{match[0]}", line)


def table(headings: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a table whose cells hold plain text."""
    heading_cells = list(headings)
    rule = "|---" * len(heading_cells) + "|"
    return "\n".join([_row(heading_cells), rule, *map(_row, rows)])


def meanings_table(subject: str, meanings: Mapping[str, str], heading: str = "meaning") -> str:
    """Return a table of names, and of what each means."""
    return table((subject, heading), ((f"`{name}`", text) for name, text in meanings.items()))


def _row(cells: Iterable[str]) -> str:
    escaped = (prose(cell).replace("|", r"\|") for cell in cells)
    return "".join(f"| {cell} " if cell else "| " for cell in escaped) + "|"


def fenced(text: str, language: str = "text") -> str:
    """Return a code block."""
    return f"```{language}\n{text}\n```"
