"""`dwcp produce`: entity documents into a region."""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from dwcp.cli.kafka_option import NODE_ENCRYPTS, kafka_options
from dwcp.cli.output import (
    FAILED,
    console,
    emit_json,
    json_option,
    progress_console,
)
from schemas.errors import InvalidChangeError

if TYPE_CHECKING:
    from connectors.producer import StateProducer
    from dwcp.inputs.documents import EntityDocument
    from streams.state.admin.dump_restorer import DumpRestorer


@click.command(
    epilog="""\b
Each line is {"entity", "type", "document"}; type is optional, document null deletes.
"ttl_s" sets a lifetime, or with null ends it. Other fields of POST /state are refused.
A line with "typed_fields", as in a dump, also ends the counters, sets and lifetime that it lacks.
An encrypted key-space needs --config, with the file of a node that has the master key.
Examples:
  dwcp produce --input vms.jsonl --bootstrap kafka.eu:9092
  generate | dwcp produce --region eu-west --input - --json
"""
)
@click.option("--region", default="", help="Region or context; fails on another region's cluster.")
@click.option("--input", "path", default="-", show_default=True, help="JSONL file, or - for stdin.")
@click.option(
    "--diff-mib",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="Document cache size, for writing only changed fields; 0: write whole documents.",
)
@click.option(
    "--plain-values",
    is_flag=True,
    help="Write a dump's counters and sets as plain values; needs no read permission.",
)
@json_option
@kafka_options
def produce(
    region: str,
    path: str,
    client: dict[str, Any],
    diff_mib: int,
    *,
    plain_values: bool,
    as_json: bool,
) -> None:
    """Write entity documents (JSONL) into a region, and wait for acks."""
    result = asyncio.run(_produce(region, path, client, diff_mib, plain_values=plain_values))
    if as_json:
        emit_json(result)
    else:
        console.print(
            f"{result['stored']:,} changes stored in {result['seconds']} s, "
            f"{result['failed']:,} failed"
        )
        for text in result["errors"]:
            console.print(text, style="red")
    if result["failed"]:
        raise SystemExit(FAILED)


async def _produce(
    region: str, path: str, client: dict[str, Any], diff_mib: int, *, plain_values: bool = False
) -> dict[str, Any]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from connectors.producer import (  # noqa: PLC0415
        ProducerSettings,
        StateProducer,
    )
    from dwcp.config.region import load_config  # noqa: PLC0415
    from dwcp.inputs.documents import read_jsonl  # noqa: PLC0415
    from schemas.ids import check_region  # noqa: PLC0415
    from streams.state.admin.dump_restorer import DumpRestorer  # noqa: PLC0415

    if region:
        check_region("--region", region)
    log = KafkaLog(client)
    began = time.monotonic()
    outcome = _Outcome()
    config_path = click.get_current_context().params["config_path"]
    encryption = (
        load_config(config_path).encryption.open(log, evicted=tuple) if config_path else None
    )
    try:
        producer = StateProducer(
            log,
            region=region,
            name=f"produce-{time.time_ns()}",
            settings=ProducerSettings(diff_bytes=diff_mib << 20),
            encryption=encryption,
        )
        restorer = DumpRestorer(log, producer, region)
        async with encryption or contextlib.nullcontext(), producer:
            with outcome.noting_bad_lines():
                for item in outcome.bar(read_jsonl(path)):
                    _refuse_for_node(item)
                    stored = await _write(item, producer, restorer, plain_values=plain_values)
                    outcome.track(stored)
            await asyncio.gather(*outcome.pending, return_exceptions=True)
    finally:
        await log.close()
    if restorer.read_error is not None:
        progress_console.print(
            f"Entities may have kept counters, sets or lifetimes that the dump lacks, because the "
            f"region's state cannot be read ({restorer.read_error}). Give a node's --config.",
            markup=False,
        )
    return outcome.to_json(time.monotonic() - began)


def _refuse_for_node(item: "EntityDocument") -> None:
    """Refuse clear text that the asked node encrypts. One of 0.8.0 does not tell the producer."""
    from connectors.ciphertext import clear_text  # noqa: PLC0415 - `dwcp --help` stays fast
    from schemas.changes import dump_text  # noqa: PLC0415
    from schemas.partitioning import key_space_of  # noqa: PLC0415

    encrypted = click.get_current_context().meta.get(NODE_ENCRYPTS, ())
    if item.document is None or key_space_of(item.entity) not in encrypted:
        return
    if clear_text.is_clear_document(dump_text(item.document)):
        raise clear_text.clear_text_error(item.entity, clear_text.GIVE_KEYS)


async def _write(
    item: "EntityDocument",
    producer: "StateProducer",
    restorer: "DumpRestorer",
    *,
    plain_values: bool,
) -> "asyncio.Future[Any]":
    """Write one line; the future is done when all of it is durable."""
    from schemas.lifetimes import TTL  # noqa: PLC0415 - `dwcp --help` stays fast

    try:
        if item.document is None:
            return await producer.delete(item.entity, entity_type=item.entity_type)
        fields = () if plain_values else item.typed_fields
        replaces = item.is_dumped and not plain_values
        stored = await restorer.restore(
            item.entity, item.entity_type, item.document, fields, item.ttl_s, replaces=replaces
        )
        if item.ends_lifetime:
            ended = await producer.write_fields(item.entity, {TTL: None})
            stored = asyncio.gather(stored, ended)
    except InvalidChangeError as error:
        if error.field == "entity":
            raise
        raise InvalidChangeError("entity", item.entity, str(error)) from error
    return stored


class _Outcome:
    """Counts what became of the changes and draws the bar."""

    def __init__(self) -> None:
        self.pending: set[asyncio.Future[Any]] = set()
        self.stored = 0
        self.failed = 0
        self.errors: list[str] = []

    def track(self, stored: "asyncio.Future[Any]") -> None:
        """Count a change when it ends."""
        self.pending.add(stored)
        stored.add_done_callback(self.settle)

    def settle(self, stored: "asyncio.Future[Any]") -> None:
        """Note one change's end."""
        self.pending.discard(stored)
        error = stored.exception()
        if error is None:
            self.stored += 1
            return
        self.failed += 1
        if len(self.errors) < 10:  # noqa: PLR2004 - enough to see what is wrong
            self.errors.append(str(error))

    @contextlib.contextmanager
    def noting_bad_lines(self) -> Iterator[None]:
        """Note a line that is no change as the last one; those before it are stored."""
        try:
            yield
        except InvalidChangeError as error:
            self.failed += 1
            self.errors.insert(0, f"{error}. Lines after it were not read.")

    def bar(self, items: Iterator[Any]) -> Iterator[Any]:
        """Yield the items under a progress bar."""
        columns = (TextColumn("changes"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
        with Progress(*columns, console=progress_console, transient=True) as progress:
            task = progress.add_task("changes", total=None)
            for item in items:
                yield item
                progress.advance(task)

    def to_json(self, seconds: float) -> dict[str, Any]:
        """Return the counts."""
        return {
            "stored": self.stored,
            "failed": self.failed,
            "errors": self.errors,
            "seconds": round(seconds, 3),
        }
