"""What one session's neighbour offers, and our subscriptions to the logs that it forwards."""

import asyncio
import time
from collections.abc import Iterator

from connectors.log import RecordRange
from schemas.errors import MalformedMessageError, PeerRefusedError
from schemas.registry import Record
from streams.federation.directory import REGIONS_MAX, Update
from streams.federation.gaps import Gaps
from streams.federation.standings import Standing
from streams.links.channel import InboundPort
from streams.state.crdt.store import Digest
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.gaps import missed_on
from streams.state.gossip.router import Advertisement
from streams.state.gossip.routes import Kind, Offer, OriginPartition
from streams.state.gossip.subscription import has_withheld
from transport.frame import FrameType


class Subscriber:
    """The `LogSource` of one inbound session.

    Forwarded ranges travel in the state flow, so they share its compression, credit and
    acknowledgements. They carry an alias in place of their partition: a number above all real
    partitions. Only we assign aliases, so a neighbour cannot send a log that we did not ask for.
    """

    def __init__(self, exchange: Exchange, port: InboundPort) -> None:
        self._exchange = exchange
        self._membership = exchange.membership
        self._port = port
        self._offsets: dict[OriginPartition, int] = {}
        self._advertised: dict[OriginPartition, Advertisement] = {}
        self._aliases: dict[OriginPartition, int] = {}
        self._keys: dict[int, OriginPartition] = {}
        self._subscribed: set[OriginPartition] = set()
        self._entry_count = 0
        self._heard_entries = asyncio.Event()
        self._rerouted = asyncio.Event()

    def offers(self) -> Iterator[tuple[OriginPartition, Offer]]:
        """See `LogSource`."""
        peer = self._port.peer
        sends_state = self._membership.standings.get(peer) is not Standing.NOT_REPLICATED
        for partition in self._port.partitions:
            key = OriginPartition(peer, partition)
            offset = self._offsets.get(key, 0) if sends_state else 0
            yield key, Offer(Kind.LINK, peer, offset, (peer,))
        for key in {**self._offsets, **self._advertised}:
            if key.origin != peer:
                path = self._advertised.get(key, Advertisement()).path
                is_loop = self._exchange.region in path
                yield (
                    key,
                    Offer(Kind.FORWARDED, peer, self._offsets.get(key, 0), () if is_loop else path),
                )

    def follow_routes(self) -> None:
        """See `LogSource`."""
        if self._wanted() != self._subscribed:
            self._rerouted.set()

    def _wanted(self) -> set[OriginPartition]:
        """Return what the routes want from this session."""
        keys = self._exchange.router.routed_through(Kind.FORWARDED, self._port.peer)
        return {key for key in keys if key.partition in self._port.partitions}

    def on_range(self, alias: int) -> OriginPartition:
        """Note that a range has arrived, and return whose it is."""
        peer = self._port.peer
        key = self._keys.get(alias, OriginPartition(peer, alias))
        if route := self._exchange.router.routes.get(key):
            route.note_delivery(
                Kind.LINK if key.origin == peer else Kind.FORWARDED, peer, time.monotonic()
            )
        return key

    async def on_forwarded(self, origin: str, part: RecordRange) -> None:
        """Store what the gaps of a range may hide from us, before it is appended."""
        exchange, peer = self._exchange, self._port.peer
        store, forwarder = (
            exchange.membership.store,
            exchange.membership.directory.entries.get(peer),
        )
        if not (exchange.view.store.resident or (forwarder and forwarder.gaps_until_ms)):
            return
        offset = exchange.partitions.cursors(origin).get(part.partition, 0)
        new = (record for record in part.records if record.offset >= offset)
        times_ms = [record.record_time_ms for record in new if has_withheld(record)]
        if not times_ms:
            return
        advertised = self._advertised.get(OriginPartition(origin, part.partition), Advertisement())
        path = (*(advertised.path or (origin, peer)), exchange.region)
        forwarder_gaps = store.gaps.get(peer, Gaps())
        if names := missed_on(exchange.membership.directory, path, min(times_ms), forwarder_gaps):
            gaps = Gaps.missing(names, max(times_ms)).join(Gaps(key_spaces=tuple(names)))
            await store.save_with({origin: gaps})

    def on_rewound(self) -> None:
        """Subscribe again: the neighbour drops all subscriptions when we refuse a unit."""
        self._subscribed.clear()
        self._rerouted.set()

    def on_digest(self, digest: Digest) -> None:
        """Take the neighbour's offsets."""
        self._offsets = {
            OriginPartition(origin, partition): offset
            for partition, held in digest.partitions.items()
            if partition in self._port.partitions
            for origin, offset in held.vector.items()
        }

    def on_message(self, message: Record) -> None:
        """Take entries, paths and refusals of a `GossipMessage`."""
        for entry in message["entries"]:
            update = Update(entry["region"], entry["stamp"], entry["entry"])
            self._membership.hear_entry(self._port.peer, update)
            self._entry_count += 1
            self._heard_entries.set()
        for record in message["paths"]:
            key = OriginPartition(record["origin"], record["partition"])
            if key.partition in self._port.partitions:
                self._advertised[key] = Advertisement(tuple(record["path"]), record["log_id"])
                self._rerouted.set()  # the neighbour may have learnt the log id only now
                self._exchange.wake()
        if len(self._advertised) > 2 * REGIONS_MAX * len(self._port.partitions):
            raise MalformedMessageError(f"paths of more than {2 * REGIONS_MAX} regions")
        for refusal in message["refusals"]:
            if refusal["alias"] in self._keys:
                self._subscribed.discard(self._keys[refusal["alias"]])
                self._refuse(self._keys[refusal["alias"]], refusal["reason"])
                if refusal.get("is_forked"):
                    self._exchange.histories.note_fork(
                        self._keys[refusal["alias"]], self._port.peer
                    )

    def _refuse(self, key: OriginPartition, reason: str) -> None:
        """Let a partition take another route."""
        if route := self._exchange.router.routes.get(key):
            route.note_refusal(Kind.FORWARDED, self._port.peer, reason, time.monotonic())
            self._exchange.wake()

    async def confirm_entries(self) -> None:
        """Tell the neighbour whenever its entries are durable here; until cancelled."""
        while await self._heard_entries.wait():
            self._heard_entries.clear()
            count = self._entry_count
            await self._membership.store.save()
            self._port.send(FrameType.GOSSIP, {"stored": count})

    async def keep_subscribed(self) -> None:
        """Make the subscriptions match the routes; until cancelled."""
        partitions = self._exchange.partitions
        while await self._rerouted.wait():
            self._rerouted.clear()
            checked = {key for key in sorted(self._wanted()) if await self._is_known_log(key)}
            ended = self._subscribed - self._wanted()
            self._subscribed -= ended
            started = []
            for key in sorted(checked - self._subscribed):
                offset = partitions.cursors(key.origin).get(key.partition)
                if offset is not None:
                    self._subscribed.add(key)
                    started.append(self._subscription(key, offset))
            if started or ended:
                aliases = sorted(map(self._alias, ended))
                self._port.send(FrameType.GOSSIP, {"subscribe": started, "unsubscribe": aliases})

    def _subscription(self, key: OriginPartition, offset: int) -> Record:
        record = {**key._asdict(), "alias": self._alias(key), "offset": offset}
        if last := self._exchange.partitions.get(key.partition).last_records.get(key.origin):
            record |= {"last_offset": last.offset, "last_time_ms": last.time_ms}
        return record

    async def _is_known_log(self, key: OriginPartition) -> bool:
        """Check that the neighbour's offsets refer to the same topic as ours."""
        log_id = self._advertised.get(key, Advertisement()).log_id
        if log_id in ("", self._exchange.router.advertised.get(key, Advertisement()).log_id):
            return True
        try:
            await self._exchange.histories.note_origin(key.origin, log_id)
        except PeerRefusedError:
            self._refuse(key, f"{self._port.peer} has a different log under the name {key.origin}")
            return False
        return True

    def _alias(self, key: OriginPartition) -> int:
        alias = self._aliases.setdefault(
            key, self._exchange.view.store.partition_count + len(self._keys)
        )
        self._keys[alias] = key
        return alias
