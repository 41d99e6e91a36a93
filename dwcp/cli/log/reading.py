"""`dwcp log read`: a log's entries, its snapshot, and what a takeover has left behind."""

import asyncio
import base64
import contextlib
import json
import tempfile
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

import click

from connectors.private_files import private
from dwcp.cli.client import asks_node
from dwcp.cli.output import FAILED, emit_json, json_lines, progress_console
from dwcp.client.http import NodeAccess
from dwcp.client.logs import RegionLogs, region_logs
from dwcp.client.shared import LogEntry
from dwcp.client.stranded_entries import stranded_tails, tail_entries
from schemas.errors import ConfigError


@dataclass(slots=True)
class _Printout:
    """Prints entries as they come, or keeps them for the one object of --json.

    Attributes:
        problems: Why entries may be missing from it.
    """

    limit: int | None
    as_json: bool
    count: int = 0
    entries: list[dict[str, object]] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    async def add(self, entries: AsyncIterator[LogEntry], **more: int) -> None:
        with json_lines() as print_line:
            while self.count != self.limit and (entry := await anext(entries, None)):
                row = {**more, **entry._asdict(), "data": base64.b64encode(entry.data).decode()}
                self.count += 1
                if self.as_json:
                    self.entries.append(row)
                else:
                    print_line(json.dumps(row))


@click.command(
    epilog="""\b
Examples:
  dwcp log read scheduler --from-index 100 --limit 10
  dwcp log read scheduler --snapshot state.snap > entries.jsonl
  dwcp log read scheduler --stranded --region eu-west > stranded.jsonl

Exit code 1: with --stranded, there may be more than was printed."""
)
@click.argument("name")
@click.option("--from-index", type=click.IntRange(min=0), help="Default: the first that is held.")
@click.option("--limit", type=click.IntRange(min=0), help="Print at most this many entries.")
@click.option("--origin", help="Read what this region wrote, if several have.")
@click.option("--epoch", type=click.IntRange(min=0), help="Read an earlier epoch of that origin.")
@click.option(
    "--snapshot",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Save the snapshot in this new file, and print the entries after it.",
)
@click.option("--stranded", is_flag=True, help="Print what promotions left behind in this region.")
@asks_node
def read(
    name: str,
    limit: int | None,
    url: str,
    access: NodeAccess,
    *,
    stranded: bool,
    as_json: bool,
    **choices: Any,
) -> None:
    """Print the entries of the log NAME as JSON lines, with their data in base64."""
    given = {option: value for option, value in choices.items() if value is not None}
    if stranded and given:
        raise click.UsageError(
            "--stranded chooses the entries itself: combine it only with --limit"
        )
    if {"snapshot", "from_index"} <= given.keys():
        raise click.UsageError("give either --snapshot or --from-index")
    printout = _Printout(limit, as_json)

    async def ask() -> dict[str, object]:
        async with region_logs(url, access) as logs:
            snapshot = None
            if stranded:
                await _read_stranded(logs, name, printout)
            elif "snapshot" in given:
                snapshot = await _read_from_snapshot(logs, name, printout, **given)
            else:
                await printout.add(logs.read_log(name, **given))
            return {"log": name, "region": logs.region, "snapshot": snapshot}

    result = asyncio.run(ask())
    if as_json:
        emit_json(result | {"entries": printout.entries, "problems": printout.problems})
    kind = "stranded entries" if stranded else "entries"
    progress_console.print(f"{kind} read in {result['region']}: {printout.count:,}")
    for problem in printout.problems:
        progress_console.print(problem, style="yellow")
    if printout.problems:
        raise SystemExit(FAILED)


@contextlib.contextmanager
def _new_file(path: Path) -> Iterator[IO[bytes]]:
    """Give a file that appears under its name only once it is whole."""
    if path.exists() or not path.parent.is_dir():
        raise ConfigError("--snapshot", str(path), "name a new file in a folder that exists")
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        unverified = Path(folder, path.name)
        with open(unverified, "wb", opener=private) as file:
            yield file
        unverified.rename(path)


async def _read_from_snapshot(
    logs: RegionLogs,
    name: str,
    printout: _Printout,
    snapshot: Path,
    origin: str = "",
    epoch: int | None = None,
) -> dict[str, object]:
    """Save the snapshot, print the entries after it, and describe it."""
    # A takeover in between must not pair the snapshot with another history's entries.
    history = await logs.summary(name, origin, epoch)
    origin, epoch = history["origin"], history["epoch"]
    with _new_file(snapshot) as file:
        saved = await logs.get_log_snapshot(name, file, origin=origin, epoch=epoch)
    progress_console.print(f"the snapshot as of entry {saved.index:,} is in {snapshot}")
    await printout.add(logs.read_log(name, saved.index + 1, origin=origin, epoch=epoch))
    return saved._asdict()


async def _read_stranded(logs: RegionLogs, name: str, printout: _Printout) -> None:
    tails, doubt = await stranded_tails(logs, name)
    printout.problems += filter(None, [doubt])
    for tail in tails:
        entries = tail_entries(logs, name, tail, printout.problems.append)
        await printout.add(entries, epoch=tail["epoch"])
