"""A `Federation` under merge rules 2 whose nodes also serve HTTP and publish `dwcp.merged`.

Kafka takes its time here, so that readers and kills fall between a change and its amendment.
"""

import asyncio
import contextlib
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from yarl import URL

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from connectors.regions import claim_region
from schemas.errors import LogError, LogUnavailableError
from schemas.partitioning import partition_of
from streams import topics
from streams.ownership.assignment import CAPABILITIES, MERGE_RULES, MERGED_TOPIC, Assignment, Owner
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.state.gossip.rules_switch import RulesSwitch
from streams.state.merged.topic import MergedTopic
from streams.web.server.forwarding import Neighbours
from tests.harness.loopback import Loopback, on_loopback
from tests.harness.network import PORT, Network, Path
from tests.harness.oracles.merged_table import document_of
from tests.harness.sequential_writes import INDEXES, SequentialWrites
from tests.harness.simulated.logs import DelayedLog
from tests.harness.simulated.topology import Federation, Node, no_logged_crash
from tests.harness.web_node import WebNode

AGREED = Assignment(frozenset(), capabilities=CAPABILITIES | {MERGED_TOPIC, MERGE_RULES[2]})
PACE_S = 0.08
SETTLE_S = 30


class _Hosts(Loopback):
    """Loopback for HTTP, and a path of its own for each address `source>target`."""

    def add_hosts(self, hosts, dice):
        for source in hosts:
            for target in hosts:
                path = Path(delay_ms_min=dice.choice((1, 10, 40)), split_share=0)
                self.paths[(source, PORT), (target, PORT)] = path

    async def connect(self, near, address):
        source, _, target = address[0].rpartition(">")
        if source:
            near.region = (source, PORT)
        await super().connect(near, (target, address[1]))

    def cut(self, source, target):
        Network.cut(self, (source, PORT), (target, PORT))

    def heal(self, source, target):
        Network.heal(self, (source, PORT), (target, PORT))

    def kill(self, host, port=PORT):
        super().kill((host, port))


class _OrderedWatchers(dict):
    """In a set, their addresses would decide their order, and a seed would not repeat a run."""

    add = dict.setdefault

    def discard(self, watcher):
        self.pop(watcher, None)


class ServingNode(Node):
    """Its partitions are assigned, so it recovers them again after a failure."""

    def __init__(self, federation, region, host, partitions):
        self._is_dead = False
        self._moves = RebalanceSignal()
        super().__init__(federation, region, host, partitions)
        self.manager.view.watchers = _OrderedWatchers()
        self.merged = MergedTopic(self.manager, federation.failures.append)
        owners = federation.owners[region.name]
        self.web = WebNode(
            SimpleNamespace(name=region.name, log=self.log, manager=self.manager),
            Neighbours(host, lambda: owners, self._moves),
            is_folding=False,
            merged=self.merged,
            indexes=INDEXES,
            name=f"{host}-{len(federation.tasks)}",
        )
        owners.update(dict.fromkeys(partitions, Owner(host, self.web.url)))

    def die(self):
        self._is_dead = True
        self.federation.network.kill("127.0.0.1", URL(self.web.url).port)
        super().die()

    async def snapshot(self):
        with contextlib.suppress(LogError):
            await self.manager.snapshot_all()

    def _open_log(self):
        return DelayedLog(self.region.cluster, self._pause)

    async def _pause(self):
        await asyncio.sleep(self.federation.dice.expovariate(1 / self.federation.lag_s))
        if self._is_dead:
            raise LogUnavailableError("the node is dead")

    def _identity(self):
        return replace(super()._identity(), partitions=tuple(sorted(self.manager.announced)))

    def _sender(self, peer, target):
        return replace(super()._sender(peer, target), moves=self._moves)

    def _on_moved(self):
        self.merged.follow_partitions()
        self._moves.happened()
        self.listener.end_all("partitions moved")

    async def _run(self):
        async with self.web:
            await claim_region(self.log, self.region.name)
            await self.exchange.load()
            await self.merged.start(self.federation.merged_spec)
            self.merged.assign(AGREED)
            RulesSwitch(self.exchange, 2).assign(AGREED)
            for topic in topics.APPLIED:
                self.spawn(self._apply(topic, await self.log.end_offsets(topic, self.partitions)))
            self.manager.assign(self.partitions)
            self.spawn(self.web.routes.search.run())
            await self._start_links()
            while True:
                await asyncio.sleep(0.5)
                self.web.status["merged_topic"] = self.merged.to_json()
                with contextlib.suppress(LogError):
                    for partition in self.manager.active.values():
                        await partition.switch_rules()
                    await self.manager.maintenance.mark_time()


class ServingFederation(Federation):
    """The `Endpoints` of its loads.

    Attributes:
        lag_s: The mean time that a request to Kafka takes each way.
        owners: By region and partition; a dead node stays until it is replaced.
    """

    node_class = ServingNode

    def __init__(self, network, edges, partition_count, seed):
        self.network = network
        self.dice = Random(seed)
        self.lag_s = self.dice.choice((0.001, 0.004, 0.015))
        super().__init__(edges, partition_count, seed)
        self.failures = []
        self.owners = {name: {} for name in self.regions}
        self.merged_spec = topics.merged_spec(topics.TopicSettings(partition_count))
        for region in self.regions.values():
            region.cluster.create(self.merged_spec)
            region.configure(flush_ms=self.dice.choice((0, 25)))

    def urls(self, region):
        return sorted({owner.url for owner in self.owners[region].values()})

    async def produce(self, region, entity, value):
        partition = partition_of(entity, self.partition_count)
        record = NewRecord(entity.encode(), value)
        (offset,) = await MemoryLog(self[region].cluster).append(topics.STATE, partition, [record])
        return partition, offset

    async def start_switched(self, *names):
        """Start regions, and wait until they write under merge rules 2."""

        def is_switched(name):
            owned = [one for node in self[name].nodes for one in node.manager.active.values()]
            return [one.state.merge_rules(name) for one in owned] == [2] * self.partition_count

        self.start(*names)
        await self.until(lambda: all(map(is_switched, names)), SETTLE_S, "switch")

    @contextlib.contextmanager
    def open_transaction(self, name):
        """Let a user's transaction hide all that is appended during the block; then it aborts."""
        cluster = self[name].cluster
        for partition in range(self.partition_count):
            offset = cluster.append(topics.STATE, partition, NewRecord(None, b""), is_aborted=True)
            cluster.open_transactions[topics.STATE, partition] = offset
        yield
        for partition in range(self.partition_count):
            cluster.append(topics.STATE, partition, NewRecord(None, None), is_aborted=True)
        cluster.open_transactions.clear()
        cluster.appended.set()

    @contextlib.asynccontextmanager
    async def judged(self, names, **options):
        """Yield a load on these regions; afterwards it has to settle with no wrong document."""
        if stopped := [name for name in names if not self[name].nodes]:
            await self.start_switched(*stopped)
        async with SequentialWrites(self, names, self.dice.random(), PACE_S, **options) as load:
            self.tasks += [asyncio.ensure_future(self._consume(n, load)) for n in self.regions]
            try:
                yield load
                await load.settle(SETTLE_S)
            finally:
                print(load.judge.describe())  # noqa: T201 - pytest shows it with a failure
        await self.sleep(0)
        assert not load.judge.wrong
        assert not self.failures
        assert not any(node.digests.contradictions for n in names for node in self[n].nodes)

    def _open_network(self, hosts, dice):
        self.network.add_hosts(hosts, dice)
        return self.network

    async def _consume(self, name, load):
        starts = dict.fromkeys(range(self.partition_count), 0)
        tail = MemoryLog(self[name].cluster).tail(topics.MERGED, starts)
        async with contextlib.aclosing(tail):
            async for ranges in tail:
                for record in (record for part in ranges for record in part.records):
                    load.see_merged(name, record.key.decode(), document_of(record.value))


@contextlib.asynccontextmanager
async def serving(edges, seed, partition_count=1):
    """Yield a federation whose regions are not started yet."""
    earlier = asyncio.all_tasks()
    async with on_loopback(_Hosts) as network:
        federation = ServingFederation(network, edges, partition_count, seed)
        try:
            with no_logged_crash(), patch("os.urandom", Random(seed).randbytes):
                yield federation
        finally:
            for name in federation.regions:
                federation.kill(name)
            await asyncio.sleep(1)
            while tasks := asyncio.all_tasks() - earlier:
                for task in sorted(tasks, key=hash):
                    task.cancel()
                await asyncio.wait(tasks, timeout=1)
            for socket in [*network.sockets.values()]:
                socket.close()
