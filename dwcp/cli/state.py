"""`dwcp state`: read, watch, dump and write entities."""

import asyncio
import functools
import json
import sys
import urllib.parse
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any, Final

import click
from rich.highlighter import JSONHighlighter
from rich.table import Table

from connectors.urls import named_path
from dwcp.cli.client import access_options, region_options
from dwcp.cli.kafka_option import kafka_options
from dwcp.cli.literal import json_text, shell_command, styled
from dwcp.cli.output import (
    console,
    emit_json,
    json_lines,
    json_option,
    progress_console,
    reports_errors,
)
from dwcp.cli.state_undo import undo
from dwcp.client.http import NodeAccess, get_json, get_lines, post_json
from dwcp.client.writes import write_changes
from schemas.errors import ConfigError, InvalidChangeError
from schemas.past_times import past_time_ms
from schemas.text.arguments import json_or_text
from schemas.tokens import read_token
from schemas.wording import counted

_COLOURED_MAX: Final = 20_000  # characters; colouring takes over a second for a megabyte

prefix_option = click.option("--prefix", default="", help="Only entities whose id has this prefix.")
type_option = click.option("--type", "kind", help="Only entities of this type.")
where_option = click.option(
    "--where",
    multiple=True,
    metavar="/PATH=VALUE",
    help="Only entities with this value, which is JSON or else text. Repeatable.",
)


@click.group(
    epilog="""\b
Examples:
  dwcp state get vm-17 --region us-east
  dwcp state watch --prefix vm-
  dwcp state watch --from start --where /host=h3
  dwcp state dump --type vm > vms.jsonl
  dwcp state dump --where /host=h3 --limit 100
  dwcp state dump --prefix stock/ --at '10m ago'
  dwcp state undo --prefix stock/ --to '10m ago'
  dwcp state put vm-17 '{"power": "on"}' --type vm
  dwcp state put host-3 '{"cpus": 64}' --ttl-s 30 --if-absent
  dwcp state patch vm-17 /power=off /cpu/mhz=512
  dwcp state add vm-17 /restarts=1
  dwcp state insert vm-17 /tags=blue
  dwcp state delete vm-17
  dwcp state verify
"""
)
def state() -> None:
    """Read and write a region's state."""


state.add_command(undo)


@state.command()
@click.argument("entity")
@click.option(
    "--after",
    default="",
    help="Consistency token of an earlier read or write; the result is at least as new.",
)
@click.option(
    "--max-staleness-s", type=click.FloatRange(min=0), help="Maximum staleness in seconds."
)
@click.option(
    "--on-stale",
    type=click.Choice(["wait", "forward", "serve", "fail"]),
    default="wait",
    show_default=True,
    help="What to do if --after or the staleness bound is not met.",
)
@click.option(
    "--versions", type=click.IntRange(0, 5), default=0, help="Also show this many recent writes."
)
@access_options
@json_option
@region_options
def get(entity: str, url: str, access: NodeAccess, *, as_json: bool, **demands: Any) -> None:
    """Show an entity with its version and staleness."""
    demands["token"] = demands.pop("after")
    demands["versions"] = demands["versions"] or None
    given = {name: value for name, value in demands.items() if value not in (None, "")}
    asked = urllib.parse.urlencode(given)
    path = f"{named_path('/state', entity)}?{asked}"
    found = asyncio.run(get_json(url, path, access))
    if as_json:
        emit_json(found)
        return
    text = json_text(found, indent=2)
    if len(text) <= _COLOURED_MAX:
        console.print(JSONHighlighter()(text))
    else:
        click.echo(text)


@state.command()
@prefix_option
@type_option
@where_option
@click.option("--count", type=click.IntRange(min=1), help="Stop after this many entities.")
@click.option(
    "--from",
    "start",
    metavar="start|now|POSITION",
    help="Add versions and positions; begin with all entities, now, or after an earlier line.",
)
@access_options
@reports_errors
@region_options
def watch(
    prefix: str, count: int | None, start: str | None, url: str, access: NodeAccess, **filters: Any
) -> None:
    """Print each changed entity as a JSON line, until Ctrl-C."""
    params = _filter_params(prefix, **filters) | ({} if start is None else {"from": start})
    with suppress(KeyboardInterrupt):
        asyncio.run(_lines(get_lines(url, "/watch", params, access), count))


def _filter_params(prefix: str, kind: str | None = None, **others: Any) -> dict[str, Any]:
    given = {"type": kind, **others}
    return {"prefix": prefix} | {name: value for name, value in given.items() if value}


@state.command()
@prefix_option
@type_option
@where_option
@click.option("--limit", type=click.IntRange(min=1), help="At most this many, ordered by id.")
@click.option(
    "--after",
    metavar="ID",
    help="Begin after this id: the last of the previous page. It is no consistency token.",
)
@click.option(
    "--at", metavar="TIME", help="As they were then, such as '10m ago' or 2027-01-02T15:04:05Z."
)
@click.option(
    "--complete",
    is_flag=True,
    help="For `state restore`: wait for all regions' writes, and include deleted entities.",
)
@access_options
@click.option("--json", "as_json", is_flag=True, help="Print errors as JSON too.")
@reports_errors
@region_options
def dump(
    prefix: str,
    kind: str | None,
    url: str,
    access: NodeAccess,
    *,
    complete: bool = False,
    as_json: bool,
    **filters: Any,
) -> None:
    """Print all entities, or those that match, as JSON lines for `dwcp produce`."""
    from dwcp.client.dump_lines import dump_line_text, dump_lines  # noqa: PLC0415 - as below

    del as_json  # for @reports_errors
    params = _filter_params(prefix, kind, **filters)
    if (at := filters.get("at")) is not None:
        past_time_ms("--at", at, 0)
        if complete or params.keys() & {"limit", "after"}:
            raise click.UsageError("--at takes no --limit, --after or --complete: leave them out")
    if _looks_like_token(after := params.get("after", "")):  # an id may, so it is not refused
        read = shell_command("dwcp", "state", "get", "ENTITY", "--after", after)
        progress_console.print(
            styled("warning:", "yellow"),
            f"--after looks like a consistency token, but this dump begins after that id, and "
            f"waits for nothing. To wait for a write, run `{read}`, and then dump without --after",
        )
    if not complete:
        lines = dump_lines(url, params, access)
    elif any(params.values()):
        raise click.UsageError(
            "--complete dumps everything: leave out --prefix, --type and other filters"
        )
    else:
        from dwcp.client.dumps import complete_dump  # noqa: PLC0415 - `dwcp --help` stays fast

        lines = complete_dump(url, access)
    progress_console.print(counted(asyncio.run(_print_dump(lines, dump_line_text)), "entity"))


def _looks_like_token(text: str) -> bool:
    try:
        regions = [region for vector in read_token(text).values() for region in vector]
    except InvalidChangeError:
        return False
    return any(not region.isdecimal() for region in regions)  # such as in the version 1.2.3


async def _print_dump(
    lines: AsyncGenerator[dict[str, Any], None], text_of: Callable[[dict[str, Any]], str]
) -> int:
    """Give each document `typed_fields`, by which `dwcp produce` tells a restore from a put."""
    count = 0
    with json_lines() as print_line:
        async with aclosing(lines):
            async for line in lines:
                if line.get("document") is not None:
                    line.setdefault("typed_fields", [])
                print_line(text_of(line))
                count += "entity" in line
    return count


def _require_complete(
    _context: click.Context, _argument: click.Parameter, path: Path | None
) -> Path | None:
    """Refuse an ordinary dump before click demands --config, which would not help with it."""
    from dwcp.inputs.documents import read_jsonl  # noqa: PLC0415 - `dwcp --help` stays fast

    first = next(read_jsonl(path), None) if path and path.is_file() else None
    if first is not None and first.region is None:
        load = shell_command("dwcp", "produce", "--input", str(path))
        remedy = f"load it with `{load}`; restore takes only what `dump --complete` has printed"
        raise ConfigError("dump", str(path), f"this is an ordinary dump: {remedy}")
    return path


@state.command()
@click.argument(
    "path",
    metavar="DUMP",
    type=click.Path(path_type=Path, dir_okay=False),
    callback=_require_complete,
)
@click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    required=True,
    help="The YAML of the node that is asked: its Kafka, keys and residency.",
)
@access_options
@json_option
@region_options
def restore(path: Path, config_path: Path, url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Make a region of a new federation equal to its `dump --complete`.

    Only what is missing or differs is written, so it is safe to repeat. Run it in one region after
    the other, until none writes anything. To load an ordinary dump, use `dwcp produce`.
    """
    if path.exists() and not path.is_file():
        raise ConfigError("dump", str(path), "give a file, because it is read more than once")
    counts = asyncio.run(_restore(path, config_path, url, access))
    if as_json:
        emit_json(counts)
        return
    text = "the region equals the dump: {entities:,} entities, {written:,} written"
    text += "; {encrypted:,} are ciphertext, and were not compared" if counts["encrypted"] else ""
    console.print(text.format(**counts))
    if replaced := counts["replaced"]:
        console.print(
            f"it replaced other values, such as those of {', '.join(map(ascii, replaced))}. If "
            "that happens in every round, the dumps disagree: stop all writers, and dump again",
            markup=False,
        )


async def _restore(path: Path, config_path: Path, url: str, access: NodeAccess) -> dict[str, Any]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.client.dumps import restore_dump  # noqa: PLC0415
    from dwcp.config.region import load_config  # noqa: PLC0415
    from dwcp.node.access import kafka_client  # noqa: PLC0415

    config, status = load_config(config_path), await get_json(url, "/status", access)
    client = kafka_client(config.kafka)
    if (status["region"], status["kafka"]) != (config.region, client["bootstrap_servers"]):
        remedy = f"give the file of {url}, which is {status['region']} on {status['kafka']}"
        raise ConfigError("--config", str(config_path), remedy)
    progress_console.print(f"comparing {config.region} with {path} ...")
    async with KafkaLog(client) as log:
        return (await restore_dump(path, config, log, url, access))._asdict()


@state.command()
@access_options
@json_option
@region_options
def verify(url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Compare all entities with other regions, and repair differences.

    Nodes also do this every few minutes. Exit code 1: a region did not answer, or an entity changed
    too often to compare.
    """
    found = asyncio.run(post_json(url, "/state/verify", {}, access))
    if as_json:
        emit_json(found)
    else:
        _show_verified(found)
    if not found["is_equal"]:
        sys.exit(1)


def _show_verified(found: dict[str, Any]) -> None:
    table = Table(
        "peer", "partitions", "not compared", "repaired", "unsettled", "bytes", "s", box=None
    )
    for row in found["peers"]:
        missing = ", ".join(map(str, row["not_compared"])) or "-"
        numbers = (len(row["partitions"]), missing, row["repaired"], row["unsettled"])
        table.add_row(row["peer"], *map(str, numbers), f"{row['bytes']:,}", str(row["seconds"]))
    console.print(table)
    for row in found["peers"]:
        if row.get("reason"):
            console.print(f"{row['peer']}: {row['reason']}", style="red")
        for one in row["findings"]:
            text = f"{one['entity']}: {one['cause']}"
            if one["undecided"]:
                paths = ", ".join(path or "the document" for path in one["undecided"])
                text += (
                    f"; cannot tell which value of {paths} is right: check it and write it again"
                )
            console.print(f"{row['peer']}: {text}")


@state.command()
@click.option(
    "--partition", type=click.IntRange(min=0), required=True, help="The paused partition."
)
@click.option("--offset", type=click.IntRange(min=0), required=True, help="Offset of the record.")
@json_option
@kafka_options
def skip(partition: int, offset: int, client: dict[str, Any], *, as_json: bool) -> None:
    """Skip, in all regions, a record that this version cannot read.

    Run it against the cluster where the record was produced. The change is lost; upgrade the nodes
    instead to keep it. Do not skip once any region is upgraded, because that one has applied it.
    """
    asyncio.run(_skip(client, partition, offset))
    if as_json:
        emit_json({"partition": partition, "offset": offset})
    else:
        console.print(f"all regions skip offset {offset} of partition {partition}")


async def _skip(client: dict[str, Any], partition: int, offset: int) -> None:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.state.admin.operators import skip_record  # noqa: PLC0415

    async with KafkaLog(client) as log:
        await skip_record(log, partition, offset)


def _writes(change_of: Callable[..., dict[str, Any]]) -> Callable[..., None]:
    """Make a command of a function that returns a change: it writes that to an entity."""

    @click.argument("entity")
    @click.option("--type", "kind", default="", help="Entity type, such as vm.")
    @click.option(
        "--after", default="", help="Consistency token of the read that this write is based on."
    )
    @click.option(
        "--ttl-s",
        metavar="SECONDS|null",
        help="The entity expires when nobody has written it for so long; null ends that.",
    )
    @click.option("--if-absent", is_flag=True, help="Fail if the entity exists.")
    @click.option(
        "--if-match", metavar="ETAG", help="Fail if it has changed since `get` gave this."
    )
    @click.option("--idempotency-key", help="A repeat with this key in 10 minutes changes nothing.")
    @access_options
    @json_option
    @region_options
    @functools.wraps(change_of)
    def write(
        entity: str,
        kind: str,
        after: str,
        url: str,
        access: NodeAccess,
        *,
        as_json: bool,
        **given: Any,
    ) -> None:
        ttl_s, key = given.pop("ttl_s", None), given.pop("idempotency_key", None)
        condition = {"If-None-Match": "*"} if given.pop("if_absent", False) else {}
        if (etag := given.pop("if_match", None)) is not None:  # a shell strips its quotes
            condition["If-Match"] = f'"{etag}"' if etag.isalnum() else etag
        change = {"entity": entity, "type": kind, "token": after, **change_of(**given)}
        change |= {} if ttl_s is None else {"ttl_s": json_or_text(ttl_s)}
        answer = asyncio.run(write_changes(url, [change], access, key=key, condition=condition))
        if as_json:
            emit_json(answer)
        else:
            console.print(f"stored; read it with {shell_command('--after', answer['token'])}")

    return write


@state.command()
@_writes
@click.argument("document", metavar="JSON")
def put(document: str) -> dict[str, Any]:
    """Write a whole document, a JSON object."""
    try:
        return {"document": json.loads(document)}
    except (ValueError, RecursionError) as error:
        remedy = f"""this is not valid JSON ({error}): write '{{"power": "on"}}'"""
        raise ConfigError("JSON", document, remedy) from error


@state.command()
@_writes
def delete() -> dict[str, Any]:
    """Delete an entity."""
    return {"document": None}


@state.command()
@_writes
@click.argument("paths", nargs=-1, required=True, metavar="/PATH...")
def remove(paths: tuple[str, ...]) -> dict[str, Any]:
    """Remove fields."""
    return {"remove": paths}


_VALUES = """A VALUE is JSON, or else text. So 1.10 and 12e45 are numbers; to keep one as text,
write '/version="1.10"'."""


def _add_write(operation: str, text: str) -> None:
    """Add a command that writes fields by one operation."""

    @state.command(operation, help=f"{text}\n\n{_VALUES}")
    @_writes
    @click.argument("fields", nargs=-1, required=True, metavar="/PATH=VALUE...")
    def write(fields: tuple[str, ...]) -> dict[str, Any]:
        written: dict[str, Any] = {}
        for given in fields:
            path, equals, value = given.partition("=")
            if not equals:
                raise click.UsageError(f"{given}: write /path=value")
            if operation in ("insert", "discard"):
                written.setdefault(path, []).append(json_or_text(value))
            else:
                written[path] = json_or_text(value)
        return {operation: written}


for _operation, _text in {
    "patch": "Set fields; the last writer wins.",
    "add": "Add to counters; additions from all regions are summed.",
    "insert": "Insert members into sets.",
    "discard": "Remove members from sets.",
    "concurrent": "Set fields that keep all concurrently written values.",
}.items():
    _add_write(_operation, _text)


async def _lines(found: AsyncGenerator[dict[str, Any], None], stop_at: int | None) -> int:
    count = 0
    async with aclosing(found) as lines:
        async for value in lines:
            emit_json(value)
            count += "entity" in value
            if count == stop_at:
                break
    return count
