"""HTTP writers: some that each wait for their answer, and a crowd that comes at random moments."""

import asyncio
import enum
import itertools
import random
import time
import uuid
from typing import Final

import aiohttp
import orjson

from benchmarks.state_rates.fleet import Fleet

RANDOM_PER_S: Final = 200
BEATING_COUNT: Final = 1_000
LIFETIME_S: Final = 3_600


class Write(enum.StrEnum):
    """What they post. DWCP's clients send an idempotency key by default."""

    PUT = "put"
    KEYED_PUT = "put with a key"
    KEYED_ADD = "add with a key"
    KEYED_HEARTBEAT = "heartbeat with a key"
    RANDOM_PUT = f"put with a key, {RANDOM_PER_S} a second"  # whatever the number of writers


async def post_for(
    url: str, fleet: Fleet, write: Write, writer_count: int, seconds: float
) -> list[float]:
    """Write for a while, and return the milliseconds that each request took."""
    delays_ms: list[float] = []
    end_s = time.monotonic() + seconds

    async def post(vm: str) -> None:
        began_s = time.monotonic()
        headers = {} if write is Write.PUT else {"Idempotency-Key": uuid.uuid4().hex}
        body = _body(fleet, vm, write)
        async with session.post(f"{url}/state", data=body, headers=headers) as answer:
            await answer.read()
        delays_ms.append(1_000 * (time.monotonic() - began_s))

    async def post_own(number: int) -> None:
        vms = fleet.ids[-BEATING_COUNT:] if write is Write.KEYED_HEARTBEAT else fleet.ids
        for vm in itertools.cycle(vms[number::writer_count]):
            if time.monotonic() >= end_s:
                return
            await post(vm)

    async def post_at_random() -> None:
        dice = random.Random(1)
        vms = itertools.cycle(fleet.ids)
        due_s = time.monotonic()
        async with asyncio.TaskGroup() as posts:
            while (due_s := due_s + dice.expovariate(RANDOM_PER_S)) < end_s:
                await asyncio.sleep(due_s - time.monotonic())
                posts.create_task(post(next(vms)))

    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(connector=connector, raise_for_status=True) as session:
        if write is Write.RANDOM_PUT:
            await post_at_random()
        else:
            await asyncio.gather(*map(post_own, range(writer_count)))
    return delays_ms


def _body(fleet: Fleet, vm: str, write: Write) -> bytes:
    if write is Write.KEYED_HEARTBEAT:
        fleet.change_count += 1
        return orjson.dumps({"entity": vm, "ttl_s": LIFETIME_S})
    if write is Write.KEYED_ADD:
        fleet.restart(vm)
        return orjson.dumps({"entity": vm, "add": {"/restarts": 1}})
    return orjson.dumps({"entity": vm, "type": "vm", "document": orjson.Fragment(fleet.move(vm))})
