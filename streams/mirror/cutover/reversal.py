"""Finds each partition's start offset for failback, so that no shared record is mirrored again.

The promoted region still has its last positions, which pair an offset of each log. The home region
asks for them, checks them against the records, and mirrors from there.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from connectors.batches.record_batch import read_header
from connectors.errors import LogDivergedError
from connectors.log import EpochOffset, Log, TopicDescription, TopicPartition
from connectors.topic_ids import may_be_same
from schemas.errors import InvalidChangeError, ResidencyError
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.model.origin import Origin
from streams.mirror.model.retention import may_have_lost_tombstones
from streams.mirror.model.seams import Before, Reversal, ReversedPartition
from streams.mirror.model.timing import wall_ms
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import Position, due_reversal, is_position_key
from streams.mirror.positions.slot_contents import SlotContents
from streams.mirror.protocol.queries import Json
from streams.mirror.protocol.units import NO_EPOCH
from streams.mirror.rules.fields import make_rule
from streams.mirror.rules.naming import RESERVED
from streams.mirror.rules.rule import AT_EARLIEST, Rule
from streams.mirror.rules.rules import Rules, match_rules, rule_for, selection
from streams.mirror.translation.translator import (
    Copy,
    NothingMirroredError,
    NotTranslatableError,
    Translator,
    described,
    is_compacted,
)

REACHES: Final = (100, 50_000)  # offsets before a position in which both logs are compared
CONCURRENCY: Final = 4
_KEPT_OPTIONS: Final = (
    "priority",
    "limit_mib_s",
    "schema_ids",
    "keep_retention",
    "on_overrun",
    "transactions",
)
# These change the target's topic, so they hold only for the direction that they were given for.
_DIRECTED_OPTIONS: Final = (
    "follow_settings",
    "follow_acls",
    "acls_optional",
    "literal_acls",
    "defaults_from",
    "exclude_settings",
)


class Handover(NamedTuple):
    """The last position of a promoted partition.

    Attributes:
        promoted_end: Offset after the last mirrored record, in the promoted topic.
        home_end: The same at home, in the topic `home_id`, with the epoch of its last batch.
        foreign: First offset before `promoted_end` that another producer may have written.
        ends_differ: The last records are MirrorMaker's, which may be duplicates of earlier ones, or
            stranded ones that a failback has skipped.
    """

    promoted_end: int
    home_end: int = 0
    leader_epoch: int = -1
    home_id: str = ""
    foreign: int | None = None
    ends_differ: bool = False

    @property
    def identity(self) -> tuple[int, int]:
        """See `ReversedPartition.handover`."""
        return self.home_end, self.leader_epoch


class ReversalPlan(NamedTuple):
    """The rule to add; `reversal` is None if the topic here is gone or empty.

    Attributes:
        problems: Records of the promoted topic that would not come home.
    """

    rule: Rule
    reversal: Reversal | None
    problems: list[str]


class Reverser:
    """Plans at home, and answers in the promoted region. All coroutines raise `LogError`."""

    def __init__(self, log_: Log, rules: Rules, translator: Translator) -> None:
        self._log = log_
        self._rules = rules
        self._translator = translator
        self.inspector = translator.inspector
        self.inspector.queries.handlers |= {
            "promoted": self._answer_promoted,
            "handover": self._answer_handover,
            "reversal": self._answer_reversal,
        }

    async def same_named(self, source: str, text: str) -> list[str]:
        """Return the topics of a name, glob or rule that were mirrored here under their names."""
        selected = selection(self._rules.of(source), text)
        marks = (mark.partition("/") for mark in self._rules.same_named)
        names = {name for region, _, name in marks if region == source and selected.matches(name)}
        return sorted(names.intersection(await self._log.list_topics()))

    async def positions(self, source: str) -> dict[TopicPartition, Position]:
        """Return what this region has stored about the topics of another."""
        return SlotContents(source, await SlotReader(self._log, is_position_key).read()).positions

    async def mirrored_ms(self, source: str, topics: Collection[str]) -> dict[str, int]:
        """Return when each topic was last mirrored from a region.

        If both regions have promoted a topic, the one with the later time has done so last. A
        reversal begins after the other region's time, so the order does not depend on clocks.
        """
        rules = match_rules(self._rules.of(source), topics)
        times_ms = {name: rules[name].resumed_ms if name in rules else 0 for name in topics}
        for (name, _), position in (await self.positions(source) if topics else {}).items():
            if name in times_ms:
                times_ms[name] = max(times_ms[name], position.caught_up_ms)
        return times_ms

    async def doubts(self, source: str, at_source: Sequence[Json]) -> dict[TopicPartition, str]:
        """Check stored positions against both logs, given the source's `Inspector.partitions`."""
        positions = await self.positions(source) if at_source else {}
        names = sorted({row["topic"] for row in at_source})
        topic_ids = {info.name: info.topic_id for info in await self._log.describe_topics(names)}
        doubts, ends = {}, {}
        for row in at_source:
            tp = (row["topic"], row["partition"])
            position = positions.get(tp)
            if position is None or position.ids != (row["topic_id"], topic_ids.get(tp[0])):
                doubts[tp] = "the topic was deleted or recreated, here or at the source"
            elif position.target_end is not None:
                ends[tp] = position.target_end
        errors = await self._log.check_positions(ends) if ends else {}
        return doubts | {tp: f"its end is in doubt: {error}" for tp, error in errors.items()}

    async def promoted_topics(
        self, source: str, text: str, only: Collection[str] = ()
    ) -> list[str]:
        """Ask a region which of our topics it has promoted.

        Raises:
            InvalidChangeError: None, or it still mirrors one of them.
        """
        region = self.inspector.region
        reply = await self.inspector.queries.ask(source, "promoted", {"pattern": text})
        if only:
            reply = {key: sorted({*reply[key]} & {*only}) for key in ("topics", "mirrored")}
        if reply["mirrored"]:
            name = reply["mirrored"][0]
            command = f"dwcp mirror promote {name} --from {region} --to {source}"
            raise InvalidChangeError("topic", name, f"{source} still mirrors it: run `{command}`")
        if not reply["topics"]:
            remedy = (
                f"{source} has not mirrored it from {region} under the same name; "
                "--from is the region where it was promoted, --to the one it came from"
            )
            raise InvalidChangeError("topic", text, remedy)
        return [*map(str, reply["topics"])]

    async def plan(
        self, source: str, topic: str, positions: Mapping[TopicPartition, Position]
    ) -> ReversalPlan:
        """Find where a topic's partitions continue, given our `positions`.

        Raises:
            InvalidChangeError: The two topics do not share the past that the positions claim.
        """
        reply = await self.inspector.queries.ask(source, "handover", {"topic": topic})
        # A rule that was added earlier has stopped, because the topic holds records.
        resumed_ms = max(wall_ms(), reply.get("mirrored_ms", 0) + 1)  # see `mirrored_ms`
        rule = self._rule(source, topic, reply["options"])
        rule = replace(rule, resume_at="again", resumed_ms=resumed_ms)
        descriptions = await self._log.inspect_topics([topic])
        if not descriptions or not any((await self._log.end_offsets(topic)).values()):
            return ReversalPlan(rule, None, [])
        home = described(descriptions, topic)
        handovers = [Handover(*row) for row in reply["partitions"]]
        home_ids = {handover.home_id for handover in handovers} - {""}
        if {may_be_same(home_id, home.info.topic_id) for home_id in home_ids} != {True}:
            raise _unrelated(
                topic, f"{source} has no position for it: one of the two was recreated"
            )
        turns = asyncio.Semaphore(CONCURRENCY)
        ids, earlier = (reply["topic_id"], home.info.topic_id), self._rules.reversals.get(rule.key)

        async def plan_partition(number: int) -> ReversedPartition:
            handover = handovers[number] if number < len(handovers) else Handover(0)
            position = positions.get((topic, number))
            position = position if position is not None and position.ids == ids else None
            last_plan = None if earlier is None else earlier.partition(ids, number)
            async with turns:
                if position and await self._is_begun(
                    (topic, number), position, handover, last_plan
                ):
                    end = handover.home_end
                    planned = last_plan or ReversedPartition(handover.promoted_end, end, end, 0)
                    return planned._replace(handover=handover.identity, superseded=None)
                planned = await self._plan_partition(source, home, number, handover)
            superseded = None if position is None else position.standing
            return planned._replace(
                handover=handover.identity,
                superseded=superseded,
                tables_in_doubt=number in reply.get("tables_in_doubt", ()),
            )

        partitions = await asyncio.gather(*map(plan_partition, range(home.info.partition_count)))
        problems = [
            f"{topic}/{number}: {source} has records of its own from before its promotion, written "
            "by producers there or left by an earlier forced move; those "
            f"between offsets {partition.first_skipped} and {partition.source} stay there, and "
            "groups that move pass over them"
            for number, partition in enumerate(partitions)
            if partition.first_skipped is not None
        ]
        reversal = Reversal(*ids, partitions)
        return ReversalPlan(rule, reversal, problems)

    def _rule(self, source: str, topic: str, old_options: Json) -> Rule:
        """Return our file's rule for the topic, or else one like that of the old direction."""
        in_file = rule_for((r for r in self._rules.configured if r.source == source), topic)
        if in_file is not None and in_file.same_name:
            return replace(
                in_file, topic=topic, regex=False, exclude=(), at=AT_EARLIEST, paused=False
            )
        options = {name: old_options[name] for name in old_options.keys() & _KEPT_OPTIONS}
        earlier = rule_for(self._rules.of(source), topic)
        if earlier is not None and earlier.same_name:
            options |= {name: getattr(earlier, name) for name in _DIRECTED_OPTIONS}
        fields = options | {"from": source, "topic": topic, "same_name": True}
        return make_rule(self.inspector.region, fields)

    def stored(self, source: str, topic: str) -> ReversalPlan | None:
        """Return the plan of a topic that is mirrored from that region by now."""
        if self._rules.source_of(topic) != source:
            return None
        rule = self._rules.covering(source, topic)
        return ReversalPlan(rule, self._rules.reversals.get(rule.key), [])

    async def _is_begun(
        self,
        tp: TopicPartition,
        position: Position,
        handover: Handover,
        last_plan: ReversedPartition | None,
    ) -> bool:
        """Tell whether records have come here since the promotion: those are not unreplicated."""
        if position.target_end is None:
            return False
        if last_plan is not None and last_plan.handover == handover.identity:
            return not last_plan.supersedes(position.standing)
        # A takeover or an older release has placed it, or it is from before the topic last left.
        is_intact = await self._diverged_at(tp, position.target_end) is None
        return is_intact and position.target_end.offset > handover.home_end

    async def _diverged_at(self, tp: TopicPartition, end: EpochOffset) -> int | None:
        """Return where a log of ours was truncated; None if it still holds all before `end`."""
        error = (await self._log.check_positions({tp: end})).get(tp)
        if error is not None and not isinstance(error, LogDivergedError):
            raise error
        return None if error is None else error.diverged_at

    async def _plan_partition(
        self, source: str, home: TopicDescription, number: int, handover: Handover
    ) -> ReversedPartition:
        inspector, tp = self.inspector, (home.info.name, number)
        bounds = await inspector.bounds(inspector.region, *tp)
        end = bounds.high_watermark
        if bounds.last_stable_offset < end:
            remedy = f"a transaction is open in partition {number}: stop its producers here"
            raise InvalidChangeError("topic", tp[0], remedy)
        theirs, ours = handover[:2]
        if handover.home_id:
            theirs, ours = await self._shared_end(source, home, number, handover, end)
        rest = LogRange(*tp, max(ours, bounds.start_offset), end)
        async with contextlib.aclosing(inspector.batches(rest)) as batches:
            count = sum([read_header(batch).record_count async for batch in batches])
        skipped = handover.foreign
        if skipped is not None and skipped >= theirs:  # mirroring begins before those records
            skipped = None
        planned = ReversedPartition(theirs, rest.start if count else ours, end, count, skipped)
        return planned._replace(ends_differ=handover.ends_differ, is_added=not handover.home_id)

    async def _shared_end(
        self, source: str, home: TopicDescription, number: int, handover: Handover, end: int
    ) -> tuple[int, int]:
        """Return the offsets there and here after the last record that both logs have.

        The outage may have cost our log records that had been mirrored; those come back.
        """
        inspector, tp = self.inspector, (home.info.name, number)
        theirs, ours = handover.promoted_end, min(handover.home_end, end)
        if handover.leader_epoch >= 0:
            position = EpochOffset(handover.home_end, handover.leader_epoch)
            if (diverged_at := await self._diverged_at(tp, position)) is not None:
                ours = min(ours, diverged_at)
        is_intact = ours == handover.home_end
        may_differ = is_compacted(home) or handover.ends_differ
        for reach in REACHES:
            there = await inspector.window(source, LogRange(*tp, theirs - reach, theirs))
            here = await inspector.window(inspector.region, LogRange(*tp, ours - reach, ours))
            if there.unread_offsets or here.unread_offsets:
                break
            last = {window.records[-1].content for window in (there, here) if window.records}
            if is_intact and (len(last) < 2 or may_differ):  # noqa: PLR2004 - both sides
                return theirs, ours
            if not ours:
                return (await inspector.bounds(source, *tp)).start_offset, 0
            offsets = {record.content: record.offset for record in there.records}
            counts = Counter(record.content for record in there.records)
            shared = next((r for r in reversed(here.records) if r.content in offsets), None)
            if shared is not None and counts[shared.content] == 1:
                return offsets[shared.content] + 1, shared.offset + 1
        text = f"partition {number} has lost records, and its last one is not found in {source}"
        raise _unrelated(tp[0], text)

    async def _answer_promoted(self, peer: str, query: Json) -> Json:
        text, rules = str(query["pattern"]), self._rules.of(peer)
        topics = await self.same_named(peer, text)
        reply: Json = {"topics": topics, "mirrored": [*filter(self._rules.source_of, topics)]}
        if query.get("for_failback"):
            selects, existing = selection(rules, text).matches, await self._log.list_topics()
            promoted = {rule.topic for rule in rules if rule.promoted and selects(rule.topic)}
            reply["promoted_ms"] = await self.mirrored_ms(peer, promoted.intersection(topics))
            reply["deleted"] = sorted(promoted.difference(existing))
            reply["others"] = [
                name
                for name in match_rules(rules, sorted({*filter(selects, existing)} - {*topics}))
                if not (name.startswith(RESERVED) or self.inspector.refusal(name, peer))
            ]
        return reply

    async def _answer_reversal(self, peer: str, query: Json) -> Json:
        reversal = self._rules.reversals.get(f"{peer}/{query['topic']}")
        return {"reversal": reversal and reversal.to_json()}

    async def _answer_handover(self, peer: str, query: Json) -> Json:
        name = str(query["topic"])
        if refusal := self.inspector.refusal(name, peer):
            raise ResidencyError(refusal)
        topic = described(await self._log.inspect_topics([name]), name)
        rule = rule_for(self._rules.of(peer), name) or Rule(peer, name)
        origins = [Origin(peer, name, number) for number in range(topic.info.partition_count)]
        copies = {origin: await self._copy(origin, topic) for origin in origins}
        mirrored = [copy for copy in copies.values() if copy is not None]
        return {
            "mirrored_ms": max([rule.resumed_ms, *(c.position.caught_up_ms for c in mirrored)]),
            "tables_in_doubt": [
                copy.origin.partition for copy in mirrored if await self._is_in_doubt(copy, topic)
            ],
            "topic_id": topic.info.topic_id,
            "options": {option: getattr(rule, option) for option in _KEPT_OPTIONS},
            "partitions": [
                await self._handover(origin, topic, copies[origin]) for origin in origins
            ],
        }

    async def _copy(self, origin: Origin, topic: TopicDescription) -> Copy | None:
        try:
            return await self._translator.copy(origin, topic)
        except NothingMirroredError:
            return None

    async def _is_in_doubt(self, copy: Copy, topic: TopicDescription) -> bool:
        """Tell whether a key may have been deleted here without the other region learning of it."""
        if copy.reversal is not None and copy.reversal.tables_in_doubt:
            return True
        age_ms = wall_ms() - copy.position.caught_up_ms
        if not may_have_lost_tombstones(topic.effective_settings, age_ms):
            return False
        bounds = await self.inspector.bounds(self.inspector.region, *copy.origin[1:])
        begin = copy.position.seam.target if copy.position.seam else 0
        has_marker = copy.end is not None and not copy.position.is_at_least_once
        return bounds.high_watermark > max(copy.end or 0, begin, copy.reconciled_end) + has_marker

    def _unbegun(
        self, origin: Origin, topic: TopicDescription, position: Position | None
    ) -> Handover | None:
        """Answer for a partition that was promoted again before its reversal had begun."""
        if (reversal := self._rules.reversals.get(f"{origin.region}/{origin.topic}")) is None:
            return None
        ids = (reversal.topic_id, topic.info.topic_id)
        planned = due_reversal(reversal, ids, origin.partition, position)
        return planned and Handover(
            planned.target, planned.source, NO_EPOCH, reversal.topic_id, None, planned.ends_differ
        )

    async def _handover(
        self, origin: Origin, topic: TopicDescription, copy: Copy | None
    ) -> Handover:
        start = (await self.inspector.bounds(self.inspector.region, *origin[1:])).start_offset
        if planned := self._unbegun(origin, topic, copy and copy.position):
            return planned
        if copy is None:  # a partition that was added after the promotion
            return Handover(start)
        position, end = copy.position, copy.end
        ends_differ = False
        if end is None and position.caught_up_ms:  # no record was ever written with it
            end = position.seam.target if position.seam else copy.map.to_target(position.offset)
            if reversal := copy.reversal:
                ends_differ = reversal.ends_differ or copy.reconciled_end > end
                end = max(end, copy.reconciled_end)
        if end is None:
            raise NotTranslatableError(f"the end of what was mirrored to {copy.name} is not stored")
        home_end = EpochOffset(position.offset, position.leader_epoch)
        if position.target_end is not None:
            diverged_at = await self._diverged_at(origin[1:], position.target_end)
            if diverged_at is not None:  # other records may have taken these offsets
                end = min(end, diverged_at)
                home_end = EpochOffset(copy.map.to_source(end), NO_EPOCH)
        # `ForeignRecords` usually means the records after the promotion, which do come home.
        unwarned = copy._replace(position=position._replace(warnings=()))
        foreign = await self._translator.first_foreign(unwarned, start, end)
        has_marker = position.next_target != end
        if has_marker and position.target_end and position.target_end.offset == end == start - 1:
            end = start  # retention has removed our commit marker, which is no loss
        seam = position.seam
        is_taken_over = seam is not None and (seam.before, seam.target) == (Before.MIRRORMAKER, end)
        return Handover(end, *home_end, position.topic_id, foreign, is_taken_over or ends_differ)


def _unrelated(topic: str, cause: str) -> InvalidChangeError:
    remedy = f"{cause}; save what you need of the topic here, delete it, and reverse again"
    return InvalidChangeError("topic", topic, remedy)
