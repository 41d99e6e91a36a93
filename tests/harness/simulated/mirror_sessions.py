"""Bare `Mirror`s and the sessions between them, for tests of the mirror's protocol.

A test chooses what no node's file can: a session's slots, capabilities and rate, or a tiny window.
There are no routes and no consumer group; `mirror_regions.py` has whole nodes.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from connectors.memory import MemoryLog, MemoryWriter
from dwcp.config.mirror import MirrorConfig
from schemas.registry import Record, decode_bare, encode_bare
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.messages import SourceNode
from streams.mirror.source.session import MirrorSource
from streams.mirror.target.upstream import Upstream
from tests.harness.memberships import membership_of
from tests.harness.simulated.mirror_clusters import SLOTS, EastAndWest
from tests.harness.waiting import pause_s
from transport.amst.traffic import Traffic
from transport.messages import supported_capabilities

ALL_SLOTS = frozenset(range(SLOTS))
SIDES = ("source", "target")
CAPABILITIES = supported_capabilities()


def over_the_wire(schema, message, capabilities):
    return decode_bare(schema, encode_bare(schema, message, capabilities), capabilities)


async def session(  # noqa: PLR0913 - both ends and the line between them
    dice: random.Random,
    source: Mirror,
    target: Mirror,
    partitions: frozenset[int],
    *,
    capabilities: frozenset[str] = CAPABILITIES,
    line: Any = None,
    control: Any = None,
) -> None:
    """Run one session until it is cancelled or fails; the source node holds `partitions`.

    Two queues with a delay take the place of a link.
    With a `line`, units travel at its `bytes_per_s`, and messages overtake them.
    """
    free_s = 0.0
    ends: dict[str, Any] = {}
    under_way = {end: asyncio.Queue[tuple[float, Callable[[Any], None]]]() for end in SIDES}
    delay_s = dice.random() * 0.1
    loop = asyncio.get_running_loop()

    def send(end: str, act: Callable[[Any], None]) -> None:
        under_way[end].put_nowait((loop.time() + delay_s, act))

    async def carry(end: str) -> None:
        """Deliver what is sent to one end, in order; an error there ends the session."""
        while True:
            due_s, act = await under_way[end].get()
            await asyncio.sleep(due_s - loop.time())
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
                SourceNode(regions[0], str(sorted(partitions)), capabilities),
                ask,
                begun,
            )
        )
        for end in SIDES:
            tasks.create_task(carry(end))


class SlowLog(MemoryLog):
    """Its transactions take time, before they are written and before that is known."""

    async def open_writer(self, name, *_spare_names):
        await pause_s(0.01)
        return _SlowWriter(self, self._cluster, name)


class _SlowWriter(MemoryWriter):
    async def append_all(self, appends):
        await pause_s(0.05)
        offsets = await super().append_all(appends)
        await pause_s(0.05)
        return offsets


class Sessions(EastAndWest):
    """Mirrors and sessions run until a test stops them."""

    def node(self, region, rules=(), homes=(), log=MemoryLog, residency=None, **settings):
        """Make a node that serves its links, but runs none of its own loops yet."""
        config = MirrorConfig.model_validate(self.configs[region])
        peers = tuple(sorted(self.kafka.keys() - {region}))
        return Mirror(
            replace(config.settings(region, peers, SLOTS), **settings),
            log(self.kafka[region]),
            membership_of(region, residency),
            [*config.rules(region), *rules],
            [*config.homes(), *homes],
        )

    def start(self, region, *rules_and_homes, **settings):
        node = self.node(region, *rules_and_homes, **settings)
        self.run(node.run(), node)
        return node

    def link(self, source, target, slots=None, dice=None, **options):
        """Open a session; `dice` choose its delay."""
        dice, slots = dice or random.Random(1), slots or source.slots
        linked = session(dice, source, target, slots, **options)
        return self.run(linked, source, target)

    async def link_for(self, seconds, slots=ALL_SLOTS):
        await super().link_for(seconds, slots, random.Random(0))

    async def kill(self, node):
        """Stop a node, and leave it no time to store anything."""
        node._stores._current.clear()
        await self.stop(node)
