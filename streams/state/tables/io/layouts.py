"""Finds the layout of a table's output, and creates the topic if there is none.

A key never moves within an output, because its readers might see the old row last. So an output
keeps the layout of its records until the operator deletes it. One without records is keyed, unless
the region still has nodes of 0.8.0.
"""

import contextlib
import math
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from connectors.log import TopicDescription, TopicInfo, TopicSpec
from connectors.timing import now_s
from schemas.errors import LogError, LogUnavailableError, TopicMismatchError
from schemas.levels import TABLE_OPTIONS
from schemas.partitioning import partition_of
from streams.settings_keys import SettingPrefix
from streams.state.merged.layout import TopicLayout
from streams.state.merged.records import is_of_keyed_topic, version_of
from streams.state.merged.takeover import first_records, prepare_topic
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import MergedNote
from streams.state.snapshots.store import TABLE_OUTPUT_NOTE
from streams.state.tables.declarations import PARTITIONS_MAX, Table
from streams.state.tables.io.context import TableContext
from streams.state.tables.partition_counts import (
    PartitionCounts,
    count_id,
    count_in,
    count_region,
    count_row,
)
from streams.state.tables.rows import Row
from transport.aio.shared_question import SharedQuestion

PREFIX: Final = SettingPrefix.TABLE_PARTITIONS
# Rows wait so long for a count, which 0.8.0 never tells. Then the state's is taken, with advice.
PATIENCE_S: Final = 20.0
DESCRIBE_S: Final = 30.0  # between looks whether the input or the output has gained partitions


class _Found(NamedTuple):
    """An output as it is.

    Attributes:
        is_keyed: What its records say; None if it shows none of DWCP's.
        is_used: It has had records.
    """

    topic: TopicInfo
    is_keyed: bool | None
    is_used: bool


class OutputLayouts:
    """The layouts of one table's output, on one node. Its coroutines raise `DwcpError`."""

    def __init__(self, context: TableContext, table: Table) -> None:
        self._context = context
        self._table = table
        self._log = context.manager.context.log
        self._told = context.settings.table(PREFIX)
        self._input_count: int | None = None  # 0 if there is no input, None while that is unknown
        self._output: TopicInfo | None = None
        self._described_s = -math.inf
        self._find = SharedQuestion(self._find_output)
        self._describe = SharedQuestion(self._describe_topics)

    async def prepare(
        self, spec: TopicSpec, note: MergedNote, waited_s: float
    ) -> TopicLayout | None:
        """See `Output`."""
        if (found := await self._find()) is None:
            count = spec.partition_count
            if await self._may_be_keyed():
                count = await self._wanted_count() or (count if waited_s >= PATIENCE_S else 0)
            if not count:
                return None
            with contextlib.suppress(TopicMismatchError):  # someone was quicker; see below
                await self._log.create_topics([replace(spec, partition_count=count)])
            if (found := await self._find()) is None:
                raise LogUnavailableError(f"{spec.name} was created, but is not there yet")
        layout = await self._layout_of(found, note)
        if layout.key_partitions:
            count = found.topic.partition_count
            # An empty topic with a count that we would never choose is another application's.
            if not (found.is_used or note.reserved or count == spec.partition_count):
                count = await self._wanted_count() or spec.partition_count
            spec = replace(spec, partition_count=count)
        is_ours = found.is_keyed is not None
        await prepare_topic(self._log, spec, MergedNote(1, layout.topic_id) if is_ours else note)
        return layout

    async def check_existing(self, spec: TopicSpec) -> None:
        """Raise what `prepare` would for a topic that is there, and create none."""
        if found := await self._find():
            topic_id = found.topic.topic_id
            is_ours = found.is_used or topic_id in self._noted_topic_ids()
            await self.prepare(spec, MergedNote(1, topic_id) if is_ours else MergedNote(), 0)

    async def exchange(
        self, held: Mapping[int, OwnedPartition], shape_ids: Mapping[int, Iterable[str]]
    ) -> tuple[OwnedPartition, Row] | None:
        """Note the counts that other regions tell; return what we have to write to tell ours."""
        context, table = self._context, self._table
        for number, owned in held.items():
            for entity_id in [*shape_ids.get(number, ())]:
                if (region := count_region(entity_id)) not in (None, context.region):
                    name, count = f"{table.topic}/{region}", count_in(owned.state.read(entity_id))
                    if count != self._told.get(name, 0):
                        await context.settings.save({PREFIX + name: count})
        is_awaited = not (self._input_count or table.read_only)
        if held and (is_awaited or now_s() >= self._described_s + DESCRIBE_S):
            await self._describe()
        entity_id, count = count_id(table, context.region), self._input_count or 0
        owner = held.get(partition_of(entity_id, context.manager.view.store.partition_count))
        if owner is None or self._input_count is None:
            return None
        is_told = count_in(owner.state.read(entity_id)) == min(count, PARTITIONS_MAX)
        return None if is_told else (owner, count_row(entity_id, min(count, PARTITIONS_MAX)))

    def advice(self, layout: TopicLayout) -> str:
        """Say why the output in a layout cannot be joined, and how to mend that; else empty."""
        if self._input_count is None or self._context.levels.region_level < TABLE_OPTIONS.level:
            return ""
        if not layout.topic_id:
            return (
                f"{self._table.output} is created once a region has the input and tells its "
                "partition count: to create it now, give `dwcp table add --partitions`"
            )
        if layout.is_provisional and not layout.key_partitions:  # it is keyed with its first row
            return ""
        output, count = self._output, layout.key_partitions
        if output is not None and output.topic_id == layout.topic_id:
            count = output.partition_count
        return self._counts().advice(layout.key_partitions, count)

    def _noted_topic_ids(self) -> set[str]:
        """Return the outputs that the publishers of our partitions have last taken."""
        name = TABLE_OUTPUT_NOTE + self._table.topic
        texts = (owned.notes.get(name) or "" for owned in self._context.held.values())
        notes = (MergedNote.decode(text.encode()) for text in texts)
        return {TopicLayout.named(note.topic_id).topic_id for note in notes}

    async def _layout_of(self, found: _Found, note: MergedNote) -> TopicLayout:
        topic, noted = found.topic, TopicLayout.named(note.topic_id)
        is_noted = noted.topic_id == topic.topic_id
        is_keyed = found.is_keyed
        if is_keyed is None and found.is_used and is_noted:
            is_keyed = noted.key_partitions > 0
        if is_provisional := is_keyed is None:
            is_keyed = await self._may_be_keyed()
        # Partitions that were added since stay empty.
        count = (noted.key_partitions if is_noted else 0) or topic.partition_count
        return TopicLayout(topic.topic_id, count if is_keyed else 0, is_provisional)

    async def _may_be_keyed(self) -> bool:
        levels = self._context.levels
        await levels.catch_up()
        return levels.region_level >= TABLE_OPTIONS.level

    async def _wanted_count(self) -> int:
        if not self._table.partitions and (error := await self._describe()):
            raise error
        return self._counts().wanted

    def _counts(self) -> PartitionCounts:
        prefix = f"{self._table.topic}/"
        others = {
            name.removeprefix(prefix): count
            for name, count in self._told.items()
            if name.startswith(prefix) and count
        }
        return PartitionCounts(self._table, self._input_count or 0, others)

    async def _describe_topics(self) -> LogError | None:
        """Return why the input is not described."""
        table = self._table
        topics = [table.output] if table.read_only else [table.output, table.topic]
        descriptions = await self._log.inspect_topics(topics)
        self._described_s = now_s()
        output, input_ = descriptions.get(table.output), descriptions.get(table.topic)
        self._output = output.info if isinstance(output, TopicDescription) else None
        if isinstance(input_, LogError):
            return input_
        self._input_count = 0 if input_ is None else input_.info.partition_count
        return None

    async def _find_output(self) -> _Found | None:
        name = self._table.output
        for topic in await self._log.describe_topics([name]):
            if not any((await self._log.end_offsets(name)).values()):
                return _Found(topic, None, is_used=False)
            async with contextlib.aclosing(first_records(self._log, name)) as firsts:
                async for _, record in firsts:
                    if version_of(record.headers) is not None:
                        return _Found(topic, is_of_keyed_topic(record.headers), is_used=True)
            return _Found(topic, None, is_used=True)
        return None
