"""The clusters of east and west, and what tests do with the mirror between them."""

import asyncio
import contextlib
import itertools
from collections import defaultdict
from dataclasses import replace

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from connectors.timing import wall_ms
from streams import topics
from streams.mirror.groups.homes import Home
from streams.mirror.groups.stored_homes import HOMES
from streams.mirror.rules.commands import plan_resume
from streams.mirror.rules.rule import Rule
from streams.security.audit import read_acts
from streams.settings_topic import load_settings
from tests.harness.waiting import pause_s

SLOTS = 3
SOURCE = ("t", 0)
COPY = ("east.t", 0)
STATUS_S = 15  # within which status must be right


class Cluster(MemoryCluster):
    """A region's Kafka, with DWCP's topics; `own` are its users' topics."""

    def __init__(self, *own, partitions=1, clock=wall_ms):
        super().__init__(clock)
        for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
            self.create(spec)
        for name in own:
            self.create(TopicSpec(name, partitions))

    def write(self, topic, words, partition=0):
        for word in words.split():
            self.append(topic, partition, NewRecord(b"k", word.encode()))
        self.appended.set()

    def records(self, topic, partition=0):
        """Return what a reader of committed records gets."""
        part = self._partition(topic, partition)
        return self.read(topic, partition, part.start, part.end).records

    def values(self, topic, partition=0, offset=0):
        records = self.records(topic, partition)
        return " ".join(record.value.decode() for record in records if record.offset >= offset)

    def user_topics(self):
        return {name for name in self.topics() if not topics.is_own(name)}

    async def audited(self, act="mirror change"):
        acts = await read_acts(MemoryLog(self))
        return [change for entry in acts if entry["act"] == act for change in entry["content"]]

    async def stored_homes(self):
        """Return what would be left of them after compaction."""
        homes = {}
        await load_settings(MemoryLog(self), HOMES, homes.__setitem__)
        return [Home(**fields) for fields in homes.values()]


class EastAndWest:
    """Subclasses start, link and stop the mirrors.

    Attributes:
        topic: What the methods write, read and change unless they are told otherwise.
        source: The `Mirror` of east, whichever way records flow; `target` is that of west.
        configs: The `mirror` section of each region's file.
    """

    def __init__(self):
        self.kafka = {}
        self.east, self.west = self.add_region("east"), self.add_region("west")
        self.topic = SOURCE[0]
        self.source = self.target = None
        self.is_linked_back = True
        self.configs = defaultdict(dict)
        self._running = []
        self._decisions = itertools.count(1)

    def add_region(self, name):
        self.kafka[name] = Cluster(clock=lambda: 0)
        return self.kafka[name]

    def start_both(self):
        self.source = self.start("east")
        self.start_target()

    def start_target(self):
        self.target = self.start("west")
        self.connect()

    def run(self, work, *nodes):
        """Run a coroutine until one of these nodes is stopped, which raises what it has raised."""
        self._running.append(({*nodes}, task := asyncio.ensure_future(work)))
        return task

    def connect(self):
        self.link(self.source, self.target)
        if self.is_linked_back:
            self.link(self.target, self.source)

    async def link_for(self, seconds, *options):
        """Let east serve west for a while."""
        self.link(self.source, self.target, *options)
        await pause_s(seconds)
        await self.stop(self.source, self.target)

    async def stop(self, *nodes):
        """Stop a node with its links, the links between two nodes, or everything."""
        for entry in [entry for entry in self._running if {*nodes} <= entry[0]]:
            self._running.remove(entry)
            await _end(entry[1])

    async def restart(self, **configs):
        """Restart both nodes, with other `mirror` sections if given."""
        await self.stop()
        self.configs |= configs
        self.start_both()

    def write(self, words, to=None):
        topic, partition = to or (self.topic, 0)
        self.east.write(topic, words, partition)

    def produce(self, cluster, words, tp=SOURCE, time_ms=None):
        """Write one record for each word, which is also its key; `-` is an aborted one."""
        for word in words.split():
            record = NewRecord(word.encode(), word.encode(), (), time_ms or wall_ms())
            cluster.append(*tp, record, is_aborted=word == "-")
        cluster.appended.set()

    def read(self, cluster, tp=SOURCE, offset=0):
        return cluster.values(*tp, offset)

    def copied(self, tp=None):
        return self.read(self.west, tp or (f"east.{self.topic}", 0))

    def row(self, topic=None, node=None):
        rows = (node or self.target).to_json()
        return next((row for row in rows if row["topic"] == (topic or self.topic)), None)

    async def settled(self, topic=None):
        await pause_s(STATUS_S)
        return self.row(topic)

    async def verdict(self, topic=None):
        """Return state and cause, on which both regions must agree in time."""
        at_target, at_source = await self.settled(topic), self.row(topic, self.source)
        assert (at_source["state"], at_source["cause"]) == (at_target["state"], at_target["cause"])
        return at_target["state"], at_target["cause"]

    async def mirror(self, words, pattern="t", **options):
        """Write to `t`, set a rule, and return the row of `t`."""
        self.write(words)
        await self.target.rule_store.save([Rule("east", pattern, **options)])
        return await self.settled()

    async def change_rule(self, **fields):
        rule = replace(self.target.rules.get("east", self.topic), **fields)
        await self.target.rule_store.save([rule])

    async def decide(self, at=""):
        """Store a decision to resume, even one that `dwcp mirror resume` would refuse."""
        await self.change_rule(resume_at=at, resumed_ms=next(self._decisions))

    async def resume(self, at):
        node = self.target
        plan = plan_resume(
            node.rules.get("east", self.topic), node.rules.of("east"), node.to_json(), at, wall_ms()
        )
        for rule in plan.rules:
            await node.rule_store.save([rule])
        await pause_s(3)

    def store(self):
        """Return where west keeps the positions and offset maps of east's partitions."""
        return self.target._stores.of("east")

    def task(self):
        """Return what mirrors east's topics in west."""
        return self.target._task("east")


async def _end(task):
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
