"""Two regions with logs in memory and real sockets between them."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from connectors.log import LogRecord, NewRecord, RecordRange
from connectors.memory import MemoryCluster
from schemas.amendments import SWITCH
from streams import topics
from streams.federation.peers import Peer, Peers
from streams.links.io.dialler import run_sender
from streams.links.io.inbound_settings import InboundSettings
from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import LinkSession, OutboundSettings
from streams.links.status import SenderStatus
from streams.move.channel import ImageReceiver, ImageSender
from streams.move.mover import Mover
from streams.state.gossip.exchange import Exchange, ExchangeSettings
from streams.state.gossip.receiving.kafka_fallback import KafkaFallback
from streams.state.gossip.receiving.receiver import StateReceiver
from streams.state.gossip.sending.sender import StateSender
from streams.state.records.previews import Reviewed
from streams.state.records.replication import Origin, read_origin
from streams.state.repair.channel import VerifyClient, VerifyServer
from streams.state.repair.digests import PeerDigests
from streams.state.repair.verifier import Verifier
from tests.harness.kafka import free_port
from tests.harness.memberships import membership_of
from tests.harness.memory_region import (
    PARTITION_COUNT,
    MemoryRegion,
    in_background,
    new_cluster,
)
from tests.harness.waiting import until
from transport.aio.stream_pool import StreamSettings
from transport.aio.tls import LinkTls
from transport.session.events import Identity, LinkSettings
from transport.session.outbound import OutboundSession

WAIT_S: Final = 60
SETTINGS: Final = LinkSettings(heartbeat_ms=50, credit_bytes=1 << 20)
# On real sockets no timer may end what a busy machine only delays.
PATIENT: Final = replace(SETTINGS, silence_ms=120_000)
PATIENT_STREAMS: Final = StreamSettings(connect_ms=120_000)
MEMBERS: Final = frozenset({"ams", "bea", "fra", "iad", "sin", "eu-west", "us-east"})


class UnreviewedSender(StateSender):
    """Takes every record for reviewed. Amendments that are in the log still go ahead."""

    def _ask_owner(self, held: RecordRange) -> Reviewed:
        reviewed = super()._ask_owner(held)
        return Reviewed(held.to_offset, reviewed.amendments_end if reviewed else 0)


class Region(MemoryRegion):
    """A region in memory with a listener.

    What `produce` appends are no changes, and nobody reviews them. So by default its log is empty
    until it recovers or gets a change by `write`, and its sender waits for no verdict.

    Attributes:
        settings: Limits and timers of its links, where a test names no others.
        listener_hooks: More fields of `InboundSettings`.
    """

    def __init__(self, name: str, cluster: MemoryCluster | None = None) -> None:
        super().__init__(name, cluster or new_cluster(is_switched=False))
        self.manager.loss_listeners.append(
            lambda p, _: self._retakes.append(asyncio.ensure_future(self._retake(p)))
        )
        self._retakes: list[asyncio.Task[None]] = []
        log_id = self.cluster.topic_id(topics.STATE)
        self.identity = Identity(
            "test",
            name,
            f"{name}-1",
            "hash",
            PARTITION_COUNT,
            log_id=log_id,
            listed=MEMBERS - {name},
        )
        self.address = f"127.0.0.1:{free_port()}"
        self.settings = PATIENT
        self.listener_hooks: dict[str, Any] = {}
        self.peers = Peers(name, {})
        self.exchange: Exchange | None = None
        self.heard: list[str] = []
        self.tls: LinkTls | None = None  # plain, where TLS is not the subject
        self.mover: Mover | None = None
        self._receiver: LinkListener | None = None

    async def restarted(self) -> "Region":
        """Return the region with a node that has just started."""
        again = Region(self.name, self.cluster)
        await again.manager.recover_all()
        return again

    @property
    def verifier(self) -> Verifier:
        return self.make_exchange().verifier

    def make_exchange(self, **settings: Any) -> Exchange:
        """Return the exchange of the region's current manager, with these settings changed."""
        if self.exchange is None or self.exchange.partitions is not self.manager:
            view = self.manager.settings_view
            membership = membership_of(self.name, peers=self.peers, view=view)
            self.exchange = Exchange(
                ExchangeSettings(), membership, self.manager, self.log, PeerDigests(), self._end_all
            )
            self.exchange.hear_digest = lambda peer, _: self.heard.append(peer)
        self.exchange.settings = replace(self.exchange.settings, **settings)
        return self.exchange

    def state_sender(self, **settings: Any) -> Any:
        """Return the factory of a channel that sends this region's log."""
        return partial(UnreviewedSender, self.make_exchange(**settings), self.log)

    def _end_all(self, reason: str) -> None:
        if self._receiver is not None:
            self._receiver.end_all(reason)

    async def _retake(self, partition: int) -> None:
        await self.manager.release(partition)
        await self.manager.recover(partition)

    @contextlib.asynccontextmanager
    async def listening(self, settings: LinkSettings | None = None) -> AsyncIterator[LinkListener]:
        if not self.manager.active:
            await self.manager.recover_all()
        self.exchange = self.make_exchange()
        channels = [partial(StateReceiver, self.exchange), partial(VerifyClient, self.verifier)]
        if self.mover is not None:
            channels.append(partial(ImageReceiver, self.mover))
        receiver = LinkListener(
            InboundSettings(
                lambda: self.identity,
                settings or self.settings,
                channels,
                self.tls,
                **self.listener_hooks,
            )
        )
        self._receiver = receiver
        await receiver.start(self.address)
        routing = asyncio.ensure_future(self.exchange.run())
        try:
            yield receiver
        finally:
            routing.cancel()
            await asyncio.gather(routing, return_exceptions=True)
            self.log.gate.set()
            await receiver.stop()
            await asyncio.gather(*self._retakes)

    async def write(self, *changes: Any) -> None:
        for partition, (_, end) in enumerate(self.cluster.offsets(topics.STATE)):
            if not end:
                self.cluster.append(topics.STATE, partition, NewRecord(None, SWITCH))
        await super().write(*changes)

    async def produce(self, count: int, *, value_bytes: int = 100) -> None:
        """Append records to every partition of the state topic."""
        for partition in range(PARTITION_COUNT):
            _, end = self.cluster.offsets(topics.STATE)[partition]
            await self.log.append(
                topics.STATE,
                partition,
                [numbered(partition, end + n, value_bytes) for n in range(count)],
            )

    def merged(self, partition: int) -> list[LogRecord]:
        """Return what stands in the replica topic, without what `merge` has seen before."""
        found: dict[Origin, LogRecord] = {}
        for record in self.stored(topics.REPLICA, partition):
            found.setdefault(read_origin(record.headers), record)
        return list(found.values())


def numbered(partition: int, offset: int, value_bytes: int) -> NewRecord:
    text = b"%d/%d " % (partition, offset)
    return NewRecord(text, text * (value_bytes // len(text)), (("n", text), ("n", b"")))


def has_all(target: Region, source: Region) -> Callable[[], bool]:
    """Return a question: does the target hold as many records as the source?"""

    def is_there() -> bool:
        merged = sum(len(target.merged(partition)) for partition in range(PARTITION_COUNT))
        return merged >= source.count(topics.STATE)

    return is_there


def assert_same(target: Region, source: Region) -> None:
    """Check that each record is merged once, in order, with its origin beside it."""
    for partition in range(PARTITION_COUNT):
        origins = source.stored(topics.STATE, partition)
        starts = [0, *(record.offset + 1 for record in origins)]
        expected = [
            (
                record.record_time_ms,
                record.key,
                record.value,
                (
                    *record.headers,
                    *([("dwcp-origin-gap", b"%d" % start)] if start < record.offset else []),
                    ("dwcp-origin-region", source.name.encode()),
                    ("dwcp-origin-partition", b"%d" % partition),
                    ("dwcp-origin-offset", b"%d" % record.offset),
                ),
            )
            for record, start in zip(origins, starts, strict=False)
        ]
        assert [tuple(r[1:]) for r in target.merged(partition)] == expected


async def arrived(target: Region, source: Region) -> None:
    await until(has_all(target, source), WAIT_S, "all records")
    assert_same(target, source)


def fallback(target: Region, source: Region, after_s: float = 1) -> KafkaFallback:
    """Return what reads the source's Kafka while no link stands; the target must be listening."""
    target.peers.known[source.name] = Peer()
    return KafkaFallback(target.exchange, after_s, source.name, source.log)


async def fallback_refusal(target: Region, source: Region) -> str:
    """Run a fallback until it fails, and return why."""
    async with target.listening():
        reading = fallback(target, source)
        async with in_background(reading.run()):
            await until(lambda: reading.status.state == "failed", WAIT_S, "the refusal")
            return reading.status.error


def hello(source: Region) -> bytes:
    return OutboundSession(source.identity, "iad", SETTINGS, time.monotonic_ns()).control_to_send()


@dataclass
class Link:
    """A running sender."""

    outgoing: OutboundSettings
    task: "asyncio.Task[None]"
    sessions: list[LinkSession]

    @property
    def session(self) -> LinkSession:
        """The newest session."""
        return self.sessions[-1]

    @property
    def status(self) -> SenderStatus:
        return self.outgoing.status

    async def up(self, sessions: int = 1) -> None:
        status = self.status
        await until(
            lambda: status.state == "up" and status.sessions >= sessions, WAIT_S, "the link"
        )

    async def cut(self) -> None:
        """End the sender, as its node would."""
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)


@contextlib.asynccontextmanager
async def shipping(
    source: Region,
    peer: str,
    address: str,
    *,
    settings: LinkSettings | None = None,
    identity: Identity | None = None,
    flush_ms: int = 0,
    **more: Any,
) -> AsyncIterator[Link]:
    """Run a sender from `source` to the region `peer` at `address`.

    Args:
        source: Whose log.
        peer: Region to reach.
        address: Where it listens.
        settings: Limits and timers.
        identity: Who we say we are.
        flush_ms: Wait behind a small unit.
        more: `mover` to send images, `gives_snapshots`, and fields of
            `OutboundSettings`.
    """
    sessions: list[LinkSession] = []

    async def note(session: LinkSession) -> None:
        sessions.append(session)

    status = SenderStatus(peer, address)
    gives_snapshots = more.pop("gives_snapshots", False)
    channels = [
        source.state_sender(flush_ms=flush_ms, gives_snapshots=gives_snapshots),
        partial(VerifyServer, source.verifier),
    ]
    if mover := more.pop("mover", None):
        channels.append(partial(ImageSender, mover))
    outgoing = OutboundSettings(
        lambda: identity or source.identity,
        settings or source.settings,
        channels,
        status,
        source.tls,
        **{"steer": note, "streams": PATIENT_STREAMS, **more},
    )
    link = Link(outgoing, asyncio.ensure_future(run_sender(outgoing)), sessions)
    try:
        yield link
    finally:
        await link.cut()
