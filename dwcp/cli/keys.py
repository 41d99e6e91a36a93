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
  dwcp keys new master-keys.json       # the first one, or a new one before the old ones
  dwcp keys rewrap                     # then no old one is needed any more
"""
)
def keys() -> None:
    """Make and replace the master keys by which subjects' keys are encrypted."""


@keys.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@json_option
def new(file: Path, *, as_json: bool) -> None:
    """Put a new master key into FILE, before all others; give the file to all nodes."""
    from dwcp.config.encryption import add_master_key  # noqa: PLC0415 - `dwcp --help` stays fast

    kid = add_master_key(file)
    if as_json:
        emit_json({"key": kid, "file": str(file)})
    else:
        console.print(f"{file}: key {kid}; name the file in encryption.keys")


@keys.command()
@asks_node
def rewrap(url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Encrypt the keys of a region's subjects by the newest master key; say it to each region."""
    found = asyncio.run(post_json(url, "/keys/rewrap", {}, access))
    if as_json:
        emit_json(found)
    else:
        console.print(f"{found['keys']:,} keys are encrypted by the newest master key")
