"""`dwcp context`: save nodes by name, so that `--url` need not be given each time."""

from pathlib import Path

import click
from rich.table import Table

from dwcp.cli.output import console, emit_json, json_option
from dwcp.client.contexts import Context, Contexts

_FILE = click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path)


@click.group(
    epilog="""\b
Examples:
  dwcp context add eu --url https://compute.example.com:6066 --token "$TOKEN"
  dwcp context add us --url https://compute.example.com:6067 --read-token "$R" --write-token "$W"
  dwcp context use eu
"""
)
def context() -> None:
    """Save nodes' URLs and credentials under names.

    Commands use the current context. A mirror command with --to REGION uses the context of that
    name. A saved token is sent only to its own node.

    A command takes its token from its options, else from DWCP_TOKEN, else from the context, else
    from DWCP_READ_TOKEN or DWCP_WRITE_TOKEN.
    """


@context.command()
@click.argument("name")
@click.option("--url", required=True, help="HTTP address of a node.")
@click.option("--token", help="Bearer token for reads and writes.")
@click.option("--read-token", help="Bearer token for reads.")
@click.option("--write-token", help="Bearer token for writes.")
@click.option("--ca", type=_FILE, help="CA certificate file.")
@click.option("--cert", type=_FILE, help="Client certificate file, instead of a token.")
@click.option("--key", type=_FILE, help="Private key file for --cert.")
@json_option
def add(name: str, url: str, *, as_json: bool, **credentials: str | Path | None) -> None:
    """Save a node as NAME and use it."""
    contexts = Contexts()
    texts = {kind: None if value is None else str(value) for kind, value in credentials.items()}
    contexts.saved[name] = Context(url.rstrip("/"), **texts)
    _use(contexts, name, as_json=as_json)


@context.command()
@click.argument("name")
@json_option
def use(name: str, *, as_json: bool) -> None:
    """Make NAME the current context."""
    contexts = Contexts()
    contexts.get(name)
    _use(contexts, name, as_json=as_json)


@context.command()
@click.argument("name")
@json_option
def remove(name: str, *, as_json: bool) -> None:
    """Delete the context NAME."""
    contexts = Contexts()
    contexts.get(name)
    del contexts.saved[name]
    _use(contexts, "" if contexts.current == name else contexts.current, as_json=as_json)


@context.command(name="list")
@json_option
def list_contexts(*, as_json: bool) -> None:
    """List all saved nodes."""
    contexts = Contexts()
    if as_json:
        urls = {name: one.url for name, one in contexts.saved.items()}
        emit_json({"current": contexts.current, "contexts": urls})
        return
    table = Table(box=None)
    for column in ("", "name", "url"):
        table.add_column(column)
    for name, one in contexts.saved.items():
        table.add_row("*" if name == contexts.current else "", name, one.url)
    console.print(table)


def _use(contexts: Contexts, name: str, *, as_json: bool) -> None:
    contexts.current = name
    contexts.save()
    if as_json:
        emit_json({"current": name})
    else:
        console.print(f"in use: {name or 'none'}")
