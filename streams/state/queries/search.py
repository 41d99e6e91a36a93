"""Runs queries on a node's partitions, in steps between which records are applied.

A result is no snapshot. It has each entity that matches for the whole time of the query, once.

All queries of a node take their steps in turn. So a write, which needs dozens of turns of the event
loop, waits no longer beside many scans than beside one.
"""

import asyncio
import heapq
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Final

from schemas.patching import pointer, segments
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.crdt.reading_cost import PART_BYTES, cost_bytes
from streams.state.partitions.view import StateView
from streams.state.queries.field_index import STEP_BYTES, FieldIndex
from streams.state.queries.filters import Filter
from streams.state.queries.id_order import IdOrder, id_range

UPDATE_S: Final = 0.1  # between updates of the indexes; a query first does what is left
FREE_S: Final = 5.0  # between looks for partitions that have moved, where nothing is indexed
SORTED_MAX: Final = 2_000  # ids in one step; more candidates are picked from all ids in order

_LookUp = Callable[[str], Entity | None]
_Run = Iterable[tuple[str, _LookUp]]


@dataclass(frozen=True, slots=True)
class _Partition:
    state: PartitionState
    order: IdOrder
    index: FieldIndex | None
    updating: asyncio.Lock


class Search:
    """The queries and indexes of one node; `indexes` are JSON Pointers."""

    def __init__(self, view: StateView, indexes: Sequence[str] = ()) -> None:
        self._view = view
        self._indexes = [pointer(segments(path)) for path in indexes]
        self._partitions: dict[PartitionState, _Partition] = {}
        self._turn = asyncio.Lock()

    async def run(self) -> None:
        """Keep the indexes current, and free those of partitions that have moved."""
        while True:
            await asyncio.sleep(UPDATE_S if self._indexes else FREE_S)
            states = list(self._view.readable.values())
            states += [snapshot.state for snapshot in self._view.preloaded.values()]
            self._partitions = {state: self._partition(state) for state in states}
            for partition in list(self._partitions.values()):
                await _update(partition)

    async def find(
        self,
        states: Collection[PartitionState],
        wanted: Filter,
        after: str | None,
        after_step: Callable[[], None] = lambda: None,
    ) -> AsyncGenerator[Entity, None]:
        """Yield entities at a moment when they match; without `where`, also hidden ones.

        Args:
            states: Of the partitions to search.
            wanted: The filter.
            after: They follow this id, in order; None for any order.
            after_step: May raise, to end a search that yields nothing for long.
        """
        runs: list[_Run] = []
        for partition in map(self._partition, states):
            runs += await self._runs(partition, wanted, after)
        room_bytes = STEP_BYTES
        for entity_id, look_up in chain(*runs) if after is None else heapq.merge(*runs):
            entity = look_up(entity_id)
            if entity is None or not wanted.selects(entity_id, entity.entity_type):
                room_bytes -= PART_BYTES
            else:
                room_bytes -= cost_bytes(entity)
                if has_values(entity, wanted, self._view):
                    yield entity
            if room_bytes < 0:
                await self._next_turn()
                after_step()
                room_bytes = STEP_BYTES

    async def _next_turn(self) -> None:
        async with self._turn:
            await asyncio.sleep(0)

    def _partition(self, state: PartitionState) -> _Partition:
        if state not in self._partitions:
            index = FieldIndex(state, self._indexes, self._view.merges) if self._indexes else None
            self._partitions[state] = _Partition(state, IdOrder(state), index, asyncio.Lock())
        return self._partitions[state]

    async def _runs(self, partition: _Partition, wanted: Filter, after: str | None) -> list[_Run]:
        """Return the ids to look at; each run is sorted if the query is."""
        state, index = partition.state, partition.index
        indexed = [equality for equality in wanted.where if equality.path in self._indexes]
        if index is None or not indexed:
            if after is None:
                return [zip(list(state.entities), repeat(state.read))]
            return await self._ordered_runs(partition.order, wanted.prefix, after, state.read)
        await _update(partition)
        ids, encrypted = min(map(index.candidates, indexed), key=len), index.encrypted
        if after is None:
            return [zip([*ids, *encrypted], repeat(state.read))]
        if len(ids) + len(encrypted) <= SORTED_MAX:
            in_range = id_range(sorted([*ids, *encrypted]), wanted.prefix, after)
            return [zip(in_range, repeat(state.read))]

        def candidate(entity_id: str) -> Entity | None:
            return state.read(entity_id) if entity_id in ids or entity_id in encrypted else None

        return await self._ordered_runs(partition.order, wanted.prefix, after, candidate)

    async def _ordered_runs(
        self, order: IdOrder, prefix: str, after: str, look_up: _LookUp
    ) -> list[_Run]:
        runs: list[_Run] = []
        room = SORTED_MAX
        for bucket in range(BUCKET_COUNT):
            ids, sorted_count = order.ids(bucket)
            runs.append(zip(id_range(ids, prefix, after), repeat(look_up)))
            if (room := room - sorted_count) < 0:
                await self._next_turn()
                room = SORTED_MAX
        return runs


def has_values(entity: Entity, wanted: Filter, view: StateView) -> bool:
    """Tell whether an entity, as this node's readers see it, meets a filter's `where`."""
    if not wanted.where:
        return True
    is_plain = not entity.is_compressed and not entity.fields
    if is_plain and wanted.rules_out(entity.document or ""):
        return False
    return wanted.matches(view.document(entity))


async def _update(partition: _Partition) -> None:
    if partition.index is not None:
        async with partition.updating:
            partition.index.begin_update()
            while partition.index.step():  # noqa: ASYNC110 - it works, and waits for nothing
                await asyncio.sleep(0)
