"""The parts `shapes` and `wan`: warm replicators copy a backlog of each batch shape.

Each topic is written once, and hidden by an ACL. A replicator starts on a pattern and copies the
warm-up topics of one codec. Then the measured topics are revealed to it, one by one.
"""

import argparse
import asyncio
import json
import os
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from benchmarks.mm2 import shapes
from benchmarks.mm2.audit import FAULTS, Contents, read_contents, verify
from benchmarks.mm2.live import state_beside
from benchmarks.mm2.replicators import (
    CODEC,
    FLOOR,
    LOOPBACK_SETTINGS,
    MM2,
    MM2_EXACT,
    RAW,
    RUN,
    STATE,
    WAN_SETTINGS,
    WINDOW,
    Job,
    Replicator,
    running,
)
from benchmarks.mm2.shapes import PARTITIONS, SHAPES, Shape
from benchmarks.mm2.site import REQUEST_MAX_S, Row, Site, open_site, say
from benchmarks.mm2.turns import chosen, new_job, progress, reported, watch
from benchmarks.wan.emulator import LinkShape
from connectors.embedded.broker import KafkaBroker
from connectors.embedded.settings import DATA_NAME

REPLICATORS: Final = (FLOOR, RUN, MM2, MM2_EXACT, RAW, WINDOW)
ON_EVERY_SHAPE: Final = (FLOOR, RUN, MM2)  # unless `--only` names others
WAN_REPLICATORS: Final = (RUN, MM2, RAW, WINDOW)
LINE: Final = LinkShape(100, 100, 0.001)
WAN_MB: Final = 120
WARM_UP: Final = 2.0  # of the measured topic's size
WAN_WARM_UP: Final = 1.0  # a JVM warms by records, and the line lets few through
PREFIX: Final = "shape-"
WARM_UP_SUFFIX: Final = "-warm-up"
ACL_DELAY_S: Final = 0.3  # the controller answers before the broker has applied a change
REFRESH: Final = {"refresh.topics.interval.seconds": "1"}  # else a new topic waits for 10 minutes


@dataclass(frozen=True, slots=True)
class Backlog:
    """The source topics of one shape.

    Attributes:
        topic: What is measured.
        value_bytes: Of the measured topic, uncompressed.
        batches: What the broker stores of it.
    """

    shape: str
    topic: str
    contents: Contents
    value_bytes: int
    batches: Row
    warm_up_count: int

    @property
    def warm_up(self) -> str:
        """What is copied first."""
        return self.topic + WARM_UP_SUFFIX


async def on_loopback(options: argparse.Namespace) -> AsyncIterator[Row]:
    """Yield a row for each shape and replicator."""
    names = chosen(options, (*REPLICATORS, STATE) if options.only else REPLICATORS)
    everywhere = names if options.only else [*ON_EVERY_SHAPE]
    plan = {
        shape: names if shape == "default" else everywhere for shape in options.shapes or SHAPES
    }
    async with open_site(can_hide=True, source_folder=options.source) as site:
        async for row in _take_turns(site, "shapes", plan, options):
            yield row


async def over_wan(options: argparse.Namespace) -> AsyncIterator[Row]:
    """Yield a row for each shape and replicator."""
    plan = dict.fromkeys(options.shapes or ["default"], chosen(options, WAN_REPLICATORS))
    async with open_site(
        LINE,
        congestion_control=options.congestion_control,
        can_hide=True,
        source_folder=options.source,
    ) as site:
        async for row in _take_turns(site, "wan", plan, options):
            yield row


async def _take_turns(
    site: Site, part: str, plan: Mapping[str, Sequence[str]], options: argparse.Namespace
) -> AsyncIterator[Row]:
    """Run one process for each codec and replicator; `plan` has the replicators of each shape."""
    _clear_source(site)
    for codec in dict.fromkeys(SHAPES[shape].codec for shape in plan if plan[shape]):
        settings = (WAN_SETTINGS if site.wan else LOOPBACK_SETTINGS) | REFRESH | {CODEC: codec}
        backlogs = [
            await asyncio.to_thread(_backlog, site, shape, options.mb)
            for shape in plan
            if SHAPES[shape].codec == codec
        ]
        topics = [topic for backlog in backlogs for topic in (backlog.topic, backlog.warm_up)]
        os.sync()  # or the disk would be written during the first turn
        names = dict.fromkeys(name for backlog in backlogs for name in plan[backlog.shape])
        for number, name in enumerate(names):
            site.hide(topics)
            job = new_job(site, options, f"{part}-{codec}{number}", f"{PREFIX}*", settings)
            its_backlogs = [backlog for backlog in backlogs if name in plan[backlog.shape]]
            for row in await _turn(site, name, job, its_backlogs, part):
                yield row
            site.delete("b", map(job.copy_of, topics))
        site.hide(topics)


def _clear_source(site: Site) -> None:
    """Of what earlier runs have left in the source, hide the backlogs and delete the rest."""
    site.reveal([None])
    time.sleep(ACL_DELAY_S)
    topics = site.admins["a"].list_topics(timeout=REQUEST_MAX_S).topics
    if backlogs := [topic for topic in topics if topic.startswith(PREFIX)]:
        site.hide(backlogs)
    if others := [topic for topic in topics if topic.startswith(("dwcp.", "mm2-"))]:
        site.delete("a", others)


def _backlog(site: Site, name: str, size_mb: int | None) -> Backlog:
    """Read a shape's topic, after writing it if no earlier run has."""
    shape = SHAPES[name]
    size_mb = size_mb or (WAN_MB if site.wan else shape.mb)
    topic = f"{PREFIX}{'wan-' if site.wan else ''}{name}-{size_mb}mb"
    count = size_mb * 1_000_000 // shape.record_bytes
    warm_up_count = round(count * (WAN_WARM_UP if site.wan else WARM_UP))
    site.reveal([topic, topic + WARM_UP_SUFFIX])
    time.sleep(ACL_DELAY_S)
    receipt = site.source.data_dir / f"{topic}.json"
    if not receipt.exists():
        say(f"filling {name}: {size_mb:,} MB")
        receipt.write_text(json.dumps(_write(site, topic, shape, count, warm_up_count)))
    batches = json.loads(receipt.read_text())
    value_bytes = batches.pop("value_bytes")
    say(f"{name}: {batches}")
    contents = read_contents(site, "a", topic, count)
    if contents.count != count:
        raise SystemExit(f"{topic} has {contents.count:,} of {count:,} records; delete {receipt}")
    return Backlog(name, topic, contents, value_bytes, batches, warm_up_count)


def _write(site: Site, topic: str, shape: Shape, count: int, warm_up_count: int) -> Row:
    warm_up = topic + WARM_UP_SUFFIX
    site.delete("a", [topic, warm_up])  # of a run that was interrupted
    site.create("a", topic, PARTITIONS)
    site.create("a", warm_up, PARTITIONS)
    value_bytes = shapes.write(site, topic, shape, shapes.records(shape, count))
    # From the end of the pool: a link must not have just seen the values that are measured.
    first = shapes.POOL - warm_up_count % shapes.POOL
    shapes.write(site, warm_up, shape, shapes.records(shape, warm_up_count, first))
    batches = shapes.stored_batches((site.source.data_dir / DATA_NAME).glob(f"{topic}-0/*.log"))
    return batches | {"record_bytes": round(value_bytes / count), "value_bytes": value_bytes}


async def _turn(
    site: Site, name: str, job: Job, backlogs: Sequence[Backlog], part: str
) -> list[Row]:
    rows = [
        {"part": part, "topic": backlog.shape, "replicator": name, **backlog.batches}
        for backlog in backlogs
    ]
    with reported(rows):
        if name == FLOOR:  # it creates no topics
            for backlog in backlogs:
                site.create("b", job.copy_of(backlog.warm_up), PARTITIONS)
                site.create("b", job.copy_of(backlog.topic), PARTITIONS)
        site.reveal(backlog.warm_up for backlog in backlogs)
        async with running(site, name, job) as replicator:
            await asyncio.to_thread(_warm_up, site, replicator, job, backlogs)
            for backlog, row in zip(backlogs, rows, strict=True):
                await asyncio.to_thread(_measure, site, replicator, job, backlog, row)
    return rows


def _warm_up(site: Site, replicator: Replicator, job: Job, backlogs: Sequence[Backlog]) -> None:
    for backlog in backlogs:
        for _ in progress(site, replicator, job.copy_of(backlog.warm_up), backlog.warm_up_count):
            pass
    say("  warm")


def _measure(site: Site, replicator: Replicator, job: Job, backlog: Backlog, row: Row) -> None:
    copy = job.copy_of(backlog.topic)

    def watch_copy() -> Row:
        site.reveal([backlog.topic])
        return watch(site, replicator, copy, backlog.contents.count, backlog.value_bytes)

    has_state = row["replicator"] == STATE
    row |= state_beside(site, replicator, watch_copy) if has_state else watch_copy()
    assert isinstance(site.target, KafkaBroker)
    share = _stored_bytes(site.target, copy) / _stored_bytes(site.source, backlog.topic)
    row["stored_percent"] = round(100 * share, 1)
    row |= verify(site, backlog.contents, copy)
    if row["replicator"] == MM2_EXACT and row["transactional"] < row["records"]:
        row["error"] = "it wrote records outside transactions"
    names = ("seconds", "records_per_s", "cpu_s_per_gb", "memory_mb", *FAULTS)
    say(f"  {backlog.shape}: " + ", ".join(f"{name} {row[name]:,}" for name in names))


def _stored_bytes(broker: KafkaBroker, topic: str) -> int:
    segments = (broker.data_dir / DATA_NAME).glob(f"{topic}-[0-9]/*.log")
    return sum(segment.stat().st_size for segment in segments)
