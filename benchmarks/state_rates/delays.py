"""How long after `produce` does a change show in the peer's `/watch`, and in its merged topic?"""

import asyncio
import contextlib
import json
import random
import time
from contextlib import AbstractContextManager
from statistics import median
from typing import Any, Final

import aiohttp

from benchmarks.state_rates.fleet import Fleet, Message, Shape
from benchmarks.state_rates.regions import Regions
from benchmarks.state_rates.stock import TIMEOUT_S, merged_consumer, until_the_end
from streams.topics import STATE

CHANGES_PER_S: Final = 200
_UNMEASURED: Final = contextlib.nullcontext()


async def time_changes(
    regions: Regions,
    fleet: Fleet,
    count: int,
    rate_per_s: float = CHANGES_PER_S,
    sending: AbstractContextManager[None] = _UNMEASURED,
) -> dict[str, dict[str, float]]:
    """Put different VMs at random moments, and return percentiles of their delays.

    `sending` is entered for the time of the puts.
    """
    messages = _puts(fleet, count)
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
            with sending:
                sent_s = await _send(regions, STATE, messages, rate_per_s)
            watched_s, consumed_s = await arrivals
    await regions.write([], fleet.change_count)
    return {"visible_ms": _delays(sent_s, watched_s), "merged_ms": _delays(sent_s, consumed_s)}


async def time_copies(  # noqa: PLR0913, PLR0917 - those of `time_changes`, and a rival's place
    regions: Regions,
    fleet: Fleet,
    topic: str,
    target: str,
    count: int,
    rate_per_s: float,
    sending: AbstractContextManager[None] = _UNMEASURED,
) -> dict[str, float]:
    """As `time_changes`, for a rival that copies a topic to `<topic>.out` in a target cluster."""
    messages = _puts(fleet, count)
    partition_count = regions.partition_count
    consumer = merged_consumer(target, partition_count, from_start=False, topic=f"{topic}.out")
    with contextlib.closing(consumer):
        await asyncio.to_thread(list, until_the_end(consumer, partition_count))
        arrivals = asyncio.ensure_future(asyncio.to_thread(_consumed, consumer, len(messages)))
        with sending:
            sent_s = await _send(regions, topic, messages, rate_per_s)
        return _delays(sent_s, await arrivals)


def percentiles(delays_ms: list[float]) -> dict[str, float]:
    """Return p50 and p99."""
    p99_ms = sorted(delays_ms)[len(delays_ms) * 99 // 100]
    return {"p50": round(median(delays_ms), 1), "p99": round(p99_ms, 1)}


def _puts(fleet: Fleet, count: int) -> list[Message]:
    vms = random.Random(fleet.change_count).sample(fleet.ids, min(count, len(fleet.ids)))
    return fleet.messages(Shape.PUT, vms)


async def _send(
    regions: Regions, topic: str, messages: list[Message], rate_per_s: float
) -> dict[bytes | None, float]:
    """Return when each key was handed to the producer."""
    dice = random.Random(1)
    sent_s = {}
    due_s = time.monotonic()
    for key, value, _ in messages:
        due_s += dice.expovariate(rate_per_s)
        await asyncio.sleep(due_s - time.monotonic())
        sent_s[key] = time.monotonic()
        regions.producer.produce(topic, value, key)
        regions.producer.poll(0)
    return sent_s


def _delays(sent_s: dict[bytes | None, float], arrived_s: dict[bytes, float]) -> dict[str, float]:
    return percentiles([1_000 * (arrived_s[key] - sent_s[key]) for key in arrived_s])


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
