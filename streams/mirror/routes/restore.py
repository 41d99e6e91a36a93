"""Finds the topics that this cluster has lost, and that a directly read source has as a standby.

A same-named mirror topic is never served back to its origin: that would be a loop. The exception is
an origin that is missing or was never written, once the flow that filled the standby has stopped.
While that flow runs, a topic that is deleted on purpose must stay deleted.
"""

import math
from collections.abc import Collection
from typing import Final

import structlog

from connectors.log import Log, PartitionOffsets, TopicDescription
from connectors.timing import now_s
from connectors.topic_ids import may_be_same
from streams.mirror.mirror import Mirror
from streams.security.kafka_access import group_of, sources_of_group

log = structlog.get_logger(__name__)

STOPPED_S: Final = 60.0  # a flow that was seen running more recently may only be restarting


class LostTopics:
    """Of the region of `mirror`, for one source. Its coroutines raise LogError."""

    def __init__(self, mirror: Mirror, source: str, source_log: Log) -> None:
        self._region = mirror.settings.region
        self._log = mirror.log
        self._source = source
        self._source_log = source_log
        self._store = mirror.marks
        self._fed_at_s = -math.inf
        self._denied_groups: set[str] = set()

    async def among(self, standbys: Collection[str]) -> set[str]:
        """Return those of the source's mirror topics that may be restored, or already are."""
        if not standbys:
            return set()
        await self._store.refresh()
        marks, origin = self._store.marks, self._source
        if await self._may_standby_be_fed():
            self._fed_at_s = now_s()
        may_begin = now_s() - self._fed_at_s >= STOPPED_S
        names = [name for name in standbys if may_begin or marks.get(name, (origin, name))]
        descriptions = await self._log.inspect_topics(names) if names else {}
        lost = {name for name in names if may_begin and name not in descriptions}
        partitions = {}
        for name, description in descriptions.items():
            if not isinstance(description, TopicDescription):
                continue
            mark = marks.get(name, (origin, name))
            if mark is not None and may_be_same(mark.target_id, description.info.topic_id):
                lost.add(name)
            elif may_begin:
                partitions[name] = [(name, n) for n in range(description.info.partition_count)]
        asked = [tp for tps in partitions.values() for tp in tps]
        bounds = await self._log.partition_offsets(asked) if asked else {}
        empty = {
            tp
            for tp, offsets in bounds.items()
            if isinstance(offsets, PartitionOffsets) and not offsets.high_watermark
        }
        return lost | {name for name, tps in partitions.items() if empty.issuperset(tps)}

    async def _may_standby_be_fed(self) -> bool:
        """Tell whether a process that mirrors our topics may be running at the source."""
        node_group = group_of(self._source)
        async with self._source_log.consumer_groups() as groups:
            active = await groups.active()
            # Kafka lists only the groups that we may describe, and does not say so.
            denied_groups = await groups.denied([node_group, f"{node_group}-from-{self._region}"])
        if denied_groups - self._denied_groups:
            log.warning("mirror.restore_denied", source=self._source, groups=sorted(denied_groups))
        self._denied_groups = denied_groups
        return bool(denied_groups) or any(
            group == node_group or self._region in sources_of_group(self._source, group)
            for group, has_members in active.items()
            if has_members
        )
