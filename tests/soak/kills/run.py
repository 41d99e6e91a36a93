"""One run: load, strikes, settling, judgement."""

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import aiohttp
from confluent_kafka import KafkaException

from dwcp.client.http import post_json
from dwcp.demo.cluster import DemoCluster
from tests.harness.faults.proxy import FaultyLink
from tests.harness.faults.schedule import Strike, schedule, tally
from tests.harness.oracles.history import Entities, Seen, Write
from tests.harness.oracles.mirror import judge_copies, seen_again
from tests.harness.oracles.state_history import KINDS, Verdict, judge
from tests.harness.oracles.state_model import canonical
from tests.harness.regions import running_regions
from tests.harness.waiting import pause_s, until
from tests.soak.kills import strangers, topics
from tests.soak.kills.victims import START_S, Victims
from tests.soak.kills.writers import HttpWriter, KafkaWriter

REGIONS: Final = ("eu-west", "us-east", "ap-south")
AT_ONCE_MAX: Final = 2
PAUSE_S: Final = (0.2, 3.0)
WARM_UP_S: Final = 2.0
_RECHECK_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Plan:
    """What to do.

    Attributes:
        kills: The faults, or how many to draw.
        seed: Of everything that is drawn.
        region_count: Regions, 2 or 3.
        node_count: Nodes in each.
        rate_per_s: Changes a second of the Kafka writers together.
        posts_per_s: HTTP posts a second of the HTTP writers together.
        strangers_per_s: Records a second for each stranger's topic; the first region has them.
        settle_s: How long all may take to get equal at the end.
    """

    kills: int | Sequence[Strike]
    seed: int
    region_count: int = 2
    node_count: int = 2
    rate_per_s: float = 200.0
    posts_per_s: float = 10.0
    strangers_per_s: float = 50.0
    settle_s: float = 180.0


class Load:
    """All writers of a run."""

    def __init__(self, plan: Plan, cluster: DemoCluster) -> None:
        count = len(cluster.regions)
        self._stop = asyncio.Event()
        self._kafka = [
            KafkaWriter(f"k-{name}", name, address, plan.rate_per_s / count, plan.seed * 10 + n)
            for n, (name, address) in enumerate(cluster.bootstraps.items())
        ]
        self._http = [
            HttpWriter(
                f"h-{name}",
                name,
                [node.url for node in region.nodes],
                plan.posts_per_s / count,
                plan.seed * 10 + 5 + n,
            )
            for n, (name, region) in enumerate(cluster.regions.items())
        ]
        first = next(iter(cluster.bootstraps.values()))
        self._strangers = [
            strangers.Writer(topic, first, plan.strangers_per_s, plan.seed * 10 + n)
            for n, topic in enumerate(strangers.TOPICS)
        ]
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def writes(self) -> list[Write]:
        """What they all did so far."""
        lists = [*(one.writes for one in self._kafka), *(one.writes for one in self._http)]
        return [write for writes in lists for write in writes]

    def start(self) -> None:
        """Start them."""
        for writer in (*self._kafka, *self._strangers):
            writer.start()
        self._tasks = [asyncio.create_task(writer.run(self._stop)) for writer in self._http]

    async def stop(self) -> None:
        """Stop them and wait until each knows the outcome of its writes, or never will."""
        self._stop.set()
        threads: list[KafkaWriter | strangers.Writer] = [*self._kafka, *self._strangers]
        for writer in threads:
            writer.stop()
        await asyncio.gather(*self._tasks)
        for writer in threads:
            await asyncio.to_thread(writer.join)


async def run(plan: Plan, folder: Path, show: Callable[[str], None]) -> dict[str, Any]:
    """Run a plan and return its report; `violations` are what must not be.

    Args:
        plan: What to do.
        folder: Where the regions keep their files.
        show: Told how it goes on.
    """
    with running_regions(
        folder,
        REGIONS[: plan.region_count],
        node_count=plan.node_count,
        make_link=lambda port: FaultyLink("127.0.0.1", port, delay_ms=5.0),
    ) as cluster:
        await _copy_strangers(cluster)
        return await _run(plan, cluster, show)


async def _copy_strangers(cluster: DemoCluster) -> None:
    """Create the strangers' topics in the first region, and copy them to all others."""
    first, *others = cluster.regions.values()
    await asyncio.to_thread(strangers.create, first.broker.bootstrap)
    for region in others:
        await post_json(region.url, "/mirror", {"from": first.name, "topic": strangers.PATTERN})


async def _run(plan: Plan, cluster: DemoCluster, show: Callable[[str], None]) -> dict[str, Any]:
    victims, load = Victims(cluster, plan.seed), Load(plan, cluster)
    strikes = plan.kills
    if isinstance(strikes, int):
        strikes = list(schedule(plan.seed, strikes, victims.faults, PAUSE_S))
    began_s = time.monotonic()
    supervising = asyncio.create_task(victims.supervise())
    load.start()

    async def has_copies() -> bool:
        return await _count_copied(cluster) > 0

    try:
        await until(has_copies, START_S, "the first copies")  # else faults show nothing of them
        await pause_s(WARM_UP_S)
        await _strike_all(victims, strikes, show)
        copied_under_fire = await _count_copied(cluster)
    finally:
        await load.stop()
    stopped_s = time.monotonic()
    show(f"{len(load.writes):,} writes; waiting until all regions are equal")
    verdict, settled_s = await _settle(plan, cluster, load.writes, show)
    supervising.cancel()
    await asyncio.wait([supervising])
    seconds = stopped_s - began_s
    return _report(plan, strikes, load.writes, verdict, victims) | {
        "mirrored": await asyncio.to_thread(_mirrored, cluster)
        | {"copied_under_fire": copied_under_fire},
        "seconds": round(seconds, 1),
        "equal_s": None if settled_s is None else round(settled_s - stopped_s, 1),
    }


async def _strike_all(
    victims: Victims, strikes: Sequence[Strike], show: Callable[[str], None]
) -> None:
    """Let strikes fall one after the other; a second one may fall before the first is repaired."""
    room = asyncio.Semaphore(AT_ONCE_MAX)

    async def one(strike: Strike) -> None:
        async with room:
            began_s = time.monotonic()
            await victims.strike(strike)
            took_s = time.monotonic() - began_s
            show(f"{strike.number + 1:4} {strike.fault} {strike.victim}, repaired: {took_s:.1f} s")

    async with asyncio.TaskGroup() as tasks:
        for strike in strikes:
            await pause_s(strike.after_s)
            async with room:
                pass  # do not run ahead of the repairs
            tasks.create_task(one(strike))


async def _settle(
    plan: Plan, cluster: DemoCluster, writes: list[Write], show: Callable[[str], None]
) -> tuple[Verdict, float | None]:
    """Judge again and again until all is well, or the time is over."""
    deadline_s = time.monotonic() + plan.settle_s
    verdict = Verdict()
    while True:
        now_s = time.monotonic()
        try:
            verdict = await asyncio.to_thread(judge, await _look(cluster, writes))
            await asyncio.to_thread(_judge_strangers, cluster, verdict)
        except (KafkaException, ValueError, aiohttp.ClientError) as error:
            verdict = Verdict()
            verdict.note("unequal", f"cannot be read: {error}")
        if verdict.is_good:
            return verdict, now_s
        if time.monotonic() > deadline_s:
            return verdict, None
        show("not yet: " + ", ".join(f"{k} {n}" for k in KINDS if (n := getattr(verdict, k))))
        await pause_s(_RECHECK_S)


def _judge_strangers(cluster: DemoCluster, verdict: Verdict) -> None:
    first, *others = cluster.regions.values()
    sources = strangers.read(first.broker.bootstrap)
    for region in others:
        copies = strangers.read(region.broker.bootstrap, f"{first.name}.")
        judge_copies(verdict, region.name, sources, copies, strangers.COMPACTED)


async def _count_copied(cluster: DemoCluster) -> int:
    first, *others = cluster.regions.values()
    counts = [
        await asyncio.to_thread(strangers.count_copied, one.broker.bootstrap, f"{first.name}.")
        for one in others
    ]
    return min(counts)


def _mirrored(cluster: DemoCluster) -> dict[str, int]:
    """Count copied records, and those that a `read_uncommitted` reader gets more than once."""
    first, *others = cluster.regions.values()
    records = repeated = 0
    for region in others:
        for isolation in ("read_committed", "read_uncommitted"):
            copies = strangers.read(region.broker.bootstrap, f"{first.name}.", isolation)
            if isolation == "read_committed":
                records += sum(map(len, copies.values()))
            else:
                repeated += seen_again(copies)
    return {"records": records, "seen_again_uncommitted": repeated}


async def _look(cluster: DemoCluster, writes: list[Write]) -> Seen:
    seen = Seen(writes)
    for name, region in cluster.regions.items():
        address = region.broker.bootstrap
        seen.logs[name] = await asyncio.to_thread(topics.read_state, address)
        seen.replicas[name] = await asyncio.to_thread(topics.read_replica, address)
        for node in region.nodes:
            seen.states[node.name] = await _entities(node.url)
    return seen


async def _entities(url: str) -> Entities:
    found: Entities = {}
    async with aiohttp.ClientSession() as session, session.get(f"{url}/state") as answer:
        if answer.status != HTTPStatus.OK:
            raise ValueError(f"{url}/state: {answer.status} {await answer.text()}")
        async for text in answer.content:
            line = json.loads(text)
            if "error" in line:  # the answer had begun: a partition moved, or its node is gone
                raise ValueError(f"{url}/state: {line['error']}")
            found[line["entity"]] = line["type"], canonical(line["document"])
    return found


def _report(
    plan: Plan, strikes: Sequence[Strike], writes: list[Write], verdict: Verdict, victims: Victims
) -> dict[str, Any]:
    outcomes = {"acknowledged": 0, "refused": 0, "unknown": 0}
    for write in writes:
        outcomes[write.outcome] += 1
    notes = victims.notes
    return {
        "kills": len(strikes),
        "seed": plan.seed,
        "regions": plan.region_count,
        "nodes_per_region": plan.node_count,
        "faults": dict(sorted(tally(strikes).items())),
        "writes": outcomes,
        **verdict.to_json(),
        "back_s": {
            fault: {"p50": sorted(took)[len(took) // 2], "max": max(took)}
            for fault, took in sorted(notes.back_s.items())
        },
        "ended_unasked": notes.ended,
        "failed_starts": notes.failed_starts,
        "resident_mib": {n: round(mib, 1) for n, mib in sorted(notes.resident_mib.items())},
    }
