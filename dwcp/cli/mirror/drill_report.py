"""A drill's report for people: the same sections as text, or as one HTML page."""

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from typing import Any, Final, NamedTuple

from rich.table import Table

from dwcp.cli.acl_commands import acl_command
from dwcp.cli.literal import styled, visible
from dwcp.cli.output import console
from streams.mirror.model.readiness_rows import DrillReport
from streams.mirror.rights.comparison import acl_text, right_text

SHOWN: Final = 20  # rows of a section in a terminal
_HEADINGS: Final = {"lost": "would lose", "would_skip": "would skip", "would_repeat": "duplicates"}
_STYLE: Final = """
:root { color-scheme: light dark; font: 15px/1.5 system-ui, sans-serif; }
body { max-width: 52rem; margin: 2.5rem auto; padding: 0 1rem; overflow-wrap: anywhere; }
h1 { font-size: 1.7rem; margin: 0; } h2 { font-size: 1.05rem; margin: 2rem 0 .4rem; }
.failed { color: light-dark(#ad3403, #ff9066); }
table { width: 100%; border-collapse: collapse; font-variant-numeric: tabular-nums; }
th, td { padding: .3rem 0; border-bottom: 1px solid #8884; text-align: right; }
th { font-weight: 400; opacity: .75; } th:first-child, td:first-child { text-align: left; }
pre { padding: .7rem; background: #8882; white-space: pre-wrap; font-size: .8rem; }
"""


class _Section(NamedTuple):
    """Without `columns`, each row is one line."""

    title: str
    rows: Sequence[Sequence[str]]
    columns: Sequence[str] = ()
    is_code: bool = False


def show_report(report: DrillReport) -> None:
    """Print it, with the verdict last."""
    console.print(_dateline(report))
    for section in _sections(report):
        rows = section.rows if section.is_code else section.rows[:SHOWN]
        console.print(f"\n{section.title}", style="bold")
        if section.columns:
            table = Table(section.columns[0], box=None)
            for heading in section.columns[1:]:
                table.add_column(heading, justify="right")
            for row in rows:
                table.add_row(*row)
            console.print(table)
        else:
            console.print("\n".join(f" {visible(line)}" for (line,) in rows))
        if more := len(section.rows) - len(rows):
            console.print(f" and {more:,} more: --json and --html list all")
    console.print()
    console.print(
        styled(f"{_verdict(report)}.", "green" if report["ok"] else "red"), _totals(report)
    )


def html_report(report: DrillReport) -> str:
    """Return a page that needs no other file."""

    def tags(name: str, texts: Iterable[str]) -> str:
        return "".join(f"<{name}>{escape(visible(text))}</{name}>" for text in texts)

    parts = [
        '<!doctype html><html lang="en"><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width">',
        tags("title", [_dateline(report)]),
        f"<style>{_STYLE}</style>",
        f'<h1 class="{"passed" if report["ok"] else "failed"}">{_verdict(report)}</h1>',
        tags("p", [_dateline(report), _totals(report)]),
    ]
    for title, rows, columns, is_code in _sections(report):
        parts.append(tags("h2", [title]))
        if is_code:
            parts += (tags("pre", row) for row in rows)
        else:
            cells = filter(None, (tags("th", columns), *(tags("td", row) for row in rows)))
            parts += ("<table>", *(f"<tr>{row}</tr>" for row in cells), "</table>")
    return "\n".join([*parts, "</html>\n"])


def _sections(report: DrillReport) -> list[_Section]:
    def lines(title: str, texts: Iterable[str], *, is_code: bool = False) -> _Section:
        return _Section(title, [[text] for text in texts], is_code=is_code)

    def counts(title: str, rows: Sequence[Mapping[str, Any]], *keys: str) -> _Section:
        name, *figures = keys
        rows = sorted(rows, key=lambda r: [(r[k] is not None, -(r[k] or 0)) for k in figures])
        cells = [[row[name], *(_count(row[key]) for key in figures)] for row in rows]
        return _Section(title, cells, [_HEADINGS.get(key, key) for key in keys])

    sections = (
        lines("Problems", report["problems"]),
        lines(
            f"Permissions that are missing in {report['to']}",
            map(right_text, report["missing_rights"]),
        ),
        lines(
            "To grant them, add --grant, or put the standby's connection options in $KAFKA and run",
            map(acl_command, report["to_grant"]),
            is_code=True,
        ),
        lines(f"Added in {report['to']}", map(acl_text, report["granted"])),
        lines("About the permissions", report["rights_notes"], is_code=True),
        counts("Topics", report["topics"], "topic", "lost"),
        counts("Consumer groups", report["groups"], "group", "would_skip", "would_repeat"),
        lines("Warnings", report["warnings"]),
        lines("What this drill covers", report["notes"]),
    )
    return [section for section in sections if section.rows]


def _verdict(report: DrillReport) -> str:
    return "The drill passed" if report["ok"] else "The drill failed"


def _dateline(report: DrillReport) -> str:
    return (
        f"Drill of {report['time']}, {report['duration_s']:g} s: "
        f"what would happen if {report['from']} were lost and {report['to']} took over."
    )


def _totals(report: DrillReport) -> str:
    lost, skipped, repeated = (
        _count(report[key]) for key in ("lost", "would_skip", "would_repeat")
    )
    return f"Records that would be lost: {lost}; skipped: {skipped}; duplicated: {repeated}."


def _count(value: int | None) -> str:
    return "unknown" if value is None else f"{value:,}"
