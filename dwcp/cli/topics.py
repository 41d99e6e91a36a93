"""`dwcp topics`: what a human decides about topics that are not what they were."""

import asyncio
import json
import os
import tempfile
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from rich.table import Table

from dwcp.cli.kafka_option import client_settings, kafka_options
from dwcp.cli.literal import styled, visible
from dwcp.cli.output import FAILED, console, emit_json, json_option
from schemas.errors import ConfigError

if TYPE_CHECKING:
    from streams.state.admin.undecided import UndecidedRecords


@click.group(
    epilog="""\b
Restore the topic from an intact replica if you can. Otherwise:
  dwcp.replica.state lost records  Accept it. The peers send them again.
  dwcp.state was truncated,        Stop its writers, and salvage it. Only a
    recreated or restored          region without peers can accept it.
  Retention overran dwcp.state     Evict the region, and give it a new name.
                                   Accept it only if there are no peers.
  Retention overran a link         Accept at the peer, with --origin.
  A transaction is undecided       Accept it with --transactional-id.

\b
Examples:
  dwcp topics accept --region eu-west --partition 3 --bootstrap kafka.eu:9092
  dwcp topics accept --region eu-west --partition 3 --origin us-east --offset 5200
  dwcp topics accept --transactional-id dwcp-eu-west-3 --bootstrap kafka.eu:9092
  dwcp topics salvage --from kafka.us:9092 --bootstrap kafka.eu:9092
"""
)
def topics() -> None:
    """Recover from truncated, recreated or restored state topics."""


@topics.command()
@click.option("--region", help="Region of this Kafka cluster, or its context.")
@click.option("--partition", type=click.IntRange(min=0), help="The stopped partition.")
@click.option("--origin", help="Another region whose expired changes to skip.")
@click.option("--offset", type=click.IntRange(min=0), help="Next offset to read from --origin.")
@click.option("--no-peers", is_flag=True, help="Skip expired changes, in a region without peers.")
@click.option(
    "--transactional-id",
    help="Instead of a partition: save this id's undecided records to a file, and abort them.",
)
@click.option("--commit", is_flag=True, help="Commit the undecided records instead.")
@json_option
@kafka_options
def accept(  # noqa: PLR0913 - one for each option
    region: str | None,
    partition: int | None,
    origin: str | None,
    offset: int | None,
    client: dict[str, Any],
    *,
    no_peers: bool,
    transactional_id: str | None,
    commit: bool,
    as_json: bool,
) -> None:
    """Accept a stopped partition's topics as they are, and resume it.

    Lost records stay lost. The partition's owner is fenced briefly, then reloads it.
    """
    if transactional_id is not None:
        if no_peers or (partition, origin, offset) != (None, None, None):
            raise click.UsageError("--transactional-id covers all partitions: give it alone")
        report = asyncio.run(_end_undecided(client, transactional_id, commit=commit))
        (emit_json if as_json else _show_ended)(report)
        return
    if commit:
        raise click.UsageError("--commit needs --transactional-id")
    if region is None or partition is None:
        raise click.UsageError("give --region and --partition, or --transactional-id")
    if (origin is None) != (offset is None):
        raise click.UsageError("give --origin and --offset together")
    skip = {} if origin is None or offset is None else {origin: offset}
    found = asyncio.run(_accept(client, region, partition, skip, has_peers=not no_peers))
    if as_json:
        emit_json(found)
        return
    for name in ("before", "after"):
        console.print(f"{name}: {found[name]}")


async def _accept(
    client: dict[str, Any], region: str, partition: int, skip: dict[str, int], *, has_peers: bool
) -> dict[str, Any]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from connectors.regions import REGION_TOPIC, check_owner, region_of  # noqa: PLC0415
    from streams.erasure.io.ledger import Ledger  # noqa: PLC0415
    from streams.settings_topic import SettingsView  # noqa: PLC0415
    from streams.state.admin import offset_reset  # noqa: PLC0415
    from streams.topics import SETTINGS  # noqa: PLC0415

    async with KafkaLog(client) as log:
        if REGION_TOPIC in await log.list_topics() and (owner := await region_of(log)):
            check_owner(region, owner)  # another name would not fence the partition's owner
        has_settings = SETTINGS in await log.list_topics()
        ledger = Ledger(region, SettingsView(log))
        note_loss = partial(ledger.note_loss, partition) if has_settings else None
        return await offset_reset.accept(
            log, region, partition, skip, has_peers=has_peers, before_rewinding=note_loss
        )


async def _end_undecided(
    client: dict[str, Any], transactional_id: str, *, commit: bool
) -> dict[str, Any]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from connectors.log import Outcome  # noqa: PLC0415
    from dwcp.node.logs import configure_logs  # noqa: PLC0415
    from streams.state.admin.undecided import end_undecided, read_undecided  # noqa: PLC0415

    configure_logs(as_json=False, level="error")
    outcome = Outcome.COMMIT if commit else Outcome.ABORT
    async with KafkaLog(client) as log:
        undecided = await read_undecided(log, transactional_id)
        if not undecided:
            remedy = (
                "Kafka lists no undecided transaction of it that this login may read. Before "
                "Kafka 3.0 it lists none: save the records with a read_uncommitted consumer, and "
                "run `kafka-transactions.sh abort`"
            )
            raise ConfigError("--transactional-id", transactional_id, remedy)
        path = _save(undecided)
        await end_undecided(log, undecided, outcome)
    partitions = [
        {"topic": t.tp[0], "partition": t.tp[1], "offset": t.first_offset, "records": len(records)}
        for (_, t), records in undecided.items()
    ]
    return {"outcome": outcome, "file": path, "partitions": partitions}


def _save(undecided: "UndecidedRecords") -> str:
    """Write the records to a new file that only its owner may read, and return its path."""
    from streams.mirror.stranded.model import record_json  # noqa: PLC0415

    try:
        descriptor, path = tempfile.mkstemp(".jsonl", "undecided-", Path.cwd())
        with os.fdopen(descriptor, "w", encoding="ascii") as file:
            for (_, transaction), records in undecided.items():
                file.writelines(f"{json.dumps(record_json(transaction.tp, r))}\n" for r in records)
            file.flush()
            os.fsync(descriptor)
    except OSError as error:
        remedy = f"the records cannot be saved there ({error.strerror}): use another folder"
        raise ConfigError("working directory", str(Path.cwd()), remedy) from error
    return path


def _show_ended(report: dict[str, Any]) -> None:
    console.print("saved to", visible(report["file"]))
    table = Table("topic", "partition", "offset", "records", "outcome", box=None)
    for row in report["partitions"]:
        table.add_row(*map(str, row.values()), report["outcome"])
    console.print(table)


@topics.command()
@click.option("--from", "source", help="Bootstrap servers of the restored region.")
@click.option(
    "--from-config",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The restored region's YAML: bootstrap servers and credentials.",
)
@click.option(
    "--partition", type=click.IntRange(min=0), multiple=True, help="Only this one; repeatable."
)
@click.option("--dry-run", is_flag=True, help="Only show where the two histories part.")
@json_option
@kafka_options
def salvage(
    source: str | None,
    from_config: Path | None,
    partition: tuple[int, ...],
    client: dict[str, Any],
    *,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Write to this region what an evicted region took after it was restored from a backup.

    Stop that region's writers, and compare it with each peer by --dry-run. Evict it in every peer,
    salvage into one of them, and start it with an empty Kafka under a new name.

    Running it again writes nothing twice. Exit code 1: some changes could not be saved.
    """
    if not (source or from_config):
        raise click.UsageError("give --from or --from-config")
    restored = client_settings(source, from_config)
    rows = asyncio.run(_salvage(restored, client, partition, is_dry_run=dry_run))
    if as_json:
        emit_json({"partitions": rows})
    else:
        _show_salvaged(rows)
    if any(row["unsaved"] for row in rows):
        raise SystemExit(FAILED)


def _show_salvaged(rows: list[dict[str, Any]]) -> None:
    table = Table("partition", "forked", "from offset", "saved", "unsaved", box=None)
    for row in rows:
        start = "-" if row["from_offset"] is None else row["from_offset"]
        cells = (row["partition"], "yes" if row["is_forked"] else "no", start, row["saved"])
        table.add_row(*map(str, cells), str(len(row["unsaved"])))
    console.print(table)
    for row in rows:
        for place, text in row["unsaved"].items():
            console.print(styled(f"{place}:", "red"), visible(text))


async def _salvage(
    restored: dict[str, Any],
    client: dict[str, Any],
    partitions: tuple[int, ...],
    *,
    is_dry_run: bool,
) -> list[dict[str, Any]]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.state.admin import salvage as saving  # noqa: PLC0415

    async with KafkaLog(restored) as source, KafkaLog(client) as target:
        results = await saving.salvage(source, target, partitions, is_dry_run=is_dry_run)
    return [asdict(result) for result in results]
