"""One partition's entities by the values of some fields. Pure.

An index only narrows a query down: each candidate is compared afterwards. So it holds hashes, and
never decrypts. Applying a change only notes the entity's id, and `step` does the work later.
"""

from collections.abc import Collection, Sequence
from typing import Final

from streams.state.crdt.field_types import Merges
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.reading_cost import PART_BYTES, cost_bytes
from streams.state.queries.filters import Equality
from streams.state.queries.value_hashes import Hashes, ValueHashes, value_hash

STEP_BYTES: Final = 256 << 10  # of documents in one turn of the event loop: a few milliseconds


class FieldIndex:
    """Follows a partition from its construction on.

    Attributes:
        encrypted: The ids of entities whose values it cannot see; they are always candidates.
    """

    def __init__(self, state: PartitionState, paths: Sequence[str], merges: Merges) -> None:
        self.encrypted: set[str] = set()
        self._read = state.read
        # Most values of a field such as an address have one entity, which then needs no set.
        self._ids: dict[str, dict[int, str | set[str]]] = {path: {} for path in paths}
        self._values = ValueHashes(list(self._ids), merges)
        self._hashes: dict[str, Hashes] = {}
        self._no_hashes: Hashes = (None,) * len(self._ids)
        self._changed: set[str] = set()
        self._backlog = list(state.entities)
        state.listeners.append(self._changed.add)

    def begin_update(self) -> None:
        """Let the next steps cover all that has changed so far."""
        self._backlog += self._changed
        self._changed.clear()

    def step(self) -> bool:
        """Index some entities, and tell whether more are left."""
        room_bytes = STEP_BYTES
        while self._backlog and room_bytes > 0:
            entity = self._read(entity_id := self._backlog.pop())
            self.encrypted.discard(entity_id)
            if entity is None or not entity.is_visible:
                room_bytes -= PART_BYTES
                self._move(entity_id, self._no_hashes)
            else:
                room_bytes -= cost_bytes(entity)
                if (hashes := self._values.of(entity)) is None:
                    self.encrypted.add(entity_id)
                self._move(entity.entity_id, hashes or self._no_hashes)
        return bool(self._backlog)

    def candidates(self, equality: Equality) -> Collection[str]:
        """Return the ids that may have a value at an indexed path, beside `encrypted`."""
        ids = self._ids[equality.path].get(value_hash(equality.value), ())
        return (ids,) if isinstance(ids, str) else ids

    def _move(self, entity_id: str, hashes: Hashes) -> None:
        previous = self._hashes.get(entity_id, self._no_hashes)
        if hashes == previous:
            return
        if hashes == self._no_hashes:
            del self._hashes[entity_id]
        else:
            self._hashes[entity_id] = hashes
        for by_hash, old, new in zip(self._ids.values(), previous, hashes, strict=True):
            if old is not None and old != new:
                ids = by_hash[old]
                if isinstance(ids, str) or len(ids) == 1:
                    del by_hash[old]
                else:
                    ids.remove(entity_id)
            if new is not None and old != new:
                ids = by_hash.setdefault(new, entity_id)
                if not isinstance(ids, str):
                    ids.add(entity_id)
                elif ids != entity_id:
                    by_hash[new] = {ids, entity_id}
