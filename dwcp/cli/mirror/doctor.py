"""`dwcp mirror doctor`: checks a MirrorMaker configuration and its copies, and changes nothing."""
# ruff: noqa: PLC0415 - `dwcp --help` stays fast

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from rich.table import Table

from dwcp.cli.literal import shell_command, styled, visible
from dwcp.cli.mirror.run import exit_if_refused, file_options
from dwcp.cli.output import FAILED, console, emit_json, json_option, progress_console
from schemas.wording import shown_names

if TYPE_CHECKING:
    from dwcp.mirrormaker.doctor import Report

PROGRESS_S: Final = 2.0
OFFSETS_SHOWN: Final = 6  # of a topic's partitions

Row = dict[str, Any]


@click.command(
    epilog="""\b
Examples:
  dwcp mirror doctor mm2.properties
  dwcp mirror doctor audit.properties --read-only --window 500000 --json

Exit code 1: there are findings, or a copy or group could not be checked. 3: a key was refused."""
)
@file_options
@click.option(
    "--window",
    type=click.IntRange(100, 1_000_000),
    help="Compare the last so many offsets of each mirror partition. Default: 500,000 shared "
    "among a flow's partitions, from 1,000 to 100,000 each.",
)
@click.option(
    "--read-only",
    is_flag=True,
    help="FILE's logins are only for this check: list the permissions that `run` needs, but not "
    "as a finding.",
)
@click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="YAML with further node settings, as for `run`.",
)
@json_option
def doctor(
    files: tuple[Path, ...],
    targets: list[str],
    regions: dict[str, str],
    *,
    as_json: bool,
    **options: Any,
) -> None:
    """Check a MirrorMaker 2 configuration and its copies; only reads.

    It reports missing permissions, the changes that `run` would make, gaps and duplicates in
    existing copies, and what each group would skip or read twice after a failover. It needs no
    node, and MirrorMaker can keep running.
    """
    from dwcp.mirrormaker.doctor import Doctor
    from dwcp.mirrormaker.runner import read_overrides
    from dwcp.mirrormaker.translation import translate
    from dwcp.node.logs import configure_logs
    from transport.aio import loop

    configure_logs(as_json=False, level="error")
    translation = translate(files, targets, regions, needs_secrets=True)
    exit_if_refused(translation, as_json=as_json)
    overrides = read_overrides(options["config_path"]) if options["config_path"] else {}
    progress_console.print("reading topics, positions and groups")
    examiner = Doctor(
        translation, options["window"], _progress(), is_read_only=options["read_only"]
    )
    report = loop.run(examiner.examine(overrides))
    for right in (*report.missing_rights, *report.unknown_rights):
        right["command"] = _grant([right])
    if as_json:
        emit_json(asdict(report))
    else:
        _show(report)
    if report.problems:
        raise SystemExit(FAILED)


def _progress() -> Callable[[str, int, int], None]:
    """Return what prints a line now and then, which also works in the log of a job."""
    shown_s = time.monotonic()

    def show(flow: str, done_count: int, count: int) -> None:
        nonlocal shown_s
        if done_count == count or time.monotonic() - shown_s >= PROGRESS_S:
            progress_console.print(f"{flow}: {done_count:,} of {count:,} partitions")
            shown_s = time.monotonic()

    return show


def _show(report: "Report") -> None:
    _section("Clusters", map(_describe_cluster, report.clusters))
    _section(
        "Missing permissions; an administrator adds --command-config",
        _grants(report.missing_rights),
    )
    _section("Permissions that Kafka does not confirm", _grants(report.unknown_rights))
    _section("Changes that `dwcp mirror run` would make", map(_describe_change, report.changes))
    for flow in report.flows:
        name = flow["flow"]
        _table(
            f"{name}: copies, in the last {flow['window']:,} offsets of each partition",
            ("topic", "mirror topic", "compared", "missing", "duplicates", "lag", "run continues"),
            [_topic_cells(row) for row in report.topics if row["flow"] == name],
        )
        _table(
            f"{name}: groups, if they failed over now",
            ("group", "would skip", "duplicates"),
            [
                (row["group"], _count(row["would_skip"]), _count(row["would_repeat"]))
                for row in report.groups
                if row["flow"] == name
            ],
        )
        _section(f"{name}: topics that no rule covers", flow["uncovered_topics"])
        _section(f"{name}: groups that no rule covers", flow["uncovered_groups"])
    _section("Notes", report.notes)
    console.print()
    for problem in report.problems:
        console.print(styled(f"{problem['cause']}:", "bold red"), visible(problem["text"]))
    console.print(f"Findings: {len(report.problems) or 'none'}. Nothing was changed.", style="bold")


def _section(title: str, lines: Iterable[str]) -> None:
    if text := "\n".join(f"  {visible(line)}" for line in lines):
        console.print(f"\n{title}", style="bold")
        console.print(text)


def _table(title: str, headers: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    if rows:
        table = Table(*headers, box=None, padding=(0, 0, 0, 2))
        for cells in rows:
            table.add_row(*cells)
        console.print(f"\n{title}", style="bold")
        console.print(table)


def _count(count: int | None) -> str:
    return "unknown" if count is None else f"{count:,}"


def _topic_cells(row: Row) -> Sequence[str]:
    if row["has_copy"] is False:
        return row["topic"], row["target"], "no copy", "", "", "", "by rule"
    partitions = row["partitions"]
    starts = dict.fromkeys(f"by {p['start']}" if p["start"] else "unknown" for p in partitions)
    offsets = ["-" if p["continues_at"] is None else str(p["continues_at"]) for p in partitions]
    shown = shown_names(offsets, OFFSETS_SHOWN)
    start = " or ".join(starts) + f" at {shown}" * ({*offsets} != {"-"})
    counts = (_count(row[key]) for key in ("compared", "missing", "repeated", "lag"))
    return row["topic"], row["target"], *counts, start


def _describe_cluster(row: Row) -> str:
    release = row["kafka_at_least"]
    version = f"the protocol of Kafka {release} or later" if release else "version unknown"
    brokers = f"brokers: {_count(row['brokers'])}"
    return f"{row['cluster']} ({row['role']}, {row['bootstrap']}): {version}; {brokers}"


def _describe_change(row: Row) -> str:
    old, new = row["old"], row["new"]
    if row["change"] == "topic":
        values = {name: value for name, value in new.items() if name != "settings"} | new[
            "settings"
        ]
        text = "create with " + ", ".join(f"{name}={value}" for name, value in values.items())
    elif row["change"] == "acl":
        text = f"add the ACL {new}" if new else f"remove the ACL {old}"
    else:
        text = f"{row['change']} from {old} to {'the default' if new is None else new}"
    return f"{row['cluster']}: {row['topic']}: {text}"


def _grants(rights: Iterable[Row]) -> Iterable[str]:
    """Return one command for all resources that need the same."""
    alike = defaultdict(list)
    for right in rights:
        keys = ("bootstrap", "user", "kind", "operations", "is_prefix")
        alike[*(right[key] for key in keys)].append(right)
    return map(_grant, alike.values())


def _grant(rights: Sequence[Row]) -> str:
    first = rights[0]
    words = ["kafka-acls.sh", "--bootstrap-server", first["bootstrap"], "--add"]
    words += ["--allow-principal", f"User:{first['user'] or 'NAME'}"]
    for operation in first["operations"]:
        words += ["--operation", operation.title().replace("_", "")]
    for right in rights:
        words.append(
            "--cluster" if right["kind"] == "cluster" else "--{kind}={name}".format(**right)
        )
    if first["is_prefix"]:
        words += ["--resource-pattern-type", "prefixed"]
    return shell_command(*words)
