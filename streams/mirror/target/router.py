"""Chooses the upstream of each partition, and carries requests and evidence between the two."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Container, Mapping, Sequence
from hashlib import blake2b

from connectors.log import TopicPartition
from connectors.timing import now_s, wall_ms
from schemas.registry import Record
from streams.mirror.model.copy_status import FRESH_S, CopyStatus
from streams.mirror.model.pacing import LATE_ACK_BYTES, LATE_ACK_S, is_prompt
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.protocol.messages import Listing, Start, state_record
from streams.mirror.protocol.units import NOTHING
from streams.mirror.target.partition import Partition, Transitions
from streams.mirror.target.upstream import Upstream


class Router:
    """The upstreams of one task.

    A route needs no hand-over: the partition asks its new upstream from the stored position, and
    drops whatever the old one still sends.

    Args:
        source: The source region.
        partitions: The task's partitions.
    """

    def __init__(self, source: str, partitions: Mapping[TopicPartition, Partition]) -> None:
        self.upstreams: list[Upstream] = []
        self.transitions = Transitions()
        self._source = source
        self._partitions = partitions
        self._routes: dict[TopicPartition, Upstream] = {}
        self._candidates: list[Upstream] = []
        self._heard_s: float | None = None  # from upstreams that are gone
        self._unacknowledged: dict[Partition, int] = {}  # with the request id of the commit
        self._unacknowledged_bytes = 0
        self._ack_timer: asyncio.TimerHandle | None = None

    @property
    def listing(self) -> Listing | None:
        """The newest list of topics among the upstreams in use."""
        newest = max(self._candidates, key=lambda upstream: upstream.listed_s, default=None)
        return None if newest is None else newest.listing

    @property
    def outage(self) -> Problem | None:
        """Set unless some upstream has answered recently."""
        return self.outage_at(now_s())

    def outage_at(self, time_s: float) -> Problem | None:
        """Return `outage` to a caller that has read the clock."""
        heard_s = self._heard_s
        for upstream in self.upstreams:
            if upstream.heard_s is not None and (heard_s is None or upstream.heard_s > heard_s):
                heard_s = upstream.heard_s
        if heard_s is not None and time_s - heard_s <= FRESH_S:
            return None
        silence = (
            f"{self._source} does not answer"
            if heard_s is None
            else f"no answer for {time_s - heard_s:.0f} s"
        )
        hint = "is its mirror enabled?" if self.upstreams else "no link is open"
        return Problem(Cause.NO_LINK, f"{silence}: {hint}")

    def detach(self, upstream: Upstream) -> None:
        """Stop using an upstream."""
        self.upstreams.remove(upstream)
        if upstream.heard_s is not None:
            self._heard_s = max(upstream.heard_s, self._heard_s or 0.0)

    def reroute(self) -> bool:
        """Give each partition its best upstream; returns whether any has to start again.

        Without an upstream nothing changes, so ranges that have arrived are still written.
        """
        listed = [upstream for upstream in self.upstreams if upstream.listing is not None]
        best = min(map(_drawbacks, listed), default=None)
        candidates = [upstream for upstream in listed if _drawbacks(upstream) == best]
        is_same, self._candidates = candidates == self._candidates, candidates
        cancelled: dict[Upstream, list[Record]] = defaultdict(list)
        has_moved = False
        for tp, partition in self._partitions.items() if candidates else ():
            old = self._routes.get(tp)
            if old is not None and is_same:
                continue
            new = self._routes[tp] = self._choose(tp)
            if new is not old:
                partition.reroute(now_s())
                has_moved = True
                if old is not None:
                    cancelled[old].append(_position_request(partition, None))
        self._send("positions", cancelled)
        return has_moved

    def flush(self) -> None:
        """Send the requests of the partitions that have changed."""
        unsent, self.transitions.unsent = self.transitions.unsent, {}
        positions: dict[Upstream, list[Record]] = defaultdict(list)
        for tp, changed in unsent.items():
            if (upstream := self._routes.get(tp)) is None:
                continue
            partition = self._partitions.get(tp, changed)
            positions[upstream].append(_position_request(partition, partition.request))
            upstream.forget_report(partition)
            if tp not in self._partitions:
                del self._routes[tp]
        self._send("positions", positions)

    def acknowledge(self, partitions: Sequence[Partition], size_bytes: int) -> None:
        """Say that these partitions' positions are committed, with batches of this size."""
        self._unacknowledged.update((partition, partition.request_id) for partition in partitions)
        self._unacknowledged_bytes += size_bytes
        may_wait = all(is_prompt(p.topic.name, p.topic.rule.priority) for p in partitions)
        if not may_wait or self._unacknowledged_bytes > LATE_ACK_BYTES:
            self._send_acks()
        elif self._ack_timer is None:
            self._ack_timer = asyncio.get_running_loop().call_later(LATE_ACK_S, self._send_acks)

    def _send_acks(self) -> None:
        if self._ack_timer is not None:
            self._ack_timer.cancel()
        self._ack_timer = None
        waiting = self._unacknowledged
        partitions = [p for p, request_id in waiting.items() if p.request_id == request_id]
        self._unacknowledged = {}
        self._unacknowledged_bytes = 0
        durable: dict[Upstream, list[Record]] = defaultdict(list)
        for partition in partitions:
            upstream = self._routes.get(partition.tp)
            if upstream is not None and partition.position is not None:
                durable[upstream].append(
                    {
                        "topic": partition.topic.name,
                        "partition": partition.number,
                        "offset": partition.position.offset,
                    }
                )
        self._send("durable", durable)

    def deliver_reports(self) -> None:
        """Give each partition its upstream's latest report."""
        self.flush()  # drops the reports on earlier requests
        loop_to_wall_ms = wall_ms() - now_s() * 1_000
        for tp, upstream in self._routes.items():
            report, heard_s = upstream.reports.get(tp), upstream.heard_s
            if report is not None and heard_s is not None:
                self._partitions[tp].note_report(
                    report, heard_s, round(loop_to_wall_ms + heard_s * 1_000)
                )

    def publish(
        self, status_of: Callable[[TopicPartition], CopyStatus], up: Container[Partition]
    ) -> None:
        """Tell every source node what has changed, so that both regions show the same states.

        Args:
            status_of: Returns a partition's status.
            up: Partitions that are known to be `up` without warnings.
        """
        for upstream in self.upstreams:
            if upstream.listing is None:
                continue
            sent, was_up, changes = upstream.sent_states, upstream.sent_up, []
            upstream.sent_up = {}
            for tp, partition in self._partitions.items():
                is_routed = self._routes.get(tp) is upstream
                if partition in up:
                    # Only the node that serves a partition knows its offset without being told.
                    version = (partition.request_id, None if is_routed else partition.position)
                    upstream.sent_up[tp] = version
                    if was_up.get(tp) == version:
                        continue
                state = state_record(tp, status_of(tp), is_routed=is_routed)
                if sent.get(tp) != state:
                    sent[tp] = state
                    changes.append(state)
            changes += [
                sent.pop(tp) | {"state": None}
                for tp in sorted(sent.keys() - self._partitions.keys())
            ]
            if changes:
                upstream.ask(states=changes)

    def _choose(self, tp: TopicPartition) -> Upstream:
        """Spread partitions over the source's nodes by rendezvous hashing."""

        def preference(upstream: Upstream) -> bytes:
            return blake2b(repr((upstream.node.name, tp)).encode(), digest_size=8).digest()

        return max(reversed(self._candidates), key=preference)

    def _send(self, field: str, records: Mapping[Upstream, list[Record]]) -> None:
        for upstream in self.upstreams:
            if upstream in records:
                upstream.ask(**{field: records[upstream]})


def _drawbacks(upstream: Upstream) -> tuple[bool, ...]:
    node = upstream.node
    return not upstream.is_alive, bool(upstream.kafka_error), node.is_fallback, node.is_tunnelled


def _position_request(partition: Partition, start: Start | None) -> Record:
    """Return the `MirrorPosition` that asks for a partition, or for no more of it."""
    rule = partition.topic.rule
    return {
        "topic": partition.topic.name,
        "partition": partition.number,
        **(start or Start(NOTHING, ""))._asdict(),
        "generation": partition.request_id,
        "priority": rule.priority,
        "bytes_per_s": round(rule.limit_mib_s * (1 << 20)),
        "target": partition.topic.target_name,
    }
