"""Regions whose nodes serve service logs over HTTP, with real mirrors, in virtual time."""

import asyncio
import contextlib
import contextvars
import itertools
import random
import socket
from functools import partial

import aiohttp
from aiohttp import web
from prometheus_client import CollectorRegistry

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from dwcp.node.region_queries import RegionQueries
from schemas.access_errors import KafkaAccessError
from schemas.errors import DwcpError, LogUnavailableError, OutcomeUnknownError
from schemas.registry import encode_event
from streams.mirror.mirror import Mirror
from streams.mirror.routes import tunnel as tunnelled
from streams.mirror.settings import MirrorSettings
from streams.ownership.assignment import CAPABILITIES, Assignment
from streams.security.residency import Residency
from streams.service_logs.io.service import Directory, ServiceLogs
from streams.state.gossip.tunnels import Tunnels
from streams.web.routes import add_routes
from streams.web.server.bounds import Bounds, WebLimits
from streams.web.service_logs import ServiceLogRoutes
from tests.harness.memory_region import new_cluster
from tests.harness.service_federation import link
from tests.harness.simulated.service_logs.calls import LOG, TOPIC, LogCalls
from tests.harness.virtual_time import OWNER


class NodeLog(MemoryLog):
    """A node's Kafka client. Calls take time, and writes fail as its region says."""

    def __init__(self, node):
        super().__init__(node.region.cluster)
        self._node = node
        self._region = node.region
        self._dice = node.region.world.dice

    async def append(self, topic, partition, records):
        async with self._writing():
            return await super().append(topic, partition, records)

    async def delete_records(self, topic, *arguments, **options):
        if self._region.denies_delete:
            raise KafkaAccessError(f"Kafka does not allow us DELETE on topic {topic}")
        async with self._writing():
            return await super().delete_records(topic, *arguments, **options)

    async def read(self, *arguments):
        await self._travel()
        return await super().read(*arguments)

    async def end_offsets(self, *arguments):
        ends = await super().end_offsets(*arguments)
        await self._travel()
        return ends

    async def start_offsets(self, *arguments):
        starts = await super().start_offsets(*arguments)
        await self._travel()
        return starts

    async def tail(self, *arguments, **options):
        async with contextlib.aclosing(super().tail(*arguments, **options)) as tail:
            async for ranges in tail:
                await self._travel()
                yield ranges

    @contextlib.asynccontextmanager
    async def _writing(self):
        await self._travel()
        if not self._node.is_up or self._dice.random() < self._region.failures:
            raise LogUnavailableError("no broker answers")
        yield
        self._region.on_write(self._node)
        await self._travel()
        if self._dice.random() < self._region.failures:
            raise OutcomeUnknownError("the answer is lost")

    async def _travel(self):
        is_stalled = self._dice.random() < self._region.failures
        await asyncio.sleep(self._dice.random() * (0.5 if is_stalled else 0.005))


class Node:
    """One process. `name` is its region's, as `link` expects."""

    def __init__(self, region, slot):
        world = region.world
        self.region = region
        self.name = region.name
        self.is_up = True
        others = [name for name in world.regions if name != self.name]
        settings = MirrorSettings(
            self.name, others, world.node_count, has_window=False, residency=region.residency
        )
        self.mirror = Mirror(settings, NodeLog(self))
        self.mirror.federation = lambda: {name: world.regions[name].residency for name in others}
        self.mirror.hold(frozenset({slot}))
        self.tunnels = Tunnels(self.name, lambda _: True, lambda to, _: world.path(self.name, to))
        self.tunnels.services[tunnelled.SERVICE] = partial(tunnelled.serve, self.mirror)
        self.queries = RegionQueries(self.tunnels)
        directory = Directory(lambda: others, lambda: world.evicted)
        self.logs = ServiceLogs(self.mirror, self.tunnels, self.queries, directory, accepts=True)
        self.logs.assign(Assignment(frozenset(), capabilities=CAPABILITIES))
        listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.spawn(self._serve(listener))
        self.spawn(self.mirror.run())
        self.spawn(self.logs.run())
        self.spawn(tunnelled.take_from_distant(self.mirror, self._distant, self.tunnels.open))

    def spawn(self, work):
        context = contextvars.copy_context()
        context.run(OWNER.set, self)
        task = context.run(self.region.world.spawn, work)
        if not self.is_up:
            task.cancel()
        return task

    def kill(self):
        if self.is_up:
            self.is_up = False
            asyncio.get_running_loop().cancel_all_of(self)
            self.region.world.relink()

    def _distant(self):
        world = self.region.world
        return [name for name in world.regions if len(world.path(self.name, name)) > 1]

    async def _serve(self, listener):
        app = web.Application(client_max_size=2 << 20)
        add_routes(app, dict, CollectorRegistry(), self.region.residency)
        Bounds(WebLimits()).add_to(app)
        ServiceLogRoutes(self.logs).add_to(app)
        runner = web.AppRunner(app, shutdown_timeout=0.001, access_log=None)
        await runner.setup()
        try:
            await web.SockSite(runner, listener).start()
            await asyncio.Future()
        finally:
            await runner.cleanup()


class Region(LogCalls):
    """A Kafka cluster and its nodes. Each call goes to any node that is up.

    Attributes:
        failures: The share of Kafka's writes that fail, and of its answers that are late or lost.
        writes_until_crash: Counts down; the node that makes the last write dies before the answer.
    """

    def __init__(self, world, name):
        super().__init__(world.http, self._any_url)
        self.world = world
        self.name = name
        self.cluster = new_cluster(world.node_count)
        self.residency = Residency()
        self.nodes = {}  # by slot
        self.failures = 0.0
        self.denies_delete = False
        self.writes_until_crash = 0

    def __repr__(self):
        return self.name

    @property
    def live_nodes(self):
        return [node for node in self.nodes.values() if node.is_up]

    async def start(self):
        """Replace the nodes that are down."""
        for slot in range(self.world.node_count):
            if self.nodes.get(slot) not in self.live_nodes:
                self.nodes[slot] = Node(self, slot)
        self.world.relink()
        await asyncio.sleep(0.1)

    def stop(self):
        for node in self.live_nodes:
            node.kill()

    async def restart(self):
        self.stop()
        await self.start()

    def lose_kafka(self):
        """Leave only the topics that nodes create at their start, empty and with new ids."""
        self.stop()
        for topic in self.cluster.topics():
            if topic.endswith(TOPIC):
                self.cluster.delete(topic)
            else:
                self.cluster.recreate(topic)

    def on_write(self, node):
        self.writes_until_crash -= 1
        if self.writes_until_crash == 0:
            node.kill()

    def produce(self, entries, **fields):
        """Write a batch as a stock producer does."""
        schema = "ServiceLogSparseBatch" if "previous_index" in fields else "ServiceLogBatch"
        batch = {"log": LOG, "leader_term": entries[-1].term, "previous_term": None, **fields}
        batch["entries"] = [entry._asdict() for entry in entries]
        self.cluster.append(TOPIC, 0, NewRecord(None, encode_event(schema, batch)))
        self.cluster.appended.set()

    def records(self, origin):
        """Return the values in its topic for an origin."""
        topic = TOPIC if origin is self else f"{origin.name}.{TOPIC}"
        if not self.cluster.has(topic, 0):
            return []
        (offsets,) = self.cluster.offsets(topic)
        return [record.value for record in self.cluster.read(topic, 0, *offsets).records]

    def troubles(self):
        rows = [row for node in self.live_nodes for row in node.logs.status()]
        return "; ".join(sorted({text for row in rows for text in row["troubles"]}))

    def _any_url(self):
        return self.world.dice.choice(self.live_nodes or [self.nodes[0]]).url


class World:
    """All regions and their links. It needs the virtual loopback.

    Attributes:
        cuts: Pairs of names; the second region can neither mirror from the first nor ask it.
        forwards: Whether tunnels go around a cut, as with gossip.
    """

    def __init__(self, names="abc", node_count=1, seed=0):
        self.dice = random.Random(seed)
        self.node_count = node_count
        self.http = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0, force_close=True))
        self.regions = {name: Region(self, name) for name in names}
        self.cuts = set()
        self.forwards = False
        self.evicted = []
        self._links = {}
        self._tasks = set()
        self._crashes = []

    def __iter__(self):
        return iter(self.regions.values())

    async def __aenter__(self):
        await self.heal()
        return self

    async def __aexit__(self, *_):
        for region in self:
            region.stop()
        await self.http.close()
        await asyncio.sleep(1)
        if self._crashes:
            raise self._crashes[0]
        assert not self._tasks, "tasks outlive their node"

    def spawn(self, work):
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    async def cut(self, *side):
        """Separate some regions from all others."""
        for source, target in itertools.permutations(self, 2):
            if (source in side) != (target in side):
                self.cuts.add((source.name, target.name))
        self.relink()
        await asyncio.sleep(0.01)

    async def heal(self):
        """End all cuts, and start all nodes."""
        self.cuts.clear()
        await asyncio.gather(*(region.start() for region in self))

    def path(self, start, end):
        """Return the hops of a tunnel."""
        if self.forwards and (end, start) in self.cuts:
            for via in self:
                if via.live_nodes and not self.cuts & {(end, via.name), (via.name, start)}:
                    return [via.name, end]
        return [end]

    def relink(self):
        nodes = [node for region in self for node in region.live_nodes]
        wanted = [
            (source, target)
            for source, target in itertools.permutations(nodes, 2)
            if source.name != target.name and (source.name, target.name) not in self.cuts
        ]
        self.dice.shuffle(wanted)  # a tunnel takes the oldest link
        for ends in [ends for ends in self._links if ends not in wanted]:
            self._links.pop(ends).cancel()
        for ends in wanted:
            if ends not in self._links:
                self._links[ends] = contextvars.Context().run(self.spawn, _keep_linked(*ends))

    def _on_done(self, task):
        self._tasks.remove(task)
        if not task.cancelled() and task.exception():
            self._crashes.append(task.exception())


async def _keep_linked(source, target):
    while not asyncio.current_task().cancelling():
        try:
            await asyncio.create_task(link(source, target))
        except* DwcpError:
            await asyncio.sleep(0.1)
