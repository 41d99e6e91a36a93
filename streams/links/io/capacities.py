"""Tells forecasts, placement and moves what a link can carry, and probes it when they ask."""

import asyncio
import contextlib
import math
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

import structlog

from schemas.errors import LinkError, LogError
from streams.links.io.outbound_settings import LinkSession, PeerLinks
from streams.links.io.probe_budget import ProbeBudget
from streams.links.questions import CapacityAnswer, Question
from streams.settings_topic import SettingsView
from transport.aio.probing import send_probe
from transport.amst.capacity import (
    Capacity,
    Evidence,
    Knowledge,
    Measurement,
    combined,
    knowledge_of,
)
from transport.amst.probe import SEND_S, Probe

log = structlog.get_logger(__name__)

_SMALL_TRANSFER_BYTES: Final = 1 << 20
_KAFKA_S: Final = 5.0
_RETRY_S: Final = 30.0
_NOT_FULL: Final = "the probe stalled, or ended before the link was full"
_NO_CPU: Final = "this node lacked CPU, so the link may carry more than it saw"
_SETTING: Final = "link.probe_mib_per_day"


class ProbeLimits(NamedTuple):
    """What probes may use towards each peer."""

    daily_bytes: int
    connections: int


class LinkCapacities:
    """The capacities of one node's outgoing links.

    Args:
        links: By peer; they may come and go.
        view: The region's settings, for the budget.
        node: Returns our name.
        limits: Of probes.
    """

    def __init__(
        self,
        links: Mapping[str, PeerLinks],
        view: SettingsView,
        node: Callable[[], str],
        limits: ProbeLimits,
    ) -> None:
        self.limits = limits
        self._links = links
        self._view = view
        self._node = node
        self._turns: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._uplink = asyncio.Lock()  # two probes at once would each measure half of it
        self._failures: dict[str, tuple[float, str]] = {}  # when, and why

    @property
    def peers(self) -> list[str]:
        """The regions that this node sends to."""
        return sorted(self._links)

    def capacity(self, peer: str) -> Capacity | None:
        """Return what is known now; None if nothing is, or the link is down."""
        now_s = time.monotonic()
        estimates = (session.status.control.capacity_at(now_s) for session in self._sessions(peer))
        capacity = combined(filter(None, estimates))
        limit = capacity and self._links[peer].shape.bytes_per_s
        if capacity is None or not limit or capacity.bytes_s <= limit:
            return capacity
        # Sessions that were busy in turn have each measured the whole limit.
        return capacity._replace(bytes_s=limit, safe_bytes_s=min(limit, capacity.safe_bytes_s))

    def known(self) -> dict[str, Capacity]:
        """Return the capacities that are known, by peer."""
        return {peer: capacity for peer in self.peers if (capacity := self.capacity(peer))}

    async def ask(self, peer: str, question: Question) -> CapacityAnswer:
        """Return a link's capacity, after a probe if the evidence is not good enough."""
        oldest_s = time.monotonic() - question.max_age_s
        async with self._turns[peer]:
            answer = await self._probe_if_needed(peer, question, oldest_s)
        earlier = (session.status.control.expected_bytes_s for session in self._sessions(peer))
        last_bytes_s = max(filter(None, earlier), default=None)
        return answer._replace(
            capacity=self.capacity(peer),
            last_measured_bytes_s=last_bytes_s,
            limit_bytes_s=self._links[peer].shape.bytes_per_s if peer in self._links else None,
        )

    async def budget_left_bytes(self, peer: str) -> int | None:
        """Return what the region may still send today; None if Kafka does not tell."""
        try:
            async with asyncio.timeout(_KAFKA_S):
                spent_bytes = await ProbeBudget(self._view, peer, self._node).spent_bytes()
        except (LogError, TimeoutError):
            return None
        return max(0, self.limits.daily_bytes - spent_bytes)

    def _sessions(self, peer: str) -> list[LinkSession]:
        return self._links[peer].sessions if peer in self._links else []

    async def _probe_if_needed(
        self, peer: str, question: Question, oldest_s: float
    ) -> CapacityAnswer:
        sessions = self._sessions(peer)
        if not sessions:
            return CapacityAnswer(obstacle="the link is down")
        capacity = self.capacity(peer)
        probe_bytes = SEND_S * capacity.bytes_s if capacity else 0
        if question.transfer_bytes <= max(_SMALL_TRANSFER_BYTES, probe_bytes):
            return CapacityAnswer()  # the probe would cost more than the transfer
        if any(session.status.control.is_known_since(oldest_s) for session in sessions):
            is_measured = knowledge_of(capacity) is Knowledge.MEASURED
            lacked_cpu = capacity is not None and capacity.lacked_cpu
            obstacle = _NO_CPU if lacked_cpu else _NOT_FULL
            return CapacityAnswer(obstacle="" if is_measured else obstacle)
        failed_s, obstacle = self._failures.get(peer, (-math.inf, ""))
        if failed_s >= max(oldest_s, time.monotonic() - _RETRY_S):
            return CapacityAnswer(obstacle=obstacle)
        async with self._uplink:
            return await self._probe_within_budget(peer, question.budget_share)

    async def _probe_within_budget(self, peer: str, budget_share: float) -> CapacityAnswer:
        if not self.limits.daily_bytes:
            return CapacityAnswer(obstacle=f"probes are off: {_SETTING} is 0")
        sessions = self._sessions(peer)
        if not sessions:
            return CapacityAnswer(obstacle="the link is down")
        session = sessions[0]
        budget = ProbeBudget(self._view, peer, self._node)
        try:
            async with asyncio.timeout(_KAFKA_S):
                allowed_bytes = await budget.reserve(int(budget_share * self.limits.daily_bytes))
        except (LogError, TimeoutError) as error:
            return self._failed(
                peer, f"Kafka did not record the probe: {str(error) or 'timed out'}"
            )
        if not allowed_bytes:
            return CapacityAnswer(obstacle=f"today's budget is spent: raise {_SETTING}")
        probe = Probe(allowed_bytes, session.status.control.expected_bytes_s)
        try:
            answer = await self._probe(session, probe)
        finally:
            session.status.probes += 1
            session.status.probe_bytes += probe.sent_bytes
            with contextlib.suppress(LogError, TimeoutError):  # the reservation then stands
                async with asyncio.timeout(_KAFKA_S):
                    await budget.settle(probe.sent_bytes)
        return answer._replace(probe_bytes=probe.sent_bytes, probe_s=probe.duration_s)

    async def _probe(self, session: LinkSession, probe: Probe) -> CapacityAnswer:
        peer = session.status.peer
        control = session.status.control
        others = [other.keeper for other in self._sessions(peer) if other is not session]
        sharing = [session.keeper, *others]
        try:
            with control.probing():
                result = await send_probe(probe, session.keeper, self.limits.connections, sharing)
        except LinkError as error:
            return self._failed(peer, f"the probe failed: {error}")
        log.info("link.probed", peer=peer, sent_bytes=probe.sent_bytes, **result._asdict())
        measurement = Measurement(
            result.bytes_s, time.monotonic(), Evidence.PROBE, result.lacked_cpu
        )
        control.measure(measurement, is_lower_bound=result.is_lower_bound)
        shortfall = _NO_CPU if result.lacked_cpu else _NOT_FULL
        obstacle = shortfall if result.is_lower_bound else ""
        return CapacityAnswer(obstacle=obstacle, probe_bytes_s=result.bytes_s)

    def _failed(self, peer: str, obstacle: str) -> CapacityAnswer:
        log.warning("link.not_probed", peer=peer, reason=obstacle)
        self._failures[peer] = time.monotonic(), obstacle
        return CapacityAnswer(obstacle=obstacle)
