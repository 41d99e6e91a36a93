"""`dwcp keys`: the master keys of encrypted key-spaces."""

import asyncio
from pathlib import Path

import click

from dwcp.cli.client import asks_node
from dwcp.cli.output import console, emit_json, json_option
from dwcp.client.http import NodeAccess, post_json


@click.group(
    epilog="""\b
Examples:
  dwcp keys new master-keys.json       # create the file, or add a key
  dwcp keys rewrap                     # re-encrypt with the newest key
"""
)
def keys() -> None:
    """Create and rotate master encryption keys."""


@keys.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@json_option
def new(file: Path, *, as_json: bool) -> None:
    """Add a new master key to FILE. Copy the file to all nodes."""
    from dwcp.config.encryption import add_master_key  # noqa: PLC0415 - `dwcp --help` stays fast

    kid = add_master_key(file)
    if as_json:
        emit_json({"key": kid, "file": str(file)})
    else:
        console.print(f"{file}: key {kid}; name the file in encryption.keys")


@keys.command()
@asks_node
def rewrap(url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Re-encrypt subject keys with the newest master key; run in each region.

    It also stores the keys that the node still knows after dwcp.keys has lost them.
    """
    found = asyncio.run(post_json(url, "/keys/rewrap", {}, access))
    if as_json:
        emit_json(found)
    else:
        console.print(f"{found['keys']:,} keys are encrypted with the newest master key")
