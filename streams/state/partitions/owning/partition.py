"""One partition of the state on the node that owns it, from its recovery until it is closed.

A partition has the same number in three topics: `dwcp.state`, which is *our log*;
`dwcp.replica.state`, with copies of the other regions' logs; and `dwcp.snapshots`. Its entities are
in memory. They come from the snapshot, and change in two ways: records of the first two topics are
applied, or another region transfers its entities.

::

    RECOVERING ─► ACTIVE ─► LOST
        └───────────┴────────┴───► CLOSED

A write to Kafka that fails may have been stored all the same, or may mean that another node has
taken over. So the partition is then *lost*, and writes nothing more. `PartitionManager` closes it,
and recovers a new one from what Kafka really has. If Kafka has lost records that were applied, the
partition is also *stopped*: no node recovers it until an operator decides.

Applying a record of our log can append another one to it. A *conversion* repeats a change in the
form that all regions read, if it came as JSON or in a registry's schema. An *amendment* carries the
result of a change's review.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain

from connectors.log import AtomicWriter, LogRecord
from schemas.errors import DwcpError, LogError, NotYetError
from schemas.log_trouble import LogTroubleError, LogTruncatedError
from schemas.registry import Record
from streams.state.crdt.entity import Entity
from streams.state.crdt.merging import Buckets, merge_bucket
from streams.state.crdt.partition import PartitionState, bucket_of
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.appending.appender import ReplicaAppender
from streams.state.partitions.appending.converter import Converter
from streams.state.partitions.appending.detour_set import DetourSet
from streams.state.partitions.appending.log_writer import OwnLogWriter
from streams.state.partitions.applying.applier import RecordApplier
from streams.state.partitions.applying.cleaner import PartitionCleaner
from streams.state.partitions.applying.runs import RunApplier, RunCollaborators
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.core import PartitionCore
from streams.state.partitions.lifecycle import Lifecycle, Phase
from streams.state.partitions.owning.log_checks import LogChecks
from streams.state.partitions.owning.notes import OwnerNotes
from streams.state.partitions.owning.recovery import RecoveryReplay
from streams.state.partitions.owning.snapshot_taker import SnapshotTaker
from streams.state.partitions.owning.trimmer import PartitionTrimmer
from streams.state.records.pauses import Pause
from streams.state.snapshots.loading import SnapshotLoad, load_snapshot
from streams.state.snapshots.previews import PreviewKey
from streams.state.snapshots.store import SnapshotStore
from streams.topics import APPLIED, REPLICA, STATE


class OwnedPartition:
    """An owned partition keeps its entities in step with its topics. Its parts do the other jobs.

    The entities always lag a little behind Kafka. Whoever decides by them waits first. For example,
    a producer's put stands at offset 7, and a conditional write arrives while the position is 5.
    `catch_up` applies offsets 5 to 7, so that the condition sees the put. If a transaction at
    offset 6 is still open, that gets no further than 6, and only `settle` waits for its end.

    Args:
        number: The partition's number.
        context: What all partitions of the node share.
        writer: Opening it has fenced the previous owner.
        on_lost: Called with the number and the cause when the partition is lost.
        preloaded: Its snapshot, if the node has loaded that before the partition was assigned.

    Attributes:
        state: The entities, and the version vector that says which records they contain.
        positions: The next offset to apply, by topic.
        pauses: The topics of which nothing is applied now, and why.
        has_settled: `settle` has succeeded, so all that earlier owners have appended is applied.
        last_records: The last record of each other region's log that is durable here.
        receipts: What became of the writes with an idempotency key.
        lineage: Tells whether older snapshots and the logs still lead to the entities.
        log_writer: Appends the owner's changes and time marks to our log.
        replicas: Appends other regions' records to the replica topic.
        amender: Reviews our log's changes, and appends their amendments.
        detours: Reroute the changes that were produced to the wrong partition.
        notes: Keep other features' progress for the next owner.
        cleaner: Expires entities, and collects garbage.
        checks: Stop the partition if Kafka has lost what was applied.
        trimmer: Deletes the old records that the snapshot holds.
    """

    def __init__(
        self,
        number: int,
        context: PartitionContext,
        writer: AtomicWriter,
        on_lost: Callable[[int, DwcpError], None],
        preloaded: SnapshotLoad | None = None,
    ) -> None:
        self.number = number
        self.state = state = _initial_state(number, context, preloaded)
        self.has_settled = False
        self._context = context
        self._region = context.view.region
        self._preloaded = preloaded
        self._catch_ups: set[asyncio.Task[None]] = set()

        self._lifecycle = lifecycle = Lifecycle(number, on_lost)
        self._snapshots = snapshots = SnapshotStore(
            self._region, state, context.log, writer, context.require_level
        )
        self._core = core = PartitionCore(context, state, lifecycle, snapshots, writer)
        self.last_records = snapshots.last_records
        self.receipts = snapshots.receipts
        self.lineage = snapshots.lineage

        self.replicas = ReplicaAppender(context, state, lifecycle, snapshots.last_records)
        self.amender = amender = Amender(context, state, lifecycle, snapshots)
        self.detours = DetourSet(core)
        detour = self.detours.own
        converter = Converter(context, number, writer)
        collaborators = RunCollaborators(snapshots, self.replicas, converter, amender, detour)
        runs = RunApplier(context, state, lifecycle, collaborators)
        self._applier = RecordApplier(context, state, lifecycle, amender, runs)
        self._witness = runs.witness
        self.positions: Mapping[str, int] = runs.positions
        self.pauses: Mapping[str, Pause] = runs.pauses

        self.log_writer = OwnLogWriter(core, amender, self.positions)
        self.notes = OwnerNotes(core, amender)
        self.cleaner = PartitionCleaner(core, amender)
        self.checks = LogChecks(core)
        self.trimmer = PartitionTrimmer(core, self._applier, self.detours)
        self._snapshot_taker = SnapshotTaker(core, self._applier, amender, detour, self.checks)

    # Its beginning and its end

    @property
    def phase(self) -> Phase:
        """The partition's current phase."""
        return self._lifecycle.phase

    async def recover(self, delivered: Mapping[str, int]) -> dict[str, float]:
        """Load the snapshot, replay both topics, become active, and return what that cost.

        Args:
            delivered: By topic, the end of what the consumer delivered while nobody could apply
                it. It grows until we are active, and the consumer does not deliver it again.

        Raises:
            LogTroubleError: A log is not the one that the snapshot was taken of.
        """
        try:
            began_s = time.monotonic()
            entity_count = await self._load_snapshot()
            snapshot_s = round(time.monotonic() - began_s, 3)
            replay = RecoveryReplay(self._core, self._applier, self.amender, self.detours.own)
            record_count = await replay.run(delivered)
            await self.amender.switch()
            await self._hide_expired()
            self._become_active()
            for topic in APPLIED:  # the consumer has gone on meanwhile
                if self.positions[topic] < delivered[topic]:
                    await self._applier.replay(topic, delivered[topic])
            # Only an active partition writes the amendments and copies that the replay called for.
            await self.amender.write_soon()
            self.detours.own.start()
        except LogTroubleError as error:
            await self.checks.store_trouble(error)
            raise
        return {
            "entities": entity_count,
            "records_replayed": record_count,
            "snapshot_s": snapshot_s,
        }

    async def _load_snapshot(self) -> int:
        """Go on from the snapshot, and return its number of entities."""
        snapshot = self._preloaded or await load_snapshot(self.state, self._context.log)
        entity_count, replica_offset = await self._snapshots.load(snapshot)
        self._preloaded = None
        self._applier.seek(replica_offset)
        return entity_count

    async def _hide_expired(self) -> None:
        """Hide what has expired before anyone reads.

        A snapshot says neither that nor what time it is. Expiry goes by the append times in our
        log, so a new mark is appended and applied first.
        """
        amended = self.amender.amending.overlay.entities()
        if any(entity.lifetime for entity in amended) or self.state.expiry.has_deadlines:
            marked_ms = await self.log_writer.mark()
            await self._applier.replay(STATE, await self._context.log_ends.now(self.number))
            await self.cleaner.hide_expired(self.state.heard_ms.get(self._region, marked_ms))

    def _become_active(self) -> None:
        state = self.state
        # An index that was built from a preloaded snapshot lacks the unapplied amendments.
        for entity in self.amender.amending.overlay.entities():
            state.announce(entity, was_visible=True)
        self._lifecycle.enter(Phase.ACTIVE)
        # A snapshot's buckets may all be newer than its manifest. Then the vector follows them.
        if state.reach(state.floor(self._region)):  # beyond the logs, so by a state transfer
            self.lineage.end()
        state.set_resident(self._context.view.store.resident)  # residency may have changed

    async def close(self) -> None:
        """Close the writer, after a moment for a write that is under way."""
        self._lifecycle.enter(Phase.CLOSED)
        for task in self._catch_ups:
            task.cancel()
        await asyncio.gather(*self._catch_ups, return_exceptions=True)
        await self.detours.close()
        await self.amender.close()
        await self._core.writer.close()

    # Applying records, and waiting for that

    async def apply(
        self, topic: str, records: Sequence[LogRecord], fetched_s: float, gap_from: int | None
    ) -> None:
        """Apply a batch that the consumer delivered; see `RecordApplier.apply`."""
        try:
            await self._applier.apply(topic, records, fetched_s, gap_from)
        except LogTroubleError as error:
            await self.checks.stop(error)
        except LogError as error:  # the consumer does not deliver the batch again
            self._lifecycle.lose(error)

    async def catch_up(self, end: int | None = None) -> None:
        """Apply our log up to an offset, by default its last stable offset.

        The work has a task of its own, so a caller that gives up interrupts no dead letter or
        conversion. A pause ends the wait early.

        Raises:
            PartitionNotHeldError: The partition is no longer active.
        """
        task = asyncio.ensure_future(self._catch_up(end))
        self._catch_ups.add(task)
        task.add_done_callback(self._on_caught_up)
        await asyncio.wait({task})
        self._lifecycle.require_active()
        task.result()

    async def _catch_up(self, end: int | None) -> None:
        try:
            if end is None:
                end = await self._context.log_ends.now(self.number)
            await self._applier.catch_up(end)
        except LogTroubleError as error:
            await self.checks.stop(error)

    def _on_caught_up(self, task: "asyncio.Task[None]") -> None:
        self._catch_ups.discard(task)
        if not task.cancelled():
            task.exception()  # its caller raises it, unless that has given up

    async def settle(self, *, with_amendments: bool) -> None:
        """Apply all that Kafka has acknowledged, also behind a transaction that is open now.

        Applying a record can append another, its conversion or its amendment. So this may take
        three passes. Readers see an amendment before it is applied, so only a caller that works on
        the stored entities needs `with_amendments`.

        Raises:
            NotYetError: Our log is paused.
        """
        await self._catch_up_with_acknowledged()
        if self.is_converting:
            await self._catch_up_with_acknowledged()
        if with_amendments:
            amended_end = await self.amender.amend()
            if self.positions[STATE] < amended_end:
                await self._catch_up_with_acknowledged()
        if pause := self.pauses.get(STATE):
            raise NotYetError(f"partition {self.number} is paused: {pause.error}")
        self.has_settled = True

    async def settle_detours(self) -> None:
        """Return when the misplaced changes that Kafka has acknowledged have their copies."""
        await self.settle(with_amendments=False)
        await self.detours.settle()

    async def _catch_up_with_acknowledged(self) -> None:
        await self.catch_up(await self._context.log_ends.decided(self.number))

    # What is applied

    def entity(self, entity_id: str) -> Entity:
        """Return an entity as readers see it, or an empty one; do not change it."""
        return self.state.read(entity_id) or Entity(entity_id, bucket_of(entity_id))

    def has_applied(self, offset: int) -> bool:
        """Tell whether our log is applied past an offset."""
        return offset < self.positions[STATE]

    def has_read(self, offset: int) -> bool:
        """Tell whether a record was just applied at an offset of our log, which proves its commit.

        `has_applied` is also true of an aborted record's offset. This is not, but it remembers
        only the records of the last seconds.
        """
        return self._snapshots.has_noted(STATE, offset)

    def has_reached(self, end: int) -> bool:
        """Tell whether our log is known to have no unapplied record before an offset."""
        return self._applier.has_reached(end)

    @property
    def is_converting(self) -> bool:
        """Whether some applied records have yet to take effect, by their conversions."""
        return self.positions[STATE] < self._applier.hidden.converted_end

    def applied(self) -> tuple[int, dict[str, int]]:
        """Return the position in the replica topic, and a copy of the version vector."""
        return self.positions[REPLICA], dict(self.state.vector)

    def log_id(self, region: str) -> str:
        """Return the id of the topic that our offsets of a region refer to; empty if unknown."""
        if region == self._region:
            return self._snapshots.topic_ids[STATE]
        return self._snapshots.origins.get(region, "")

    # State transfers and snapshots

    async def tell_guards(self, entities: Mapping[int, Iterable[Record]]) -> None:
        """Await this before another region's entities, given by bucket, are joined into ours.

        Erasure and tables may first have to write something again that those would replace.
        """
        for guard in self._context.guards:
            await guard.before_entities(self.number, chain(*entities.values()))

    async def merge_buckets(
        self, buckets: Buckets, previews: Iterable[tuple[PreviewKey, bytes]], arrived_s: float
    ) -> None:
        """Join another region's buckets into ours; the next snapshot makes them durable.

        Args:
            buckets: Its entities, with the version vector that they have reached.
            previews: The amendments that its readers see in them, but that it has not applied.
            arrived_s: A moment of `time.monotonic` by which they had arrived. Calls with the same
                one share their requests to Kafka.

        Raises:
            LogTroubleError: That region has applied more of our log than the log has.
            PartitionNotHeldError: The partition is no longer active.
        """
        await self.tell_guards(buckets.entities)
        await self._review_own_first(arrived_s)
        await self._check_own_log_covers(buckets)
        self._witness.note_transfer()
        self.state.note_switches(buckets.switches)
        changed: list[Entity] = []
        for bucket, entities in buckets.entities.items():
            changed += merge_bucket(self.state, bucket, entities, buckets.vector, buckets.excerpt)
        for key, event in previews:
            changed += self.amender.previews.add(key, event)
        self.amender.note_merged(changed)
        self._context.view.progress.happened()
        self._context.view.notify(changed)

    async def _review_own_first(self, arrived_s: float) -> None:
        """Apply our log first: a change of ours that returns in a bucket would get no review."""
        high_watermark = await self._context.log_ends.high_watermark_after(self.number, arrived_s)
        if not self.has_reached(high_watermark):
            await self.catch_up()
        # An open transaction may hide more changes. Their reviews must not see these buckets.
        self._applier.hidden.note_transfer(high_watermark)

    async def _check_own_log_covers(self, buckets: Buckets) -> None:
        """Stop if buckets have writes of ours beyond our log's end, which Kafka must have lost."""
        vectors = (buckets.vector, *buckets.excerpt.vectors.values())
        their_end = max(vector.get(self._region, 0) for vector in vectors)
        our_end = self.positions[STATE]
        if their_end > our_end:  # perhaps we are only behind
            our_end = await self._core.high_watermark(STATE)
        self._lifecycle.require_active()
        if their_end > our_end:
            error = LogTruncatedError(STATE, self.number, their_end, our_end)
            await self.checks.stop(error)
            raise error

    @property
    def has_unsaved_merges(self) -> bool:
        """Whether state from a peer is neither in the snapshot nor in the logs."""
        return self._snapshots.has_unsaved_merges

    @property
    def applied_bytes(self) -> int:
        """The size of the records that this owner has applied."""
        return self._snapshots.applied_bytes

    @property
    def has_pieces(self) -> bool:
        """Whether its snapshot has `pieces`, which 0.8.0 cannot load."""
        return bool(self._snapshots.in_pieces)

    async def snapshot(self, max_delay_s: float = 0.0) -> int:
        """Write what changed since the last snapshot, and return the number of records written.

        It writes nothing while a snapshot would be unsafe: `SnapshotTaker`. One that is not yet
        worth its bytes is put off for up to `max_delay_s`.

        Raises:
            LogError: Kafka has failed, and the partition is lost.
        """
        return await self._snapshot_taker.take(max_delay_s)


def _initial_state(
    number: int, context: PartitionContext, preloaded: SnapshotLoad | None
) -> PartitionState:
    """Return the preloaded state or an empty one, whose expiry knows the regions."""
    view = context.view
    if preloaded is None:
        state = PartitionState(number, view.store.partition_count, view.store.resident)
    else:
        state = preloaded.state
    state.expiry.region = view.region
    state.expiry.peers = lambda: view.members - {view.region}
    return state
