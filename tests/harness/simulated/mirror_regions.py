"""Regions that mirror each other in virtual time: the product's loops and routes, logs in memory.

Tests get them from the fixtures of `tests/simulation/conftest.py`.
"""

import asyncio
import contextlib
import itertools
import json
import random
from collections import defaultdict
from dataclasses import replace
from functools import cache
from types import SimpleNamespace

from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog, MemoryWriter
from dwcp.client.shared import parse_answer
from dwcp.config.mirror import MirrorConfig
from streams import topics
from streams.mirror.groups.homes import Home
from streams.mirror.groups.stored_homes import HOMES
from streams.mirror.mirror import Mirror
from streams.mirror.model.timing import wall_ms
from streams.mirror.routes.direct import DirectSource
from streams.mirror.routes.fallback import take_from_kafka
from streams.mirror.rules.commands import plan_resume
from streams.mirror.rules.rule import Rule
from streams.ownership.assignment import CAPABILITIES, Assignment, Share
from streams.security.audit import read_acts
from streams.settings_topic import load_settings
from streams.web.mirror.routes import add_routes
from streams.web.server.forwarding import FORWARDED
from tests.harness.described import published
from tests.harness.simulated.mirror import SLOTS, session
from tests.harness.waiting import pause_s

SOURCE = ("t", 0)
COPY = ("east.t", 0)
ALL_SLOTS = frozenset(range(SLOTS))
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


class Regions:
    """Clusters, nodes and links; these run until a test stops them.

    Attributes:
        topic: What the methods write, read and change unless they are told otherwise.
        source: The node of east, whichever way records flow; `target` is that of west.
        configs: The `mirror` section of each region's file.
        others: Further nodes of west; those in `silent` do not answer requests.
    """

    def __init__(self):
        self.kafka = {}
        self.east, self.west = self.add_region("east"), self.add_region("west")
        self.topic = SOURCE[0]
        self.source = self.target = None
        self.is_linked_back = True
        self.configs = defaultdict(dict)
        self.others, self.silent = [], []
        self._running = []
        self._routes = {}
        self._decisions = itertools.count(1)

    def add_region(self, name):
        self.kafka[name] = Cluster(clock=lambda: 0)
        return self.kafka[name]

    def node(self, region, rules=(), homes=(), log=MemoryLog, **settings):
        """Make a node that serves its links, but runs none of its own loops yet."""
        config = MirrorConfig.model_validate(self.configs[region])
        peers = tuple(sorted(self.kafka.keys() - {region}))
        return Mirror(
            replace(config.settings(region, peers, SLOTS), **settings),
            log(self.kafka[region]),
            [*config.rules(region), *rules],
            [*config.homes(), *homes],
        )

    def start(self, region, *rules_and_homes, **settings):
        node = self.node(region, *rules_and_homes, **settings)
        self.run(node.run(), node)
        return node

    def start_both(self):
        self.source = self.start("east")
        self.start_target()

    def start_target(self):
        self.target = self.start("west")
        self.connect()

    def add_node(self):
        self.others.append(node := self.start("west"))
        self.link(self.source, node)
        share(self.target, node, generation="1")

    def run(self, work, *nodes):
        """Run a coroutine until one of these nodes is stopped, which raises what it has raised."""
        self._running.append(({*nodes}, task := asyncio.ensure_future(work)))
        return task

    def link(self, source, target, slots=None, dice=None, **options):
        """Open a session; `dice` choose its delay."""
        dice, slots = dice or random.Random(1), slots or source.slots
        linked = session(dice, source, target, slots, is_calm=True, **options)
        return self.run(linked, source, target)

    def connect(self):
        self.link(self.source, self.target)
        if self.is_linked_back:
            self.link(self.target, self.source)

    async def link_for(self, seconds, slots=ALL_SLOTS):
        """Let east serve west for a while."""
        self.link(self.source, self.target, slots, random.Random(0))
        await pause_s(seconds)
        await self.stop(self.source, self.target)

    async def stop(self, *nodes):
        """Stop a node with its links, the links between two nodes, or everything."""
        for entry in [entry for entry in self._running if {*nodes} <= entry[0]]:
            self._running.remove(entry)
            await _end(entry[1])

    async def kill(self, node):
        """Stop a node, and leave it no time to store anything."""
        node._stores._current.clear()
        await self.stop(node)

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

    async def ask(self, node, path, body=None, headers=None):
        """Make an HTTP request as the commands do, check the answer, and return its JSON."""
        if node not in self._routes:
            self._routes[node] = self._router(node)
        method = "GET" if body is None else "POST"
        request = _blank_request().clone(method=method, rel_url=path, headers=headers or {})

        async def read():
            return json.dumps(body).encode()

        request.read = read
        response = await (await self._routes[node].resolve(request)).handler(request)
        if FORWARDED not in request.headers:
            text = response.text
            published().check_success(
                method, path, text if isinstance(text, str) else text.decode()
            )
        return parse_answer(path, response.text)

    def _router(self, node):
        async def ask_mirrors(path, **_):
            others = self.others if node is self.target else ()
            answering = [other for other in others if other not in self.silent]
            answers = [await self.ask(other, path, headers={FORWARDED: "1"}) for other in answering]
            return answers, ["silent"] * (len(others) - len(answering))

        app = web.Application()
        add_routes(app, node, node.inspector.region, SimpleNamespace(ask_mirrors=ask_mirrors))
        return app.router


@cache
def _blank_request():
    """Its mocks take longer to make than most routes take to answer."""
    return make_mocked_request("GET", "/")


def share(*nodes, generation="2"):
    """Deal out the work, as the consumer group of a region does."""
    for number, node in enumerate(nodes):
        held = frozenset(range(number, SLOTS, len(nodes)))
        node.assign(Assignment(held, Share(number, len(nodes), generation), CAPABILITIES))


def direct_source(node, source, cluster):
    return DirectSource(node, source, MemoryLog(cluster), f"{node.inspector.region}.")


@contextlib.asynccontextmanager
async def reading(node, source, cluster, groups="*"):
    """Let a node read a source's Kafka itself."""
    node.homes.learn(Home(groups, source))
    task = asyncio.create_task(direct_source(node, source, cluster).run())
    try:
        yield
    finally:
        await _end(task)


@contextlib.asynccontextmanager
async def route(regions, kind):
    if kind == "direct":
        async with reading(regions.target, "east", regions.east):
            yield
    elif kind == "fallback":
        task = asyncio.create_task(take_from_kafka(regions.target, "east", MemoryLog(regions.east)))
        yield
        task.cancel()
        await asyncio.wait([task])
    else:
        options = {"capabilities": frozenset()} if kind == "first release" else {}
        regions.link(regions.source, regions.target, **options)
        yield


async def _end(task):
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
