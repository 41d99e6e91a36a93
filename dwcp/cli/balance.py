"""`dwcp balance`: compare the regions' load, and move tasks if somebody says so."""

import asyncio
import time
from typing import TYPE_CHECKING, Any

import click
from rich.table import Table

from dwcp.cli.kafka_option import kafka_options
from dwcp.cli.output import console, emit_json, json_option
from schemas.errors import ConfigError

if TYPE_CHECKING:
    from schemas.registry import Record
    from streams.placement.rebalance import Rebalance


@click.command(
    epilog="""\b
Examples:
  dwcp balance --bootstrap kafka.eu:9092
  dwcp balance --graph shop --yes --json
"""
)
@click.option("--graph", help="Graph name. Default: all placed graphs.")
@click.option("--yes", is_flag=True, help="Move without asking.")
@json_option
@kafka_options
def balance(graph: str | None, client: dict[str, Any], *, yes: bool, as_json: bool) -> None:
    """Compare the regions' load, and propose task moves.

    Confirmed moves are written to dwcp.placements for your scheduler to carry out. With --json,
    nothing moves without --yes.

    It proposes moves however small the gain. It reads only Kafka, so it measures no link and does
    not know which regions are down.
    """
    asyncio.run(_balance(client, graph, is_sure=yes, as_json=as_json))


async def _balance(
    client: dict[str, Any], wanted: str | None, *, is_sure: bool, as_json: bool
) -> None:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.placement.agent import propose, write_placement  # noqa: PLC0415

    rows = []
    async with KafkaLog(client) as log:
        proposals = await propose(log, time.time_ns() // 1_000_000)
        if wanted is not None and wanted not in proposals:
            known = ", ".join(sorted(proposals)) or "none yet: write a TaskGraph to dwcp.tasks"
            raise ConfigError("--graph", wanted, f"placed graphs: {known}")
        for name, (found, placement) in proposals.items():
            if wanted not in (None, name):
                continue
            _show(name, found, placement)
            question = f"Move {len(found.moved):,} tasks of {name}?"
            is_moved = bool(found.moved) and (
                is_sure or (not as_json and click.confirm(question, err=True))
            )
            if is_moved:
                await write_placement(log, placement)
            rows.append(_row(name, found, placement, is_moved=is_moved))
    if as_json:
        emit_json({"graphs": rows})


def _row(name: str, found: "Rebalance", placement: "Record", *, is_moved: bool) -> dict[str, Any]:
    before, after = found.before.measures, found.after.measures
    return {
        "graph": name,
        "loads_s": {
            region.name: load_s
            for region, load_s in zip(found.before.regions, before.loads_s, strict=True)
        },
        "lif": [before.lif, after.lif],
        "cross_bytes": [before.cross_bytes, after.cross_bytes],
        "moves": placement["moves"],
        "assumed_links": placement["assumed_links"],
        "is_moved": is_moved,
    }


def _show(name: str, found: "Rebalance", placement: "Record") -> None:
    from dwcp.demo.view import human_bytes  # noqa: PLC0415
    from streams.placement.rates import assumption_warning  # noqa: PLC0415

    before, after = found.before.measures, found.after.measures
    table = Table(title=name, title_justify="left", box=None)
    for column in ("region", "busy now", "then"):
        table.add_column(column, justify="left" if column == "region" else "right")
    for region, now_s, then_s in zip(
        found.before.regions, before.loads_s, after.loads_s, strict=True
    ):
        table.add_row(region.name, f"{now_s:,.0f} s", f"{then_s:,.0f} s")
    console.print(table)
    if placement["assumed_links"]:
        console.print(f"Warning: {assumption_warning(placement['assumed_links'])}", style="yellow")
    if not found.moved:
        console.print("No move saves more than it costs.")
        return
    for move in placement["moves"]:
        way = f"{move['task']}: {move['from_region']} to {move['to_region']}"
        console.print(f"  {way}, {human_bytes(move['state_bytes'])} of state")
    console.print(
        f"Load imbalance {before.lif:.1%}, then {after.lif:.1%}; across the WAN "
        f"{human_bytes(before.cross_bytes)}, then {human_bytes(after.cross_bytes)}."
    )
