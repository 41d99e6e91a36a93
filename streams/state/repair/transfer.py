"""State for a region that logs do not go back far enough for: it joined late, or was away too long.

The region whose log begins too late says so. The other one then asks for buckets, one after the
other, from one region at a time, and joins them to its own. Each bucket says by its vector what is
in it. So nothing that is here comes twice, also after a restart, and when all buckets are here the
logs go on from what all of them hold.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Any, Final

import structlog

from schemas.errors import DwcpError, EventError, MalformedMessageError, OutdatedPeerError
from schemas.registry import Record, decode_bare, decode_event, encode_bare
from streams.state.crdt.entity_records import vector_of
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.crdt.store import Digest
from streams.state.partitions.manager import PartitionManager
from streams.state.records.previews import PackedPreview
from streams.state.rules.unapplied import Amendment
from streams.state.snapshots.format import encode_bucket
from streams.state.snapshots.previews import PreviewKey
from transport.hde.blob import decode_blob, encode_blob
from transport.hde.unit import Named
from transport.session.control import BUCKET_UNIT_BYTES_MAX
from transport.session.events import BucketWanted

log = structlog.get_logger(__name__)

ASKED_MAX: Final = 4  # buckets of a partition on their way
PATIENCE: Final = 5  # heartbeats: what is on its way arrives meanwhile
SAVED_BYTES: Final = 1 << 20  # encoded; after so many a snapshot makes them durable


class StateGiver:
    """The end of a session that has the state.

    Args:
        partitions: The state.
        submit: Queues a unit.
        on_unreadable: Given if the peer cannot read merge rules 2, and told of each partition that
            is withheld for that. Such a bucket would end the session, and with it the mirror's.
        with_previews: The peer takes a bucket's unapplied amendments, ahead of its chunks.

    Attributes:
        given_count: Buckets that were sent. The peer ends the session once it has all.
    """

    def __init__(
        self,
        partitions: PartitionManager,
        submit: Callable[[bytes], None],
        on_unreadable: Callable[[int, DwcpError], None] | None = None,
        *,
        with_previews: bool = False,
    ) -> None:
        self.given_count = 0
        self._with_previews = with_previews
        self._on_unreadable = on_unreadable
        self._partitions = partitions
        self._submit = submit
        self._wanted: asyncio.Queue[BucketWanted] = asyncio.Queue()
        self._lacking = Counter[tuple[int, str]]()  # heartbeats in a row, by partition and origin

    def offer(self, partition: int, origin: str, start: int) -> None:
        """Say that what stands before an offset of a region's log can be had as state only."""
        if self._withholds(partition):
            return
        place = {"partition": partition, "origin": origin, "start": start}
        self._submit(encode_bare("BucketUnit", place | {"bucket": -1, "body": b""}))

    def offer_rest(self, theirs: Digest, gone: AbstractSet[str], shared: Collection[int]) -> None:
        """Offer what we hold of regions that are gone, where the peer has lacked it for a while.

        A partition that its digest leaves out has a part of the state only: a transfer broke.
        """
        lacking = Counter[tuple[int, str]]()
        for partition in shared:
            digest = theirs.partitions.get(partition)
            known = {} if digest is None else digest.vector
            state = self._partitions.view.store.partitions.get(partition)
            vector = state.vector if state is not None else {}
            for origin in vector.keys() & gone:
                ours = vector[origin]
                if ours > known.get(origin, 0):
                    lacking[partition, origin] = self._lacking[partition, origin] + 1
                    if lacking[partition, origin] % PATIENCE == 0:  # we may have got more meanwhile
                        self.offer(partition, origin, ours)
        self._lacking = lacking

    def on_wanted(self, wanted: BucketWanted) -> None:
        """Note what the peer asks for."""
        self._wanted.put_nowait(wanted)

    async def run(self) -> None:
        """Answer, until cancelled.

        Raises:
            PartitionNotHeldError: The partition has moved.
        """
        while True:
            wanted = await self._wanted.get()
            if self._withholds(wanted.partition):
                continue
            owned = self._partitions.get(wanted.partition)
            chunks = encode_bucket(owned.state, wanted.bucket)
            if self._with_previews:
                amendments = owned.previews.of_bucket(wanted.bucket)
                await owned.store_verdicts()  # which gives ours their offsets
                for origin, amendment in amendments:
                    self._submit(_preview_unit(wanted, origin, amendment))
            for unit in await asyncio.to_thread(bucket_units, wanted, chunks):
                self._submit(unit)
            self.given_count += 1

    def _withholds(self, partition: int) -> bool:
        owned = self._partitions.active.get(partition)
        if self._on_unreadable is None or owned is None or not owned.state.switches:
            return False
        self._on_unreadable(partition, OutdatedPeerError(partition))
        return True


def bucket_units(wanted: BucketWanted, chunks: list[bytes]) -> list[bytes]:
    """Return a bucket's chunks as units."""
    place = {"partition": wanted.partition, "origin": "", "start": -1, "bucket": wanted.bucket}
    return [
        encode_bare("BucketUnit", place | {"body": encode_blob(Named.of(chunk))})
        for chunk in chunks
    ]


def _preview_unit(wanted: BucketWanted, origin: str, amendment: Amendment) -> bytes:
    packed = PackedPreview(amendment.change_offset, amendment.undo, amendment.encode())
    unit = {
        "partition": wanted.partition,
        "origin": origin,
        "start": amendment.offset,
        "bucket": wanted.bucket,
        "body": encode_blob(Named.of(packed.encode())),
    }
    return encode_bare("BucketUnit", unit)


def buckets_before(state: PartitionState, origin: str, start: int) -> list[int]:
    """Return the buckets that lack something from before an offset of an origin's log."""
    return [b for b in range(len(state.buckets)) if state.bucket_vector(b).get(origin, 0) < start]


@dataclass(slots=True)
class Transfer:
    """The state of one partition on its way here.

    Attributes:
        lacking: Buckets still to be asked for.
        asked: Buckets on their way, with the chunks that are here.
        previews: For those buckets, each unapplied amendment as a `PackedPreview`.
        unsaved_bytes: Encoded, of buckets that are here and perhaps not durable.
        taken_bytes: Encoded, of all that came.
    """

    lacking: list[int]
    asked: dict[int, list[Record]] = field(default_factory=dict)
    previews: dict[int, list[tuple[PreviewKey, bytes]]] = field(default_factory=dict)
    unsaved_bytes: int = 0
    taken_bytes: int = 0


class StateTransfers:
    """What a node takes from peers: of each partition from one session at a time.

    Args:
        partitions: Where the state goes.
        restart: Lets all sessions begin anew: peers go on with their logs, or offer state again.
    """

    def __init__(self, partitions: PartitionManager, restart: Callable[[], None]) -> None:
        self.partitions = partitions
        self._restart = restart
        self._givers: dict[int, StateTaker] = {}
        self._waiting: set[int] = set()  # partitions that others could give, too
        partitions.add_transfer_listener(self._on_reached)

    def may_begin(self, taker: "StateTaker", partition: int) -> bool:
        """Tell whether a session is the one to take a partition."""
        if partition in self._givers:
            self._waiting.add(partition)
            return False
        self._givers[partition] = taker
        return True

    def leave(self, taker: "StateTaker") -> None:
        """Let others give what a session did not give to its end."""
        left = {partition for partition, giver in self._givers.items() if giver is taker}
        for partition in left:
            del self._givers[partition]
        if left & self._waiting:
            self._waiting -= left
            self._restart()

    def to_json(self) -> list[dict[str, Any]]:
        """Return how far each one is."""
        return [giver.to_json(partition) for partition, giver in sorted(self._givers.items())]

    def _on_reached(self, partition: int) -> None:
        """All buckets of a partition are here and durable."""
        giver = self._givers.pop(partition, None)
        if giver is not None:
            log.info("state.taken", **giver.to_json(partition))
        if not self._givers:
            self._waiting.clear()
            self._restart()


class StateTaker:
    """The end of a session that takes state.

    Args:
        transfers: Those of the node.
        ask: Asks the peer for a bucket of a partition.

    Attributes:
        peer: Its region.
    """

    def __init__(self, transfers: StateTransfers, ask: Callable[[int, int], None]) -> None:
        self.peer = ""
        self._all = transfers
        self._ask = ask
        self._transfers: dict[int, Transfer] = {}
        self._units: asyncio.Queue[bytes] = asyncio.Queue()

    def on_unit(self, unit: bytes) -> None:
        """Note what the peer sent, for `run`."""
        self._units.put_nowait(unit)

    async def run(self) -> None:
        """Take what comes, until cancelled.

        Raises:
            DwcpError: Of the peer, or of our Kafka.
        """
        while True:
            partition = await self.take(await self._units.get())
            if partition is not None and (owned := self._all.partitions.active.get(partition)):
                await owned.snapshot()

    async def take(self, unit: bytes) -> int | None:
        """Take a unit.

        Returns:
            The partition when a snapshot of it is due.

        Raises:
            MalformedMessageError: It is none, or was not asked for.
            DwcpError: Of our Kafka.
        """
        try:
            found = decode_bare("BucketUnit", unit)
            if found["bucket"] < 0:
                return self._on_offer(found["partition"], found["origin"], found["start"])
            event = decode_blob(found["body"], BUCKET_UNIT_BYTES_MAX).content
            transfer = self._transfers[found["partition"]]
            chunks = transfer.asked[found["bucket"]]
            if found["origin"]:
                change_offset = PackedPreview.decode(event).change_offset
                key = PreviewKey(found["origin"], change_offset, found["start"])
                transfer.previews.setdefault(found["bucket"], []).append((key, event))
                return None
            chunk = decode_event(event)[1]
        except (EventError, KeyError) as error:
            raise MalformedMessageError(f"a bucket of {self.peer}: {error!r}") from error
        chunks.append(chunk)
        transfer.taken_bytes += len(unit)
        transfer.unsaved_bytes += len(unit)
        if len(chunks) < chunk["chunk_count"]:
            return None
        return await self._join(transfer, found["partition"], found["bucket"])

    def close(self) -> None:
        """The session has ended."""
        self._all.leave(self)

    def to_json(self, partition: int) -> dict[str, Any]:
        """Return how far a partition is."""
        transfer = self._transfers[partition]
        return {
            "partition": partition,
            "peer": self.peer,
            "buckets": BUCKET_COUNT,
            "buckets_left": len(transfer.lacking) + len(transfer.asked),
            "bytes": transfer.taken_bytes,
        }

    def _on_offer(self, partition: int, origin: str, start: int) -> int | None:
        """Ask for all buckets that lack something from before an offset of a region's log."""
        lacking = buckets_before(self._all.partitions.get(partition).state, origin, start)
        if not lacking:
            return partition  # all of it is here, if not durable
        if self._all.partitions.view.store.resident:
            text = (
                "residency.key_spaces is set, or encryption.clear_text is withhold: a peer may "
                "not hold all of this region's state"
            )
            log.error("state.refused", partition=partition, peer=self.peer, text=text)
        elif self._all.may_begin(self, partition):
            log.info("state.wanted", partition=partition, peer=self.peer, buckets=len(lacking))
            self._transfers[partition] = Transfer(lacking)
            self._ask_more(partition)
        return None

    async def _join(self, transfer: Transfer, partition: int, bucket: int) -> int | None:
        chunks = transfer.asked.pop(bucket)
        entities = [entity for chunk in chunks for entity in chunk["entities"]]
        vector = vector_of(chunks[0]["vector"])
        switches = vector_of(chunks[0].get("switches", ()))
        previews = transfer.previews.pop(bucket, [])  # they count together with this bucket
        owned = self._all.partitions.get(partition)
        await owned.merge_bucket(bucket, entities, vector, switches, previews)
        self._ask_more(partition)
        if transfer.asked and transfer.unsaved_bytes < SAVED_BYTES:
            return None
        transfer.unsaved_bytes = 0
        return partition

    def _ask_more(self, partition: int) -> None:
        transfer = self._transfers[partition]
        while transfer.lacking and len(transfer.asked) < ASKED_MAX:
            bucket = transfer.lacking.pop(0)
            transfer.asked[bucket] = []
            self._ask(partition, bucket)
