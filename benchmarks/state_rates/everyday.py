"""Changes that come one by one: steady rates from Kafka producers, and writers over HTTP."""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple, TypeVar

import aiohttp
import psutil

from benchmarks.state_rates.delays import percentiles, time_changes, time_copies
from benchmarks.state_rates.fleet import Fleet, Shape
from benchmarks.state_rates.meter import Meter, Usage
from benchmarks.state_rates.regions import ORIGIN, Regions, two_regions
from benchmarks.state_rates.rivals import Rival
from benchmarks.state_rates.stock import TIMEOUT_S
from benchmarks.state_rates.tools import tool
from benchmarks.state_rates.writers import Write, post_for
from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec

FLEET: Final = 20_000
THIS_TREE: Final = "this tree"
PACE_MS: Final = 100
PACED: Final = f"{THIS_TREE} at a pace of {PACE_MS} ms"
WARM_UP_PER_S: Final = 200
WARM_UP_S: Final = 15  # a new broker compiles its code meanwhile
SETTLE_S: Final = 2.0  # before an idle node is measured


class Load(NamedTuple):
    """What is measured, each for `seconds` in every round."""

    rates: Sequence[int]
    writers: Sequence[int]
    seconds: float
    rounds: int


class SteadyRow(NamedTuple):
    """One rate. `cores` are the busier node's; requests and the brokers' cores cover both regions.

    For the rivals, `merged` is the delay until their output topic.
    """

    subject: str
    partitions: int
    changes_per_s: int
    cores: float
    broker_cores: float
    requests_per_s: float | None
    wire_bytes_per_s: float
    visible_p50_ms: float | None = None
    visible_p99_ms: float | None = None
    merged_p50_ms: float | None = None
    merged_p99_ms: float | None = None
    all_nodes_cores: float | None = None


class WriterRow(NamedTuple):
    """One kind of write. CPU is the asked node's, with its applying, shipping and publishing."""

    subject: str
    partitions: int
    write: str
    writers: int
    writes_per_s: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    broker_cpu_us: float
    requests_per_write: float | None


class Results(NamedTuple):
    """`wrong` counts the entities that differ from what was written, by place."""

    steady: list[SteadyRow]
    writers: list[WriterRow]
    wrong: dict[str, int]


_Row = TypeVar("_Row", SteadyRow, WriterRow)


def commit_of(subject: str) -> str | None:
    """Return None if a subject's nodes run this tree."""
    return None if subject in (THIS_TREE, PACED) else subject


async def measure(
    load: Load,
    partition_count: int,
    subject: str,
    rivals: Collection[Rival],
    progress: Callable[[str], None],
) -> Results:
    """Measure `THIS_TREE`, `PACED` or a commit, and the rivals on the same brokers."""
    pace_ms = PACE_MS if subject == PACED else None
    fleet = Fleet(FLEET, ORIGIN, partition_count)
    progress(f"{subject}, {partition_count} partitions: starting and warming up")
    async with two_regions(1, partition_count, commit_of(subject), pace_ms) as regions:
        await regions.write(fleet.messages(Shape.PUT, fleet.ids), fleet.change_count)
        await time_changes(regions, fleet, WARM_UP_PER_S * WARM_UP_S, WARM_UP_PER_S)
        progress(f"{subject}: steady rates")
        steady = await _steady(regions, fleet, load, subject)
        progress(f"{subject}: HTTP writers")
        meter = Meter(regions, [regions.processes[regions.origin.nodes[0].name]])
        sites = [_Site(subject, regions.origin.url, meter, fleet, list(Write))]
        async with contextlib.AsyncExitStack() as stack:
            if Rival.FLOOR in rivals and load.writers:
                sites.append(await stack.enter_async_context(_http_floor(regions)))
            writers = await _writers(sites, load, partition_count)
        await regions.settle(fleet.change_count)
        wrong = await asyncio.to_thread(regions.wrong_counts, fleet)
        for rival in sorted({Rival.FLOOR, Rival.QUIX}.intersection(rivals)) if load.rates else ():
            progress(f"{rival}: steady rates")
            steady += await _steady_rival(regions, fleet, load, rival)
    return Results(steady, writers, wrong)


class _Site(NamedTuple):
    subject: str
    url: str
    meter: Meter
    fleet: Fleet
    writes: list[Write]


async def _steady(regions: Regions, fleet: Fleet, load: Load, subject: str) -> list[SteadyRow]:
    meter = Meter(regions, list(regions.processes.values()))
    rows = []
    for rate in list(load.rates) * load.rounds:
        delays_ms: list[float] = []
        if rate:
            count = round(rate * load.seconds)
            delays = await time_changes(regions, fleet, count, rate, meter.measuring())
            delays_ms += (*delays["visible_ms"].values(), *delays["merged_ms"].values())
        else:
            await _idle(meter, load.seconds)
        row = SteadyRow(subject, regions.partition_count, rate, *_costs(meter), *delays_ms)
        rows.append(row._replace(all_nodes_cores=sum(meter.usage.cores)))
    return _medians(rows, key_length=3)


async def _steady_rival(
    regions: Regions, fleet: Fleet, load: Load, rival: Rival
) -> list[SteadyRow]:
    source = regions.origin.broker.bootstrap
    target = source if rival is Rival.QUIX else regions.peer.broker.bootstrap
    topic = f"steady.{rival}"
    await _create(source, topic, regions.partition_count)
    await _create(target, f"{topic}.out", regions.partition_count)
    python, name = (tool("python"), "quix") if rival is Rival.QUIX else (sys.executable, "relay")
    time_rival = partial(time_copies, regions, fleet, topic, target)
    rows = []
    async with _running(python, name, source, target, topic) as process:
        meter = Meter(regions, [process])
        await time_rival(round(WARM_UP_PER_S * load.seconds), WARM_UP_PER_S)
        for rate in list(load.rates) * load.rounds:
            delays_ms = {}
            if rate:
                delays = await time_rival(round(rate * load.seconds), rate, meter.measuring())
                delays_ms = {f"merged_{name}_ms": value for name, value in delays.items()}
            else:
                await _idle(meter, load.seconds)
            row = SteadyRow(rival, regions.partition_count, rate, *_costs(meter), **delays_ms)
            rows.append(row._replace(wire_bytes_per_s=0))  # that is the idle nodes' traffic
    return _medians(rows, key_length=3)


@contextlib.asynccontextmanager
async def _http_floor(regions: Regions) -> AsyncIterator[_Site]:
    fleet = Fleet(FLEET, ORIGIN, regions.partition_count)
    bootstrap, port = regions.origin.broker.bootstrap, free_port()
    await _create(bootstrap, "http.floor", regions.partition_count)
    async with _running(sys.executable, "http", bootstrap, str(port), "http.floor") as process:
        url = f"http://127.0.0.1:{port}"
        async with asyncio.timeout(TIMEOUT_S):
            while not await _answers(url, fleet):  # noqa: ASYNC110 - another process
                await asyncio.sleep(0.2)
        yield _Site(Rival.FLOOR, url, Meter(regions, [process]), fleet, [Write.PUT])


async def _writers(sites: Sequence[_Site], load: Load, partition_count: int) -> list[WriterRow]:
    """Each round visits all sites, because the machine's speed drifts."""
    cases = [
        (site, write, count)
        for site in sites
        for write in site.writes
        for count in (load.writers[-1:] if write is Write.RANDOM_PUT else load.writers)
    ]
    for site, write, count in cases:
        await post_for(site.url, site.fleet, write, count, load.seconds / 5)  # to warm up
    rows = []
    for site, write, count in cases * load.rounds:
        with site.meter.measuring():
            delays_ms = await post_for(site.url, site.fleet, write, count, load.seconds / 2)
        rate_per_s = len(delays_ms) / site.meter.usage.seconds
        p50_ms, p99_ms = percentiles(delays_ms).values()
        figures = (rate_per_s, p50_ms, p99_ms)
        costs = _per_write(site.meter.usage, rate_per_s)
        rows.append(WriterRow(site.subject, partition_count, write, count, *figures, *costs))
    return _medians(rows, key_length=4)


async def _answers(url: str, fleet: Fleet) -> bool:
    try:
        await post_for(url, fleet, Write.PUT, 1, 0.1)
    except aiohttp.ClientConnectionError:
        return False
    return True


async def _idle(meter: Meter, seconds: float) -> None:
    await asyncio.sleep(SETTLE_S)
    with meter.measuring():
        await asyncio.sleep(seconds)


def _costs(meter: Meter) -> tuple[float, float, float | None, float]:
    usage = meter.usage
    return max(usage.cores), usage.broker_cores, usage.requests_per_s, usage.wire_bytes_per_s


def _per_write(usage: Usage, rate_per_s: float) -> tuple[float, float, float | None]:
    requests = None if usage.requests_per_s is None else usage.requests_per_s / rate_per_s
    return 1e6 * usage.cores[0] / rate_per_s, 1e6 * usage.broker_cores / rate_per_s, requests


def _medians(rows: Sequence[_Row], key_length: int) -> list[_Row]:
    """Return one row for those that begin alike, with the median of each other column."""
    keys = dict.fromkeys(row[:key_length] for row in rows)
    return [type(rows[0])(*_median_cells(rows, key)) for key in keys]


def _median_cells(rows: Sequence[tuple[Any, ...]], key: tuple[Any, ...]) -> list[Any]:
    rounds = [row[len(key) :] for row in rows if row[: len(key)] == key]
    columns = zip(*rounds, strict=True)
    return [*key, *(None if None in column else round(median(column), 3) for column in columns)]


async def _create(bootstrap: str, topic: str, partition_count: int) -> None:
    async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
        await log.create_topics([TopicSpec(topic, partition_count)])


@contextlib.asynccontextmanager
async def _running(python: Path | str, *words: str) -> AsyncIterator[psutil.Process]:
    script = Path(__file__).with_name("services.py")
    process = await asyncio.create_subprocess_exec(
        python, "-E", script, *words, stdout=subprocess.DEVNULL
    )
    try:
        yield psutil.Process(process.pid)
    finally:
        with contextlib.suppress(ProcessLookupError):  # it has said why
            process.terminate()
        await process.wait()
