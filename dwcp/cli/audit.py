"""`dwcp audit`: list, export and verify what administrators did."""

import asyncio
import json
from typing import Any

import click
from rich.table import Table

from dwcp.cli.client import access_options, asks_node, url_option
from dwcp.cli.output import console, emit_json, reports_errors
from dwcp.client.http import NodeAccess, get_lines
from dwcp.inputs.files import open_unpacked, reading
from schemas.text.decoding import TextError, decode_lines
from schemas.text.strict_json import parse_json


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
@click.argument("path", metavar="[FILE]", required=False)
@click.option("--head", default="", help="Hash from an earlier `verify`; the log must contain it.")
@asks_node
def verify(path: str | None, head: str, url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Check the region's audit log, or an export, for tampering.

    Keep the printed hash out of reach of this cluster's administrators, and pass it as --head next
    time. Only that detects a truncated or fully rewritten log. Keep an export as it was printed:
    a tool that rewrites numbers, such as jq, changes its records.
    """
    from streams.security.audit import verify as verify_acts  # noqa: PLC0415 - `dwcp --help` stays fast

    acts = asyncio.run(_read(url, access)) if path is None else _read_export(path)
    last = verify_acts(acts, head)
    if as_json:
        emit_json({"ok": True, "count": len(acts), "head": last})
    else:
        console.print(f"{len(acts):,} records, nothing was changed; --head {last}")


async def _read(url: str, access: NodeAccess) -> list[dict[str, Any]]:
    return [act async for act in get_lines(url, "/audit", {}, access)]


def _read_export(path: str) -> list[dict[str, Any]]:
    with reading("FILE", path), open_unpacked(path) as stream:
        lines = enumerate(decode_lines(stream), 1)
        acts = [_act_of(line.rstrip(), number) for number, line in lines if line.strip()]
        if not acts:
            raise TextError(None, "it holds no record: check that the export has succeeded")
    return acts


def _act_of(line: str, line_number: int) -> dict[str, Any]:
    remedy = "give the output of `dwcp audit export`, with one JSON object on each line"
    try:
        act = parse_json(line)
    except TextError as error:
        raise TextError(line_number, f"{error.cause}; {remedy}") from error
    if not isinstance(act, dict):
        raise TextError(line_number, f"not a record; {remedy}")
    return act
