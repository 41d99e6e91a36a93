"""The progress bar and the summary of a failover or failback of many consumer groups."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from dwcp.cli.literal import styled, visible
from dwcp.cli.output import console, progress_console
from dwcp.client.failover import ManyGroups
from schemas.wording import counted, shown_names

NAMES_SHOWN: Final = 10  # of the groups with the same note
NOTES_SHOWN: Final = 20  # of one kind

Json = dict[str, Any]


async def run_with_progress(many: ManyGroups, deadline_s: float) -> None:
    """See `ManyGroups.run`. Where stderr is no terminal, each step is a line."""
    columns = (
        TextColumn("groups"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.description}"),
        TimeElapsedColumn(),
    )
    is_terminal, last_line = progress_console.is_terminal, ""
    with Progress(
        *columns, console=progress_console, transient=True, disable=not is_terminal
    ) as bar:
        task = bar.add_task("", total=None)

        def show(tried: int, done: int, total: int) -> None:
            nonlocal last_line
            held_up = f"{tried - done:,} held up" if tried > done else ""
            bar.update(task, completed=done, total=total, description=held_up)
            line = f"groups {done:,}/{total:,} {held_up}".rstrip()
            if tried and not is_terminal and line != last_line:
                progress_console.print(last_line := line)

        many.on_progress = show
        await many.run(deadline_s)


def show_summary(summary: Json, outcomes: Iterable[tuple[str, str]]) -> None:
    """Print the reasons, then the totals; `outcomes` has the groups that move inexactly."""
    passed = {*summary["moved"], *summary["movable"]}
    reports = [report for report in summary["reports"] if report["name"] in passed]
    refusals = ((row["group"], text) for row in summary["refused"] for text in row["problems"])
    _show_notes("left out:", "dim", ((r["group"], r["reason"]) for r in summary["left_out"]))
    _show_notes("warning:", "yellow", ((r["name"], t) for r in reports for t in r["warnings"]))
    _show_notes("forced:", "yellow", ((r["name"], t) for r in reports for t in r["problems"]))
    _show_notes("not exact:", "yellow", outcomes)
    _show_notes("refused:", "red", refusals)
    verb = "would be" if summary["dry_run"] else "is now"
    rules = (
        (rule["name"], f"stays in {rule['from']}: {rule['problem']}")
        if rule["problem"]
        else (rule["name"], f"{verb} at home in {summary['to']}, for groups that appear later")
        for rule in summary["rules"]
    )
    _show_notes("rule", "bold", rules)
    console.print(", ".join(_totals(summary, len(passed))))
    if summary["moved"]:
        those = "the moved groups" if summary["refused"] else "these groups"
        console.print(f"start the consumers of {those} in {summary['to']}")


def _totals(summary: Json, count: int) -> Iterator[str]:
    verb = "can move" if summary["dry_run"] else "moved"
    yield f"{counted(count, 'group')} {verb} to {summary['to']}"
    yield f"{len(summary['exact']):,} exact"
    yield f"{len(summary['refused']):,} refused"
    for key, words in (("already_here", "already there"), ("left_out", "left out")):
        if summary[key]:
            yield f"{len(summary[key]):,} {words}"


def _show_notes(label: str, style: str, notes: Iterable[tuple[str, str]]) -> None:
    by_text: dict[str, list[str]] = defaultdict(list)
    for name, text in notes:
        by_text[text.removeprefix(f"{name}: ")].append(name)
    for text, names in [*by_text.items()][:NOTES_SHOWN]:
        console.print(styled(label, style), visible(f"{_listed(names)}: {text}"))
    if len(by_text) > NOTES_SHOWN:
        console.print(
            styled(label, style), f"{len(by_text) - NOTES_SHOWN:,} more; --json lists all"
        )


def _listed(names: Sequence[str]) -> str:
    return shown_names(names, NAMES_SHOWN)
