"""`dwcp kv locks` and `dwcp kv load`."""

import asyncio
import sys
from typing import TYPE_CHECKING, Final

import click
from rich.progress import Progress
from rich.table import Table

from dwcp.cli.client import asks_node
from dwcp.cli.literal import visible
from dwcp.cli.output import FAILED, check_option, console, emit_json, progress_console
from dwcp.client.http import NodeAccess
from dwcp.inputs.files import open_unpacked
from schemas.errors import ConfigError, DwcpError
from schemas.text.decoding import TextError

if TYPE_CHECKING:
    from dwcp.client.key_admin import LoadReport
    from streams.consensus.views import ConsensusGroup, HeldLock

_LOCKS_RETRY_S: Final = 8.0  # enough to pass a silent node
_WAITERS_SHOWN: Final = 3
_HOLDER_CHARS_SHOWN: Final = 60
_KEYS_SHOWN: Final = 20
_KEYS_PER_PROGRESS_LINE: Final = 1_000


@click.command(
    epilog="""\b
Examples:
  dwcp kv locks
  dwcp kv locks nightly --region us-east   # such as locks/nightly-backup
  dwcp kv locks --json                     # with every waiter
"""
)
@click.argument("prefix", default="")
@check_option
@asks_node
def locks(prefix: str, url: str, access: NodeAccess, *, check: bool, as_json: bool) -> None:
    """List a region's locks with holder, lease and waiters.

    Every key with a lease counts as a lock. PREFIX is the start of a lock's name or key.
    """
    from dwcp.client import key_admin  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.client.shared import lock_key  # noqa: PLC0415

    async def asked() -> "list[ConsensusGroup]":
        async with key_admin.region_nodes(url, access, _LOCKS_RETRY_S) as nodes:
            return await key_admin.groups_with_waiters(nodes)

    groups = asyncio.run(asked())
    starts = (prefix, lock_key(prefix))
    listed = [
        lock for group in groups for lock in group["locks"] if lock["name"].startswith(starts)
    ]
    listed.sort(key=lambda lock: lock["name"])
    unknown = {group["group"]: _unknown(group) for group in groups if group["waiters_unknown"]}
    if as_json:
        rows = [{**lock, "waiters": lock.get("waiters")} for lock in listed]
        is_confirmed = all(group["is_confirmed"] for group in groups)
        emit_json({"locks": rows, "is_confirmed": is_confirmed, "unknown": unknown})
    else:
        nothing = "No lock is known" if unknown else "No lock is held"
        where = f" that begins with {prefix!r}" if prefix else ""
        console.print(_lock_table(listed) if listed else f"{nothing}{where}.")
        for name, text in unknown.items():
            console.print(visible(f"{name}: {text}"), style="yellow")
    if check and unknown:
        sys.exit(FAILED)


def _unknown(group: "ConsensusGroup") -> str:
    text = f"waiters are unknown, because {group['waiters_unknown']}."
    if group["is_confirmed"]:
        return text
    if group["age_s"] is None:
        return f"{text} So are its locks."
    return f"{text} Its locks are shown as they were {group['age_s']:,.1f} s ago."


def _lock_table(listed: "list[HeldLock]") -> Table:
    table = Table("lock", "holder", "fencing token", "lease ends in", "waiters", box=None)
    for lock in listed:
        lease = f"{lock['remaining_ms'] / 1_000:,.1f} s" if lock["remaining_ms"] else "never"
        held = (_holder(lock["holder"]), str(lock["fence"]), lease)
        table.add_row(lock["name"], *(held if lock["fence"] else ("-", "-", "-")), _waiters(lock))
    return table


def _holder(text: str) -> str:
    return text if len(text) <= _HOLDER_CHARS_SHOWN else f"{text[:_HOLDER_CHARS_SHOWN]}..."


def _waiters(lock: "HeldLock") -> str:
    if (waiters := lock.get("waiters")) is None:
        return "unknown"
    first = waiters[:_WAITERS_SHOWN]
    parts = [f"{_holder(waiter['holder'])} ({waiter['waited_s']:,.0f} s)" for waiter in first]
    if len(waiters) > len(first):
        parts.append(f"{len(waiters) - len(first):,} more")
    return ", ".join(parts) or "none"


@click.command(
    epilog="""\b
Examples:
  dwcp kv load keys.jsonl --region us-east --dry-run
  grep '^{"key": "jobs/' keys.jsonl | dwcp kv load -

\b
To fail over only the keys, once the services in eu-west have stopped:
  dwcp kv dump --source eu-west --region us-east > keys.jsonl
  dwcp kv load keys.jsonl --region us-east

\b
To bring them home, first remove from the dump the keys that stay in us-east:
  dwcp kv dump --region us-east > keys.jsonl
  dwcp kv load keys.jsonl --region eu-west

Unlike `dwcp failback`, a load does not merge. With `dwcp kv put`, correct each key that it names,
or that was deleted in us-east. Then put null there for the keys that have come home, or the next
failover keeps their old values.

\b
Exit codes:
  0  the region has every key of the dump, except skipped ones
  1  some keys differ or are refused; the others are loaded
  3  the file is wrong or empty, or the load has stopped: it is safe to repeat
"""
)
@click.argument("path", metavar="DUMP")
@click.option("--dry-run", is_flag=True, help="Only compare, and say what would be loaded.")
@asks_node
def load(path: str, url: str, access: NodeAccess, *, dry_run: bool, as_json: bool) -> None:
    """Create the keys of a dump that a region lacks; never overwrite one.

    DUMP is what `dwcp kv dump` has printed, or - for standard input. All of it is checked before
    the first write. Loaded keys get new versions. Locks and keys with a lease are skipped.
    """
    from dwcp.client import key_admin, key_dump  # noqa: PLC0415 - `dwcp --help` stays fast

    try:
        with open_unpacked(path) as stream:
            keys = key_dump.read_dump(stream)
    except TextError as error:
        raise ConfigError("DUMP", path, f"{error}. Nothing was loaded") from error
    if not keys:
        raise ConfigError("DUMP", path, "it holds no key: check that `dwcp kv dump` has succeeded")
    report = key_admin.LoadReport()
    bar = Progress(
        console=progress_console, transient=True, disable=not progress_console.is_terminal
    )
    task = bar.add_task("comparing", total=None)

    def show(step: str, done: int, total: int) -> None:
        bar.update(task, description=f"{step} {total:,} keys", completed=done, total=total)
        if bar.disable and done % _KEYS_PER_PROGRESS_LINE == 0:
            progress_console.print(f"{step} key {done:,} of {total:,}")

    async def run() -> None:
        async with key_admin.region_nodes(url, access, key_admin.RETRY_S) as nodes:
            await key_admin.DumpLoader(nodes, report, show).load(keys, is_dry_run=dry_run)

    try:
        with bar:
            asyncio.run(run())
    except (DwcpError, KeyboardInterrupt):
        loaded = f" after loading at least {report.loaded:,} keys" if report.loaded else ""
        progress_console.print(f"Stopped{loaded}. It is safe to run the same command again.")
        raise
    (_emit_report if as_json else _print_report)(report, is_dry_run=dry_run)
    if report.differing or report.refused:
        sys.exit(FAILED)


def _emit_report(report: "LoadReport", *, is_dry_run: bool) -> None:
    def rows(causes: dict[str, str]) -> list[dict[str, str]]:
        return [{"key": key, "cause": cause} for key, cause in sorted(causes.items())]

    emit_json(
        {
            "dry_run": is_dry_run,
            "loaded": report.loaded,
            "equal": report.equal,
            "differing": sorted(report.differing),
            "refused": rows(report.refused),
            "skipped": rows(report.skipped),
        }
    )


def _print_report(report: "LoadReport", *, is_dry_run: bool) -> None:
    differing = dict.fromkeys(report.differing, "the region keeps its own value or lease")
    listed = {"differing": differing, "refused": report.refused, "skipped": report.skipped}
    for outcome, causes in listed.items():
        for key in sorted(causes)[:_KEYS_SHOWN]:
            console.print(visible(f"{outcome} {key}: {causes[key]}"))
        if len(causes) > _KEYS_SHOWN:
            console.print(f"{len(causes) - _KEYS_SHOWN:,} more {outcome}; --json lists all")
    loaded = "would be loaded" if is_dry_run else "loaded"
    others = ", ".join(f"{len(causes):,} {outcome}" for outcome, causes in listed.items())
    console.print(f"{report.loaded:,} {loaded}, {report.equal:,} already equal, {others}")
