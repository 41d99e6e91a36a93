"""What a linked region needs for a fleet: its nodes' memory and CPU, and its Kafka's disk.

The regions idle first. Then every VM gets a document, a patched field with a counter, and a
lifetime, in turn; with `--shapes put` only the document. At last, as many other entities are
created and deleted. Memory and disk are read one snapshot interval after the writes.
"""

import asyncio
import enum
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rich.console import Console
from rich.table import Table

from benchmarks.state_rates.fleet import Fleet, Message, Shape
from benchmarks.state_rates.meter import peak_mib
from benchmarks.state_rates.regions import ORIGIN, Regions, two_regions
from dwcp.config.region import StateConfig
from dwcp.demo.cluster import DemoRegion
from streams import topics

SLICE: Final = 20_000  # changes that are written at once
SNAPSHOT_S: Final = StateConfig().snapshot_interval_s
DAY_S: Final = 86_400
MIB: Final = 1 << 20

console = Console(stderr=True)


class Stage(enum.StrEnum):
    """What each VM gets."""

    DOCUMENT = "a document"
    COUNTER = "and a patch with a counter"
    LIFETIME = "and a lifetime"
    TOMBSTONE = "a deleted job, counted alone"


class Row(NamedTuple):
    """The needs up to the end of a stage.

    Attributes:
        empty_mib: The peak memory of the largest node of both regions, before the first write.
        peak_mib: The same now.
        entity_bytes: The growth of the larger region's peaks, for each VM.
        cpu_us: Of the origin's busiest node, for each change of this stage.
        stored_bytes: The growth of topics in this stage, for each VM. `dwcp.replica.state` is the
            peer's.
    """

    nodes: int
    stage: Stage
    empty_mib: int
    peak_mib: int
    entity_bytes: int
    cpu_us: int
    stored_bytes: dict[str, int]


async def run(
    fleet_size: int, node_count: int, partition_count: int, *, has_patches: bool
) -> dict[str, Any]:
    """Measure, print and return the report."""
    fleet = Fleet(fleet_size, ORIGIN, partition_count)
    stages = [Stage.DOCUMENT, Stage.COUNTER, Stage.LIFETIME] if has_patches else [Stage.DOCUMENT]
    async with two_regions(node_count, partition_count, None) as regions:
        idle_mb = await _idle_mb_per_day(regions.origin)
        empty_mib = _peaks_mib(regions)
        rows = [await _measure(regions, fleet, stage, empty_mib) for stage in stages]
        last = await _measure(regions, fleet, Stage.TOMBSTONE, _peaks_mib(regions))
        rows.append(last._replace(empty_mib=rows[0].empty_mib))
        wrong = await asyncio.to_thread(regions.wrong_counts, fleet)
    console.print(_table(rows, fleet_size, partition_count))
    console.print(f"an idle region writes {sum(idle_mb.values())} MB a day: {_listed(idle_mb)}")
    if wrong:
        console.print(f"WRONG entities: {_listed(wrong)}")
    return {"idle_mb_per_day": idle_mb, "rows": [row._asdict() | {"wrong": wrong} for row in rows]}


async def _idle_mb_per_day(region: DemoRegion) -> dict[str, int]:
    folders = region.broker.data_dir.glob("log/dwcp.*")
    names = sorted({folder.name.rpartition("-")[0] for folder in folders})
    before = {name: region.stored_bytes(name) for name in names}
    await asyncio.sleep(SNAPSHOT_S)
    grown = {name: region.stored_bytes(name) - before[name] for name in names}
    return {name: round(size / SNAPSHOT_S * DAY_S / 1e6) for name, size in grown.items() if size}


async def _measure(
    regions: Regions, fleet: Fleet, stage: Stage, empty_mib: Sequence[Sequence[float]]
) -> Row:
    size = len(fleet.ids)
    stored_before, cpu_before_s = _stored_bytes(regions), regions.cpu_s()
    for start in range(0, size, SLICE):
        messages = _messages(fleet, stage, fleet.ids[start : start + SLICE])
        await regions.write(messages, fleet.change_count)
    cpu_s = regions.cpu_s()
    await asyncio.sleep(SNAPSHOT_S)
    peaks_mib, stored = _peaks_mib(regions), _stored_bytes(regions)
    grown_mib = max(sum(now) - sum(empty) for now, empty in zip(peaks_mib, empty_mib, strict=True))
    busiest_s = max(cpu_s[node.name] - cpu_before_s[node.name] for node in regions.origin.nodes)
    return Row(
        nodes=len(regions.origin.nodes),
        stage=stage,
        empty_mib=round(max(map(max, empty_mib))),
        peak_mib=round(max(map(max, peaks_mib))),
        entity_bytes=round(grown_mib * MIB / size),
        cpu_us=round(busiest_s * 1e6 / size),
        stored_bytes={name: round((stored[name] - stored_before[name]) / size) for name in stored},
    )


def _messages(fleet: Fleet, stage: Stage, vms: Sequence[str]) -> list[Message]:
    match stage:
        case Stage.DOCUMENT:
            return fleet.messages(Shape.PUT, vms)
        case Stage.COUNTER:
            return fleet.messages(Shape.PATCH, vms)
        case Stage.LIFETIME:
            return fleet.heartbeats(vms, DAY_S)
        case Stage.TOMBSTONE:
            return fleet.jobs(vms)


def _peaks_mib(regions: Regions) -> list[list[float]]:
    """Return the most memory that each node has had, by region."""
    return [
        [peak_mib(node.process.pid) for node in region.nodes]
        for region in (regions.origin, regions.peer)
    ]


def _stored_bytes(regions: Regions) -> dict[str, int]:
    own = (topics.STATE, topics.SNAPSHOTS, topics.MERGED)
    stored = {name: regions.origin.stored_bytes(name) for name in own}
    return stored | {topics.REPLICA: regions.peer.stored_bytes(topics.REPLICA)}


def _table(rows: Sequence[Row], fleet_size: int, partition_count: int) -> Table:
    title = f"{fleet_size:,} VMs, {partition_count} partitions, {rows[0].nodes} node(s) a region"
    headings = ("each VM has", "empty MiB", "peak MiB", "bytes/VM", "CPU µs", "disk, bytes/VM")
    table = Table(*headings, title=title, title_justify="left", box=None)
    for row in rows:
        figures = (row.empty_mib, row.peak_mib, row.entity_bytes, row.cpu_us)
        table.add_row(row.stage, *(f"{figure:,}" for figure in figures), _listed(row.stored_bytes))
    return table


def _listed(figures: dict[str, int]) -> str:
    return ", ".join(f"{name} {figure:,}" for name, figure in figures.items())
