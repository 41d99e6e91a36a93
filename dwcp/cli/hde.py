"""`dwcp hde`: baselines, which links begin with."""

import asyncio
from typing import Any

import click
from rich.table import Table

from dwcp.cli.client import asks_node
from dwcp.cli.literal import visible
from dwcp.cli.output import console, emit_json
from dwcp.client.http import get_json, post_json


@click.group(
    epilog="""\b
Examples:
  dwcp hde baseline --url http://127.0.0.1:6066
  dwcp hde baseline --list
""",
)
def hde() -> None:
    """Create and list compression baselines."""


@hde.command()
@click.option("--list", "is_list", is_flag=True, help="Only list the node's baselines.")
@asks_node
def baseline(url: str, access: Any, *, is_list: bool, as_json: bool) -> None:
    """Train a baseline now, and send it to the node's peers."""
    found = asyncio.run(get_json(url, "/baselines", access))  # first: make none that we cannot list
    if not is_list:
        made = asyncio.run(post_json(url, "/baselines", {}, access))
        found = made | asyncio.run(get_json(url, "/baselines", access))
    table = Table(box=None)
    for name in ("name", "region", "node", "bytes", "hits", "id"):
        table.add_column(name)
    for one in found["held"]:
        row = one | {"id": visible(one.get("id") or "-")}
        table.add_row(*(str(row[column.header]) for column in table.columns))
    console.print(table)
    if as_json:
        emit_json(found)
