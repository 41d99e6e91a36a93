"""The end of a state transfer that has the state; see `transfer`."""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Callable, Collection
from collections.abc import Set as AbstractSet
from typing import Final

from schemas.errors import LinkClosedError, MalformedMessageError
from schemas.levels import LARGE_TRANSFERS
from streams.state.crdt.partition import BUCKET_COUNT
from streams.state.crdt.store import Digest
from streams.state.records.previews import PackedPreview
from streams.state.repair.packing import pack
from streams.state.repair.parcels import LABEL, OFFER, Order, encode_message, encode_unit
from streams.state.repair.planning import refusal
from streams.state.repair.progress import Blocked, Cause, Progress
from streams.state.repair.rulebook import Terms
from streams.state.repair.share import Share
from streams.state.repair.transfer import StateTransfers
from streams.state.snapshots.pieces import FRAMING_BYTES, PIECE_BYTES, cut
from transport.session.control import BUCKET_UNIT_BYTES_MAX

CHUNK_BYTES_MAX: Final = BUCKET_UNIT_BYTES_MAX - FRAMING_BYTES
PATIENCE: Final = 5  # heartbeats: what is on its way arrives meanwhile
TOO_LARGE_S: Final = 600.0  # then the entity may have shrunk; each attempt ends a session


class StateGiver:
    """Offers and gives state within one session.

    Args:
        transfers: Those of the node.
        peer: The taker's region.
        level: Of the session.
        submit: Queues a unit.
    """

    def __init__(
        self, transfers: StateTransfers, peer: str, level: int, submit: Callable[[bytes], None]
    ) -> None:
        self._all = transfers
        self._partitions = transfers.partitions
        self._peer = peer
        self._takes_pieces = level >= LARGE_TRANSFERS.level
        self._submit = submit
        self._orders: asyncio.Queue[Order] = asyncio.Queue()
        self._progress: dict[int, Progress] = {}
        self._starts: dict[tuple[int, str], int] = {}  # these three: by partition and origin
        self._sent_terms: dict[tuple[int, str], Terms] = {}
        self._lacking = Counter[tuple[int, str]]()  # heartbeats in a row

    def refusal(self, partition: int) -> Blocked | None:
        """Return why the peer gets no state of a partition now, if that is so."""
        if self._is_too_large(partition):
            return Blocked(Cause.TOO_LARGE, self._peer)
        return refusal(self._all.rulebook(), self._peer, self._terms(partition))

    def offer(self, partition: int, origin: str, start: int) -> None:
        """Say that what stands before an offset of a region's log can be had as state only."""
        self._starts[partition, origin] = start
        if origin in self._terms(partition).private or self._is_too_large(partition):
            return
        terms = self._sent_terms[partition, origin] = self._terms(partition)
        self._submit(encode_unit(partition, OFFER, encode_message(terms), origin, start))

    def renew_offers(self) -> None:
        """Repeat the offers whose terms have changed, or that could not be made."""
        for (partition, origin), start in self._starts.items():
            if self._sent_terms.get((partition, origin)) != self._terms(partition):
                self.offer(partition, origin, start)

    def offer_rest(self, theirs: Digest, gone: AbstractSet[str], shared: Collection[int]) -> None:
        """Offer what we hold of regions that are gone, where the peer has lacked it for a while.

        A partition that its digest leaves out has a part of the state only. Its owner may be
        waiting to hear that we have nothing more.
        """
        lacking = Counter[tuple[int, str]]()
        states = self._partitions.view.store.partitions
        for partition in states.keys() & shared:
            digest = theirs.partitions.get(partition)
            for origin in sorted(gone):
                ours = states[partition].vector.get(origin, 0)
                known = 0 if digest is None else digest.vector.get(origin, 0)
                if ours > known or digest is None:
                    lacking[partition, origin] = self._lacking[partition, origin] + 1
                    if lacking[partition, origin] % PATIENCE == 0:  # we may have got more meanwhile
                        self.offer(partition, origin, ours)
        self._lacking = lacking

    def on_order(self, order: Order) -> None:
        """Note what the peer asks for."""
        if self._orders.qsize() >= BUCKET_COUNT * self._partitions.view.store.partition_count:
            raise MalformedMessageError(f"{self._peer} asks for more buckets than there are")
        self._orders.put_nowait(order)

    async def run(self) -> None:
        """Answer, until cancelled.

        Raises:
            PartitionNotHeldError: The partition has moved.
            LinkClosedError: The peer has to turn to another region, as after a change of rules.
        """
        with self._all.showing(self._progress.values()):
            while True:
                order = await self._orders.get()
                if not order.buckets:
                    self._progress.pop(order.partition, None)
                elif order.is_refill:
                    await self._refill(order)
                else:
                    await self._give(order)

    async def _give(self, order: Order) -> None:
        partition, first = order.partition, order.buckets[0]
        owned = self._partitions.get(partition)
        if blocked := self.refusal(partition):
            raise LinkClosedError(blocked.text)
        book = self._all.rulebook()
        terms = self._terms(partition)
        share = Share(book, terms, book.region, self._peer, order.selection)
        label, chunks = pack(owned.state, order.buckets, terms, share)
        if not self._fits(partition, chunks):
            raise LinkClosedError(Blocked(Cause.TOO_LARGE, self._peer).text)
        units = [encode_unit(partition, LABEL, encode_message(label))]
        amendments = owned.amender.previews.of_buckets(label.buckets)
        await owned.amender.store_verdicts()  # which gives ours their offsets
        for origin, amendment in amendments:
            if share.gives_amendment(origin, event := amendment.encode()):
                packed = PackedPreview(amendment.change_offset, amendment.undo, event).encode()
                units.append(encode_unit(partition, first, packed, origin, amendment.offset))
        units += await asyncio.to_thread(_chunk_units, partition, first, chunks)
        for unit in units:
            self._submit(unit)
        progress = self._progress.setdefault(partition, Progress(partition, self._peer))
        progress.encoded_bytes += sum(map(len, units))
        progress.buckets_left = len(order.buckets)

    async def _refill(self, order: Order) -> None:
        """Stay silent if we cannot give: the peer asks again, and the session must go on."""
        partition = order.partition
        owned = self._partitions.active.get(partition)
        if owned is None or self.refusal(partition):
            return
        book, terms = self._all.rulebook(), self._terms(partition)
        share = Share(book, terms, book.region, self._peer, order.selection)
        label, chunks = pack(owned.state, order.buckets, terms, share, is_refill=True)
        if not self._fits(partition, chunks):
            return
        units = await asyncio.to_thread(_chunk_units, partition, order.buckets[0], chunks)
        for unit in (encode_unit(partition, LABEL, encode_message(label)), *units):
            self._submit(unit)

    def _fits(self, partition: int, chunks: list[bytes]) -> bool:
        """Tell whether the peer can take some chunks. If not, the partition is refused a while."""
        if self._takes_pieces or max(map(len, chunks)) <= CHUNK_BYTES_MAX:
            return True
        self._all.too_large_s[self._peer, partition] = time.monotonic()
        return False

    def _is_too_large(self, partition: int) -> bool:
        """A peer of 0.8.0 gets no offer then: waiting for it would hold up its other partitions."""
        failed_s = self._all.too_large_s.get((self._peer, partition), -math.inf)
        return not self._takes_pieces and time.monotonic() < failed_s + TOO_LARGE_S

    def _terms(self, partition: int) -> Terms:
        owned = self._partitions.active.get(partition)
        book = self._all.rulebook()
        if owned is None:
            return book.terms(())
        private = self._all.private_writes.origins(book, owned.state)
        return book.terms(owned.state.origins(), partition, private)


def _chunk_units(partition: int, bucket: int, chunks: list[bytes]) -> list[bytes]:
    contents: list[bytes] = []
    for chunk in chunks:
        contents += [chunk] if len(chunk) <= CHUNK_BYTES_MAX else cut(chunk, PIECE_BYTES)
    return [encode_unit(partition, bucket, content) for content in contents]
