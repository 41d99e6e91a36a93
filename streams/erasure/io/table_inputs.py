"""Keeps the records that a table's input holds of an erased subject from becoming rows again.

The input is not ours, and a compacted one keeps them for ever. So its cuts outlast their requests.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final

from connectors.log import PartitionOffsets, TopicDescription
from streams.erasure.entries import Entry
from streams.erasure.input_cuts import InputCut
from streams.erasure.io.ledger import Ledger
from streams.erasure.subjects import SubjectIndex
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.state.tables.erasures import Erased, Erasures, InputRecord, Judge
from streams.state.tables.io.context import TableContext

PREFIX: Final = SettingPrefix.TABLE_ERASED


class TableInputs:
    """The cuts of a region's inputs. Its coroutines raise `LogError`.

    Args:
        ledger: The requests.
        view: The region's settings.
        is_copy: Tells whether a mirror has filled a topic.

    Attributes:
        erasures: Answers the tables' questions.
    """

    def __init__(self, ledger: Ledger, view: SettingsView, is_copy: Callable[[str], bool]) -> None:
        self._ledger = ledger
        self._view = view
        self._is_copy = is_copy
        self._cuts: defaultdict[str, dict[str, InputCut]] = defaultdict(dict)  # by request
        self._indexes: defaultdict[str, SubjectIndex] = defaultdict(SubjectIndex)
        self._unsaved: set[tuple[str, str]] = set()
        self._request_counts: dict[str, int] = {}  # that the ledger had taken at the last look
        self._cutting = asyncio.Lock()
        self._view.subscribe(PREFIX, self._on_setting, self._on_reset)
        self.erasures = Erasures(self._judge_of, self._is_pending)

    async def settle(self, partition: int, topics: Collection[str], context: TableContext) -> None:
        """Return when no earlier record of a requested subject can reach a partition any more."""
        for topic in sorted(topics):
            await self.cut(topic)
            if topic in self._indexes:
                async with context.locks[topic, partition]:
                    pass  # rows that were judged without the cut are committed now

    async def cut(self, topic: str) -> None:
        """Store the cuts that an input lacks, and those that the settings have lost.

        Await it before each round of rows, once the settings are read to their end.
        """
        if self._unsaved:
            lost = {f"{name}/{id_}": self._cuts[name][id_] for name, id_ in self._unsaved}
            await self._save(lost)
        count = self._ledger.index.added_count
        if count <= self._request_counts.get(topic, 0):
            return
        async with self._cutting:
            if request_ids := [entry.id for entry in self._uncut(topic)]:
                await self._cut_at_end(topic, request_ids)
            self._request_counts[topic] = count

    def _uncut(self, topic: str) -> list[Entry]:
        entries, cuts = self._ledger.entries.values(), self._cuts[topic]
        return [one for one in entries if one.id not in cuts and one.request.is_in(topic)]

    async def _cut_at_end(self, topic: str, request_ids: Collection[str]) -> None:
        place = await self._place(topic)
        await self._ledger.catch_up()  # ends from after a confirmation would drop later records
        cuts = {}
        for entry in self._ledger.current({*request_ids} - self._cuts[topic].keys()):
            cut = InputCut(subject=entry.request.subject, made_ms=entry.request.made_ms)
            is_late = bool(entry.report(self._ledger.region).cuts)
            cuts[f"{topic}/{entry.id}"] = cut if is_late else cut.model_copy(update=place)
        await self._save(cuts)

    async def _place(self, topic: str) -> dict[str, Any]:
        """Return what Kafka tells of an input. One that it hides must not hold up an erasure."""
        log = self._view.log
        description = (await log.inspect_topics([topic])).get(topic)
        if not isinstance(description, TopicDescription):
            return {}
        tps = [(topic, number) for number in range(description.info.partition_count)]
        ends = {
            number: bounds.high_watermark if isinstance(bounds, PartitionOffsets) else None
            for (_, number), bounds in (await log.partition_offsets(tps)).items()
        }
        return {
            "topic_id": description.info.topic_id,
            "ends": ends,
            "is_copy": self._is_copy(topic),
        }

    async def _save(self, cuts: dict[str, InputCut]) -> None:
        await self._view.save(
            {PREFIX + key: cut.model_dump(mode="json") for key, cut in cuts.items()}
        )

    def _judge_of(self, topic: str) -> Judge | None:
        return partial(self._judge, topic) if topic in self._indexes else None

    def _judge(self, topic: str, entity_id: str, record: InputRecord) -> Erased:
        cuts = [self._cuts[topic][name] for name in self._indexes[topic].of_entity(entity_id)]
        if not cuts:
            return Erased.NEVER
        is_copy = self._is_copy(topic)
        is_new = all(cut.precedes(record, is_copy=is_copy) for cut in cuts)
        return Erased.BEFORE if is_new else Erased.SINCE

    def _is_pending(self, entity_id: str, partition: int) -> bool:
        reports = (entry.report(self._ledger.region) for entry in self._ledger.of_entity(entity_id))
        return any(partition not in report.cuts for report in reports)

    def _on_setting(self, key: str, value: Any) -> None:
        topic, request_id = key.split("/")
        cut = InputCut.model_validate(value)
        self._unsaved.discard((topic, request_id))
        if request_id not in self._cuts[topic]:
            self._indexes[topic].add(cut.subject, request_id)
        self._cuts[topic][request_id] = cut

    def _on_reset(self) -> None:
        self._unsaved = {(topic, name) for topic, cuts in self._cuts.items() for name in cuts}
