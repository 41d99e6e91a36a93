"""The nemesis: what goes wrong, one fault after the other, several at a time."""

import dataclasses
from collections import deque
from random import Random
from typing import Final

from streams import topics
from streams.links.io.outbound_settings import OutboundSettings
from streams.state.partitions.owning.manager import writer_name
from tests.harness.simulated.logs import ShippedLog
from tests.harness.simulated.region import Node, Region
from tests.harness.simulated.watching import leave_alone
from transport.hde.unit import HEADER as UNIT_HEADER
from transport.session.events import Unit

FAULTS: Final = (  # methods of `Nemesis`, and how often each strikes
    ("cut_pair", 10),
    ("cut_one_way", 6),
    ("isolate", 4),
    ("slow_down", 6),
    ("stall", 10),
    ("reset_connection", 12),
    ("flap", 4),
    ("half_open", 6),
    ("kill_streams", 6),
    ("rescale", 6),
    ("kill_node", 12),
    ("kill_in_snapshot", 4),
    ("kill_in_bucket", 6),
    ("hold_letters", 6),
    ("damage_unit", 8),
    ("skip_range", 8),
    ("repeat_range", 8),
    ("deliver_again", 8),
    ("lag", 8),
    ("fail_append", 8),
    ("fence_writer", 6),
    ("step_clock", 4),
    ("forget_log", 10),
)

OF_STREAMS: Final = {"slow_down", "stall", "half_open", "kill_streams", "rescale"}
HALF_OPEN_MS: Final = 60_000.0  # longer than anybody may take to become equal


class Nemesis:
    """Does harm until it is told to stop.

    Args:
        world: The federation.
        regions: Whom to harm.
        dice: Randomness of the nemesis alone.
        is_of_streams: Harm data streams above all, and often.

    Attributes:
        done: Names of the faults so far.
    """

    def __init__(self, world, regions: list[Region], dice: Random, *, is_of_streams: bool) -> None:
        self._world = world
        self._regions = regions
        self._dice = dice
        self._order = Random(dice.random())  # which faults strike does not depend on the nodes
        self._is_active = True
        self._is_of_streams = is_of_streams
        self.done: list[str] = []
        # A schedule has a character: some faults often, some never.
        self._weights = [
            weight * dice.choice((0, 1, 1, 4)) * (name in OF_STREAMS or not is_of_streams)
            for name, weight in FAULTS
        ]
        self._pause_ms = 25.0 if is_of_streams else dice.choice((40.0, 100.0, 250.0))
        if any(self._weights):
            self._plan()

    def heal(self) -> None:
        """Stop, and mend the network and all nodes."""
        self._is_active = False
        self._world.checker.on_unit = leave_alone
        for path in self._world.paths.values():
            self._world.network.reopen(path)
        for region in self._regions:
            region.revive()
            if region.node is not None:
                region.node.slow_factor = 1.0
                region.node.log.mend()

    def cut_pair(self) -> None:
        """Cut two regions off from each other."""
        source, target = self._dice.choice(list(self._world.paths))
        self._cut([(source, target), (target, source)])

    def cut_one_way(self) -> None:
        """Cut one direction only."""
        self._cut([self._dice.choice(list(self._world.paths))])

    def isolate(self) -> None:
        """Cut a region off from all others."""
        name = self._dice.choice(self._regions).name
        self._cut([pair for pair in self._world.paths if name in pair])

    def slow_down(self) -> None:
        """Make a path slow, and its writes arrive in many pieces."""
        path = self._dice.choice(list(self._world.paths.values()))
        before = (path.delay_ms_mean, path.split_share)
        path.delay_ms_mean, path.split_share = self._dice.uniform(10, 60), 1.0

        def mend() -> None:
            path.delay_ms_mean, path.split_share = before

        self._world.after(self._dice.uniform(50, 500), mend)

    def stall(self) -> None:
        """Let one direction of one connection deliver nothing for a while."""
        if self._connections:
            one = self._dice.choice(self._dice.choice(self._connections))
            one.stall(self._dice.uniform(20, 1_200))

    def reset_connection(self) -> None:
        """Break one connection, perhaps inside a frame."""
        if self._connections:
            pair = self._dice.choice(self._connections)
            self._world.network.break_connection(pair)

    def flap(self) -> None:
        """Break one connection after the other, for a while."""
        for _ in range(self._dice.randint(3, 12)):
            self._world.after(self._dice.uniform(0, 400), self.reset_connection)

    def half_open(self) -> None:
        """Let a connection, or all data streams of a session, swallow everything in silence."""
        pairs = self._connections
        if self._is_of_streams and self._dice.random() < 0.5:
            pairs = [*self._data_streams(all_share=1)]
        elif pairs:
            pairs = [self._dice.choice(pairs)]
        for pair in pairs:
            for end in pair:
                end.stall(HALF_OPEN_MS)

    def kill_streams(self) -> None:
        """Break one data stream of a session, or all of them, perhaps inside a frame."""
        for pair in self._data_streams():
            self._world.network.break_connection(pair)

    def _data_streams(self, all_share=0.2):
        for sender in self._sender():
            for session in sender.links.sessions:
                streams = session.keeper.streams.streams.values()
                descriptors = [stream.connection.fileno() for stream in streams]
                if self._dice.random() < 1 - all_share:
                    descriptors = descriptors[:1]
                connections = self._connections
                yield from (pair for pair in connections if pair[0].fileno() in descriptors)

    def rescale(self) -> None:
        """Change how many data streams a session has."""
        for sender in self._sender():
            for session in sender.links.sessions:
                session.keeper.set_data_streams(self._dice.randint(1, 4))

    def kill_node(self) -> None:
        """Kill a node; it comes back later."""
        self._kill(self._dice.choice(self._regions))

    def kill_in_snapshot(self) -> None:
        """Kill a node between two records of a snapshot."""
        region = self._dice.choice(self._regions)
        if region.node is not None:
            region.node.begin_snapshot()
            # A snapshot has some ten records, and each takes as long as anything else.
            lag_ms = self._world.profile.lag_ms * region.node.slow_factor
            delay_ms = self._dice.uniform(0, 10 * lag_ms)
            self._world.after(delay_ms, lambda: self._kill(region))

    def kill_in_bucket(self) -> None:
        """Kill a node when it has written some, but not all, of the next bucket's chunks."""
        region = self._dice.choice(self._regions)
        if region.node is not None:
            region.node.log.on_half_written = lambda: self._world.after(
                0, lambda: self._kill(region)
            )
            region.node.begin_snapshot()

    def hold_letters(self) -> None:
        """Let dead letters wait, while a snapshot is taken; then the node may die."""
        region = self._dice.choice(self._regions)
        if region.node is not None:
            node, after = region.node, self._world.after
            duration_ms = self._dice.uniform(20, 300)
            node.log.are_letters_held = True
            after(self._dice.uniform(0, duration_ms), node.begin_snapshot)
            if self._dice.random() < 0.5:
                after(duration_ms, lambda: self._kill(region))
            else:
                after(duration_ms, lambda: setattr(node.log, "are_letters_held", False))

    def damage_unit(self) -> None:
        """Flip a bit of the next unit that a receiver has whole, behind all checksums."""
        self._world.checker.on_unit = self._damage

    def _damage(self, waiting: deque[Unit]) -> None:
        self._world.checker.on_unit = leave_alone
        payload = bytearray(waiting[-1].payload)
        place = self._dice.randrange(self._dice.choice((UNIT_HEADER.size, len(payload))))
        payload[place] ^= 1 << self._dice.randrange(8)
        waiting[-1] = dataclasses.replace(waiting[-1], payload=bytes(payload))
        for _ in range(2):
            self._world.checker.allow_refusal()

    def skip_range(self) -> None:
        """Let a sender leave records out: a hole."""
        for log in self._shipped():
            log.skip_count = self._dice.randint(1, 3)

    def repeat_range(self) -> None:
        """Let a sender ship records again, together with new ones."""
        for log in self._shipped():
            log.back_count = self._dice.randint(1, 8)

    def deliver_again(self) -> None:
        """Let Faust hand records over a second time."""
        nodes = self._nodes()
        if nodes:
            self._dice.choice(nodes).region.group.rebalance()

    def lag(self) -> None:
        """Make a node slow at everything."""
        nodes = self._nodes()
        if nodes:
            node = self._dice.choice(nodes)
            node.slow_factor = self._dice.uniform(3, 20)

            def mend() -> None:
                node.slow_factor = 1.0

            self._world.after(self._dice.uniform(50, 500), mend)

    def fail_append(self) -> None:
        """Let Kafka refuse, or swallow the answer to, the next appends."""
        nodes = self._nodes()
        if nodes:
            topic = self._dice.choice((topics.REPLICA, topics.SNAPSHOTS))
            self._dice.choice(nodes).log.failures[topic] += self._dice.randint(1, 2)

    def fence_writer(self) -> None:
        """Let another node take a partition, write under its old owner's hands, and die."""
        nodes = self._nodes()
        if nodes:
            node = self._dice.choice(nodes)
            partition = self._dice.randrange(self._world.profile.partition_count)
            node.region.cluster.fence(writer_name(node.region.name, partition))

    def step_clock(self) -> None:
        """Set a broker's clock to something else."""
        self._dice.choice(self._regions).skew_ms = self._dice.randint(-1_500, 1_500)

    def forget_log(self) -> None:
        """Let retention take a region's log, as far as its own snapshots cover it."""
        self._dice.choice(self._regions).forget_log()

    def _plan(self) -> None:
        delay_ms = self._order.expovariate(1 / self._pause_ms)
        self._world.after(delay_ms, self._strike)

    def _strike(self) -> None:
        if self._is_active:
            ((name, _),) = self._order.choices(FAULTS, self._weights)
            self.done.append(name)
            getattr(self, name)()
            self._plan()

    def _kill(self, region: Region) -> None:
        if region.node is not None and self._is_active:
            region.kill()
            self._world.after(self._dice.uniform(5, 400), region.revive)

    def _cut(self, pairs: list[tuple[str, str]]) -> None:
        for pair in pairs:
            self._world.paths[pair].is_cut = True

        def heal() -> None:
            for pair in pairs:
                self._world.network.reopen(self._world.paths[pair])

        self._world.after(self._dice.uniform(20, 2_500), heal)

    @property
    def _connections(self):
        """Those of which an end is open."""
        pairs = self._world.network.connections
        return [pair for pair in pairs if any(end.fileno() >= 0 for end in pair)]

    def _nodes(self) -> list[Node]:
        return [r.node for r in self._regions if r.node is not None and r.node.is_up]

    def _sender(self) -> list[OutboundSettings]:
        """Return some node's sender to some peer, if any node is up."""
        nodes = self._nodes()
        return [self._dice.choice(self._dice.choice(nodes).senders)] if nodes else []

    def _shipped(self) -> list[ShippedLog]:
        nodes = self._nodes()
        return (
            [self._dice.choice([*self._dice.choice(nodes).shipped_logs.values()])] if nodes else []
        )
