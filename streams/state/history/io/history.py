"""Rebuilds the past of a node's partitions, beside its other work."""

import asyncio
import contextlib
import math
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Container, Iterable
from contextlib import aclosing
from typing import Final

from schemas.errors import NotYetError, PartitionNotHeldError
from schemas.past_times import time_text
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.crdt.store import StateStore
from streams.state.history.checkpoints import ID_HEADER, NOTE, Checkpoints, KeptCheckpoint
from streams.state.history.io.keeper import kafka_now_ms, usable_checkpoints
from streams.state.history.replay import Past
from streams.state.history.spans import BEHIND_S_MAX, ServedSpan
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.partitions.view import StateView
from streams.state.queries.filters import Filter
from streams.state.reads.documents import entity_json
from streams.state.snapshots.format import SnapshotReader, bucket_in
from streams.topics import HISTORY, REPLICA, STATE

PARTS: Final = 8
"""A node rebuilds at most this part of what it holds at a time. So one that is below `memory_high`
stays within its budget."""
TURN_S: Final = 30.0  # that a request waits for the one before it

IsRemoved = Callable[[str, Entity | None, int], bool]
"""Given an id, its past entity and that time, tells whether an erasure or a drop has removed it."""


class StateHistory:
    """The history of one node, which serves one request at a time. Raises `DwcpError`."""

    def __init__(self, manager: PartitionManager, is_removed: IsRemoved) -> None:
        self.is_removed = is_removed
        self._manager = manager
        self._view = view = manager.view
        self._log = manager.context.log
        self._bulk = manager.context.bulk
        self._turn = asyncio.Lock()
        # Without partitions, so that no past entity shares a rendering with a present one.
        no_store = StateStore(view.region, view.store.partition_count, {})
        self._past_view = StateView(
            no_store, self._log, view.merges, view.opened, view.neighbour_vectors
        )

    async def spans(self) -> list[ServedSpan]:
        """Return what our partitions can serve."""
        return [await self._span(owned) for owned in self._manager.active.values()]

    async def lines(self, number: int, wanted: Filter, time_ms: int) -> AsyncGenerator[str, None]:
        """Yield a partition's lines of a dump."""
        async with aclosing(self.rebuild(number, wanted.prefix, time_ms)) as parts:
            async for past in parts:
                for entity in past.state.entities.values():
                    await self._bulk.slices.wait()
                    if line := self._line(entity, wanted, time_ms):
                        yield line

    async def rebuild(
        self, number: int, prefix: str, time_ms: int, until_ms: float = -math.inf
    ) -> AsyncGenerator[Past, None]:
        """Yield a partition's past in parts. Each is emptied when the next is asked for."""
        async with self._taking_turn():
            owned = self._manager.get(number)
            await self._manager.settings_view.catch_up()  # for the erasures that other nodes took
            await owned.settle(with_amendments=True)
            note = await self._checkpoints(owned)
            if (checkpoint := note.last_by(time_ms)) is None:
                raise _lost(number, time_ms)
            ends = dict(owned.positions)
            part_count = math.ceil(PARTS / max(1, len(self._manager.active)))
            for part in range(part_count):
                state = PartitionState(number, owned.state.partition_count)
                buckets = range(part, BUCKET_COUNT, part_count)
                past = Past(state, buckets, prefix, time_ms, until_ms)
                await self._load(state, checkpoint, buckets)
                await self._replay(past, checkpoint, ends)
                if self._manager.get(number) is not owned:
                    raise PartitionNotHeldError(f"partition {number} has moved: try again")
                if owned.lineage.name != note.lineage:
                    raise _lost(number, time_ms)
                yield past
                await self._free(past)

    def _line(self, entity: Entity, wanted: Filter, time_ms: int) -> str | None:
        if not entity.is_visible or not wanted.selects(entity.entity_id, entity.entity_type):
            return None
        if self.is_removed(entity.entity_id, entity, time_ms):
            return None
        if wanted.where and not wanted.matches(self._past_view.document(entity)):
            return None
        return entity_json(entity, self._past_view)

    async def _span(self, owned: OwnedPartition) -> ServedSpan:
        number, view = owned.number, self._view
        times_ms = (checkpoint.time_ms for checkpoint in (await self._checkpoints(owned)).kept)
        ages_s = {region: view.staleness.age_s(number, region) for region in view.members}
        return {
            "partition": number,
            "earliest_ms": min(times_ms, default=None),
            "now_ms": await kafka_now_ms(self._manager, owned),
            "heard_ms": {region: owned.state.heard_ms.get(region, 0) for region in view.regions},
            "behind": sorted(region for region in ages_s if ages_s[region] > BEHIND_S_MAX),
        }

    async def _checkpoints(self, owned: OwnedPartition) -> Checkpoints:
        if not Checkpoints.decode(owned.notes.get(NOTE)).kept:  # the topic may not exist
            return Checkpoints()
        return await usable_checkpoints(self._log, owned)

    @contextlib.asynccontextmanager
    async def _taking_turn(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(TURN_S):
                await self._turn.acquire()
        except TimeoutError:
            text = "this node is rebuilding the past for another dump or undo: try again after it"
            raise NotYetError(text) from None
        try:
            yield
        finally:
            self._turn.release()

    async def _load(
        self, state: PartitionState, checkpoint: KeptCheckpoint, buckets: Container[int]
    ) -> None:
        reader, name = SnapshotReader(state), (ID_HEADER, checkpoint.id.encode())
        records = self._bulk.records(HISTORY, state.partition, checkpoint.start, checkpoint.end)
        async with aclosing(records):
            async for record in records:
                bucket = bucket_in(record.key or b"")
                if name in record.headers and (bucket is None or bucket in buckets):
                    reader.feed(record.key or b"", record.value)
        if {bucket for bucket in range(BUCKET_COUNT) if bucket in buckets} - reader.standing.keys():
            raise _lost(state.partition, checkpoint.time_ms)
        await self._in_slices(reader.steps())

    async def _replay(self, past: Past, checkpoint: KeptCheckpoint, ends: dict[str, int]) -> None:
        """Read both logs to their ends, because a write of any time may stand last."""
        for topic in (STATE, REPLICA):
            start = checkpoint.replayed_from[topic]
            portions = self._bulk.portions(topic, past.state.partition, start, ends[topic])
            async with aclosing(portions):
                async for portion in portions:
                    await self._bulk.slices.wait()
                    if topic == STATE:
                        past.apply_own(self._view.region, portion)
                    else:
                        past.apply_copies(portion)

    async def _free(self, past: Past) -> None:
        """Drop a bucket at a time, because freeing all at once would hold up the event loop."""
        past.written_since.clear()
        for entities in past.state.buckets:
            await self._bulk.slices.wait()
            for entity in entities:
                del past.state.entities[entity.entity_id]
            entities.clear()

    async def _in_slices(self, steps: Iterable[object]) -> None:
        for _ in steps:
            await self._bulk.slices.wait()


def _lost(number: int, time_ms: int) -> NotYetError:
    return NotYetError(
        f"partition {number} has just lost its history of {time_text(time_ms)}: try again, to "
        "learn the earliest time that can be served"
    )
