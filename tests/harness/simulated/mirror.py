"""A session between two bare `Mirror`s: two queues with a delay, in the place of a link."""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from typing import Any

from schemas.registry import Record, decode_bare, encode_bare
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.messages import SourceNode
from streams.mirror.source.session import MirrorSource
from streams.mirror.target.upstream import Upstream
from transport.amst.traffic import Traffic
from transport.messages import supported_capabilities

SIDES = ("source", "target")
SLOTS = 3
CAPABILITIES = supported_capabilities()


def over_the_wire(schema, message, capabilities):
    return decode_bare(schema, encode_bare(schema, message, capabilities), capabilities)


async def session(  # noqa: C901, PLR0913 - both ends and the line between them
    dice: random.Random,
    source: Mirror,
    target: Mirror,
    partitions: frozenset[int],
    *,
    is_calm: bool,
    capabilities: frozenset[str] = CAPABILITIES,
    line: Any = None,
    control: Any = None,
) -> None:
    """Run one session until it is cancelled or fails; the source node holds `partitions`.

    With a `line`, units travel at its `bytes_per_s`, and messages overtake them.
    """
    free_s = 0.0
    ends: dict[str, Any] = {}
    under_way = {end: asyncio.Queue[tuple[float, Callable[[Any], None]]]() for end in SIDES}
    delay_s = dice.random() * 0.1
    loop = asyncio.get_running_loop()
    silent = "" if is_calm else dice.choice((*SIDES, "", "", "", ""))
    silent_s = loop.time() + dice.random()

    def send(end: str, act: Callable[[Any], None]) -> None:
        under_way[end].put_nowait((loop.time() + delay_s, act))

    async def carry(end: str) -> None:
        """Deliver what is sent to one end, in order; an error there ends the session."""
        while True:
            due_s, act = await under_way[end].get()
            await asyncio.sleep(due_s - loop.time())
            if end != silent or loop.time() < silent_s:
                act(ends[end])

    def ask(request: Record) -> None:
        request = over_the_wire("MirrorRequest", request, capabilities)
        send("source", lambda end: end.on_request(request))

    def answer(message: Record) -> None:
        message = over_the_wire("MirrorAnswer", message, capabilities)
        send("target", lambda end: end.on_answer(message))

    def submit(traffic: Traffic, unit: bytes) -> None:
        nonlocal free_s
        arrive = partial(send, "target", lambda end: end.on_unit(traffic, unit))
        if line is None:
            arrive()
        else:
            free_s = max(free_s, loop.time()) + len(unit) / line.bytes_per_s
            loop.call_at(free_s, arrive)

    def begun(end: MirrorSource | Upstream) -> None:
        ends["source" if isinstance(end, MirrorSource) else "target"] = end

    async with asyncio.TaskGroup() as tasks:
        regions = (source.settings.region, target.settings.region)
        tasks.create_task(
            source.ship(regions[1], (answer, submit), begun, capabilities, control=control)
        )
        tasks.create_task(
            target.take(
                SourceNode(regions[0], str(sorted(partitions)), partitions, capabilities),
                ask,
                begun,
            )
        )
        for end in SIDES:
            tasks.create_task(carry(end))
