"""Counts clear text in encrypted key-spaces: changes as they arrive, and entities that hold it."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final, TypedDict

from connectors.ciphertext.clear_text import is_clear_change, may_name
from connectors.log import LogRecord
from connectors.retries import Retries
from schemas.errors import EventError
from schemas.partitioning import key_space_of
from schemas.state_records import changes_of
from streams.clear_text.entities import holds_clear_text
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.security.residency import Residency
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.view import StateView

LOOK_S: Final = 1.0
SWEEP_S: Final = 60.0  # for entities that came by a repair or a state transfer
RECENT_S: Final = 300.0  # a change degrades health for so long, even if it is overwritten


class ClearTextCounts(TypedDict):
    """The clear text of one key-space; `writer` is None unless some was written lately."""

    changes: int
    entities: int
    writer: str | None


class ClearTextMonitor:
    """Watches the partitions that a node holds."""

    def __init__(self, view: StateView, residency: Residency) -> None:
        self._view = view
        self._store = view.store
        self._residency = residency
        self._changes: dict[str, int] = {}
        self._prefixes: tuple[str, ...] = ()
        self._last: dict[str, tuple[float, str]] = {}  # time and writer, by key-space
        self._entities: dict[int, set[str]] = {}  # ids, by partition
        self._swept: dict[int, tuple[PartitionState, float]] = {}
        self._is_needed = asyncio.Event()
        self._follow_key_spaces()
        residency.listeners.append(self._follow_key_spaces)

    async def run(self) -> None:
        """Look through each partition when it is loaded, and again from time to time."""
        await self._is_needed.wait()
        await Retries("clear_text.not_checked", on=Exception).repeat(self._look, LOOK_S)

    def _follow_key_spaces(self) -> None:
        key_spaces = self._residency.clear_text
        if self._changes.keys() == set(key_spaces):
            return
        self._changes = {space: self._changes.get(space, 0) for space in key_spaces}
        self._prefixes = tuple(f"{space}/" for space in key_spaces)
        self._swept.clear()
        self._entities.clear()
        self._view.watchers.add(self._on_entities)
        self._view.record_watchers.add(self._on_record)
        self._is_needed.set()

    async def _look(self) -> None:
        for partition in self._swept.keys() - self._store.partitions.keys():
            del self._swept[partition]
            self._entities.pop(partition, None)
        for partition, state in list(self._store.partitions.items()):
            swept, due_s = self._swept.get(partition, (None, 0.0))
            if swept is not state or time.monotonic() >= due_s:
                self._entities.get(partition, set()).intersection_update(state.entities)
                for bucket in state.buckets:
                    self._on_entities(bucket)
                    await asyncio.sleep(0)
                self._swept[partition] = state, time.monotonic() + SWEEP_S

    def problems(self) -> Iterator[Problem]:
        """Name the key-spaces that hold clear text, or got some lately."""
        for space, counts in self.to_json().items():
            if counts["entities"] or counts["writer"]:
                writer = f", last written by {counts['writer']}" if counts["writer"] else ""
                cause = (
                    f"clear text in the encrypted key-space {space} "
                    f"(entities: {counts['entities']:,}, changes: {counts['changes']:,}{writer}); "
                    "it stays in the region where it was written"
                )
                yield Problem("state", ProblemKind.CLEAR_TEXT, Severity.DEGRADED, cause)

    def to_json(self) -> dict[str, ClearTextCounts]:
        """Return the counts of each key-space, and who wrote clear text lately."""
        entities = Counter(key_space_of(name) for ids in self._entities.values() for name in ids)
        since_s = time.monotonic() - RECENT_S
        writers = {space: writer for space, (at_s, writer) in self._last.items() if at_s > since_s}
        return {
            space: {"changes": count, "entities": entities[space], "writer": writers.get(space)}
            for space, count in self._changes.items()
        }

    def _on_entities(self, entities: Iterable[Entity]) -> None:
        for entity in entities:
            if entity.entity_id.startswith(self._prefixes):
                ids = self._entities.setdefault(self._store.partition_of(entity.entity_id), set())
                (ids.add if holds_clear_text(entity) else ids.discard)(entity.entity_id)

    def _on_record(self, origin: str, record: LogRecord) -> None:
        if not may_name((record.value or b"") + (record.key or b""), self._prefixes):
            return
        try:
            producer, changes = changes_of(record.value, origin)
            names = [change["entity_id"] for change in changes if is_clear_change(change)]
        except EventError:
            producer, names = "unknown", [(record.key or b"").decode(errors="replace")]
        for space in map(key_space_of, names):
            if space in self._changes:
                self._changes[space] += 1
                self._last[space] = time.monotonic(), f"{producer[:100]!r} in {origin}"
