"""`make bench-hde`: bytes and speed of the encodings, beside zstd of each batch."""

import asyncio
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click
from rich.console import Console
from rich.table import Table

from benchmarks.hde.bench import BY_SIZE, CODECS, Batch, Event, changes_of, run_bench
from benchmarks.hde.blob_bench import run_blob_bench
from benchmarks.hde.blobs import files_pair, made_pairs
from benchmarks.hde.fleet import fleet_events
from benchmarks.hde.patches import FIELDS_MAX, patches
from benchmarks.hde.records import container_events, is_container, topic_events
from benchmarks.hde.streams import DATA, ENTITY_COUNT, EVENT_COUNT, STREAM_NAMES, Plan, open_stream
from benchmarks.state_rates.fleet import Shape
from dwcp.cli.output import console, emit_json, json_option
from dwcp.inputs.documents import EntityDocument, read_jsonl
from schemas.changes import dump_document

_TABLE_WIDTH = 116  # also where there is no terminal
_TOPIC_EVENTS: Final = 100_000


def _batch(text: str) -> Batch:
    return text if text == BY_SIZE else int(click.IntRange(1).convert(text, None, None))


@click.command(
    epilog="""\b
Examples:
  make bench-hde ARGS="--input documents.jsonl --json"
  make bench-hde ARGS="--stream synthetic-pod --events 20000 --batch 1 --batch 100"
  make bench-hde ARGS="--fleet put --entities 200000 --codec keyed --codec zstd-1"
  make bench-hde ARGS="--blobs --repeats 5"
  make bench-hde ARGS="--stream vm --out vm.jsonl"
"""
)
@click.option(
    "--input", "path", help="JSONL as for `dwcp demo`, an Avro container, or - for stdin."
)
@click.option("--key", help="Field of an Avro container's records to use as key: customer.id.")
@click.option("--topic", help="Measure the records that a Kafka topic holds now.")
@click.option("--bootstrap", default="127.0.0.1:9092", show_default=True, help="For --topic.")
@click.option("--stream", type=click.Choice(STREAM_NAMES), help="Made from --seed.")
@click.option(
    "--out", type=click.Path(path_type=Path), help="Only write the input there, as JSONL."
)
@click.option("--patches", "fields", type=click.IntRange(1, FIELDS_MAX), help="Of so many fields.")
@click.option(
    "--fleet",
    type=click.Choice([shape.value for shape in Shape]),
    help="VMs of 890 bytes: each once, then --events changes at random.",
)
@click.option("--in-turn", is_flag=True, help="The VMs of --fleet report one after the other.")
@click.option("--codec", "codecs", multiple=True, type=click.Choice(CODECS), help="Only these.")
@click.option("--blobs", is_flag=True, help="Whole objects against an old copy, made from --seed.")
@click.option("--old", help="A file: the old copy of --new.")
@click.option("--new", help="A file: an object to encode against --old.")
@click.option(
    "--batch",
    "batches",
    multiple=True,
    type=_batch,
    metavar="SIZE",
    default=(100,),
    help=f"Events in a unit, or '{BY_SIZE}'.",
)
@click.option("--repeats", type=click.IntRange(1), default=1, help="Speeds are the median.")
@click.option("--events", type=click.IntRange(1), help="At most.")
@click.option(
    "--entities", type=click.IntRange(1), default=ENTITY_COUNT, help="Of a stream or fleet."
)
@click.option("--seed", default=1, show_default=True)
@click.option(
    "--data", type=click.Path(path_type=Path), envvar="DWCP_DATA", default=DATA, help="Test data."
)
@json_option
def main(repeats: int, *, as_json: bool, **chosen: Any) -> None:
    """Encode an input with our encodings and their rivals, decode it, compare every byte."""
    old, new = chosen["old"], chosen["new"]
    names = ("path", "stream", "topic", "fields", "fleet", "old")
    kinds = [chosen["blobs"] or None, *map(chosen.get, names)]
    if len([one for one in kinds if one is not None]) != 1 or (old is None) != (new is None):
        raise click.UsageError(
            "give one of --input, --stream, --topic, --patches, --fleet, --blobs, "
            "and --old with --new"
        )
    if chosen["key"] and not is_container(chosen["path"]):
        raise click.UsageError("--key needs an Avro container as --input")
    if chosen["out"] and not (chosen["path"] or chosen["stream"]):
        raise click.UsageError("--out needs --input or --stream")
    if chosen["blobs"] or old is not None:
        pairs = made_pairs(chosen["seed"]) if old is None else iter([files_pair(old, new)])
        report = run_blob_bench(pairs, repeats=repeats, progress=console.print)
    elif chosen["out"] is not None:
        report = {"events": _write(chosen["out"], _documents(chosen))}
    else:
        report = run_bench(lambda: _changes(chosen), chosen["batches"], repeats, chosen["codecs"])
        report["input"] = chosen["path"] or chosen["stream"] or chosen["topic"] or chosen["fleet"]
    if "rows" in report:
        wide = Console(stderr=True, highlight=False, width=max(console.width, _TABLE_WIDTH))
        wide.print(_table(report["rows"]))
    if as_json:
        emit_json(report)


def _changes(chosen: dict[str, Any]) -> Iterator[Event]:
    if chosen["topic"] is not None:
        count_max = chosen["events"] or _TOPIC_EVENTS
        return iter(asyncio.run(topic_events(chosen["bootstrap"], chosen["topic"], count_max)))
    if is_container(chosen["path"]):
        return itertools.islice(container_events(chosen["path"], chosen["key"]), chosen["events"])
    if chosen["fields"] is not None:
        return patches(chosen["fields"], _plan(chosen))
    if chosen["fleet"] is not None:
        return fleet_events(Shape(chosen["fleet"]), _plan(chosen), in_turn=chosen["in_turn"])
    return changes_of(_documents(chosen))


def _documents(chosen: dict[str, Any]) -> Iterator[EntityDocument]:
    if chosen["path"] is not None:
        return itertools.islice(read_jsonl(chosen["path"]), chosen["events"])
    return open_stream(chosen["stream"], _plan(chosen))


def _plan(chosen: dict[str, Any]) -> Plan:
    count = chosen["events"] or EVENT_COUNT
    return Plan(chosen["entities"], count, chosen["seed"], chosen["data"])


def _write(out: Path, items: Iterator[EntityDocument]) -> int:
    """Write JSONL; return the number of lines."""
    count = 0
    with out.open("wb") as file:
        for item in items:
            names = {"time_ms": item.time_ms, "entity": item.entity, "type": item.entity_type}
            document = "null" if item.document is None else dump_document(item.document)
            file.write(f'{dump_document(names)[:-1]},"document":{document}}}\n'.encode())
            count += 1
    return count


def _table(rows: list[dict[str, Any]]) -> Table:
    """Draw what all rows have, our own bold."""
    table = Table(box=None)
    names = [name for name, value in rows[0].items() if not isinstance(value, bool | list)]
    for name in names:
        table.add_column(name.replace("_", " "), justify="right")
    for row in rows:
        table.add_row(*map(_cell, map(row.get, names)), style="" if row["rival"] else "bold")
    return table


def _cell(value: Any) -> str:
    return f"{value:,}" if isinstance(value, int | float) else str(value or "")


if __name__ == "__main__":
    main()
