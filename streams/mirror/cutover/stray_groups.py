"""Finds selected groups that consume at a source, while the offset sync takes nothing from there.

The sync reads a group only at its home. After a failover of a pattern, a new group at the old home
is therefore in none of its rows, and neither is a consumer that was restarted there.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from connectors.retries import Retries
from connectors.supervisor import in_module
from connectors.timing import now_s
from streams.mirror.cutover.clusters import Clusters, Consumer
from streams.mirror.cutover.standby_rights import standby_topics
from streams.mirror.groups.homes import Homes
from streams.mirror.groups.verdict import stray_row
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.model.group_rows import GroupRow, SyncState
from streams.mirror.model.origin import Origin
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.offset_sync.group_sync import STALE_S
from streams.mirror.translation.translator import Copy, NotTranslatableError, Translator, described

REMEMBERED_MAX: Final = 100_000  # pairs of offsets


class Strays(NamedTuple):
    """Rows for `group_obstacles`, and by source why there may be more."""

    rows: list[GroupRow]
    doubts: dict[str, str]


def targets_of(topics: Sequence[TopicRow]) -> dict[str, str]:
    """Return the names of the mirror topics, by source topic."""
    return {row["topic"]: row["target"] for row in topics}


class StrayGroups:
    """Searches only when asked, and reads only the groups that are not synced."""

    def __init__(self, clusters: Clusters, homes: Homes, translator: Translator) -> None:
        self._clusters = clusters
        self._region = clusters.region
        self._homes = homes
        self._translator = translator
        self._not_ahead: set[tuple[Origin, int, int]] = set()
        self._searches: dict[str, asyncio.Task[None]] = {}
        self._results: dict[str, tuple[float, list[GroupRow] | str]] = {}  # rows, or a doubt
        self._retries: dict[str, Retries] = {}  # by source

    async def find(
        self, source: str, targets: Mapping[str, str], groups: Sequence[GroupRow]
    ) -> list[GroupRow]:
        """Search now, given `targets_of` the source's topics and all groups; raises LogError."""
        homes = self._homes
        home_regions = homes.regions("*")
        # The sync reads a direct source by our rules, but a linked one answers by its own.
        if not home_regions or (home_regions == {source} and source in self._clusters.logs):
            return []
        reported = (row["group"] for row in groups if row["state"] != SyncState.LEFT_OUT)
        synced = {name for name in reported if homes.is_from(name, source)}
        consumers = await self._clusters.consumers(source, targets, synced)
        suspects = {name: consumer for name, consumer in consumers.items() if homes.of(name)}
        if not suspects:
            return []
        # Read last, so that offsets which the opposite flow has synced cannot seem ahead.
        local = await self._clusters.consumers(self._region, targets.values(), synced)
        rows, copies = [], dict[Origin, Copy]()
        for name, consumer in suspects.items():
            home = source if homes.is_from(name, source) else homes.region_of(name)
            is_stray = home == source or consumer.has_members or name not in local
            if not is_stray and home == self._region and not local[name].has_members:
                is_stray = await self._is_ahead(source, targets, consumer, local[name], copies)
            if is_stray:
                rows.append(stray_row(name, source, home, has_members=consumer.has_members))
        return rows

    async def recent(
        self, topics: Sequence[TopicRow], groups: Sequence[GroupRow], wait_s: float
    ) -> Strays:
        """Search all sources. One that takes longer goes on, and serves a later call."""
        sources, started = [], []
        for source in sorted({row["from"] for row in topics} - {self._region}):
            if rows := standby_topics(topics, source):
                sources.append(source)
                if source not in self._searches or self._searches[source].done():
                    self._searches[source] = asyncio.create_task(self._search(source, rows, groups))
                    started.append(self._searches[source])
        if started:
            await asyncio.wait(started, timeout=wait_s)
        strays = Strays([], {})
        for source in sources:
            at_s, result = self._results.get(source, (0.0, None))
            if result is None or now_s() - at_s > STALE_S:
                strays.doubts[source] = "they are still being read: ask again"
            elif isinstance(result, str):
                strays.doubts[source] = result
            else:
                strays.rows.extend(result)
        return strays

    async def _search(
        self, source: str, topics: Sequence[TopicRow], groups: Sequence[GroupRow]
    ) -> None:
        if source not in self._retries:
            event = "mirror.strays_unknown"
            self._retries[source] = Retries(event, on=Exception, is_optional=True, source=source)
        with in_module("mirror"), self._retries[source].occasion():
            rows = await self.find(source, targets_of(topics), groups)
            self._results[source] = now_s(), rows
            return
        self._results[source] = now_s(), self._retries[source].trouble

    async def _is_ahead(
        self,
        source: str,
        targets: Mapping[str, str],
        at_source: Consumer,
        local: Consumer,
        copies: dict[Origin, Copy],
    ) -> bool:
        """A batch job, or a reader that uses `assign()`, shows only by having read further."""
        translator, log_ = self._translator, self._clusters.logs[self._region]
        if len(self._not_ahead) > REMEMBERED_MAX:
            self._not_ahead.clear()
        for (topic, partition), source_offset in at_source.offsets.items():
            origin, target = Origin(source, topic, partition), targets[topic]
            local_offset = local.offsets.get((target, partition), 0)
            if (origin, source_offset, local_offset) in self._not_ahead:
                continue
            if origin not in copies:
                try:
                    description = described(await log_.inspect_topics([target]), target)
                    copies[origin] = await translator.copy(origin, description)
                except NotTranslatableError:
                    continue  # it is empty, or the topic's own verdict says what is wrong
            copy = copies[origin]
            end, _ = await translator.locate(copy, source_offset, in_copy=False, is_final=True)
            if end > local_offset:  # perhaps only by commit markers
                between = LogRange(target, partition, local_offset, end)
                if (await translator.inspector.window(self._region, between, 1)).records:
                    return True
            if source_offset <= copy.position.offset:
                self._not_ahead.add((origin, source_offset, local_offset))
        return False
