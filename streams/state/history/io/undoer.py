"""Takes the entities of a node's partitions back to a past time."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

from connectors.ciphertext.clear_text import GIVE_KEYS
from connectors.log import NewRecord
from connectors.producer import StateProducer
from schemas.changes import StateChange
from schemas.errors import DwcpError
from schemas.event_times import TIMED
from streams.federation.io.membership import Membership
from streams.state.admin.dump_matching import has_ciphertext
from streams.state.crdt.entity import Entity
from streams.state.crdt.reading_cost import cost_bytes
from streams.state.history.io.history import StateHistory
from streams.state.history.replay import Past
from streams.state.history.undoing import DIFFERS, EntityContent, UndoAction, Undoing, UndoStep
from streams.state.history.withheld import check_past_is_known
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.repair.private import writers
from streams.state.tables.rows import CHANGE_BYTES
from streams.topics import RECORD_BYTES_MAX, TABLES

# Of one portion, which is decided without a turn of the event loop, and appended together.
PORTION_ENTITIES: Final = 200
PORTION_BYTES: Final = 256 << 10
_BY_DUMP: Final = "use `dwcp state dump --at` and `dwcp produce`"

WouldSpread = Callable[[str, str], bool]
"""Given a write's region and entity, tells whether ours could go where that region forbids it."""


class UndoPlan(NamedTuple):
    """What an undo is about. Its writes carry `planned_ms`."""

    prefix: str
    to_ms: int
    planned_ms: int


class _Decided(NamedTuple):
    entity_id: str
    past: EntityContent | None
    step: UndoStep
    change: StateChange | None = None


class Undoer:
    """The undoer of one node. Its coroutines raise `DwcpError`; a repeat then does the rest."""

    def __init__(
        self,
        manager: PartitionManager,
        history: StateHistory,
        producer: Callable[[], StateProducer],
        membership: Membership,
        would_spread: WouldSpread,
    ) -> None:
        self._manager = manager
        self._history = history
        self._producer = producer
        self._membership = membership
        self._would_spread = would_spread
        self._opened = manager.view.opened
        self._encryption = manager.context.encryption
        self._appending: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)

    def check_prefix(self, prefix: str) -> None:
        """Refuse a prefix whose past this region cannot know."""
        regions = self._membership
        check_past_is_known(regions.directory, regions.region, regions.others(), prefix)

    async def settle(self, number: int) -> None:
        """Return when all that was decided for a partition so far is in its log, or never will."""
        async with self._appending[number]:
            pass

    async def undo(
        self, number: int, plan: UndoPlan, writer: str, *, is_dry_run: bool
    ) -> AsyncGenerator[tuple[str, UndoStep], None]:
        """Yield what is done with each entity of a partition that differs, once it is checked."""
        async with aclosing(self._history.rebuild(number, *plan)) as parts:
            async for past in parts:
                owned = self._manager.get(number)
                limit_bytes = await owned.log_writer.record_limit_bytes(RECORD_BYTES_MAX)
                for entity_ids in _portions(past, owned):
                    await self._manager.context.bulk.slices.wait()
                    if is_dry_run:
                        decided = self._decide_all(owned, plan, past, entity_ids, limit_bytes)
                    else:
                        # A client that leaves must not cancel the owner's transaction.
                        writing = self._write(owned, plan, past, entity_ids, limit_bytes, writer)
                        decided = await _shielded(asyncio.ensure_future(writing))
                    for entity_id, _, step, _ in decided:
                        yield entity_id, step

    async def _write(
        self,
        owned: OwnedPartition,
        plan: UndoPlan,
        past: Past,
        entity_ids: Sequence[str],
        limit_bytes: int,
        writer: str,
    ) -> list[_Decided]:
        undoing = Undoing(plan.planned_ms, self._opened)
        async with self._appending[owned.number]:
            decided = self._decide_all(owned, plan, past, entity_ids, limit_bytes)
            if all(item.step.action is UndoAction.LEAVE for item in decided):
                return decided
            if resets := [(d.entity_id, d.step.resets) for d in decided if d.step.resets]:
                await owned.amender.append_drafts(resets)
            if changes := [item.change for item in decided if item.change]:
                await owned.log_writer.append_fenced(await self._records(changes, writer))
                await owned.settle(with_amendments=False)
            marks = (
                (d.entity_id, undoing.marks(d.past, owned.entity(d.entity_id))) for d in decided
            )
            if drafts := [(entity_id, draft) for entity_id, draft in marks if draft]:
                await owned.amender.append_drafts(drafts)
        return [_checked(item, undoing, owned) for item in decided]

    async def _records(self, changes: Sequence[StateChange], writer: str) -> list[NewRecord]:
        if self._encryption is not None:
            await self._encryption.store()
        name = f"{writer}@undo" if writer else "undo"
        return [self._producer().fenced_record([change], "", name) for change in changes]

    def _decide_all(
        self,
        owned: OwnedPartition,
        plan: UndoPlan,
        past: Past,
        entity_ids: Sequence[str],
        limit_bytes: int,
    ) -> list[_Decided]:
        undoing, decided = Undoing(plan.planned_ms, self._opened), []
        for entity_id in entity_ids:
            earlier, entity = past.state.entities.get(entity_id), owned.entity(entity_id)
            # A table's schemas are entities too, and other regions' rows need them.
            if entity_id.startswith(TABLES) or self._history.is_removed(
                entity_id, earlier, plan.to_ms
            ):
                continue
            content = EntityContent.of(earlier, self._opened)
            if (step := undoing.step(content, entity)) is None:
                continue
            item = _Decided(entity_id, content, step)
            if step.written is not None:
                refusal = self._refusal(content, entity, earlier)
                item = _left(item, refusal) if refusal else self._draft(item, undoing, limit_bytes)
            decided.append(item)
        return decided

    def _refusal(
        self, content: EntityContent | None, entity: Entity, earlier: Entity | None
    ) -> str:
        """Return why this node must not write an entity; empty if it may."""
        entity_id = entity.entity_id
        for origin in sorted({*writers(entity), *(writers(earlier) if earlier else ())}):
            if self._would_spread(origin, entity_id):
                return f"residency in {origin} keeps it from some region: run the undo in {origin}"
        newest, regions = entity.newest, self._membership
        if (
            newest
            and newest.region != regions.region
            and regions.residency.log_refusal(newest.region)
        ):
            return f"state.replicated is off in this region: run the undo in {newest.region}"
        if content is None:
            return ""
        is_covered = self._encryption is not None and self._encryption.covers(entity_id)
        if content.is_encrypted and (not is_covered or has_ciphertext(content.document)):
            return f"it is encrypted, and its node cannot encrypt it again: {GIVE_KEYS}"
        if is_covered and not content.is_encrypted and (content.typed or entity.fields):
            return f"it was clear text, and its key-space is encrypted now: {_BY_DUMP}"
        return ""

    def _draft(self, item: _Decided, undoing: Undoing, limit_bytes: int) -> _Decided:
        try:
            change = self._producer().draft(item.step.written or {})
        except DwcpError as error:
            return _left(item, f"it cannot be written in one change ({error})")
        text = change["entity_id"] + change["entity_type"] + (change["document"] or "")
        if len(text.encode()) + CHANGE_BYTES > limit_bytes:
            return _left(item, f"it is too large for one change: {_BY_DUMP}")
        change["hybrid_timestamp"], change["change_id"] = undoing.put_stamp, TIMED
        return item._replace(change=change)


def _left(item: _Decided, reason: str) -> _Decided:
    return _Decided(item.entity_id, None, UndoStep(UndoAction.LEAVE, reason))


def _checked(item: _Decided, undoing: Undoing, owned: OwnedPartition) -> _Decided:
    """Compare a written entity with its past once more."""
    if item.change is None or undoing.is_done(item.past, owned.entity(item.entity_id)):
        return item
    return _left(item, DIFFERS)


def _portions(past: Past, owned: OwnedPartition) -> Iterator[list[str]]:
    portion: list[str] = []
    size_bytes = 0
    for entity_id in sorted(past.written_since):
        both = (past.state.entities.get(entity_id), owned.state.entities.get(entity_id))
        portion.append(entity_id)
        size_bytes += sum(cost_bytes(entity) for entity in both if entity)
        if len(portion) == PORTION_ENTITIES or size_bytes >= PORTION_BYTES:
            yield portion
            portion, size_bytes = [], 0
    if portion:
        yield portion


async def _shielded(task: "asyncio.Future[list[_Decided]]") -> list[_Decided]:
    try:
        return await asyncio.shield(task)
    finally:
        await asyncio.gather(task, return_exceptions=True)
