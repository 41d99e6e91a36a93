"""HTTP writers that each wait for their answer, and have entities of their own."""

import asyncio
import enum
import itertools
import time
import uuid

import aiohttp
import orjson

from benchmarks.state_rates.fleet import Fleet


class Write(enum.StrEnum):
    """What they post. DWCP's clients send an idempotency key by default."""

    PUT = "put"
    KEYED_PUT = "put with a key"
    KEYED_ADD = "add with a key"


async def post_for(
    url: str, fleet: Fleet, write: Write, writer_count: int, seconds: float
) -> list[float]:
    """Write for a while, and return the milliseconds that each request took."""
    delays_ms: list[float] = []
    end_s = time.monotonic() + seconds

    async def post_own(session: aiohttp.ClientSession, number: int) -> None:
        for vm in itertools.cycle(fleet.ids[number::writer_count]):
            if (began_s := time.monotonic()) >= end_s:
                return
            headers = {} if write is Write.PUT else {"Idempotency-Key": uuid.uuid4().hex}
            body = _body(fleet, vm, write)
            async with session.post(f"{url}/state", data=body, headers=headers) as answer:
                await answer.read()
            delays_ms.append(1_000 * (time.monotonic() - began_s))

    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await asyncio.gather(*(post_own(session, number) for number in range(writer_count)))
    return delays_ms


def _body(fleet: Fleet, vm: str, write: Write) -> bytes:
    if write is Write.KEYED_ADD:
        fleet.restart(vm)
        return orjson.dumps({"entity": vm, "add": {"/restarts": 1}})
    return orjson.dumps({"entity": vm, "type": "vm", "document": orjson.Fragment(fleet.move(vm))})
