"""Regions on any graph of links, in virtual time.

Nodes run the product's dialler, listener, channels, exchange and manager with default timers.
Sockets and Kafka are simulated, and `Node._apply` stands in for Faust.

    python -m tests.harness.simulated.topology --schedules 28 --seed 0
"""

import argparse
import asyncio
import contextlib
import gc
import logging
import sys
import time
from collections import Counter
from dataclasses import dataclass, field, replace
from functools import partial, wraps
from random import Random

import networkx as nx
import structlog

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from connectors.regions import claim_region
from dwcp.node.links import mirror_through_tunnels
from schemas.partitioning import partition_of
from streams import topics
from streams.federation.peers import Peers
from streams.links.io.dialler import run_sender
from streams.links.io.inbound_settings import InboundSettings
from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.status import SenderStatus
from streams.mirror.mirror import Mirror
from streams.mirror.routes.link import MirrorReceiver, MirrorSender
from streams.mirror.settings import MirrorSettings
from streams.state.gossip.exchange import Exchange, ExchangeSettings
from streams.state.gossip.receiving.kafka_fallback import KafkaFallback
from streams.state.gossip.receiving.receiver import StateReceiver
from streams.state.gossip.remote import RemoteState
from streams.state.gossip.sending.sender import StateSender
from streams.state.gossip.status import origins_json
from streams.state.records.replication import read_origin
from streams.state.repair.channel import VerifyClient, VerifyServer
from streams.state.repair.digests import Gossip
from streams.state.repair.verifier import Verifier
from tests.harness.events import event, put
from tests.harness.network import PORT, Network, NetworkLoop, virtual_sockets
from tests.harness.partitions import DrivenManager
from tests.harness.virtual_time import OWNER, virtual_process
from transport.aio.stream_pool import StreamSettings
from transport.session.events import Identity, LinkSettings

GOSSIP = ExchangeSettings(flush_ms=25, is_gossip_enabled=True)


@dataclass
class Region:
    """A region's Kafka and configuration.

    Attributes:
        shares: The partitions of each of its nodes.
        is_legacy: Its nodes announce no capability, like the release before gossip.
        reads_kafka_of: Its `fallback.kafka`.
        rules: Of its mirror; None turns that off.
    """

    name: str
    cluster: MemoryCluster
    peers: Peers
    shares: list[tuple[int, ...]]
    settings: ExchangeSettings = GOSSIP
    is_legacy: bool = False
    reads_kafka_of: tuple[str, ...] = ()
    rules: list | None = None
    nodes: list["Node"] = field(default_factory=list)

    @property
    def node(self):
        return self.nodes[0]

    @property
    def hosts(self):
        return [f"{self.name}-{number}" for number in range(len(self.shares))]

    def configure(self, **settings):
        self.settings = replace(self.settings, **settings)

    def entities(self):
        stores = [node.manager.view.store for node in self.nodes]
        return {e.entity_id for store in stores for e in store.entities() if e.is_visible}

    def records(self, topic):
        spans = enumerate(self.cluster.offsets(topic))
        return [r for p, span in spans for r in self.cluster.read(topic, p, *span).records]

    def origin(self, name):
        """Return the first node's status row of an origin."""
        (row,) = (row for row in origins_json(self.node.exchange) if row["origin"] == name)
        return row


class Node:
    """One life of one node."""

    def __init__(self, federation, region, host, partitions):
        self.federation, self.region, self.host = federation, region, host
        self.partitions = partitions
        self.log = self._open_log()
        self.manager = DrivenManager(
            region.name, federation.partition_count, self.log, self._on_moved
        )
        self.losses = []
        self.lacking = set()  # capabilities
        self.manager.loss_listeners.append(lambda _, error: self.losses.append(str(error)))
        self.digests = Gossip(self.manager.view.store)
        self.exchange = Exchange(
            region.settings,
            region.peers,
            self.manager,
            self.log,
            self.digests.digest,
            self.digests.hear,
        )
        self.verifier = Verifier(self.manager.view, 300, is_shared=region.settings.is_replicated)
        self.remote = RemoteState(self.exchange, self.verifier)
        channels = [partial(StateReceiver, self.exchange), partial(VerifyClient, self.verifier)]
        self.mirror = None if region.rules is None else self._mirror()
        channels += [partial(MirrorReceiver, self.mirror)] if self.mirror else []
        self.listener = LinkListener(InboundSettings(self._identity, LinkSettings(), channels))
        self.exchange.reconnect = self.listener.end_all
        self.fallbacks = [
            KafkaFallback(self.exchange, 3, peer, MemoryLog(federation[peer].cluster))
            for peer in region.reads_kafka_of
        ]
        self.senders = [
            self._sender(peer, target)
            for peer in region.peers.linked
            for target in federation[peer].hosts
        ]
        self.spawn(self._run())

    def spawn(self, work):
        """Run something for as long as the node lives; its failure fails the run."""
        token = OWNER.set(self)
        self.federation.tasks.append(asyncio.ensure_future(work))
        OWNER.reset(token)

    def die(self):
        self.federation.network.kill(self.host)
        self.federation.loop.cancel_all_of(self)

    def _open_log(self):
        return MemoryLog(self.region.cluster)

    def _on_moved(self):
        """Its partitions are recovered once, and never move."""

    def _mirror(self):
        region, count = self.region, self.federation.partition_count
        settings = MirrorSettings(
            region.name, region.peers.known, count, residency=region.settings.residency
        )
        mirror = Mirror(settings, self.log, region.rules)
        mirror.federation = self.exchange.residencies
        self.spawn(mirror.run())
        self.spawn(mirror_through_tunnels(mirror, self.exchange))
        return mirror

    def _identity(self):
        identity = Identity(
            "simulation",
            self.region.name,
            self.host,
            "hash",
            self.federation.partition_count,
            partitions=self.partitions,
            left=self.region.peers.left,
            log_id=self.manager.log_id,
        )
        lacking = identity.capabilities if self.region.is_legacy else self.lacking
        return replace(identity, capabilities=identity.capabilities - lacking)

    def _sender(self, peer, target):
        channels = [
            partial(StateSender, self.exchange, self.log),
            partial(VerifyServer, self.verifier),
        ]
        channels += [partial(MirrorSender, self.mirror)] if self.mirror else []
        status = SenderStatus(peer, f"{self.host}>{target}:{PORT}")
        return OutboundSettings(
            self._identity, LinkSettings(), channels, status, streams=StreamSettings(1)
        )

    async def _run(self):
        await claim_region(self.log, self.region.name)
        await self.exchange.load()
        await self.manager.recover_all(self.partitions)
        for topic in topics.APPLIED:
            positions = {p: self.manager.get(p).positions[topic] for p in self.partitions}
            self.spawn(self._apply(topic, positions))
        await self._start_links()
        while True:
            await self.manager.maintenance.mark_time()
            await asyncio.sleep(1)

    async def _start_links(self):
        await self.listener.start(f"{self.host}:{PORT}")
        for part in (self.exchange, *self.fallbacks):
            self.spawn(part.run())
        for sender in self.senders:
            self.spawn(run_sender(sender))

    async def _apply(self, topic, positions):
        async with contextlib.aclosing(self.log.tail(topic, positions)) as tail:
            async for ranges in tail:
                for part in ranges:
                    await self.manager.apply(topic, part.partition, part.records)


class Federation:
    """Regions and their links. Configure regions, then `start` them."""

    NODES_MAX = 3
    node_class = Node

    def __init__(self, edges, partition_count=2, seed=0):
        self.graph = nx.Graph([tuple(edge) for edge in edges])
        self.partition_count = partition_count
        self.regions = {name: self._region(name) for name in sorted(self.graph)}
        self.written = set()
        self.tasks = []
        self.loop = asyncio.get_running_loop()
        hosts = [f"{name}-{n}" for name in self.regions for n in range(self.NODES_MAX)]
        self.network = self._open_network(hosts, Random(seed))

    def _open_network(self, hosts, dice):
        self.loop.network = Network(self.loop, dice, hosts)
        for path in self.loop.network.paths.values():
            path.delay_ms_min, path.split_share = 30, 0
        return self.loop.network

    def __getitem__(self, name):
        return self.regions[name]

    def _region(self, name):
        cluster = MemoryCluster(lambda: time.time_ns() // 1_000_000)
        for spec in topics.topic_specs(topics.TopicSettings(self.partition_count)):
            cluster.create(spec)
        peers = Peers(name, dict.fromkeys(self.graph[name], ()))
        return Region(name, cluster, peers, [tuple(range(self.partition_count))])

    def start(self, *names):
        for region in map(self.regions.get, names or self.regions):
            shares = zip(region.hosts, region.shares, strict=True)
            region.nodes = [self.node_class(self, region, host, share) for host, share in shares]

    def kill(self, name):
        for node in self[name].nodes:
            node.die()
        self[name].nodes = []

    def cut(self, left, right):
        """Drop all packets between two regions, without telling either."""
        for pair in self._host_pairs(left, right):
            self.network.cut(*pair)

    def heal(self, left, right):
        for pair in self._host_pairs(left, right):
            self.network.heal(*pair)

    def _host_pairs(self, left, right):
        pairs = [(a, b) for a in self[left].hosts for b in self[right].hosts]
        return pairs + [pair[::-1] for pair in pairs]

    async def write(self, name, count=1, key_space="vm", log=None):
        """Create entities in a region and return their ids."""
        first = len(self.written)
        ids = [f"{key_space}/{name}-{first + number}" for number in range(count)]
        self.written.update(ids)
        for entity_id in ids:
            record = NewRecord(entity_id.encode(), event(put(entity_id, origin_region=name)))
            partition = partition_of(entity_id, self.partition_count)
            await (log or MemoryLog(self[name].cluster)).append(topics.STATE, partition, [record])
        return set(ids)

    async def write_everywhere(self, count=4):
        for name in self.regions:
            await self.write(name, count)

    async def sleep(self, seconds):
        await asyncio.sleep(seconds)
        for task in self.tasks:
            if task.done() and not task.cancelled():
                task.result()

    async def until(self, condition, within_s, what):
        """Wait for a condition; returns how long that took."""
        began_s = self.loop.time()
        while not condition():
            assert self.loop.time() - began_s < within_s, f"no {what} within {within_s} s"
            await self.sleep(0.05)
        return self.loop.time() - began_s

    async def converge(self, within_s=10):
        """Wait until every running region has every entity, each record stored once."""
        running = [region for region in self.regions.values() if region.nodes]
        seconds = await self.until(
            lambda: all(region.entities() == self.written for region in running),
            within_s,
            "convergence",
        )
        for region in running:
            copies = Counter(read_origin(r.headers) for r in region.records(topics.REPLICA))
            assert set(copies.values()) <= {1}, f"{region.name} stored a record twice"
            assert not any(node.digests.contradictions for node in region.nodes)
        return seconds


async def converged(edges):
    federation = Federation(edges)
    federation.start()
    await federation.write_everywhere()
    await federation.converge()
    await federation.sleep(1)
    return federation


@contextlib.contextmanager
def no_logged_crash():
    """Fail on an exception that a node only logs."""
    crashes = []

    def note_crash(_logger, _level, entry):
        if "exc_info" in entry:
            crashes.append(entry)
        raise structlog.DropEvent

    logs = structlog.get_config()
    structlog.configure([note_crash], structlog.make_filtering_bound_logger(logging.WARNING))
    try:
        yield
    finally:
        structlog.configure(**logs)
        assert not crashes, crashes


def simulate(scenario):
    """Run a coroutine that builds a `Federation`."""
    with no_logged_crash(), asyncio.Runner(loop_factory=NetworkLoop) as runner:
        loop = runner.get_loop()
        with virtual_process(loop), virtual_sockets():
            try:
                return runner.run(scenario)
            finally:
                while tasks := asyncio.all_tasks(loop):
                    for task in sorted(tasks, key=hash):
                        task.cancel()
                    loop.run_until_complete(asyncio.wait(tasks))
                gc.unfreeze()  # what restores froze is garbage now


def simulated(test):
    """Turn an async test into one that runs in virtual time."""

    @wraps(test)
    def run(*args, **kwargs):
        simulate(test(*args, **kwargs))

    return run


async def random_schedule(seed, region_count):
    """Write on a random connected graph while links are cut for good and a region restarts."""
    dice = Random(seed)
    names = [f"r{number}" for number in range(region_count)]
    edges = [(name, dice.choice(names[:index])) for index, name in enumerate(names) if index]
    edges += [dice.sample(names, 2) for _ in range(2 + region_count // 4)]
    federation = Federation(edges, partition_count=2 if region_count <= 10 else 1, seed=seed)
    if federation.partition_count == 2:
        federation[dice.choice(names)].shares = [(1,), (0,)]
    federation.start()
    graph = federation.graph
    for step in range(4):
        await federation.write_everywhere(2)
        await federation.sleep(dice.uniform(0, 2))
        bridges = set(map(frozenset, nx.bridges(graph)))
        if spare := [edge for edge in graph.edges if frozenset(edge) not in bridges]:
            graph.remove_edge(*(edge := dice.choice(spare)))
            federation.cut(*edge)
        if step == 2:
            federation.kill(victim := dice.choice(names))
            await federation.sleep(dice.uniform(0.1, 2))
            federation.start(victim)
    await federation.write_everywhere(2)
    seconds = await federation.converge(within_s=20)
    for region in federation.regions.values():
        assert all(node.manager.view.regions == set(names) for node in region.nodes)
    return seconds


def main():
    parser = argparse.ArgumentParser(description="Random connected graphs of 3 to 30 regions.")
    parser.add_argument("--schedules", type=int, default=28)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    for seed in range(options.seed, options.seed + options.schedules):
        count = 3 + seed % 28
        seconds = simulate(random_schedule(seed, count))
        sys.stdout.write(f"seed {seed}: {count} regions converged in {seconds:.1f} s\n")


if __name__ == "__main__":
    main()
