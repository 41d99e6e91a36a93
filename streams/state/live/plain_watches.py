"""Passes this node's changed entities to the watches without `from` that they concern."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Iterable
from collections.abc import Set as AbstractSet
from functools import partial
from typing import Final

from connectors.retries import Retries
from connectors.supervisor import in_module
from schemas.errors import DwcpError, NodeError, PartitionNotHeldError
from streams.state.crdt.entity import Entity
from streams.state.live.plain_watch import Budgets, PlainWatch
from streams.state.partitions.view import StateView
from streams.state.queries.census import Census, is_census_due
from streams.state.queries.filters import Filter
from streams.state.queries.watch_index import EntityChange, WatchIndex, is_guessing
from streams.state.reads.documents import change_json

WATCHERS_MAX: Final = 20_000
STEP_WORK: Final = 100  # entities and lines, between which the node does other things


class TooManyWatchersError(DwcpError):
    """A node serves as many watches as it may."""

    is_retryable = True


class PlainWatches:
    """A node's watches without `from`. It listens to the view only while there are any."""

    def __init__(self, view: StateView) -> None:
        self._budgets = Budgets()
        self.watches: WatchIndex[PlainWatch] = WatchIndex()
        self._view = view
        self._changed: dict[str, Entity] = {}
        self._has_work = asyncio.Event()
        self._uncounted: dict[PlainWatch, asyncio.Event] = {}
        self._task: asyncio.Task[None] | None = None

    @contextlib.asynccontextmanager
    async def serving(
        self, wanted: Filter, only: AbstractSet[int] | None
    ) -> AsyncIterator[PlainWatch]:
        """Pass changes to a new watch during a block, which may have to wait for a census."""
        if len(self.watches) >= WATCHERS_MAX:
            raise TooManyWatchersError(f"{WATCHERS_MAX} watches are open: try later")
        watch = PlainWatch(wanted, only, self._budgets)
        size = sum(len(state.entities) for state in self._view.store.partitions.values())
        is_due = bool(self._uncounted) or is_census_due(len(self.watches.guessing) + 1, size)
        if is_guessing(watch) and is_due:
            watch.table.complete()  # its client needs no removal before the watch has begun
            self._uncounted[watch] = asyncio.Event()
            self._has_work.set()
        self.watches.add(watch)
        self._view.watchers.add(self._note)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
        try:
            if watch in self._uncounted:
                await self._uncounted[watch].wait()
            yield watch
        finally:
            self._uncounted.pop(watch, None)
            self.watches.remove(watch)
            watch.close()
            if not self.watches and self._task is not None:
                self._view.watchers.discard(self._note)
                self._changed.clear()
                task, self._task = self._task, None
                task.cancel()
                await asyncio.wait([task])

    def _note(self, entities: list[Entity]) -> None:
        for entity in entities:
            if self.watches.covers(entity.entity_id):
                self._changed[entity.entity_id] = entity
                self._has_work.set()

    async def _run(self) -> None:
        try:
            while True:
                await self._has_work.wait()
                await self._deliver_changes()
                while self._uncounted:
                    await self._take_census()
        except Exception as error:  # noqa: BLE001 - such as of a service's merge function
            with in_module("state"):
                Retries("watches.failed").note_occasion(error)
            for watch in self.watches:
                watch.fail(NodeError(f"the watch failed: {error!r}"))
            self._let_begin(self.watches)

    async def _deliver_changes(self) -> None:
        self._has_work.clear()
        changed, self._changed = self._changed, {}
        work = 0
        for entity in changed.values():
            work += 1 + self._deliver(entity)
            if work >= STEP_WORK:
                work = 0
                await asyncio.sleep(0)

    def _deliver(self, stored: Entity) -> int:
        """Queue an entity's lines, and return their number."""
        entity_id = stored.entity_id
        try:
            entity = self._view.shown(stored)
            change = self._change_of(entity)
            matching, removing = self.watches.route(change)
        except DwcpError as error:
            for watch in self.watches:
                if entity_id.startswith(watch.filter.prefix):
                    watch.fail(error)
            return len(self.watches)
        partition = self._view.store.partition_of(entity_id)
        line = partial(self._line, stored)
        for watch in matching:
            watch.queue_own(partition, entity_id, line)
        if removing:
            typed, untyped = _removal(change, entity.entity_type), _removal(change, "")
            for watch in removing:
                watch.queue_own(partition, entity_id, typed if watch.filter.is_by_id else untyped)
        return len(matching) + len(removing)

    def _line(self, stored: Entity, wanted: Filter) -> bytes:
        """Return nothing if the entity has stopped matching meanwhile: its removal follows."""
        entity = self._view.shown(stored)
        if not entity.is_visible or not self._change_of(entity).matches(wanted):
            return b""
        return self._view.renderings.shared(entity, _line_of, self._view)

    async def _take_census(self) -> None:
        watches = [*self._uncounted, *self.watches.guessing]
        census = Census(watches)
        try:
            for state in [*self._view.store.partitions.values()]:
                for count, entity_id in enumerate([*state.entities], start=1):
                    if census.covers(entity_id) and (entity := state.read(entity_id)):
                        census.note(self._change_of(entity))
                    if count % STEP_WORK == 0:
                        await asyncio.sleep(0)
                        await self._deliver_changes()
        except PartitionNotHeldError as error:
            for watch in watches:
                watch.fail(error)
        await self._deliver_changes()  # guessing watches need what changed before it was noted
        census.finish(self.watches)
        self._let_begin(watches)

    def _let_begin(self, watches: Iterable[PlainWatch]) -> None:
        for watch in watches:
            if watch in self._uncounted:
                self._uncounted.pop(watch).set()

    def _change_of(self, entity: Entity) -> EntityChange:
        if not entity.is_visible:
            return EntityChange(
                entity.entity_id, entity.entity_type, absence=self._view.store.absence(entity)
            )
        read_document = partial(self._view.document, entity)
        return EntityChange(entity.entity_id, entity.entity_type, read_document)


def _line_of(entity: Entity, view: StateView) -> bytes:
    return f"{change_json(entity, view)}\n".encode()


def _removal(change: EntityChange, entity_type: str) -> bytes:
    line = {"entity": change.entity_id, "type": entity_type, "document": None}
    return f"{json.dumps(line | {'absence': change.absence})}\n".encode()
