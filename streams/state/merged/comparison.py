"""Finds the entities whose records in a partition of `dwcp.merged` are outdated.

That takes longer than loading them. So a successor compares its preloaded snapshot while the owner
still publishes. After the takeover it looks only at what differed, or has changed on either side.
"""

import asyncio
from typing import Final

from connectors.log import Log, PartitionOffsets
from connectors.records import batches_until
from streams.state.crdt.field_types import Merges
from streams.state.crdt.partition import PartitionState
from streams.state.merged.records import Encode, TopicContents
from streams.topics import MERGED

_STEP_KEYS: Final = 500  # in a turn of the event loop


class Comparison:
    """What one partition of the topic holds, and which keys may differ from their entities.

    A cancelled step keeps its progress. There is no reference to the state, so that a preload
    which is given up is freed.
    """

    def __init__(
        self,
        state: PartitionState,
        topic_id: str,
        bounds: PartitionOffsets,
        schema_id: int | None = None,
    ) -> None:
        self.contents = TopicContents(bounds.start_offset, state.entities)
        self._partition = state.partition
        self._topic_id = topic_id
        self._bounds = bounds
        self._schema_id = schema_id
        self._doubtful_ids = set(state.entities)

    def doubt(self, entity_id: str) -> None:
        """Note that an entity has changed."""
        self._doubtful_ids.add(entity_id)

    def can_resume(
        self, topic_id: str, bounds: PartitionOffsets, schema_id: int | None = None
    ) -> bool:
        """Tell whether the partition has only grown since it was read, with the same schema id."""
        return (
            topic_id == self._topic_id
            and schema_id == self._schema_id
            and bounds.leader_epoch == self._bounds.leader_epoch
            and bounds.start_offset == self._bounds.start_offset
            and bounds.last_stable_offset >= self.contents.next_offset
        )

    async def read(self, log_: Log, end_offset: int) -> None:
        """Read on up to an offset; raises `LogError`."""
        starts, ends = {self._partition: self.contents.next_offset}, {self._partition: end_offset}
        async for _, records in batches_until(log_, MERGED, starts, ends):
            self._doubtful_ids.update(map(self.contents.add, records))

    async def outdated_ids(self, state: PartitionState, merges: Merges, encode: Encode) -> set[str]:
        """Return the keys to write. The caller has to follow the changes that come meanwhile."""
        # All tombstones, because an absence also depends on what was heard of other regions.
        self._doubtful_ids.update(self.contents.absences)
        for count, entity_id in enumerate([*self._doubtful_ids], start=1):
            entity = state.read(entity_id)
            if entity is not None and entity.is_visible:
                is_current = self.contents.has_document(entity, merges, encode)
            else:
                is_current = self.contents.has_absence(entity_id, state.expiry.absence(entity))
            if is_current:
                self._doubtful_ids.remove(entity_id)
            if count % _STEP_KEYS == 0:
                await asyncio.sleep(0)
        return self._doubtful_ids
