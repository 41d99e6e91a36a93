"""`dwcp deadletter`: list and show."""

import asyncio
from collections import Counter
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from rich.progress import Progress
from rich.table import Table

from dwcp.cli.kafka_option import kafka_options
from dwcp.cli.literal import styled, value_text, visible
from dwcp.cli.output import FAILED, console, emit_json, json_option, progress_console
from dwcp.inputs.files import read_text
from schemas.errors import ConfigError, EventError, InvalidChangeError
from schemas.wording import counted, shown_names

if TYPE_CHECKING:
    from connectors.log import Log
    from schemas.writer_schemas import WriterSchema
    from streams.state.tables.io.replay_requests import Outcomes

_SUPERSEDED_SHOWN: Final = 10  # --json has all


@click.group(
    epilog="""\b
Examples:
  dwcp deadletter list --region eu-west
  dwcp deadletter show dwcp.state/0/17/-1
  dwcp deadletter replay dwcp.state/0/17/-1
  dwcp deadletter replay --reason WrongPartition
"""
)
def deadletter() -> None:
    """List, show and replay records that could not be applied."""


@deadletter.command(name="list")
@click.option("--limit", default=100, show_default=True, help="Maximum number to list.")
@json_option
@kafka_options
def list_letters(client: dict[str, Any], limit: int, *, as_json: bool) -> None:
    """List the newest dead letters and count all by reason."""
    reasons, letters = asyncio.run(_newest(client, limit))
    newest = letters.items()
    if as_json:
        rows = [{"id": name, **_plain(letter)} for name, letter in newest]
        emit_json({"count": reasons.total(), "reasons": reasons, "letters": rows})
        return
    counts = ", ".join(f"{count:,} {reason}" for reason, count in sorted(reasons.items()))
    title = f"{counted(reasons.total(), 'dead letter')}: {counts}"
    table = Table(title=title.removesuffix(": "), title_justify="left")
    for name in ("id", "origin", "reason", "bytes", "detail"):
        table.add_column(name, overflow="fold")
    for name, letter in newest:
        size = f"{letter['value_bytes']:,}"
        table.add_row(name, letter["origin_region"], letter["reason"], size, letter["detail"])
    console.print(table)


@deadletter.command()
@click.argument("letter_id", metavar="ID")
@json_option
@kafka_options
def show(letter_id: str, client: dict[str, Any], *, as_json: bool) -> None:
    """Show a dead letter, by its id: TOPIC/PARTITION/OFFSET/INDEX."""
    letters = asyncio.run(_named(client, letter_id))
    if letter_id not in letters:
        raise click.UsageError(f"there is no dead letter {letter_id}: see `dwcp deadletter list`")
    letter = _plain(letters[letter_id])
    if as_json:
        emit_json({"id": letter_id, **letter})
        return
    for name, value in letter.items():
        console.print(styled(f"{name}:", "bold"), value_text(value))


@deadletter.command()
@click.argument("letter_id", metavar="[ID]", required=False)
@click.option("--reason", help="Replay all dead letters with this reason.")
@click.option(
    "--schema",
    "schema_path",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Avro schema that the records were written with, if the registry no longer knows it.",
)
@click.option(
    "--key-schema",
    "key_schema_path",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The same for the keys of a table's records.",
)
@json_option
@kafka_options
def replay(
    letter_id: str | None,
    reason: str | None,
    schema_path: Path | None,
    key_schema_path: Path | None,
    client: dict[str, Any],
    *,
    as_json: bool,
) -> None:
    """Produce dead letters again, with their original timestamps.

    A table's records are loaded by the region's nodes. One whose key has a later write is
    superseded: it changes nothing, and its letter is deleted.
    """
    if (letter_id is None) == (reason is None):
        raise click.UsageError("give the id of a dead letter, or --reason")
    schema_text = _read_schema(schema_path) if schema_path else None
    key_text = _read_schema(key_schema_path, "--key-schema") if key_schema_path else None
    result = asyncio.run(_replay(client, letter_id, reason, schema_text, key_text))
    if as_json:
        emit_json(result)
    else:
        console.print(f"{result['replayed']:,} changes replayed")
        if superseded := result.get("superseded"):
            names = shown_names(superseded, _SUPERSEDED_SHOWN)
            console.print(f"{len(superseded):,} superseded by later writes of their keys: {names}")
        for name, text in result["refused"].items():
            console.print(styled(f"{name}:", "red"), visible(text))
    if result["refused"]:
        raise SystemExit(FAILED)


def _read_schema(path: Path, option: str = "--schema") -> str:
    try:
        return read_text(option, path)
    except ConfigError as error:
        raise click.UsageError(str(error)) from error


def _avro_schema(text: str | None, option: str) -> "WriterSchema | None":
    from schemas.writer_schemas import UnfitDataError, WriterSchema  # noqa: PLC0415

    try:
        return None if text is None else WriterSchema.of_avro(text)
    except UnfitDataError as error:
        remedy = "Give a file with just the schema, which defines all its types"
        raise click.UsageError(f"{option}: {error}. {remedy}") from error


async def _replay(
    client: dict[str, Any],
    letter_id: str | None,
    reason: str | None,
    schema_text: str | None = None,
    key_schema_text: str | None = None,
) -> dict[str, Any]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.state.admin.letter_contents import LetterContents  # noqa: PLC0415
    from streams.state.admin.operators import dead_letters, replay_letter  # noqa: PLC0415
    from streams.state.admin.resending import Resender  # noqa: PLC0415
    from streams.state.tables.replays import is_table_letter  # noqa: PLC0415

    schema = _avro_schema(schema_text, "--schema")
    key_schema = _avro_schema(key_schema_text, "--key-schema")
    count, refused = 0, {}
    async with KafkaLog(client) as log:
        letters = await dead_letters(
            log, lambda name, one: name == letter_id or one["reason"] == reason
        )
        resender = await Resender.of(log) if letters else None
        contents = LetterContents(log, resender.region, schema) if resender else None
        if letter_id is not None and letter_id not in letters:
            refused[letter_id] = "there is no such dead letter: see `dwcp deadletter list`"
        of_tables = {name: letter for name, letter in letters.items() if is_table_letter(letter)}
        for name in (name for name in letters if name not in of_tables):
            try:
                count += await replay_letter(log, name, letters[name], resender, contents)
            except (InvalidChangeError, EventError) as error:
                refused[name] = str(error)
        if not of_tables:
            return {"replayed": count, "refused": refused}
        rows = await _replay_rows(log, of_tables, key_schema, schema)
    count += len(rows.replayed)
    return {"replayed": count, "refused": refused | rows.refused, "superseded": rows.superseded}


async def _replay_rows(
    log: "Log",
    letters: dict[str, dict[str, Any]],
    key_schema: "WriterSchema | None",
    schema: "WriterSchema | None",
) -> "Outcomes":
    from streams.state.tables.io.replay_requests import replay_table_letters  # noqa: PLC0415
    from streams.state.tables.shapes import Part  # noqa: PLC0415

    schemas = {part: one for part, one in ((Part.KEY, key_schema), (Part.VALUE, schema)) if one}
    is_hidden = not progress_console.is_terminal
    with Progress(console=progress_console, transient=True, disable=is_hidden) as bar:
        task = bar.add_task(f"replaying {len(letters):,} records", total=len(letters))
        return await replay_table_letters(log, letters, schemas, partial(bar.advance, task))


async def _newest(
    client: dict[str, Any], limit: int
) -> tuple[Counter[str], dict[str, dict[str, Any]]]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.state.admin.operators import newest_letters  # noqa: PLC0415

    async with KafkaLog(client) as log:
        return await newest_letters(log, limit)


async def _named(client: dict[str, Any], letter_id: str) -> dict[str, dict[str, Any]]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.state.admin.operators import dead_letters  # noqa: PLC0415

    async with KafkaLog(client) as log:
        return await dead_letters(log, lambda name, _: name == letter_id)


def _plain(letter: dict[str, Any]) -> dict[str, Any]:
    """Make bytes readable: as text where they are UTF-8, else as hex."""
    plain = {name: _text(value) for name, value in letter.items()}
    plain["headers"] = {h["name"]: _text(h["value"]) for h in letter["headers"]}
    return plain


def _text(value: Any) -> Any:
    if not isinstance(value, bytes):
        return value
    try:
        return value.decode()
    except UnicodeDecodeError:
        return "hex:" + value.hex()
