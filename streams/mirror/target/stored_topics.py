"""What the target stores about mirrored topics that their source has not listed.

A task learns its topics from the source. A process that starts while the source is lost never
does, yet that is when operators need the status most. It then finds the topics by their positions
and marks. It only reads: a claim in a slot would fence the nodes that still write.

Kafka lists neither a deleted topic nor one whose rights were revoked. In the second case the mirror
topic falls behind, so one that was mirrored under a pattern must not vanish from the status. Its
stored position identifies it; only the node that owns the partition looks, so it may claim.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, NoReturn

from connectors.log import PartitionOffsets, TopicDescription, TopicInfo
from connectors.retries import Retries
from connectors.timing import ROUND_ERRORS
from connectors.topic_ids import may_be_same
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import Position, is_position_key, read_positions
from streams.mirror.protocol.messages import Listing
from streams.mirror.rules.naming import target_name
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import match_rules
from streams.mirror.target.context import TaskContext

GRACE_S: Final = 1.0  # most sources have listed their topics by then
LOOK_S: Final = 2.0


class StoredPartition(NamedTuple):
    """A position, when it was stored, and whether the mirror partition now ends before it."""

    position: Position
    stored_ms: int
    is_truncated: bool = False


class StoredTopic(NamedTuple):
    """A mirror topic, with those of its `partitions` that have a position."""

    target: str
    partition_count: int
    partitions: dict[int, StoredPartition]


class StoredTopics:
    """For one source region; `listing` returns its last list of topics.

    Attributes:
        topics: By source topic, whichever node owns them. Ask `rule_of` if one still counts.
        is_loaded: Whether `topics` is complete.
    """

    def __init__(
        self, source: str, context: TaskContext, listing: Callable[[], Listing | None]
    ) -> None:
        self.topics: dict[str, StoredTopic] = {}
        self.is_loaded = False
        self._source = source
        self._context = context
        self._log, self._rules = context.log, context.rules
        self._listing = listing
        self._reader = SlotReader(self._log, is_position_key)

    def rule_of(self, topic: str) -> Rule | None:
        """Return a topic's rule, unless the source has said which topics that rule selects."""
        rule, listing = self._rules.rule_of(self._source, topic), self._listing()
        is_listed = listing and rule and (topic in listing.topics or listing.covers(rule))
        return None if is_listed else rule

    def unlisted(self, names: Iterable[str]) -> dict[str, Rule]:
        """Return the rule of each of these source topics that its pattern should have listed."""
        if (listing := self._listing()) is None:
            return {}
        absent = {*names}.difference(listing.topics, listing.left_out)
        return {
            name: rule
            for name, rule in match_rules(self._rules.of(self._source), sorted(absent)).items()
            if not rule.pattern.is_name and listing.covers(rule)
        }

    async def find_missing(self) -> dict[str, TopicInfo]:
        """Return the mirror topics of our `unlisted` topics, by source topic; raises LogError."""
        source, rules = self._source, self._rules
        if self._listing() is None or all(rule.pattern.is_name for rule in rules.of(source)):
            return {}
        names = [
            topic.removeprefix(f"{source}.")
            for topic in await self._log.list_topics()
            if topic.startswith(f"{source}.") or f"{source}/{topic}" in rules.same_named
        ]
        names += [topic for region, topic in rules.renamed.values() if region == source]
        candidates = {
            target_name(rule, name): name
            for name, rule in self.unlisted(names).items()
            if self._context.workload.owns(source, name, 0)
        }
        if not candidates:
            return {}
        contents = await self._context.stores.of(source).claim(0)
        return {
            candidates[target]: description.info
            for target, description in (await self._log.inspect_topics([*candidates])).items()
            if isinstance(description, TopicDescription)
            and (position := contents.positions.get((candidates[target], 0)))
            and may_be_same(position.target_id, description.info.topic_id)
        }

    async def run(self) -> NoReturn:
        """Keep `topics` up to date while the source has not answered for some rule."""
        await asyncio.sleep(GRACE_S)
        await Retries("mirror.positions_unknown", on=ROUND_ERRORS).repeat(self._update, LOOK_S)

    async def _update(self) -> None:
        listing, rules = self._listing(), self._rules.of(self._source)
        if all(listing is not None and listing.covers(rule) for rule in rules):
            self.topics, self.is_loaded = {}, False
            self._reader = SlotReader(self._log, is_position_key)  # frees the records
        else:
            self.topics = await self._look()
            self.is_loaded = True

    async def _look(self) -> dict[str, StoredTopic]:
        records = await self._reader.read()
        await self._context.marks.refresh()
        marks = self._context.marks.marks
        by_topic: dict[str, dict[int, StoredPartition]] = {
            name: {} for _, name in marks.of_source(self._source)
        }
        for record in records:
            for (name, number), position in read_positions(self._source, [record])[0].items():
                stored = StoredPartition(position, record.record_time_ms)
                by_topic.setdefault(name, {})[number] = stored
        targets = {
            name: target_name(rule, name) for name in by_topic if (rule := self.rule_of(name))
        }
        described = await self._log.inspect_topics(sorted({*targets.values()})) if targets else {}
        result = {}
        for name, target in targets.items():
            description = described.get(target)
            if isinstance(description, TopicDescription):
                info, mark = description.info, marks.get(target, (self._source, name))
                partitions = {
                    number: stored
                    for number, stored in by_topic[name].items()
                    if may_be_same(stored.position.target_id, info.topic_id)
                }
                if partitions or mark is not None:
                    result[name] = StoredTopic(target, info.partition_count, partitions)
            elif description is not None:  # it may be another topic than the positions are for
                result[name] = StoredTopic(target, max(by_topic[name], default=0) + 1, {})
        await self._find_truncated([*result.values()])
        return result

    async def _find_truncated(self, stored_topics: list[StoredTopic]) -> None:
        tps = [(topic.target, number) for topic in stored_topics for number in topic.partitions]
        bounds = await self._log.partition_offsets(tps) if tps else {}
        for topic in stored_topics:
            for number, stored in topic.partitions.items():
                offsets, end = bounds[topic.target, number], stored.position.target_end
                if isinstance(offsets, PartitionOffsets) and end is not None:
                    is_truncated = offsets.high_watermark < end.offset
                    topic.partitions[number] = stored._replace(is_truncated=is_truncated)
