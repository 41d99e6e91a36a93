"""`dwcp audit`: list, export and verify what administrators did."""

import asyncio
import json
from typing import IO, Any

import click
from rich.table import Table

from dwcp.cli.client import access_options, asks_node, url_option
from dwcp.cli.output import console, emit_json, reports_errors
from dwcp.client.http import NodeAccess, get_lines
from schemas.errors import ConfigError


@click.group(
    epilog="""\b
Examples:
  dwcp audit list
  dwcp audit export > audit.jsonl
  dwcp audit verify audit.jsonl
  dwcp audit verify --head 5f2c...
"""
)
def audit() -> None:
    """Show, export and verify a region's audit log."""


@audit.command(name="list")
@click.option("--limit", type=click.IntRange(min=1), default=50, show_default=True, help="Newest.")
@asks_node
def list_acts(url: str, access: NodeAccess, limit: int, *, as_json: bool) -> None:
    """List the latest audit records."""
    acts = asyncio.run(_read(url, access))
    if as_json:
        emit_json({"count": len(acts), "acts": acts[-limit:]})
        return
    table = Table(box=None)
    for name in ("number", "time", "who", "right", "act", "content"):
        table.add_column(name, overflow="fold")
    for act in acts[-limit:]:
        content = "" if act.get("content") is None else json.dumps(act["content"])
        row = [str(act.get(name, "")) for name in ("number", "time", "who", "right", "act")]
        table.add_row(*row, content)
    console.print(table)


@audit.command()
@url_option
@access_options
@reports_errors
def export(url: str, access: NodeAccess) -> None:
    """Print all audit records as JSON lines.

    `right` says how an action was authorised, and `content` has its settings. Secrets and an
    erasure's subject appear as ***. An action that fails gets a second record, `failed`. A request
    that is turned away gets the record `refused`, whose `left_out` counts further refusals.
    """
    for act in asyncio.run(_read(url, access)):
        emit_json(act)


@audit.command()
@click.argument("file", type=click.File(), required=False)
@click.option("--head", default="", help="Hash from an earlier `verify`; the log must contain it.")
@asks_node
def verify(file: IO[str] | None, head: str, url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Check the region's audit log, or an export, for tampering.

    Keep the printed hash out of reach of this cluster's administrators, and pass it as --head next
    time. Only that detects a truncated or fully rewritten log.
    """
    from streams.security.audit import verify as verify_acts  # noqa: PLC0415 - `dwcp --help` stays fast

    acts = asyncio.run(_read(url, access)) if file is None else _lines(file)
    last = verify_acts(acts, head)
    if as_json:
        emit_json({"ok": True, "count": len(acts), "head": last})
    else:
        console.print(f"{len(acts):,} records, nothing was changed; --head {last}")


async def _read(url: str, access: NodeAccess) -> list[dict[str, Any]]:
    return [act async for act in get_lines(url, "/audit", {}, access)]


def _lines(file: IO[str]) -> list[dict[str, Any]]:
    try:
        found = [json.loads(line) for line in file]
    except ValueError as error:
        raise ConfigError(
            "FILE", file.name, f"expected the output of `dwcp audit export` ({error})"
        ) from error
    if not all(isinstance(act, dict) for act in found):
        raise ConfigError(
            "FILE",
            file.name,
            "expected the output of `dwcp audit export`: one JSON object per line",
        )
    return found
