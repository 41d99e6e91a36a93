"""A region: its Kafka, which lives on, and its node, which may die and come back.

The node is the product's own: its links and its partition manager. Only Faust is
stood in for, by `Node._fold_all`.
"""

import asyncio
import contextlib
from collections.abc import Coroutine
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, cast

from connectors.memory import MemoryCluster
from schemas.errors import LogError, LogUnavailableError
from schemas.registry import Record, decode_event
from streams import topics
from streams.federation.peers import EVICTED, Peer, Peers
from streams.links.io.dialler import run_sender
from streams.links.io.inbound_settings import InboundSettings
from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.status import SenderStatus
from streams.move.channel import ImageReceiver, ImageSender
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.state.gossip.exchange import Exchange, ExchangeSettings
from streams.state.gossip.receiving.receiver import StateReceiver
from streams.state.gossip.sending.sender import StateSender
from streams.state.repair.digests import Gossip
from streams.state.snapshots.format import MANIFEST_KEY
from streams.topics import TopicSettings, topic_specs
from tests.harness.network import PORT, NetworkLoop
from tests.harness.partitions import DrivenManager
from tests.harness.simulated.bulk import BulkLoad
from tests.harness.simulated.checker import Checker
from tests.harness.simulated.logs import Action, ShippedLog, SlowLog
from tests.harness.virtual_time import OWNER, WALL_S
from transport.aio.stream_pool import StreamSettings
from transport.amst.limits import SchedulerLimits
from transport.session.events import Identity, LinkSettings


@dataclass(frozen=True, slots=True)
class Profile:
    """What a seed decides once for a whole schedule.

    Attributes:
        settings: Limits and timers of all links.
        flush_ms: Least time between units.
        batch_bytes_max: About how much a unit carries.
        lag_ms: Mean time until a node gets to its next record or unit.
        snapshot_ms: Mean time between snapshots.
        bulk_count: Units of bulk data from each region to each other.
    """

    partition_count: int
    settings: LinkSettings
    flush_ms: int
    batch_bytes_max: int
    lag_ms: float
    snapshot_ms: float
    bulk_count: int


@dataclass(frozen=True, slots=True)
class World:
    """What all actors share."""

    loop: NetworkLoop
    checker: Checker
    profile: Profile
    regions: list[str]
    gone: set[str] = field(default_factory=set)

    @property
    def now_ms(self) -> float:
        """Virtual monotonic time."""
        return self.loop.time() * 1_000

    def after(self, delay_ms: float, action: Action) -> None:
        """Plan an action; whoever planned it checks whether it still makes sense."""
        self.loop.call_later(delay_ms / 1_000, action)


class Region:
    """A region's Kafka, and its node while one runs.

    Attributes:
        skew_ms: How far the broker's clock is ahead.
        committed: Next offset that the consumer group would read, by topic and partition.
        node: None while it is down.
    """

    def __init__(self, world: World, name: str, dice: Random) -> None:
        self.world = world
        self.name = name
        self.dice = dice
        self.skew_ms = dice.randint(-300, 300)
        self.cluster = MemoryCluster(self.wall_ms)
        settings = TopicSettings(partition_count=world.profile.partition_count)
        for spec in topic_specs(settings):
            self.cluster.create(spec)
        self.committed = {
            (topic, p): 0 for topic in topics.APPLIED for p in range(world.profile.partition_count)
        }
        self.node: Node | None = None

    def wall_ms(self) -> int:
        """Return what the broker's clock shows."""
        return WALL_S * 1_000 + int(self.world.now_ms) + self.skew_ms

    def start(self) -> None:
        """Start the node, unless it runs."""
        if self.node is None and self.name not in self.world.gone:
            self.node = Node(self)

    def kill(self) -> None:
        """Let the node lose all it has in memory, at once."""
        if self.node is not None:
            self.node.die()
            self.node = None

    def forget_log(self) -> None:
        """Drop what the region's own snapshots cover of its log."""
        for partition, (start, end) in enumerate(self.cluster.offsets(topics.SNAPSHOTS)):
            records = self.cluster.read(topics.SNAPSHOTS, partition, start, end).records
            manifests = [r.value for r in records if r.key == MANIFEST_KEY and r.value]
            if manifests:
                covered = decode_event(manifests[-1])[1]["state_offset"]
                read = self.committed[topics.STATE, partition]
                self.cluster.truncate(topics.STATE, partition, min(covered, read))


class Node:
    """One life of a region's node.

    Attributes:
        slow_factor: Makes everything this node does later.
        rewinds: Topics of which Faust hands records over again.
    """

    def __init__(self, region: Region) -> None:
        self.region = region
        self.world = world = region.world
        self.dice = region.dice
        self.slow_factor = 1.0
        self.rewinds: set[tuple[str, int]] = set()
        self._is_dead = False
        self._folding = 0
        self._snapshot_due = asyncio.Event()
        self.log = SlowLog(region.cluster, region.dice, self.pause)
        self.log.on_appended = self._on_appended
        count, fail = world.profile.partition_count, world.checker.on_crash
        self.manager = DrivenManager(region.name, count, self.log, self._on_moved, fail)
        self.gossip = Gossip(self.manager.view.store)
        self.manager.add_transfer_listener(partial(world.checker.on_state_taken, region))
        self._moves = RebalanceSignal()
        peers = [peer for peer in world.regions if peer not in world.gone | {region.name}]
        deliver = partial(world.checker.on_bulk, region.name)
        load = BulkLoad(region.name, peers, world.profile.bulk_count, deliver)
        self.bulk = cast("Any", load)  # it has the methods of a `Mover` that links call
        known = Peers(region.name, dict.fromkeys(peers, ()))
        known.known.update(dict.fromkeys(world.gone, Peer(state=EVICTED)))
        self.exchange = Exchange(
            ExchangeSettings(world.profile.flush_ms),
            known,
            self.manager,
            self.log,
            self.gossip.digest,
            self._hear,
        )
        channels = [partial(StateReceiver, self.exchange), partial(ImageReceiver, self.bulk)]
        self.listener = LinkListener(
            InboundSettings(self._identity, world.profile.settings, channels)
        )
        self.exchange.reconnect = self.listener.end_all
        self.shipped_logs: dict[str, ShippedLog] = {}
        self.senders = {peer: self._sender(peer) for peer in peers}
        owner = OWNER.set(self)  # of all tasks that come of these
        self._begin(self._run())
        self._sending = {peer: self._begin(run_sender(s)) for peer, s in self.senders.items()}
        OWNER.reset(owner)

    async def pause(self) -> None:
        """Wait as long as this process needs to get to something."""
        if self._is_dead:
            raise LogUnavailableError("the node is dead")
        delay_ms = self.dice.expovariate(1 / self.world.profile.lag_ms) * self.slow_factor
        await asyncio.sleep(delay_ms / 1_000)

    def evict(self, name: str) -> None:
        """Reach a region no more, and wait for nothing from it."""
        del self.senders[name], self.shipped_logs[name]
        del self.bulk.waiting[name]
        self.exchange.peers.known[name] = Peer(state=EVICTED)
        self._sending.pop(name).cancel()
        self.listener.end_all("regions joined or left")

    def die(self) -> None:
        """End without a word; the kernel resets what was open."""
        self._is_dead = True
        self.world.loop.network.kill(self.region.name)
        self.world.loop.cancel_all_of(self)

    @property
    def is_up(self) -> bool:
        """Whether it holds all partitions."""
        return len(self.manager.active) == self.world.profile.partition_count

    @property
    def is_idle(self) -> bool:
        """Whether it is up and no record is half folded."""
        return self.is_up and not self._folding

    @property
    def has_unread(self) -> bool:
        """Whether something stands in the replica topic that is not folded yet."""
        ends = [end for _, end in self.region.cluster.offsets(topics.REPLICA)]
        owned = self.manager._owned
        return any(one.positions[topics.REPLICA] < ends[p] for p, one in owned.items())

    def begin_snapshot(self) -> None:
        """Take a snapshot, unless one is being taken."""
        self._snapshot_due.set()

    def _identity(self) -> Identity:
        return Identity(
            "simulation",
            self.region.name,
            f"{self.region.name}-1",
            "hash",
            self.world.profile.partition_count,
            partitions=tuple(sorted(self.manager.announced)),
            left=frozenset(self.world.gone),
            log_id=self.manager.log_id,
        )

    def _sender(self, peer: str) -> OutboundSettings:
        world, name = self.world, self.region.name
        log = self.shipped_logs[peer] = ShippedLog(
            self.region.cluster, world.profile.batch_bytes_max
        )
        log.on_skipped = world.checker.allow_refusal
        return OutboundSettings(
            self._identity,
            world.profile.settings,
            [partial(StateSender, self.exchange, log), partial(ImageSender, self.bulk)],
            SenderStatus(peer, f"{name}>{peer}:{PORT}"),
            streams=StreamSettings(
                self.dice.randint(1, 4),
                connect_ms=800,
                drain_ms=300,
                limits=SchedulerLimits(overdue_ms=150, stall_ms=1_500),
            ),
            moves=self._moves,
        )

    def _begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Begin something that ends with the node only."""
        task = self.world.loop.create_task(work)
        task.add_done_callback(self._on_end)
        return task

    def _on_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.world.checker.on_crash(error)

    async def _run(self) -> None:
        """Do what `RegionNode` and Faust do."""
        await self.listener.start(f"{self.region.name}:{PORT}")
        partitions = range(self.world.profile.partition_count)
        self.manager.assign(partitions)
        async with asyncio.TaskGroup() as tasks:
            for partition in partitions:
                for topic in topics.APPLIED:
                    tasks.create_task(self._fold_all(topic, partition))
            while True:
                await self._snapshot_due.wait()
                with contextlib.suppress(LogError):  # as `take_snapshots`: the next one tries again
                    await self.manager.snapshot_all()
                self._snapshot_due.clear()

    async def _fold_all(self, topic: str, partition: int) -> None:
        """Hand over a partition's records in order, and again from the last commit when told so."""
        place = (topic, partition)
        while True:
            self.rewinds.discard(place)
            tail = self.log.tail(topic, {partition: self.region.committed[place]})
            async with contextlib.aclosing(tail):
                async for ((_, _, _, records),) in tail:
                    for record in records:
                        self._folding += 1
                        await self.pause()
                        await self.manager.apply(topic, partition, [record])
                        self._folding -= 1
                        if self.dice.random() < 0.2:
                            self.region.committed[place] = record.offset + 1
                        self.world.checker.on_folded(self.region, partition)
                        if place in self.rewinds:
                            break
                    if place in self.rewinds:
                        break

    def _on_moved(self) -> None:
        if self.is_up:
            self.world.checker.on_restored(self.region)
        self._moves.happened()
        self.listener.end_all("partitions moved")

    def _hear(self, peer: str, digest: Record) -> None:
        self.world.checker.on_gossip(self.region.name, self.gossip.hear(peer, digest))

    def _on_appended(self, topic: str, partition: int) -> None:
        if topic == topics.REPLICA:
            self.world.checker.on_replica_appended(self.region, partition)
