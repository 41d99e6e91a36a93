"""`make kills-counts`: counters and sets of real regions under kills and cuts.

Each change adds 1 to a shared counter and inserts a member of its own into a set beside it. So in
the end the counter has to equal the number of members, and both all that was acknowledged.

Other entities are put and deleted meanwhile. Stock consumers follow `dwcp.merged` in each region,
at both isolation levels: their tables have to equal what HTTP shows there.

`SequentialWrites` runs too, and every document of its entities is judged.
"""

import asyncio
import contextlib
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

import aiohttp
import click

from dwcp.cli.output import console, emit_json, json_option
from dwcp.demo.cluster import DemoCluster
from dwcp.topology import MESH, TOPOLOGIES
from tests.harness.faults.proxy import FaultyLink
from tests.harness.faults.schedule import Strike, schedule
from tests.harness.oracles.merged_table import COUNTED, MergedTable
from tests.harness.regions import running_regions
from tests.harness.sequential_writes import INDEXES, MERGED, SequentialWrites
from tests.harness.waiting import pause_s
from tests.soak.kills.run import REGIONS
from tests.soak.kills.victims import Victims
from tests.soak.kills.writers import StockEndpoints

ENTITIES: Final = tuple(f"{COUNTED}{number}" for number in range(20))
BRIEF: Final = tuple(f"brief-{number}" for number in range(10))
ISOLATIONS: Final = {"read_committed": MERGED, "read_uncommitted": f"uncommitted {MERGED}"}
WRITERS: Final = 2  # in each region
TIMEOUT: Final = aiohttp.ClientTimeout(total=20)
CALM_S: Final = 10.0  # before the first fault: delays of reads are measured then
SETTLE_S: Final = 120.0
PACE_S: Final = 0.2

Tables = Mapping[str, Sequence[MergedTable]]  # by region


@dataclass(slots=True)
class Tally:
    """What clients were told.

    Attributes:
        acknowledged: Members by entity.
        unknown: Members of which nobody knows whether they are stored.
        late_reads: Reads that were refused, because the write was not there within 5 s.
        read_ms: From a write's answer to that of a read with its token, in another region.
    """

    acknowledged: dict[str, set[str]] = field(default_factory=lambda: {e: set() for e in ENTITIES})
    unknown: dict[str, set[str]] = field(default_factory=lambda: {e: set() for e in ENTITIES})
    late_reads: int = 0
    read_ms: list[float] = field(default_factory=list)


def node_config() -> dict[str, Any]:
    """Return the settings that `run` needs."""
    return {"web": {"diff_mib": 0}, "state": {"indexes": INDEXES}}


async def write(
    name: str, urls: list[str], tally: Tally, stop: asyncio.Event, calm_s: float
) -> None:
    """Write to the first address, and read some writes back from another one."""
    dice, number = random.Random(name), 0
    async with aiohttp.ClientSession(timeout=TIMEOUT) as session:
        while not stop.is_set():
            number += 1
            entity, member = dice.choice(ENTITIES), f"{name}-{number}"
            change = {"entity": entity, "add": {"/n": 1}, "insert": {"/members": [member]}}
            try:
                async with session.post(f"{urls[0]}/state", json=change) as answer:
                    said = await answer.json()
                    is_stored = answer.status == 200
            except aiohttp.ClientConnectorError:
                await pause_s(0.2)
                continue
            except (aiohttp.ClientError, TimeoutError, ValueError):
                is_stored = False
            (tally.acknowledged if is_stored else tally.unknown)[entity].add(member)
            if is_stored and number % 5 == 0 and time.monotonic() < calm_s:
                url = f"{dice.choice(urls[1:])}/state/{entity}?token={said['token']}"
                with contextlib.suppress(aiohttp.ClientError, TimeoutError):  # the calm is over
                    await read_back(session, url, member, tally)


async def put_and_delete(url: str, stop: asyncio.Event) -> None:
    """Overwrite and delete what the other regions do, too."""
    dice = random.Random(url)
    async with aiohttp.ClientSession(timeout=TIMEOUT) as session:
        while not stop.is_set():
            document = dice.choice((None, {"value": dice.random()}))
            change = {"entity": dice.choice(BRIEF), "document": document}
            with contextlib.suppress(aiohttp.ClientError, TimeoutError):
                (await session.post(f"{url}/state", json=change)).release()
            await pause_s(0.05)


async def read_back(session: aiohttp.ClientSession, url: str, member: str, tally: Tally) -> None:
    """Read a write with its token: it is there, or the answer says that it is not yet."""
    began_s = time.monotonic()
    async with session.get(url) as answer:
        shown = await answer.json()
    if answer.status == 200:
        assert member in shown["document"]["members"], f"{member} is not in the answer of {url}"
        tally.read_ms.append((time.monotonic() - began_s) * 1_000)
    else:
        tally.late_reads += 1


async def judge(cluster: DemoCluster, tally: Tally, tables: Tables) -> Counter[str]:
    """Return what is wrong, by kind."""
    wrong: Counter[str] = Counter()
    shown: list[dict[str, Any]] = []
    async with aiohttp.ClientSession(timeout=TIMEOUT) as session:
        for region, url in cluster.urls.items():
            found = {}
            for entity in (*ENTITIES, *BRIEF):
                async with session.get(f"{url}/state/{entity}") as answer:
                    wrong["unreachable"] += answer.status not in (200, 404)
                    if answer.status == 200:
                        found[entity] = (await answer.json())["document"]
            shown.append(found)
            wrong["table differs"] += sum(
                _ours(table.documents) != found for table in tables[region]
            )
    for found in shown:
        wrong["unequal"] += found != shown[0]
        for entity in ENTITIES:
            document = found.get(entity, {"n": 0, "members": []})
            members = set(document["members"])
            wrong["lost"] += len(tally.acknowledged[entity] - members)
            wrong["invented"] += len(members - tally.acknowledged[entity] - tally.unknown[entity])
            wrong["miscounted"] += abs(document["n"] - len(members))
    return +wrong


def _ours(documents: Mapping[str, Any]) -> dict[str, Any]:
    ours = (COUNTED, "brief-")  # the regions may hold entities of others, too
    return {name: value for name, value in dict(documents).items() if name.startswith(ours)}


async def look(cluster: DemoCluster, tally: Tally, tables: Tables) -> Counter[str]:
    """Judge; a region that does not answer is wrong, too."""
    try:
        return await judge(cluster, tally, tables)
    except (aiohttp.ClientError, TimeoutError):
        return Counter(unreachable=1)


@contextlib.asynccontextmanager
async def following(cluster: DemoCluster, load: SequentialWrites) -> AsyncIterator[Tables]:
    """Let stock consumers read `dwcp.merged`, and pass each record to the load's judge."""
    loop = asyncio.get_running_loop()
    tables: dict[str, list[MergedTable]] = {name: [] for name in cluster.regions}
    async with contextlib.AsyncExitStack() as stack:
        for name, bootstrap in cluster.bootstraps.items():
            for isolation, route in ISOLATIONS.items():
                table = MergedTable(bootstrap, isolation)
                see = partial(load.see_merged, name, route=route)
                table.on_document = partial(loop.call_soon_threadsafe, see)
                table.start()
                stack.push_async_callback(asyncio.to_thread, table.stop)
                tables[name].append(table)
        yield tables


async def run(
    cluster: DemoCluster,
    faults: int | Sequence[Strike],
    seed: int,
    before_s: float = CALM_S,
) -> dict[str, Any]:
    """Strike regions with `node_config`, heal, and compare until all is well or the time is over.

    `faults` are drawn, if only their number is given.
    """
    tally, stop = Tally(), asyncio.Event()
    load = SequentialWrites(StockEndpoints(cluster), cluster.regions, seed, PACE_S)
    async with load, following(cluster, load) as tables:
        load.start_writing(map(load.add_writer, [*cluster.regions] * WRITERS))
        urls, victims = list(cluster.urls.values()), Victims(cluster, seed)
        calm_s = time.monotonic() + before_s
        writers = [
            asyncio.create_task(
                write(f"w{region}{number}", urls[region:] + urls[:region], tally, stop, calm_s)
            )
            for region in range(len(urls))
            for number in range(WRITERS)
        ]
        writers += [asyncio.create_task(put_and_delete(url, stop)) for url in urls]
        await pause_s(before_s + 1)
        if isinstance(faults, int):
            faults = [*schedule(seed, faults, victims.faults, (0.2, 2.0))]
        for strike in faults:
            await pause_s(strike.after_s)
            await victims.strike(strike)
            console.log(f"{strike.fault} {strike.victim} for {strike.hold_s:.1f} s")
        stop.set()
        await asyncio.gather(*writers)
        healed_s = time.monotonic()
        deadline_s = healed_s + SETTLE_S
        while (wrong := await look(cluster, tally, tables)) and time.monotonic() < deadline_s:
            await pause_s(0.2)
        equal_s = round(time.monotonic() - healed_s, 2)
        await load.settle()
    console.print(load.judge.describe(), markup=False, soft_wrap=True)
    followers = [table for some in tables.values() for table in some]
    wrong = sum((table.wrong for table in followers), wrong + load.judge.wrong)
    reads = sorted(tally.read_ms)
    return {
        "regions": len(cluster.regions),
        "kills": len(faults),
        "seed": seed,
        "acknowledged": sum(map(len, tally.acknowledged.values())),
        "unknown": sum(map(len, tally.unknown.values())),
        "merged_records": min(table.record_count for table in followers),
        "judged": dict(load.judge.judged),
        "wrong": dict(wrong),
        "equal_s": equal_s,
        "token_read_ms": {
            "reads": len(reads),
            "late": tally.late_reads,
            "p50": round(reads[len(reads) // 2], 1) if reads else None,
            "p99": round(reads[len(reads) * 99 // 100], 1) if reads else None,
        },
    }


@click.command()
@click.option("--kills", type=click.IntRange(0), default=20, help="How many faults.")
@click.option("--seed", type=click.IntRange(0), default=1, help="The same seed, the same faults.")
@click.option("--topology", type=click.Choice(TOPOLOGIES), default=MESH)
@json_option
def main(*, kills: int, seed: int, topology: str, as_json: bool) -> None:
    """Count in three regions under kills and cuts: all that was acknowledged, and none twice."""
    with (
        tempfile.TemporaryDirectory(prefix="dwcp-counts-") as folder,
        running_regions(
            Path(folder).resolve(),
            REGIONS,
            make_link=lambda port: FaultyLink("127.0.0.1", port, delay_ms=40.0),
            node_config=node_config(),
            topology=topology,
            gossip=topology != MESH,
        ) as cluster,
    ):
        report = asyncio.run(run(cluster, kills, seed))
    for name, value in report.items():
        console.print(f"{name}: {value}")
    if as_json:
        emit_json(report)
    sys.exit(1 if report["wrong"] else 0)


if __name__ == "__main__":
    main()
