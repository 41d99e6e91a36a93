"""The options and the output that `dwcp failover` and `dwcp failback` share."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from dwcp.cli import terminal
from dwcp.cli.literal import json_text, styled, visible
from dwcp.cli.mirror.cutover_report import show_list, show_plan, show_proof
from dwcp.cli.output import FAILED, console, emit_json, progress_console
from dwcp.client.recovery.command import Recovery
from dwcp.client.recovery.keys import KeyChoice
from dwcp.client.recovery.report import KeyConflict, Outcome, PartReport
from schemas.errors import ConfigError
from streams.federation.failovers import PartName

_VALUE_CHARS_SHOWN: Final = 200
_NAMES_SHOWN: Final = 10
_WORDS: Final = {
    Outcome.NOTHING: ("nothing to move", "dim"),
    Outcome.FINISHED_EARLIER: ("finished earlier", "green"),
    Outcome.PLANNED: ("to move", "bold"),
    Outcome.DONE: ("done", "green"),
    Outcome.REFUSED: ("refused", "red"),
}

keep_option = click.option(
    "--keep",
    multiple=True,
    metavar="[KEY=]REGION",
    help="Whose value holds where both regions have changed a key. May be repeated; * and ? are "
    "wildcards, and the last match counts.",
)
yes_option = click.option("--yes", is_flag=True, help="Do not ask at a terminal.")


def key_choices(options: Mapping[str, Any]) -> list[KeyChoice]:
    """Read --keep; raises ConfigError. A choice for all keys yields to those for some."""
    regions = (options["source"], options["target"])
    if regions[0] == regions[1]:
        raise ConfigError("--to", regions[1], "name another region than --from")
    choices = []
    for text in sorted(options["keep"], key=lambda text: "=" in text):
        pattern, _, region = text.rpartition("=")
        if region not in regions:
            raise ConfigError("--keep", text, f"name {regions[0]} or {regions[1]}, or KEY=REGION")
        choices.append(KeyChoice(pattern or "*", region))
    return choices


def may_ask(options: Mapping[str, Any]) -> bool:
    """Tell whether a person is there who wants to be asked."""
    is_silenced = options["yes"] or options["as_json"] or options["dry_run"]
    return not is_silenced and terminal.is_at_terminal()


def carry_out(recovery: Recovery, options: Mapping[str, Any], title: str, finished: str) -> None:
    """Show the plan, run it unless this is a dry run, show the result, and exit."""
    plan = recovery.report
    console.print(f"{title} from {plan.source} to {plan.target}", style="bold")
    shown = {part: report.model_copy(deep=True) for part, report in plan.parts.items()}
    for part, report in plan.parts.items():
        _show_part(part, report, PartReport())
    if cutover := plan.parts[PartName.TOPICS].cutover:
        show_plan(cutover, is_reversing=True)
    show_list("warning:", plan.warnings, "yellow")
    runs = recovery.is_due and not options["dry_run"]
    if runs:
        if may_ask(options):
            terminal.confirm("Go ahead?", "Nothing was changed.")
        console.print("Result", style="bold")
        try:
            asyncio.run(recovery.run(lambda part, report: _show_part(part, report, shown[part])))
        except KeyboardInterrupt:
            progress_console.print("Interrupted: repeat the command to continue.")
            raise
    result = recovery.report
    if not result.ok:
        refused = (part for part, one in result.parts.items() if one.outcome is Outcome.REFUSED)
        rest = "Remove the causes, and repeat the command." if runs else "Nothing was changed."
        console.print(f"Refused: {', '.join(refused)}. {rest}", style="bold red")
    elif options["dry_run"]:
        console.print("Nothing was changed.")
    else:
        console.print(finished, style="bold")
    if options["as_json"]:
        emit_json(result.model_dump(mode="json") | {"dry_run": options["dry_run"], "ok": result.ok})
    if not result.ok:
        raise SystemExit(FAILED)


def _show_part(part: PartName, report: PartReport, shown: PartReport) -> None:
    """Print a part, without the lines that its plan has `shown`."""
    word, style = _WORDS[report.outcome]
    names = ", ".join(report.names[:_NAMES_SHOWN]) + ", ..." * (len(report.names) > _NAMES_SHOWN)
    summary = report.summary + f" ({names})" * bool(names)
    console.print(f"{part:<7}", styled(word + ":" * bool(summary), style), visible(summary))
    if report.file and report.file != shown.file:
        console.print(visible(f"  what was stranded is saved in {report.file}"))
    if report.conflicts != shown.conflicts:
        show_list("  conflict:", map(_conflict_text, report.conflicts), "yellow")
    show_list("  at risk:", _new(report.at_risk, shown.at_risk), "yellow")
    show_list("  note:", _new(report.notes, shown.notes), "yellow")
    show_list("  problem:", report.problems, "red")
    if report.cutover is not None and shown.cutover is not None:
        show_proof(report.cutover.proof)


def _new(texts: Iterable[str], shown: Iterable[str]) -> list[str]:
    known = {*shown}
    return [text for text in dict.fromkeys(texts) if text not in known]


def _conflict_text(conflict: KeyConflict) -> str:
    sides = (f"{_value_text(value)} in {region}" for region, value in conflict.values.items())
    choice = f"; keeping that of {conflict.kept}" if conflict.kept else ""
    return f"{conflict.key} is {' and '.join(sides)}{choice}"


def _value_text(value: Any) -> str:
    text = "absent" if value is None else json_text(value)
    return text if len(text) <= _VALUE_CHARS_SHOWN else f"{text[:_VALUE_CHARS_SHOWN]}..."
