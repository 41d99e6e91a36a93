"""Baselines of a node at work: made of the log's last records, kept, sent to peers, taken in.

A record of `dwcp.baselines` (compacted, by name) is a `Baseline`. What we make stands there against
the one before; a peer gets it whole. `baseline_choice` decides who gets one unasked.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import structlog

from connectors.log import Log, LogRecord, NewRecord
from connectors.records import records_until
from connectors.retries import Retries
from connectors.supervisor import in_module
from schemas.errors import BadUnitError, EventError
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.links.baseline_choice import SAMPLED_BYTES, BaselineBudget, LinkUse, newest, train_for
from streams.links.baselines import POSTED, Chain, Directory, name_bytes
from streams.links.control import STATE
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks
from streams.links.status import SenderStatus
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from transport.hde.controller import Mode
from transport.hde.flow import FlowSettings

log = structlog.get_logger(__name__)

_SAMPLED_RECORDS: Final = 100  # of each partition, the last
_KEPT_S: Final = 20 * 3_600  # after a day, a peer that restarts no longer finds it in its topic
_HELD_MS: Final = 24 * 3_600_000  # as in the topic: the records in it may be erased by then


@dataclass(frozen=True, slots=True)
class BaselineSettings:
    """Limits.

    Attributes:
        size_bytes: Of one baseline.
        memory_bytes: Of every region's baselines here.
        chain_max: Differences after a whole baseline.
        is_automatic: Whether one is made unasked, for a peer where it pays.
    """

    size_bytes: int = 100 << 10
    memory_bytes: int = 16 << 20
    chain_max: int = 10
    is_automatic: bool = False


@dataclass(slots=True)
class _Peer:
    """Kept while the peer has left. `expiring` names an offer that the next review ends."""

    links: PeerLinks
    budget: BaselineBudget = field(default_factory=BaselineBudget)
    expiring: int | None = None
    offered_s: float = 0.0
    rewinds: int = 0

    def offer(self, name: int, value: bytes) -> None:
        self.offered_s = time.monotonic()
        self.expiring = None
        self.links.offer_baseline(name, value)

    def withdraw(self, name: int | None) -> None:
        if self.links.baseline is not None and self.links.baseline[0] == name:
            self.links.baseline = None


class Baselines:
    """What one node makes and holds.

    Args:
        region: Ours.
        node: Our name.
        log_: The region's log.
        senders: Whose peers get what we make.
        settings: Limits.
        residency: A baseline goes to all peers, so only unrestricted records are trained on.
        lease: Keeps `residency` recent enough to train by.
        erasure_cuts: Returns the offset in each partition before which records may be erased ones.

    Attributes:
        directory: What is held.
        made_count: How many this node has made since it started.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - its guards are required
        self,
        region: str,
        node: str,
        log_: Log,
        senders: Sequence[OutboundSettings],
        settings: BaselineSettings,
        residency: Residency,
        lease: Lease,
        erasure_cuts: Callable[[], Mapping[int, int]],
    ) -> None:
        self._region = region
        self._log = log_
        self._senders = senders
        self._settings = settings
        self._residency = residency
        self._erasure_cuts = erasure_cuts
        self._lease = lease
        self._is_outdated = False  # the restrictions have changed since the chain began
        residency.listeners.append(self._on_restrictions)
        self.directory = Directory(settings.memory_bytes)
        self.made_count = 0
        self._chain = Chain(region, node, settings.chain_max)
        self._ends: dict[int, int] = {}  # of our log, when the newest one was made
        self._posted: NewRecord | None = None  # used in place of trained ones
        self._peers: dict[str, _Peer] = {}
        self._retries = Retries("baseline.not_made", is_optional=True)
        self._append_retries = Retries("baseline.not_kept", on=Exception, is_optional=True)
        self._making = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    def on_record(self, key: bytes, value: bytes | None) -> None:
        """Learn what stands in the topic: of us, of other nodes of our region, of peers."""
        if value is None:
            self.directory.forget(int.from_bytes(key, "big"))
            if self._posted is not None and self._posted.key == key:
                self._drop_posted(key)
            return
        try:
            name, record = decode_event(value)
            if name == "Baseline":
                self.directory.take(record)
                if record["region"] == self._region and POSTED in record["node"]:
                    self._posted = NewRecord(key, value)
                    for sender in self._senders:
                        self._offer_posted(self._peer(sender))
        except (EventError, BadUnitError) as error:
            log.warning("baseline.unreadable", error=str(error))

    async def review(self) -> None:
        """Drop old baselines, renew a posted one, and make automatic ones; at every interval."""
        by_peer: dict[str, list[OutboundSettings]] = defaultdict(list)
        for sender in self._senders:
            by_peer[sender.status.peer].append(sender)
        async with self._making:
            self._expire()
            for senders in by_peer.values():
                self._review_offers(self._peer(senders[0]))
            if self._settings.is_automatic:
                with self._retries.occasion():  # the next interval tries again
                    for senders in by_peer.values():
                        await self._make_if_it_pays(senders)
            if self._posted is not None:
                await self._append([self._posted])  # outlives the topic's retention

    async def make(self) -> dict[str, Any]:
        """Make a baseline now and send it to every peer that lacks it, whether it pays or not."""
        async with self._making:
            if (posted := self._posted) is not None:
                return {"baseline": (posted.key or b"").hex()}
            self._expire()
            with self._retries.occasion():
                await self._make()
            name = self._chain.newest.name
            return {"baseline": f"{name:016x}" if name else None}

    async def post(self, baseline_id: str, content: bytes) -> dict[str, Any]:
        """Make a service's bytes the baseline of all nodes of the region; raises LogError."""
        chain = Chain(self._region, f"{self._chain.node}{POSTED}{baseline_id}")
        record, _ = await asyncio.to_thread(chain.add, content, time.time_ns() // 1_000_000)
        key, value = record["name"], encode_event("Baseline", record)
        async with self._making:
            records = [NewRecord(key, value)]
            if self._posted is not None and self._posted.key != key:
                records.append(NewRecord(self._posted.key, None))
            await self._log.append(topics.BASELINES, 0, records)
            self.on_record(key, value)
            for sender in self._senders:  # also if it has these bytes: the id may be new
                self._peer(sender).offer(chain.newest.name, value)
            self.made_count += 1
        return {"baseline": key.hex(), "id": baseline_id, "bytes": len(content)}

    async def withdraw(self) -> None:
        """Go back from a posted baseline to trained ones; raises LogError."""
        async with self._making:
            if (posted := self._posted) is not None:
                await self._log.append(topics.BASELINES, 0, [NewRecord(posted.key, None)])
                self._drop_posted(posted.key or b"")

    def baseline(self, sender: OutboundSettings) -> bytes:
        """Return the newest one that the peer has; empty: none."""
        self._offer_posted(self._peer(sender))
        return self.directory.find(sender.links.taken) or b""

    def on_baseline(self, region: str, value: bytes) -> None:
        """Take in what a peer made."""
        try:
            record = _own_baseline(value, region)
            self.directory.take(record)
        except (EventError, BadUnitError) as error:
            log.warning("baseline.refused", peer=region, error=str(error))
            return
        task = asyncio.ensure_future(self._append([NewRecord(record["name"], value)]))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def to_json(self) -> dict[str, Any]:
        """Return what is held."""
        return {"made": self.made_count, "held": self.directory.to_json()}

    def _peer(self, sender: OutboundSettings) -> _Peer:
        """Return what is known of a sender's peer, brought up to date."""
        links, region = sender.links, sender.status.peer
        peer = self._peers.setdefault(region, _Peer(links))
        if links is not peer.links:  # it has come back
            links.taken = links.taken or peer.links.taken
            peer.links = links
        rewinds = sum(other.status.rewinds for other in self._senders if other.links is links)
        if rewinds > peer.rewinds:  # it may have lost the baseline, and would refuse every session
            links.taken = 0
        peer.rewinds = rewinds
        return peer

    def _review_offers(self, peer: _Peer) -> None:
        links = peer.links
        if time.monotonic() > peer.offered_s + _KEPT_S:
            links.taken = 0
        peer.withdraw(peer.expiring)  # its records may be erased before the link has room
        peer.expiring = links.baseline[0] if links.baseline else None
        self._offer_posted(peer)

    async def _make_if_it_pays(self, senders: Sequence[OutboundSettings]) -> None:
        peer = self._peer(senders[0])
        links = peer.links
        peer.budget.observe(_use(senders))
        linked = [sender for sender in senders if sender.status.state == "up"]
        if self._posted or links.baseline or not linked or not peer.budget.is_worth_a_trial:
            return
        records = await self._sample(await self._log.end_offsets(topics.STATE))
        held = self.directory.content(links.taken)
        content = await asyncio.to_thread(
            peer.budget.choose, records, _mode(linked), held, self._settings.size_bytes, len(linked)
        )
        if content == held or self._posted is not None:  # another node may have posted meanwhile
            return
        if not content:
            links.taken = 0
            return
        self._ends = {}
        await self._keep(content)
        await self._offer_newest([peer])
        peer.expiring = self._chain.newest.name

    async def _make(self) -> None:
        ends = await self._log.end_offsets(topics.STATE)
        if ends != self._ends:
            records = await self._sample(ends)
            mode, size_bytes = _mode(self._senders), self._settings.size_bytes
            await self._keep(await asyncio.to_thread(train_for, mode, records, size_bytes))
            self._ends = ends
        if self._chain.newest.content:
            await self._offer_newest([self._peer(sender) for sender in self._senders])

    async def _sample(self, ends: dict[int, int]) -> list[LogRecord]:
        starts = await self._log.start_offsets(topics.STATE)
        cuts = self._erasure_cuts()
        last = {
            partition: max(starts[partition], end - _SAMPLED_RECORDS, cuts.get(partition, 0))
            for partition, end in ends.items()
        }
        records: list[LogRecord] = []
        added_bytes = 0
        async for _, record in records_until(self._log, topics.STATE, last, ends):
            if record.value and self._residency.is_free(record):
                records.append(record)
                added_bytes += record.size_bytes
            if added_bytes > SAMPLED_BYTES:
                records, added_bytes = newest(records), 0
        await self._lease.renew()  # a change outdates what is trained on them
        return newest(records)

    async def _keep(self, content: bytes) -> None:
        if not content or content == self._chain.newest.content:
            return
        now_ms = time.time_ns() // 1_000_000
        chain = self._chain
        record, pruned = await asyncio.to_thread(chain.add, content, now_ms)
        whole = record if not record["base"] else await asyncio.to_thread(chain.whole, now_ms)
        self.directory.take(whole)
        self.made_count += 1
        gone = [NewRecord(name_bytes(name), None) for name in pruned]
        await self._append([NewRecord(record["name"], encode_event("Baseline", record)), *gone])

    async def _offer_newest(self, peers: Sequence[_Peer]) -> None:
        name = self._chain.newest.name
        whole = await asyncio.to_thread(self._chain.whole, time.time_ns() // 1_000_000)
        for peer in peers:
            if peer.links.taken != name and not self._is_outdated:
                peer.offer(name, encode_event("Baseline", whole))

    def _offer_posted(self, peer: _Peer) -> None:
        if self._posted is None:
            return
        name = int.from_bytes(self._posted.key or b"")
        if peer.links.taken != name or peer.links.baseline is not None:
            peer.offer(name, self._posted.value or b"")

    def _drop_posted(self, key: bytes) -> None:
        self._posted = None
        for peer in self._peers.values():
            peer.withdraw(int.from_bytes(key))
        self._start_chain()

    def _on_restrictions(self) -> None:
        self._is_outdated = True
        if self._posted is None:
            for peer in self._peers.values():
                peer.links.baseline = None

    def _expire(self) -> None:
        self.directory.expire(time.time_ns() // 1_000_000 - _HELD_MS)
        is_broken = self._chain.names and not self.directory.content(self._chain.names[0])
        if is_broken or self._is_outdated:
            self._is_outdated = False
            self._start_chain()

    def _start_chain(self) -> None:
        self._ends = {}
        self._chain = Chain(self._region, self._chain.node, self._settings.chain_max)

    async def _append(self, records: list[NewRecord]) -> None:
        with in_module("encoding"), self._append_retries.occasion():  # the next one replaces it
            await self._log.append(topics.BASELINES, 0, records)


def _restarts(status: SenderStatus) -> int:
    with_state = min(status.sessions, status.flows[topics.STATE].key_units)
    return max(0, with_state - status.resumed_sessions - 1)


def _use(senders: Sequence[OutboundSettings]) -> LinkUse:
    statuses = [sender.status for sender in senders]
    return LinkUse(
        sum(map(_restarts, statuses)),
        sum(status.units for status in statuses),
        sum(status.raw_bytes for status in statuses),
        sum(status.encoded_bytes for status in statuses),
    )


def _mode(senders: Sequence[OutboundSettings]) -> Mode:
    """Return how most of the senders encode state; the default before any session."""
    controllers = filter(None, (sender.status.control.flows.get(STATE) for sender in senders))
    modes = [controller.mode for controller in controllers]
    return max(modes, key=modes.count, default=FlowSettings().keyed_modes[0])


def _own_baseline(value: bytes, region: str) -> Record:
    name, record = decode_event(value)
    if name != "Baseline" or record["region"] != region:
        raise BadUnitError(f"{name} from {region} is no baseline of its own")
    return record
