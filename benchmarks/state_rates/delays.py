"""How long after `produce` does a change show in the peer's `/watch`, and in its merged topic?"""

import asyncio
import contextlib
import json
import random
import time
from statistics import median
from typing import Any, Final

import aiohttp

from benchmarks.state_rates.fleet import Fleet, Shape
from benchmarks.state_rates.regions import Regions
from benchmarks.state_rates.stock import TIMEOUT_S, merged_consumer, until_the_end
from streams.topics import STATE

CHANGES_PER_S: Final = 200


async def time_changes(regions: Regions, fleet: Fleet, count: int) -> dict[str, dict[str, float]]:
    """Put different VMs at random moments, and return percentiles of their delays."""
    dice = random.Random(1)
    messages = fleet.messages(Shape.PUT, dice.sample(fleet.ids, min(count, len(fleet.ids))))
    sent_s: dict[bytes | None, float] = {}
    bootstrap, partition_count = regions.peer.broker.bootstrap, regions.partition_count
    with contextlib.closing(merged_consumer(bootstrap, partition_count, from_start=False)) as topic:
        await asyncio.to_thread(list, until_the_end(topic, partition_count))
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_read=TIMEOUT_S)) as session,
            session.get(f"{regions.peer.url}/watch", raise_for_status=True) as watch,
        ):
            arrivals = asyncio.gather(
                _watched(watch, len(messages)),
                asyncio.to_thread(_consumed, topic, len(messages)),
            )
            due_s = time.monotonic()
            for key, value, _ in messages:
                due_s += dice.expovariate(CHANGES_PER_S)
                await asyncio.sleep(due_s - time.monotonic())
                sent_s[key] = time.monotonic()
                regions.producer.produce(STATE, value, key)
            watched_s, consumed_s = await arrivals
    await regions.write([], fleet.change_count)
    return {
        name: _percentiles([1_000 * (arrived_s[key] - sent_s[key]) for key in arrived_s])
        for name, arrived_s in (("visible_ms", watched_s), ("merged_ms", consumed_s))
    }


async def _watched(watch: aiohttp.ClientResponse, count: int) -> dict[bytes, float]:
    arrived_s: dict[bytes, float] = {}
    async for line in watch.content:
        if line.strip():
            arrived_s.setdefault(json.loads(line)["entity"].encode(), time.monotonic())
        if len(arrived_s) == count:
            return arrived_s
    raise ConnectionError(f"the watch ended after {len(arrived_s):,} of {count:,} changes")


def _consumed(consumer: Any, count: int) -> dict[bytes, float]:
    arrived_s: dict[bytes, float] = {}
    while len(arrived_s) < count:
        record = consumer.poll(TIMEOUT_S)
        if record is None:
            raise TimeoutError(f"the merged topic has {len(arrived_s):,} of {count:,} changes")
        if record.error() is None:
            arrived_s.setdefault(record.key(), time.monotonic())
    return arrived_s


def _percentiles(delays_ms: list[float]) -> dict[str, float]:
    p99_ms = sorted(delays_ms)[len(delays_ms) * 99 // 100]
    return {"p50": round(median(delays_ms), 1), "p99": round(p99_ms, 1)}
