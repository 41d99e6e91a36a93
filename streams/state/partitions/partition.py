"""One partition on this node, from its recovery until it is closed."""

import asyncio
import contextlib
import gc
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

import structlog

from connectors.errors import OpenTransactionError
from connectors.log import Append, AtomicWriter, Log, LogRecord, NewRecord, RecordRange
from schemas.errors import ConflictError, DwcpError, LogError, NotYetError
from schemas.log_trouble import LogStoppedError, LogTroubleError, LogTruncatedError
from schemas.registry import Record
from streams.state.crdt.entity import Entity
from streams.state.crdt.merging import Buckets, merge_bucket
from streams.state.crdt.partition import PartitionState, bucket_of
from streams.state.partitions.amender import Amender
from streams.state.partitions.appender import ReplicaAppender
from streams.state.partitions.applier import RecordApplier
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.converter import Converter
from streams.state.partitions.detour import Decode, Detour, Ownership
from streams.state.partitions.lifecycle import Lifecycle, Phase
from streams.state.partitions.marker import Marker
from streams.state.partitions.runs import RunApplier, RunCollaborators
from streams.state.records.pauses import Pause
from streams.state.records.previews import Reviewed, reviewed_header
from streams.state.rules.steps import Draft
from streams.state.snapshots.applied_records import Observation
from streams.state.snapshots.format import MergedNote
from streams.state.snapshots.loading import SnapshotLoad
from streams.state.snapshots.previews import PreviewKey
from streams.state.snapshots.store import SnapshotStore
from streams.topics import APPLIED, REPLICA, STATE
from transport.aio.garbage import is_worth_freezing
from transport.aio.time_slices import in_time_slices

log = structlog.get_logger(__name__)

SURPLUS_OWNER: Final = 0  # this partition's owner also follows the added ones
_EXPIRY_STEPS: Final = 1_000  # in one turn of the event loop


class OwnedPartition:
    """The owner of one partition's entities and of its fenced writer.

    A method that writes raises `LogError` if Kafka fails, and the partition is then lost.

    Attributes:
        last_records: Of the other regions' logs, durable here.
        receipts: Of writes with an idempotency key.
        has_settled: All that earlier owners have appended is applied.
        positions: The next offset to apply, by topic.
        pauses: The topics of which nothing is applied now, and why.
        surplus_detours: Of the added partitions that it follows, by their numbers.
    """

    def __init__(
        self,
        number: int,
        context: PartitionContext,
        writer: AtomicWriter,
        on_lost: Callable[[int, DwcpError], None],
        preloaded: SnapshotLoad | None = None,
    ) -> None:
        store = context.view.store
        self.number = number
        self._preloaded = preloaded
        self.state = state = (
            PartitionState(number, store.partition_count, store.resident)
            if preloaded is None
            else preloaded.state
        )
        state.expiry.region = store.region
        state.expiry.peers = lambda: context.view.members - {store.region}
        self._context = context
        self._region = store.region
        self._writer = writer
        self._lifecycle = lifecycle = Lifecycle(number, on_lost)
        self._snapshots = SnapshotStore(store.region, state, context.log, writer)
        self.last_records = self._snapshots.last_records
        self.receipts = self._snapshots.receipts
        self.has_settled = False
        self._appender = ReplicaAppender(context, state, lifecycle, self.last_records)
        converter = Converter(context, number, writer)
        self._amender = Amender(context, state, lifecycle, self._snapshots)
        self.previews = self._amender.previews
        self._ownership = Ownership(context, state, lifecycle, self._snapshots, writer)
        self._detour = Detour(self._ownership, number)
        self.surplus_detours: dict[int, Detour] = {}
        parts = (self._snapshots, self._appender, converter, self._amender, self._detour)
        self._runs = RunApplier(context, state, lifecycle, RunCollaborators(*parts))
        self._applier = RecordApplier(context, state, lifecycle, self._amender, self._runs)
        self._marker = Marker(context.view.staleness.clock(number))
        self._marked_end = 0
        self._catch_ups: set[asyncio.Task[None]] = set()
        self.positions: Mapping[str, int] = self._applier.positions
        self.pauses: Mapping[str, Pause] = self._applier.pauses

    @property
    def phase(self) -> Phase:
        """Its current phase."""
        return self._lifecycle.phase

    @property
    def merged_note(self) -> MergedNote:
        """The last note about `dwcp.merged`."""
        return self._snapshots.merged_note

    @property
    def has_unsaved_merges(self) -> bool:
        """Whether state from a peer is neither in the snapshot nor in the logs."""
        return self._snapshots.has_unsaved_merges

    @property
    def is_reviewed(self) -> bool:
        """Whether our log has switched to merge rules 2."""
        return self._amender.is_on

    @property
    def is_converting(self) -> bool:
        """Whether some applied records have yet to take effect, by their conversions."""
        return self.positions[STATE] < self._runs.hidden.converted_end

    @property
    def detours(self) -> dict[int, Detour]:
        """Its own and those of the added partitions that it follows, by partition."""
        return {self.number: self._detour, **self.surplus_detours}

    @property
    def written_end(self) -> int:
        """See `Amender`."""
        return self._amender.written_end

    @property
    def reviewed(self) -> Reviewed | None:
        """How far the verdicts on our log are durable; None under merge rules 1."""
        return self._amender.reviewed if self._amender.is_on else None

    def log_id(self, region: str) -> str:
        """Return the id of the topic that our offsets of a region refer to; empty if unknown."""
        if region == self._region:
            return self._snapshots.topic_ids[STATE]
        return self._snapshots.origins.get(region, "")

    def cursor(self, origin: str) -> int:
        """Return the next offset wanted of an origin's log; all before it is durable here."""
        return self._appender.cursor(origin)

    def applied(self) -> tuple[int, dict[str, int]]:
        """Return the position in the replica topic, and a copy of the version vector."""
        return self.positions[REPLICA], dict(self.state.vector)

    async def recover(self, delivered: Mapping[str, int]) -> dict[str, float]:
        """Load the snapshot, replay both topics, become active, and return what that cost.

        Args:
            delivered: By topic, the end of what the consumer delivered while nobody could apply
                it. It grows until we are active.

        Raises:
            LogTroubleError: A log is not the one that the snapshot was taken of.
        """
        try:
            cost = await self._load_and_replay(delivered)
            await self._expire_recovered()
            for entity in self._amender.amending.overlay.entities():
                self.state.announce(entity, was_visible=True)  # an early index lacks amendments
            self._lifecycle.enter(Phase.ACTIVE)
            self.state.reach(self.state.floor(self._region))
            self.state.set_resident(self._context.view.store.resident)  # it may have changed
            for topic in APPLIED:
                if self.positions[topic] < delivered[topic]:
                    await self._applier.replay(topic, delivered[topic])
            await self._amender.write_soon()
            self._detour.start()
        except LogTroubleError as error:
            await self._note_trouble(error)
            raise
        return cost

    async def apply(
        self, topic: str, records: Sequence[LogRecord], fetched_s: float, gap_from: int | None
    ) -> None:
        """Apply a batch that the consumer delivered; records may repeat, or follow a gap."""
        try:
            await self._applier.apply(topic, records, fetched_s, gap_from)
        except LogTroubleError as error:
            await self.stop(error)
        except LogError as error:  # the consumer does not deliver the batch again
            self._lifecycle.lose(error)

    async def catch_up(self, end: int | None = None) -> None:
        """Apply what our log has now, or up to an offset. It is safe to cancel."""
        task = asyncio.ensure_future(self._catch_up(end))
        self._catch_ups.add(task)
        task.add_done_callback(self._on_caught_up)
        await asyncio.wait({task})
        self._lifecycle.require_active()
        task.result()

    async def amend(self) -> int:
        """Write the amendments of all that is applied, and return the offset after the last."""
        if self._amender.amending.has_unapplied:
            await self._amender.flush()
        return self._amender.written_end

    async def append_amendments(self, drafts: Iterable[tuple[str, Draft]]) -> None:
        """Store amendments of entities under merge rules 2. Readers see them at once."""
        self._lifecycle.require_active()
        for entity_id, draft in drafts:
            self._amender.amending.queue(entity_id, draft)
        await self._amender.flush()

    async def settle(self, *, with_amendments: bool) -> None:
        """Apply all that Kafka has acknowledged, also behind a transaction that is open now."""
        await self.catch_up(await self._context.log_ends.decided(self.number))
        if self.is_converting:
            await self.catch_up(await self._context.log_ends.decided(self.number))
        if with_amendments and not self.has_applied(await self.amend() - 1):
            await self.catch_up(await self._context.log_ends.decided(self.number))
        if pause := self.pauses.get(STATE):
            raise NotYetError(f"partition {self.number} is paused: {pause.error}")
        if not self.has_settled:
            await self._snapshots.read_old_batches()
        self.has_settled = True

    def follow_surplus(self, number: int, offsets: range, decode: Decode) -> None:
        """Reroute an added partition's changes. `offsets` are those that older releases left."""
        detour = self.surplus_detours[number] = Detour(self._ownership, number, decode)
        detour.load(offsets.stop)
        detour.follow(offsets.start)

    async def settle_detours(self) -> None:
        """Return when the misplaced changes that Kafka has acknowledged have their copies."""
        await self.settle(with_amendments=False)
        if self.number == SURPLUS_OWNER:
            found_count = len(await self._context.log.end_offsets(STATE))
            if self.state.partition_count + len(self.surplus_detours) < found_count:
                raise NotYetError(f"nobody follows the added partitions of {STATE} yet")
        for detour in self.detours.values():
            await detour.settle()

    def has_applied(self, offset: int) -> bool:
        """Tell whether a record of our log is applied."""
        return offset < self.positions[STATE]

    def has_read(self, offset: int) -> bool:
        """As `has_applied`, but false for an aborted record, and for one of some seconds ago."""
        return self._snapshots.has_noted(STATE, offset)

    def has_reached(self, end: int) -> bool:
        """See `RecordApplier`."""
        return self._applier.has_reached(end)

    async def append_fenced(self, records: Sequence[NewRecord]) -> list[int]:
        """Append to our log unless another node has taken over, and return the offsets."""
        self._lifecycle.require_active()
        with self._lifecycle.writing(), self._marker.writing():
            append = Append(STATE, self.number, records, topic_id=self.log_id(self._region))
            offsets = await self._context.transactions.append(self._writer, append)
        self._amender.note_written(offsets)
        for record in records:
            self.receipts.expect(record)
        return offsets

    async def store_verdicts(self) -> None:
        """Return when the amendments of all that is applied now are durable."""
        await self._amender.store_verdicts()

    def entity(self, entity_id: str) -> Entity:
        """Return an entity as readers see it, or an empty one; do not change it."""
        return self.state.read(entity_id) or Entity(entity_id, bucket_of(entity_id))

    def refusal(self, offset: int, change_index: int) -> ConflictError | None:
        """Return why a change of our log that was applied lately has been refused, if it has."""
        return self._amender.refusal(offset, change_index)

    async def switch_rules(self) -> None:
        """Let all later records of our log follow merge rules 2."""
        await self._amender.switch()

    def collect(self, bucket: int) -> None:
        """Collect the garbage of a bucket."""
        view = self._context.view
        origins = view.possible_origins
        if self._amender.is_on:
            self._amender.amending.sweep(bucket, origins, view.neighbour_vectors(self.number))
        self.state.collect(bucket, origins)

    @property
    def is_expiry_idle(self) -> bool:
        """Whether no entity awaits a deadline, and our log's time is that of the last `expire`."""
        expiry = self.state.expiry
        return expiry.now_ms == self.state.heard_ms.get(self._region) and not expiry.has_deadlines

    async def expire(self) -> None:
        """Hide what has expired by the last applied record of our log.

        That clock stands still while renewals wait in a backlog or behind an open transaction.
        """
        if now_ms := self.state.heard_ms.get(self._region):
            self.receipts.expire(now_ms)
            await self._expire(now_ms)

    def note_progress(self) -> None:
        """Start storing how far our log has been reviewed, if that has changed."""
        self._amender.amending.forget_applied()
        self._amender.start_write()

    @property
    def has_unmarked_reviews(self) -> bool:
        """Whether a reader of our log cannot tell yet that some changes have their verdicts."""
        return self._amender.changes_end > self._marked_end

    async def mark(self) -> int:
        """Append an empty batch that says how far our log is reviewed; return its append time."""
        reviewed = self.reviewed
        headers = () if reviewed is None else reviewed_header(reviewed.end)
        marked_ms = await self._marker.append(headers, self.positions[STATE])
        if reviewed is not None:
            self._marked_end = reviewed.end
        return marked_ms

    async def append_replica(self, origin: str, part: RecordRange) -> int:
        """Append the new records of a range of an origin's log, and return their number.

        Raises:
            BadUnitError: The range begins after the cursor.
            PartitionNotHeldError: The partition is no longer active.
        """
        return await self._appender.append(origin, part)

    async def tell_guards(self, entities: Mapping[int, Iterable[Record]]) -> None:
        """Await this before another region's entities, given by bucket, are joined into ours."""
        for guard in self._context.guards:
            await guard.before_entities(self.number, chain(*entities.values()))

    async def merge_buckets(
        self, buckets: Buckets, previews: Iterable[tuple[PreviewKey, bytes]], arrived_s: float
    ) -> None:
        """Join another region's buckets into ours; the next snapshot makes them durable.

        All that had arrived by one moment of `time.monotonic` share their requests to Kafka.

        Raises:
            LogTroubleError: That region has applied more of our log than the log has.
            PartitionNotHeldError: The partition is no longer active.
        """
        await self.tell_guards(buckets.entities)
        log_ends, vector, excerpt = self._context.log_ends, buckets.vector, buckets.excerpt
        if self._amender.is_on:  # a change that the bucket has is not applied, nor reviewed
            high_watermark = await log_ends.high_watermark_after(self.number, arrived_s)
            if not self.has_reached(high_watermark):
                await self.catch_up()
            self._runs.hidden.note_transfer(high_watermark)
        theirs = max(part.get(self._region, 0) for part in (vector, *excerpt.vectors.values()))
        end = self.positions[STATE]
        if theirs > end:
            end = await self._high_watermark()
        self._lifecycle.require_active()
        if theirs > end:
            error = LogTruncatedError(STATE, self.number, theirs, end)
            await self.stop(error)
            raise error
        self.state.note_switches(buckets.switches)
        changed: list[Entity] = []
        for bucket, entities in buckets.entities.items():
            changed += merge_bucket(self.state, bucket, entities, vector, excerpt)
        for key, event in previews:
            changed += self.previews.add(key, event)
        self._amender.note_merged(changed)
        self._context.view.progress.happened()
        self._context.view.notify(changed)

    async def snapshot(self, max_delay_s: float = 0.0) -> int:
        """Write what changed since the last snapshot, and return the number of records written.

        A snapshot that is not yet worth its bytes is put off for up to `max_delay_s`.
        """
        if self.state.uneven:
            self.state.reach({})
        is_optional = not (self.has_unsaved_merges or self.state.buckets_ahead)
        if is_optional and not await self._runs.hidden.allows_snapshot(self._context.view.progress):
            return 0
        must_wait = self._has_pending_writes
        if self.phase is not Phase.ACTIVE or must_wait():
            return 0
        with self._lifecycle.writing():
            try:
                count, is_transferred = await self._snapshots.write(
                    self.positions, must_wait, self._flush, max_delay_s
                )
                for listener in self._context.on_transferred if is_transferred else ():
                    listener(self.number)
                await self._applier.resume_paused()
            except LogTroubleError as error:
                await self.stop(error)
                return 0
        return count

    async def note_origin(self, origin: str, log_id: str) -> None:
        """Store the topic id of another region's log, unless one is stored."""
        with self._lifecycle.writing():
            await self._snapshots.note_origin(origin, log_id)

    async def note_merged(self, note: MergedNote) -> None:
        """Store a note about `dwcp.merged`, which also proves that our writer is not fenced."""
        with self._lifecycle.writing():
            await self._snapshots.note_merged(note)

    async def record_limit_bytes(self, wanted_bytes: int) -> int:
        """Return the size of the largest batch that our log takes; see `check_partition`."""
        return await self._writer.check_partition(STATE, self.number, wanted_bytes)

    @property
    def note_names(self) -> Collection[str]:
        """Those for which `note` has an answer."""
        return self._snapshots.origins.keys()

    def note(self, name: str) -> str | None:
        """Return what this owner or an earlier one has stored with `store_note`."""
        return self._snapshots.note(name)

    async def store_note(self, name: str, note: bytes, records: Sequence[NewRecord] = ()) -> None:
        """Store a note for later owners, in one transaction with records of our log."""
        self._lifecycle.require_active()
        append = Append(STATE, self.number, records, topic_id=self.log_id(self._region))
        with self._lifecycle.writing():
            offsets = await self._snapshots.store_note(name, note, [append] if records else [])
        if records:
            self._amender.note_written(offsets[0])

    async def check_logs(
        self, topic_ids: Mapping[str, str], ends: Mapping[str, int], positions: Mapping[str, int]
    ) -> None:
        """Stop if a topic was recreated, or ends before `positions`, which predate `ends`."""
        try:
            self._snapshots.check_topic_ids(topic_ids)
        except LogTroubleError as error:
            await self.stop(error)
            return
        for topic, position in positions.items():
            if ends[topic] < position:
                await self.stop(LogTruncatedError(topic, self.number, position, ends[topic]))
                return

    def applied_ends(self) -> dict[str, int]:
        """Return, by topic, the offset after the last record that was applied."""
        return self._snapshots.applied_ends()

    async def check_applied(self, observation: Observation | None = None) -> None:
        """Stop if a leader election has replaced records that were applied."""
        try:
            await self._snapshots.check_applied(observation)
        except LogTroubleError as error:
            await self.stop(error)

    async def stop(self, error: LogTroubleError) -> None:
        """Lose the partition, and keep every node from recovering it until an operator decides."""
        await self._note_trouble(error)
        self._lifecycle.lose(error)

    async def close(self) -> None:
        """Close the writer, after a moment for a write that is under way."""
        self._lifecycle.enter(Phase.CLOSED)
        for task in self._catch_ups:
            task.cancel()
        await asyncio.gather(*self._catch_ups, return_exceptions=True)
        for detour in self.detours.values():
            await detour.close()
        await self._amender.close()
        await self._writer.close()

    def _has_pending_writes(self) -> bool:
        """Tell whether an applied record still owes Kafka a write; no snapshot may cover it yet."""
        return self._context.letters.are_under_way(self.number) or self._detour.needs_survey

    async def _flush(self) -> None:
        await self._amender.flush()
        await self._detour.store_backlog()

    async def _expire(self, now_ms: int) -> None:
        while self.phase is not Phase.CLOSED:
            expired = self.state.expire(now_ms, _EXPIRY_STEPS)
            if self.phase is not Phase.RECOVERING:
                self._context.view.notify(expired)
            if not self.state.expiry.is_due:
                return
            await asyncio.sleep(0)

    async def _expire_recovered(self) -> None:
        """Hide what has expired before anyone reads; a snapshot has neither that nor the time."""
        is_amended = any(entity.lifetime for entity in self._amender.amending.overlay.entities())
        if is_amended or self.state.expiry.has_deadlines:
            marked_ms = await self.mark()
            await self._applier.replay(STATE, await self._context.log_ends.now(self.number))
            await self._expire(self.state.heard_ms.get(self._region, marked_ms))

    async def _catch_up(self, end: int | None) -> None:
        try:
            end = await self._context.log_ends.now(self.number) if end is None else end
            await self._applier.catch_up(end)
        except LogTroubleError as error:
            await self.stop(error)

    async def _high_watermark(self, topic: str = STATE) -> int:
        return (await self._context.log.high_watermarks(topic, [self.number]))[self.number]

    def _on_caught_up(self, task: "asyncio.Task[None]") -> None:
        self._catch_ups.discard(task)
        if not task.cancelled():
            task.exception()  # its caller raises it, unless that has given up

    async def _load_and_replay(self, delivered: Mapping[str, int]) -> dict[str, float]:
        began_s = time.monotonic()
        snapshot = self._preloaded or await load_snapshot(self.state, self._context.log)
        entity_count, replica_offset = await self._snapshots.load(snapshot)
        self._preloaded = None
        self._applier.seek(replica_offset)
        snapshot_s, count, ends = round(time.monotonic() - began_s, 3), 0, {}
        for topic in APPLIED:
            # Read before the end is asked for: the consumer goes on while Kafka answers.
            seen = max(self.positions[topic], delivered[topic])
            ends[topic] = (await self._context.log.end_offsets(topic))[self.number]
            if ends[topic] < seen:
                if (high_watermark := await self._high_watermark(topic)) < seen:
                    raise LogTruncatedError(topic, self.number, seen, high_watermark)
                raise OpenTransactionError(topic, self.number, ends[topic])
        await self._amender.load(self.positions, ends[STATE])
        self._detour.load(ends[STATE])
        if note := self._snapshots.review_note:  # reviews must see what their writers had seen
            for topic, end in ((STATE, note.reviewed_end), (REPLICA, note.replica_offset)):
                count += await self._applier.replay(topic, min(end, ends[topic]))
            count += await self._applier.replay_by_time(ends)
            count += await self._applier.replay(STATE, ends[STATE])
            self._runs.hidden.note_high_watermark(await self._high_watermark(), is_replay=True)
        for topic in APPLIED:
            count += await self._applier.replay(topic, ends[topic])
        return {"entities": entity_count, "records_replayed": count, "snapshot_s": snapshot_s}

    async def _note_trouble(self, error: LogTroubleError) -> None:
        try:
            if not isinstance(error, LogStoppedError):
                await self._snapshots.note_trouble(error)
        except LogError as failure:  # the next owner finds the trouble again
            text = "the reason why the partition stopped could not be stored"
            log.warning("trouble.unwritten", partition=self.number, text=text, error=str(failure))


async def load_snapshot(state: PartitionState, log_: Log) -> SnapshotLoad:
    """Fill an empty state from its snapshot, beside the node's other work."""
    snapshot = SnapshotLoad(state, log_)
    with _gc_paused():
        await in_time_slices(snapshot.load())
    return snapshot


@contextlib.contextmanager
def _gc_paused() -> Iterator[None]:
    """Pause the cycle collector: entities form no cycles, and it takes a third of a load's time.

    A large state is then frozen, so that it does not lengthen the collector's pauses.
    Reference counting still frees it.
    """
    if gc.isenabled():  # else another load has just collected
        gc.collect()  # what is garbage now would be kept for ever
    gc.disable()
    try:
        yield
    finally:
        if is_worth_freezing():
            gc.freeze()
        gc.enable()
