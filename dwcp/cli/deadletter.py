"""`dwcp deadletter`: list and show."""

import asyncio
from pathlib import Path
from typing import Any

import click
from rich.table import Table

from dwcp.cli.kafka_option import kafka_options
from dwcp.cli.literal import styled, value_text, visible
from dwcp.cli.output import FAILED, console, emit_json, json_option
from schemas.errors import EventError, InvalidChangeError
from schemas.text.decoding import TextError, decode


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
    letters = asyncio.run(_read(client))
    reasons: dict[str, int] = {}
    for letter in letters.values():
        reasons[letter["reason"]] = reasons.get(letter["reason"], 0) + 1
    newest = list(letters.items())[-limit:]
    if as_json:
        rows = [{"id": name, **_plain(letter)} for name, letter in newest]
        emit_json({"count": len(letters), "reasons": reasons, "letters": rows})
        return
    counts = ", ".join(f"{count:,} {reason}" for reason, count in sorted(reasons.items()))
    title = f"{len(letters):,} dead letter{'s' * (len(letters) != 1)}: {counts}"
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
    letters = asyncio.run(_read(client))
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
@json_option
@kafka_options
def replay(
    letter_id: str | None,
    reason: str | None,
    schema_path: Path | None,
    client: dict[str, Any],
    *,
    as_json: bool,
) -> None:
    """Produce dead letters again, with their original timestamps."""
    if (letter_id is None) == (reason is None):
        raise click.UsageError("give the id of a dead letter, or --reason")
    schema_text = _read_schema(schema_path) if schema_path else None
    result = asyncio.run(_replay(client, letter_id, reason, schema_text))
    if as_json:
        emit_json(result)
    else:
        console.print(f"{result['replayed']:,} changes replayed")
        for name, text in result["refused"].items():
            console.print(styled(f"{name}:", "red"), visible(text))
    if result["refused"]:
        raise SystemExit(FAILED)


def _read_schema(path: Path) -> str:
    try:
        return decode(path.read_bytes())
    except TextError as error:
        raise click.UsageError(f"--schema {path}: {error}") from error


async def _replay(
    client: dict[str, Any],
    letter_id: str | None,
    reason: str | None,
    schema_text: str | None = None,
) -> dict[str, Any]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from schemas.writer_schemas import Format, WriterSchema  # noqa: PLC0415
    from streams.state.admin.letter_contents import LetterContents  # noqa: PLC0415
    from streams.state.admin.operators import dead_letters, replay_letter  # noqa: PLC0415
    from streams.state.admin.resending import Resender  # noqa: PLC0415

    schema = None if schema_text is None else WriterSchema.of(schema_text)
    if schema and schema.format is not Format.AVRO:
        raise click.UsageError("--schema: give an Avro schema that defines all its types")
    count, refused = 0, {}
    async with KafkaLog(client) as log:
        letters = await dead_letters(log)
        resender = await Resender.of(log) if letters else None
        contents = LetterContents(log, resender.region, schema) if resender else None
        if letter_id is not None and letter_id not in letters:
            refused[letter_id] = "there is no such dead letter: see `dwcp deadletter list`"
        for name, letter in letters.items():
            if letter_id == name or letter["reason"] == reason:
                try:
                    count += await replay_letter(log, name, letter, resender, contents)
                except (InvalidChangeError, EventError) as error:
                    refused[name] = str(error)
    return {"replayed": count, "refused": refused}


async def _read(client: dict[str, Any]) -> dict[str, dict[str, Any]]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.state.admin.operators import dead_letters  # noqa: PLC0415

    async with KafkaLog(client) as log:
        return await dead_letters(log)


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
