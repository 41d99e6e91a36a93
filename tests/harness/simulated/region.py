"""The regions of a schedule: real nodes that are slow by dice, and that a checker watches."""

import asyncio
import contextlib
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from unittest.mock import patch

from dwcp.node.link_settings import stream_settings
from schemas.errors import LogError
from schemas.registry import decode_event
from streams import topics
from streams.move.channel import ImageReceiver, ImageSender
from streams.state.gossip.reviewed_tail import ReviewedTail
from streams.state.gossip.sending.sender import StateSender
from streams.state.snapshots.format import MANIFEST_KEY
from tests.harness.simulated.bulk import BulkLoad
from tests.harness.simulated.ledger_cluster import LedgerCluster
from tests.harness.simulated.logs import ShippedLog, SlowLog
from tests.harness.simulated.topology import StateNode, StateRegion
from tests.harness.virtual_time import OWNER, WALL_S
from transport.session.events import LinkSettings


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
        old_count: Records that each region has from before its switch to merge rules 2.
    """

    partition_count: int
    settings: LinkSettings
    flush_ms: int
    batch_bytes_max: int
    lag_ms: float
    snapshot_ms: float
    bulk_count: int
    old_count: int


class Node(StateNode):
    """One life of a region's node.

    Attributes:
        slow_factor: Makes everything this node does later.
        loses_all_commits: In a rebalance; otherwise it loses only the last few.
        shipped_logs: What its link to each peer reads.
        bulk: What its links carry in place of images.
    """

    def __init__(self, region, *arguments):
        super().__init__(region, *arguments)
        world, profile = self.world, self.world.profile
        self.dice = region.dice
        self.slow_factor = 1.0
        self.loses_all_commits = False
        self.log.pause = self._lag
        self.log.on_appended = self._on_appended
        self.on_call = self._lose_commits
        self.shipped_logs = {
            peer: ShippedLog(region.cluster, profile.batch_bytes_max) for peer in region.peers
        }
        for log in self.shipped_logs.values():
            log.on_skipped = world.checker.allow_refusal
        deliver = partial(world.judge, world.checker.on_bulk, region.name)
        self.bulk = BulkLoad(region.name, region.peers, profile.bulk_count, deliver)
        self._folding = 0
        self._snapshot_due = asyncio.Event()
        self.spawn(self._run_beside())

    @property
    def is_up(self):
        """Whether it holds all partitions."""
        return self.product is not None and len(self.manager.active) == self.world.partition_count

    @property
    def is_idle(self):
        """Whether it is up and no record is half folded."""
        return self.is_up and not self._folding

    @property
    def has_work(self):
        """Whether bulk data waits, state that came is not durable, or records are unread.

        What an evicted region had sent may still be on its way into a log.
        """
        gone = self.world.gone
        ends = [end for _, end in self.region.cluster.offsets(topics.REPLICA)]
        owned = self.manager._owned
        return (
            any(waiting for peer, waiting in self.bulk.waiting.items() if peer not in gone)
            or self.exchange.transfers.to_json()
            or any(one.positions[topics.REPLICA] < ends[p] for p, one in owned.items())
            or any(
                one.amender.amending.unwritten_bytes or one.amender._writes
                for one in owned.values()
            )
            or any(map(self.module("links").ends.listener.has_session, gone))
        )

    def begin_snapshot(self):
        """Take a snapshot, unless one is being taken."""
        self._snapshot_due.set()

    async def _run_beside(self):
        """It begins when the product's node is built, and before that has loaded anything."""
        world, manager, state = self.world, self.manager, self.module("state")
        manager.add_transfer_listener(
            partial(world.judge, world.checker.on_state_taken, self.region)
        )
        manager.apply = partial(self._apply_slowly, manager.apply)
        state.followers.insert(-1, self._on_moved)  # before the links are told
        try:
            while await self._snapshot_due.wait():
                with contextlib.suppress(LogError):  # as `take_snapshots`: the next one tries again
                    await self.snapshot()
                self._snapshot_due.clear()
        except Exception as error:  # noqa: BLE001 - the world raises it
            self.error = error

    async def _lag(self):
        """Wait as long as this process needs to get to something."""
        delay_ms = self.dice.expovariate(1 / self.world.profile.lag_ms) * self.slow_factor
        await asyncio.sleep(delay_ms / 1_000)

    async def _apply_slowly(self, apply, topic, partition, records, fetched_s, gap_from):
        """Split what Faust delivers, mostly into single records, and check the state after each."""
        size = self.dice.choice((1, 1, 3))
        self._folding += 1
        for start in range(0, len(records), size):
            portion = records[start : start + size]
            await self._lag()
            await apply(topic, partition, portion, fetched_s, gap_from)
            gap_from = portion[-1].offset + 1
            self.world.judge(self.world.checker.on_folded, self.region, partition)
        self._folding -= 1

    async def _lose_commits(self, call):
        """After each rebalance, Faust hands some records over again."""
        if call.name == "group.join":
            offsets = self.region.group.offsets
            for tp, offset in sorted(offsets.items()):
                lost_count = offset if self.loses_all_commits else self.dice.randint(0, 10)
                offsets[tp] = max(0, offset - lost_count)

    def _on_moved(self):
        if self.is_up:
            self.world.judge(self.world.checker.on_restored, self.region)

    def _on_appended(self, topic, partition):
        if topic == topics.REPLICA:
            self.world.judge(self.world.checker.on_replica_appended, self.region, partition)


class Region(StateRegion):
    """It has at most one node.

    Attributes:
        skew_ms: How far the broker's clock is ahead.
    """

    node_class = Node

    def __init__(self, world, name, node_count, _cluster):
        self.world = world
        self.dice = Random(f"{world.seed} region {name}")
        self.skew_ms = self.dice.randint(-300, 300)
        self.is_switched = not world.profile.old_count
        super().__init__(world, name, node_count, LedgerCluster(name, world.ledger, self.wall_ms))
        self.make_log = lambda cluster: SlowLog(cluster, self.dice, None)

    @property
    def node(self):
        """None while it is down."""
        return next(iter(self.nodes), None)

    def wall_ms(self):
        """Return what the broker's clock shows."""
        return WALL_S * 1_000 + int(self.world.now_ms) + self.skew_ms

    def revive(self):
        """Start the node, unless it runs."""
        if self.node is None and self.name not in self.world.gone:
            self.launch(link={"data_streams_min": self.dice.randint(1, 4)})

    def forget_log(self):
        """Drop what the region's own snapshots cover of its log."""
        for partition, (start, end) in enumerate(self.cluster.offsets(topics.SNAPSHOTS)):
            records = self.cluster.read(topics.SNAPSHOTS, partition, start, end).records
            manifests = [r.value for r in records if r.key == MANIFEST_KEY and r.value]
            if manifests:
                covered = decode_event(manifests[-1])[1]["state_offset"]
                self.cluster.truncate(topics.STATE, partition, covered)


@contextlib.contextmanager
def strained_links(profile):
    """Give links lower limits than a file can, and the `shipped_logs` and `bulk` of their node."""

    def impatient_streams(link):
        settings = stream_settings(link)
        return replace(settings, limits=replace(settings.limits, overdue_ms=150))

    def state_sender(exchange, _log, port):
        return StateSender(exchange, OWNER.get().shipped_logs[port.peer], port)

    async def follow_with_holes(tail, follow=ReviewedTail.follow):
        async with contextlib.aclosing(follow(tail)) as groups:
            async for ranges in groups:
                is_shipped = isinstance(tail._log, ShippedLog)
                yield [*map(tail._log.without_skipped, ranges)] if is_shipped else ranges

    with (
        patch.object(ReviewedTail, "follow", follow_with_holes),
        patch.multiple(
            "dwcp.node.link_ends",
            session_settings=lambda *_: profile.settings,
            stream_settings=impatient_streams,
        ),
        patch.multiple(
            "dwcp.node.links",
            StateSender=state_sender,
            ImageSender=lambda _, port: ImageSender(OWNER.get().bulk, port),
            ImageReceiver=lambda _, port: ImageReceiver(OWNER.get().bulk, port),
        ),
    ):
        yield
