"""`dwcp kv`: linearizable keys."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import click

from dwcp.cli.client import asks_node, node_access
from dwcp.cli.kafka_option import NodeInstead, kafka_options
from dwcp.cli.kv_admin import load, locks
from dwcp.cli.literal import json_text
from dwcp.cli.output import console, emit_json, json_option, progress_console
from dwcp.client.http import NodeAccess
from dwcp.client.keys import key_commands
from dwcp.client.shared import KeyCommands, KeyValue
from schemas.errors import ConfigError
from schemas.text.arguments import json_or_text


@click.group(
    commands=[load, locks],
    epilog="""\b
Examples:
  dwcp kv put jobs/next 7
  dwcp kv get jobs/next
  dwcp kv get --prefix jobs/
  dwcp kv cas jobs/next 12 8     # only if its version is still 12
  dwcp kv delete jobs/next
  dwcp kv dump --source eu-west --bootstrap kafka.us:9092 > keys.jsonl
  dwcp kv load keys.jsonl --region us-east
  dwcp kv locks
""",
)
def kv() -> None:
    """Get, put, delete, dump and load linearizable keys; list locks."""


@kv.command()
@click.argument("name", metavar="KEY")
@click.option(
    "--prefix", "is_prefix", is_flag=True, help="List the keys that begin with KEY, as JSON lines."
)
@asks_node
def get(name: str, url: str, access: NodeAccess, *, is_prefix: bool, as_json: bool) -> None:
    """Show the value and version of KEY; version 0 means absent."""
    if is_prefix:
        asyncio.run(_list(name, url, access, as_json=as_json))
    else:
        _do(name, url, access, lambda keys: keys.get(name), as_json=as_json)


@kv.command()
@click.argument("name", metavar="KEY")
@click.argument("value")
@click.option(
    "--ttl-s", type=click.FloatRange(0), default=0, help="Delete the key after this many seconds."
)
@asks_node
def put(
    name: str, value: str, ttl_s: float, url: str, access: NodeAccess, *, as_json: bool
) -> None:
    """Write VALUE, JSON or plain text, to KEY; null deletes it."""
    content = json_or_text(value)
    _do(name, url, access, lambda keys: keys.put(name, content, None, ttl_s), as_json=as_json)


@kv.command()
@click.argument("name", metavar="KEY")
@click.argument("expected", type=click.IntRange(min=0))
@click.argument("value")
@asks_node
def cas(
    name: str, expected: int, value: str, url: str, access: NodeAccess, *, as_json: bool
) -> None:
    """Write VALUE to KEY if its version is EXPECTED; 0 means absent."""
    content = json_or_text(value)
    _do(name, url, access, lambda keys: keys.put(name, content, expected), as_json=as_json)


@kv.command()
@click.argument("name", metavar="KEY")
@asks_node
def delete(name: str, url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Delete KEY, if it exists."""
    _do(name, url, access, lambda keys: keys.put(name, None, None), as_json=as_json)


@kv.command()
@click.option(
    "--source",
    default="",
    help="Read the mirror of this region's dwcp.log. Default: the local log.",
)
@json_option
@partial(kafka_options, can_ask_node=True)
def dump(source: str, client: dict[str, Any] | NodeInstead, *, as_json: bool) -> None:
    """Print all regional keys except locks as JSON lines.

    Reads Kafka directly, or through the node if that Kafka needs a login. So it can recover a lost
    region's keys from the mirror of its log. With --json, prints only their count. `dwcp kv load`
    reads the lines.
    """
    if isinstance(client, NodeInstead):
        keys = asyncio.run(_dump_of_node(client, source))
    else:
        keys = asyncio.run(_dump_of_kafka(client, source))
    if as_json:
        emit_json({"keys": len(keys)})
        return
    for key in sorted(keys):
        value, version = keys[key]
        emit_json({"key": key, "value": value, "version": version})
    progress_console.print(f"{len(keys):,} keys")


async def _dump_of_kafka(client: dict[str, Any], source: str) -> Mapping[str, tuple[Any, int]]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.consensus.io.topic import replay_all  # noqa: PLC0415
    from streams.consensus.numbering import client_items  # noqa: PLC0415

    async with KafkaLog(client) as log:
        groups = await replay_all(log, source)
    return {
        key: (json.loads(item.value), item.version)
        for group in groups
        for key, item in client_items(group.machine, is_leased=False).items()  # leases end anyway
    }


async def _dump_of_node(node: NodeInstead, source: str) -> Mapping[str, tuple[Any, int]]:
    from dwcp.client.recovery.region_keys import read_dump  # noqa: PLC0415 - for a fast `--help`

    dumped = await read_dump(node.url, node_access(node.credentials), source)
    if not dumped.groups:
        remedy = "this region has no such log: mirror dwcp.log, or enable consensus"
        raise ConfigError("--source", source, remedy)
    return dumped.keys


async def _list(prefix: str, url: str, access: NodeAccess, *, as_json: bool) -> None:
    async with key_commands(url, access) as keys:
        rows = [row async for row in keys.rows(prefix)]
    for row in rows:
        del row["scope"]
    if as_json:
        emit_json({"keys": rows})
        return
    for row in rows:
        emit_json(row)
    progress_console.print(f"{len(rows):,} keys")


def _do(
    name: str,
    url: str,
    access: NodeAccess,
    act: Callable[[KeyCommands], Awaitable[KeyValue]],
    *,
    as_json: bool,
) -> None:
    async def asked() -> KeyValue:
        async with key_commands(url, access) as keys:
            return await act(keys)

    found = asyncio.run(asked())
    if as_json:
        emit_json({"key": name, **found._asdict()})
    else:
        click.echo(json_text(found.value))
        console.print(f"version {found.version}")
