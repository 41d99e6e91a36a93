"""The end of a state transfer that needs the state; see `transfer`."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from schemas.errors import EventError, LinkClosedError, MalformedMessageError
from schemas.registry import Record, decode_bare, decode_event
from streams.state.crdt.entity_records import vector_of
from streams.state.crdt.merging import Buckets
from streams.state.crdt.partition import bucket_of
from streams.state.records.previews import PackedPreview
from streams.state.repair.parcels import LABEL, OFFER, Label, Order, Selection, decode_message
from streams.state.repair.planning import StateOffer, buckets_before, refusal
from streams.state.repair.progress import Progress
from streams.state.repair.refill import Delivery
from streams.state.repair.rulebook import Terms
from streams.state.repair.share import Share
from streams.state.repair.transfer import StateTransfers
from streams.state.snapshots.pieces import Pieces, is_piece
from streams.state.snapshots.previews import PreviewKey
from transport.hde.blob import decode_blob
from transport.session.control import BUCKET_UNIT_BYTES_MAX

SAVED_BYTES: Final = 1 << 20  # encoded; after so many a snapshot makes them durable


@dataclass(slots=True)
class _Arrival:
    """What is here of a parcel; each preview is a `PackedPreview`."""

    label: Label
    chunks: list[Record] = field(default_factory=list)
    previews: list[tuple[PreviewKey, bytes]] = field(default_factory=list)

    @property
    def is_whole(self) -> bool:
        return bool(len(self.chunks) >= self.chunks[-1]["chunk_count"])


@dataclass(slots=True)
class _Transfer:
    """One partition on its way here.

    Attributes:
        lacking: The buckets that are in no parcel yet.
        arriving: Parcels, by their first bucket.
        saved_bytes: How many had come at the last snapshot.
    """

    lacking: tuple[int, ...]
    selection: Selection
    progress: Progress
    arriving: dict[int, _Arrival] = field(default_factory=dict)
    saved_bytes: int = 0


class StateTaker:
    """Takes state within one session.

    Args:
        transfers: Those of the node.
        peer: The giver's region.
        ask: Sends an order.

    Attributes:
        on_refill: Given each parcel of a refill.
    """

    def __init__(self, transfers: StateTransfers, peer: str, ask: Callable[[Order], None]) -> None:
        self.on_refill: Callable[[Delivery], None] = lambda _delivery: None
        self._all = transfers
        self._peer = peer
        self._ask = ask
        self._transfers: dict[int, _Transfer] = {}
        self._refill: _Arrival | None = None  # no other unit comes between those of a parcel
        self._pieces = Pieces()
        self._units: asyncio.Queue[tuple[bytes, float]] = asyncio.Queue()

    def on_unit(self, unit: bytes) -> None:
        """Note what the peer sent, for `run`."""
        self._units.put_nowait((unit, time.monotonic()))

    async def run(self) -> None:
        """Take what comes, until cancelled.

        Raises:
            DwcpError: Of the peer, or of our Kafka.
        """
        while True:
            partition = await self.take(*await self._units.get())
            if partition is not None and (owned := self._all.partitions.active.get(partition)):
                await owned.snapshot()
                self._all.review()

    async def take(self, encoded: bytes, arrived_s: float) -> int | None:
        """Take a unit, and return its partition if a snapshot of that is due.

        Raises:
            MalformedMessageError: It is none, or was not asked for.
            LinkClosedError: Rules have changed, and the two regions do not agree on them yet.
            DwcpError: Of our Kafka.
        """
        try:
            unit = decode_bare("BucketUnit", encoded)
            content = unit["body"] and decode_blob(unit["body"], BUCKET_UNIT_BYTES_MAX).content
            if unit["bucket"] == OFFER:
                return self._on_offer(unit["partition"], unit["origin"], unit["start"], content)
            if is_piece(content) and (content := self._pieces.add(content)) is None:
                if self._refill is None:
                    self._transfers[unit["partition"]].progress.encoded_bytes += len(encoded)
                return None
            if self._collect_refill(unit, content):
                return None
            transfer = self._transfers[unit["partition"]]
            transfer.progress.encoded_bytes += len(encoded)
            arrival = self._collect(transfer, unit, content)
        except (EventError, KeyError) as error:
            raise MalformedMessageError(f"a bucket of {self._peer}: {error!r}") from error
        if arrival is None:
            return None
        await self._join(transfer, arrival, arrived_s)
        progress = transfer.progress
        progress.buckets_left -= len(arrival.label.buckets)
        if progress.buckets_left and progress.encoded_bytes - transfer.saved_bytes < SAVED_BYTES:
            return None
        transfer.saved_bytes = progress.encoded_bytes
        return progress.partition

    def begin(self, order: Order, progress: Progress) -> None:
        """See `Source`."""
        self._transfers[order.partition] = _Transfer(order.buckets, order.selection, progress)
        self._ask_more(self._transfers[order.partition])

    def end(self, partition: int) -> None:
        """See `Source`."""
        del self._transfers[partition]
        self._ask(Order(partition=partition))

    def close(self) -> None:
        """The session has ended."""
        self._all.leave(self)

    def _on_offer(self, partition: int, origin: str, start: int, content: bytes) -> int | None:
        state = self._all.partitions.get(partition).state
        terms = decode_message(Terms, content)
        self._all.on_offer(self, partition, StateOffer(self._peer, origin, start, terms))
        is_durable = state.vector.get(origin, 0) >= start
        return None if is_durable or buckets_before(state, origin, start) else partition

    def _collect_refill(self, unit: Record, content: bytes) -> bool:
        """Take a unit if it belongs to a refill, and tell whether it does."""
        if unit["bucket"] == LABEL:
            label = decode_message(Label, content)
            self._refill = None if label.applied is None else _Arrival(label)
            return self._refill is not None
        if (arrival := self._refill) is None:
            return False
        arrival.chunks.append(decode_event(content)[1])
        if arrival.is_whole:
            self._refill = None
            self.on_refill(Delivery(unit["partition"], arrival.label, self._entities(arrival)))
        return True

    def _entities(self, arrival: _Arrival) -> dict[int, list[Record]]:
        entities: dict[int, list[Record]] = {bucket: [] for bucket in arrival.label.buckets}
        for record in (record for chunk in arrival.chunks for record in chunk["entities"]):
            if (bucket := bucket_of(record["entity_id"])) not in entities:
                raise MalformedMessageError(f"{self._peer} sends an entity of another bucket")
            entities[bucket].append(record)
        return entities

    def _collect(self, transfer: _Transfer, unit: Record, content: bytes) -> _Arrival | None:
        """Add a unit to its parcel, and return that once it is whole."""
        if unit["bucket"] == LABEL:
            self._expect(transfer, decode_message(Label, content))
            self._ask_more(transfer)  # the next parcel travels while this one is joined
            return None
        arrival = transfer.arriving[unit["bucket"]]
        if unit["origin"]:
            change_offset = PackedPreview.decode(content).change_offset
            key = PreviewKey(unit["origin"], change_offset, unit["start"])
            arrival.previews.append((key, content))
            return None
        arrival.chunks.append(decode_event(content)[1])
        return transfer.arriving.pop(unit["bucket"]) if arrival.is_whole else None

    def _expect(self, transfer: _Transfer, label: Label) -> None:
        count = len(label.buckets)
        if label.buckets != transfer.lacking[:count]:
            raise MalformedMessageError(f"{self._peer} sends buckets that were not asked for")
        transfer.lacking = transfer.lacking[count:]
        transfer.arriving[label.buckets[0]] = _Arrival(label)

    def _ask_more(self, transfer: _Transfer) -> None:
        partition, selection = transfer.progress.partition, transfer.selection
        if transfer.lacking:
            self._ask(Order(partition=partition, buckets=transfer.lacking, selection=selection))

    async def _join(self, transfer: _Transfer, arrival: _Arrival, arrived_s: float) -> None:
        label, first, book = arrival.label, arrival.chunks[0], self._all.rulebook()
        if blocked := refusal(book, self._peer, label.terms):
            raise LinkClosedError(blocked.text)
        share = Share(book, label.terms, self._peer, book.region, transfer.selection)
        buckets = Buckets(
            self._entities(arrival),
            vector_of(first["vector"]),
            vector_of(first.get("switches", ())),
            share.excerpt(label),
        )
        state = self._all.partitions.get(transfer.progress.partition).state
        gaps = share.gaps(label, map(state.coverage, label.buckets), time.time_ns() // 1_000_000)
        if gaps:  # after a crash, we must not hold entities without their rules
            await self._all.store_rules(gaps)
        owned = self._all.partitions.get(transfer.progress.partition)
        await owned.merge_buckets(buckets, arrival.previews, arrived_s)
