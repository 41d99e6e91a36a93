"""Two regions in virtual time whose links stay open until a test cuts them."""

import asyncio
import contextlib
import functools
import inspect
import random

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from streams import topics
from streams.mirror.commands import plan_resume
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.io.timing import wall_ms
from streams.mirror.rules import Rule
from tests.harness.simulated.mirror import SLOTS, _values, session
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s

SOURCE = ("t", 0)
COPY = ("east.t", 0)
STATUS_S = 15  # within which status must be right


class Pair:
    """`east` has the topic `t`; each region begins with one node."""

    def __init__(self):
        self.east, self.west = MemoryCluster(lambda: 0), MemoryCluster(lambda: 0)
        for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
            self.east.create(spec)
            self.west.create(spec)
        self.east.create(TopicSpec("t", 1))
        self._running = {}
        self.source = self.start("east")
        self.start_target()

    def start(self, region):
        peer, cluster = ("west", self.east) if region == "east" else ("east", self.west)
        node = Mirror(MirrorSettings(region, (peer,), SLOTS), MemoryLog(cluster))
        self._running[node,] = asyncio.ensure_future(node.run())
        return node

    def start_target(self):
        self.target = self.start("west")
        self.link(self.source, self.target)

    def link(self, source, target, **options):
        linked = session(random.Random(1), source, target, source.slots, is_calm=True, **options)
        self._running[source, target] = asyncio.ensure_future(linked)

    async def stop(self, *nodes):
        """Stop a node with its links, the link between two nodes, or everything."""
        for key in [key for key in self._running if {*nodes} <= {*key}]:
            task = self._running.pop(key)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task

    def write(self, words, to=SOURCE):
        for word in words.split():
            self.east.append(*to, NewRecord(b"k", word.encode()))
        self.east.appended.set()

    def copied(self, place=COPY):
        return b" ".join(_values(self.west, *place)).decode()

    def row(self, topic="t", node=None):
        return next((row for row in (node or self.target).to_json() if row["topic"] == topic), None)

    async def settled(self, topic="t"):
        await pause_s(STATUS_S)
        return self.row(topic)

    async def verdict(self, topic="t"):
        """Return state and cause, on which both regions must agree in time."""
        at_target, at_source = await self.settled(topic), self.row(topic, self.source)
        assert (at_source["state"], at_source["cause"]) == (at_target["state"], at_target["cause"])
        return at_target["state"], at_target["cause"]

    async def mirror(self, words, pattern="t", **options):
        """Write to `t`, set a rule, and return the row of `t`."""
        self.write(words)
        await self.target.change("east", pattern, Rule("east", pattern, **options))
        return await self.settled()

    async def resume(self, at):
        node = self.target
        plan = plan_resume(
            node.rule("east", "t"), node.rules_of("east"), node.to_json(), at, wall_ms()
        )
        for rule in plan.rules:
            await node.change("east", rule.topic, rule)
        await pause_s(3)


def with_pair(test):
    """Run a coroutine test in virtual time, with a `Pair` as its first argument."""

    async def whole(arguments):
        pair = Pair()
        try:
            await test(pair, **arguments)
        finally:
            await pair.stop()

    def in_virtual_time(**arguments):
        run(whole(arguments))

    in_virtual_time.__signature__ = inspect.signature(functools.partial(test, None))
    return in_virtual_time
