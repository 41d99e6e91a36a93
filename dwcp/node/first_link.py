"""Keeps a node out of service while its peers may know its region by another Kafka.

A node that was given an empty Kafka by mistake looks like a new region. Only a peer can tell the
two apart, by refusing it with `region_log`. Once a region has had a link, no peer has a say in its
readiness. These notes in `dwcp.settings`, under `first-link/`, tell which is the case:

``awaited``    a node has found no trace of another region here, before it opened any link
``made``       a peer has accepted this Kafka since, and none refused it
``stateless``  the same, while no node held state; a node with state ignores it

Releases before 0.8.0 write none, so without `awaited` another region's entry in the directory
counts as a link. With it, an entry proves nothing: it may have come before the peer's refusal.

One refusing peer is enough, until it accepts the node or leaves. A node waits only briefly for
first answers, so one on the wrong Kafka is ready while all peers that know its region are silent.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from connectors.retries import Retries
from streams.federation.io.senders import PeerSenders
from streams.links.io.outbound_settings import PeerLinks
from streams.links.status import ReceiverStatus, SenderStatus
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity
from streams.ownership.assignment import STATE, Member
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.state.gossip.exchange import Exchange

PREFIX: Final = SettingPrefix.FIRST_LINK
ANSWER_S: Final = 5.0  # then a node is ready without the peers that have not answered
_AWAITED: Final = "awaited"
_MADE: Final = "made"
_STATELESS: Final = "stateless"
_SOON_S: Final = 0.05  # between looks while the node waits for first answers
_LATER_S: Final = 1.0  # a refusal shows for longer, until the next attempt


class FirstLink:
    """What the peers say of a node's Kafka, until the region has had a link.

    Args:
        members: Returns those of the node's group; none before it has joined.
        callers: Returns the incoming links.
        has_state: Whether this node takes state partitions.
    """

    def __init__(
        self,
        exchange: Exchange,
        view: SettingsView,
        senders: PeerSenders,
        members: Callable[[], Collection[Member]],
        callers: Callable[[], Iterable[ReceiverStatus]],
        *,
        has_state: bool,
    ) -> None:
        self._exchange = exchange
        self._view = view
        self._senders = senders
        self._members = members
        self._callers = callers
        self._notes = view.table(PREFIX)
        self._proofs = {_MADE} if has_state else {_MADE, _STATELESS}
        self._is_made = True  # a node without links is never loaded
        self._is_waiting = True
        self._loaded_s: float | None = None
        self._refusing: set[str] = set()  # also while they restart, or fall silent

    @property
    def is_ready(self) -> bool:
        """Whether no peer refuses this Kafka, or is about to answer for the first time."""
        if self._is_made or not self._senders.links:
            return True
        return not (self._is_waiting or self._refusing)

    async def load(self) -> None:
        """Read or write the notes, after the directory and before any link; raises `LogError`."""
        exchange = self._exchange
        if not self._notes and exchange.membership.directory.entries.keys() <= {exchange.region}:
            await self._view.save({PREFIX + _AWAITED: True})
        self._is_made = self._is_noted or _AWAITED not in self._notes

    async def run(self) -> None:
        """Follow the peers' answers until the region has had a link, and note that."""
        if self._is_made:
            return
        while not self._is_made:
            self._look()
            await asyncio.sleep(_SOON_S if self._is_waiting else _LATER_S)
        if not self._is_noted:
            note = _MADE if self._group_has_state() else _STATELESS
            retries = Retries("links.first_not_noted", is_optional=True)
            await retries.until_done(lambda: self._view.save({PREFIX + note: True}))

    def problems(self, bootstrap: str) -> Iterator[Problem]:
        """Say why the node is not ready."""
        if self.is_ready:
            return
        if self._refusing:
            yield Problem(
                "kafka",
                ProblemKind.NOT_READY,
                Severity.FAILED,
                f"{self._exchange.region} is known by another Kafka than {bootstrap} in "
                f"{', '.join(sorted(self._refusing))}, so this node is not ready",
                "restart it with the region's own `kafka.bootstrap`, or stop it if it runs with a "
                "copy of the region's file; if that Kafka is lost, see the link's error",
            )
        elif self._loaded_s is not None:
            cause = "the region has had no link yet, and waits a moment for its peers"
            yield Problem(NODE, ProblemKind.NOT_READY, Severity.UNKNOWN, cause)

    @property
    def _is_noted(self) -> bool:
        return not self._proofs.isdisjoint(self._notes)

    def _group_has_state(self) -> bool:
        return any(STATE in member.roles for member in self._members())

    def _look(self) -> None:
        links = self._senders.links
        accepting = {peer for peer in links if self._accepts(links[peer])}
        refusing = {link.peer for link in self._outgoing() if _is_kafka_refused(link)}
        self._refusing = refusing | (self._refusing.intersection(links) - accepting)
        if self._is_waiting:
            self._is_waiting = self._should_wait(links.keys() - accepting - self._refusing)
        has_link = bool(accepting) or self._gets_state()
        is_undisputed = not (self._is_waiting or self._refusing)
        self._is_made = self._is_noted or (has_link and is_undisputed)

    def _should_wait(self, undecided: Iterable[str]) -> bool:
        """The time counts from when the partitions are loaded: only then does HELLO name a log."""
        if not (self._members() and self._exchange.partitions.is_ready):
            self._loaded_s = None
            return True
        if self._loaded_s is None:
            self._loaded_s = time.monotonic()
        is_early = time.monotonic() < self._loaded_s + ANSWER_S
        return is_early and not all(map(self._is_absent, undecided))

    def _accepts(self, links: PeerLinks) -> bool:
        """Regions with state compare their logs only in a session that shares a partition."""
        if not (self._members() and links.sessions):
            return False
        is_peer_stateless = bool(links.nodes) and not any(node.partitions for node in links.nodes)
        shares_partitions = any(session.reached.partitions for session in links.sessions)
        return shares_partitions or is_peer_stateless or not self._group_has_state()

    def _gets_state(self) -> bool:
        """For a region that can only be dialled. Under residency rules, any Kafka gets records."""
        has_records = any(caller.records for caller in self._callers())
        return has_records and not self._exchange.view.store.resident

    def _is_absent(self, peer: str) -> bool:
        """Tell whether all addresses of a peer have failed, and it has never answered."""
        states = {link.state for link in self._outgoing() if link.peer == peer}
        return states <= {"down", "refused"} and peer in self._exchange.membership.unanswered

    def _outgoing(self) -> Iterator[SenderStatus]:
        return (sender.status for sender in self._senders.senders)


def _is_kafka_refused(link: SenderStatus) -> bool:
    """We refuse a peer's wrong Kafka with the same code, but only after its WELCOME."""
    return link.state == "refused" and link.refusal == "region_log" and not link.was_welcomed
