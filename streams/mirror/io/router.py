"""Chooses the upstream of each partition, and carries requests and evidence between the two."""

from collections import defaultdict
from collections.abc import Callable, Container, Mapping, Sequence
from hashlib import blake2b

from schemas.registry import Record
from streams.mirror.io.timing import now_s, wall_ms
from streams.mirror.io.upstream import Upstream
from streams.mirror.messages import Listing, position_request, state_record
from streams.mirror.partition import Partition, Transitions
from streams.mirror.positions import Place
from streams.mirror.problems import Cause, Problem
from streams.mirror.status import FRESH_S, CopyStatus


class Router:
    """The upstreams of one task.

    A route needs no hand-over: the partition asks its new upstream from the stored position, and
    drops whatever the old one still sends.

    Args:
        source: The source region.
        partitions: The task's partitions.
        slot_of: Returns the slot of a partition number.
    """

    def __init__(
        self, source: str, partitions: Mapping[Place, Partition], slot_of: Callable[[int], int]
    ) -> None:
        self.upstreams: list[Upstream] = []
        self.transitions = Transitions()
        self._source = source
        self._partitions = partitions
        self._slot_of = slot_of
        self._routes: dict[Place, Upstream] = {}
        self._candidates: list[Upstream] = []
        self._heard_s: float | None = None  # from upstreams that are gone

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
        hint = "is its mirror enabled?" if self.upstreams else "no link is open, see `dwcp status`"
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
        for place, partition in self._partitions.items() if candidates else ():
            old = self._routes.get(place)
            if old is not None and is_same:
                continue
            new = self._routes[place] = self._choose(place)
            if new is not old:
                partition.rewind()
                partition.active_s, has_moved = now_s(), True
                if old is not None:
                    cancelled[old].append(position_request(partition, None))
        self._send("positions", cancelled)
        return has_moved

    def flush(self) -> None:
        """Send the requests of the partitions that have changed."""
        unsent, self.transitions.unsent = self.transitions.unsent, {}
        positions: dict[Upstream, list[Record]] = defaultdict(list)
        for place, changed in unsent.items():
            if (upstream := self._routes.get(place)) is None:
                continue
            partition = self._partitions.get(place, changed)
            positions[upstream].append(position_request(partition, partition.request))
            if upstream.gives_evidence or partition.request is not None:
                upstream.reports.pop(place, None)
            if place not in self._partitions:
                del self._routes[place]
        self._send("positions", positions)

    def acknowledge(self, partitions: Sequence[Partition]) -> None:
        """Say that these partitions' positions are committed."""
        durable: dict[Upstream, list[Record]] = defaultdict(list)
        for partition in partitions:
            upstream = self._routes.get(partition.place)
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
        for place, upstream in self._routes.items():
            report, heard_s = upstream.reports.get(place), upstream.heard_s
            if report is not None and heard_s is not None and self._reports_on(upstream, place):
                self._partitions[place].note_report(
                    report, heard_s, round(loop_to_wall_ms + heard_s * 1_000)
                )

    def publish(self, status_of: Callable[[Place], CopyStatus], up: Container[Partition]) -> None:
        """Tell every source node what has changed, so that both regions show the same states.

        Args:
            status_of: Returns a partition's status.
            up: Partitions that are known to be `up` without warnings.
        """
        for upstream in self.upstreams:
            if not upstream.gives_evidence or upstream.listing is None:
                continue
            sent, was_up, changes = upstream.sent_states, upstream.sent_up, []
            upstream.sent_up = {}
            for place, partition in self._partitions.items():
                is_routed = self._routes.get(place) is upstream
                if partition in up:
                    # Only the node that serves a partition knows its offset without being told.
                    version = (partition.generation, None if is_routed else partition.position)
                    upstream.sent_up[place] = version
                    if was_up.get(place) == version:
                        continue
                state = state_record(place, status_of(place), is_routed=is_routed)
                if sent.get(place) != state:
                    sent[place] = state
                    changes.append(state)
            changes += [
                sent.pop(place) | {"state": None}
                for place in sorted(sent.keys() - self._partitions.keys())
            ]
            if changes:
                upstream.ask(states=changes)

    def _reports_on(self, upstream: Upstream, place: Place) -> bool:
        return upstream.gives_evidence or self._slot_of(place[1]) in upstream.node.slots

    def _choose(self, place: Place) -> Upstream:
        """Spread partitions over the source's nodes by rendezvous hashing.

        A node of release 0.1.0 gets exactly its own slots, unless no other node is left.
        """

        def preference(upstream: Upstream) -> tuple[bool, bool, bytes]:
            weight = blake2b(repr((upstream.node.name, place)).encode(), digest_size=8).digest()
            return self._reports_on(upstream, place), not upstream.gives_evidence, weight

        return max(reversed(self._candidates), key=preference)

    def _send(self, field: str, records: Mapping[Upstream, list[Record]]) -> None:
        for upstream in self.upstreams:
            if upstream in records:
                upstream.ask(**{field: records[upstream]})


def _drawbacks(upstream: Upstream) -> tuple[bool, ...]:
    node = upstream.node
    return not upstream.is_alive, bool(upstream.kafka_error), node.is_fallback, node.is_tunnelled
