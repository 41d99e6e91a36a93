"""Decides whose each target topic is, before anything is done to it; see `model.marks`."""

import contextlib
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

from connectors.log import Log
from connectors.timing import now_s, wall_ms
from connectors.topic_ids import may_be_same
from schemas.errors import LogError
from streams.mirror.model.marks import (
    HOPS_MAX,
    Loop,
    Mark,
    SourceRef,
    TopicRef,
    find_loop,
    looks_returned,
    mark_key,
    yields_first,
)
from streams.mirror.model.seams import Reversal
from streams.mirror.rules.naming import target_name
from streams.mirror.sharing.roster import Roster
from streams.mirror.topics.mark_store import MarkStore
from streams.mirror.topics.topic import MirroredTopic

RING_S: Final = 20.0  # for another flow to open a ring; it may not be allowed to see it


class TopicOwnership:
    """For the topics of one source region. Its coroutines raise LogError.

    Args:
        source_ids: Returns the ids of the source topics in which this node has a position, or a
            decision, for a mirror topic.
    """

    def __init__(
        self,
        log_: Log,
        store: MarkStore,
        source: str,
        source_ids: Callable[[MirroredTopic], Collection[str]],
    ) -> None:
        self.saved_settings = store.saved_settings
        self._log = log_
        self._rules = store.rules
        self._source = source
        self._source_ids = source_ids
        self._store = store
        self._cluster_id = ""
        self._rings: dict[MirroredTopic, float] = {}  # when each was first seen

    async def find_loops(self, topics: Sequence[MirroredTopic]) -> dict[MirroredTopic, Loop]:
        """Return the topics whose records would come back to where they have been."""
        with contextlib.suppress(LogError):  # `claim` reads them again before it takes a topic
            await self._store.refresh()
        marks = self._store.marks
        # In one cluster, the source's login may not be allowed to read our marks.
        lineages = {
            topic: (*lineage, *marks.lineage(lineage[0].name, lineage[0].topic_id))
            for topic in topics
            if (lineage := topic.source.lineage) and not topic.rule.promoted
        }
        local = await self._local({ref for lineage in lineages.values() for ref in lineage})
        targets = {topic.target_name for topic in lineages}
        loops, rings = {}, {}
        for topic, with_our_marks in lineages.items():
            is_within = with_our_marks[0] in local
            lineage = with_our_marks if is_within else topic.source.lineage
            loop = find_loop(lineage, topic.target_name, local)
            if loop is Loop.RING:
                rings[topic] = self._rings.get(topic, now_s())
                mark = marks.get(topic.target_name, topic.source_ref)
                is_running = mark is not None and not self._outlives_source(topic, mark)
                is_recent = now_s() - rings[topic] < RING_S
                if is_running and is_recent and not yields_first(lineage, topic.target_name, local):
                    continue
            if loop is None and is_within and topic.name in targets:
                loop = Loop.SPIRAL  # it has no mark, as if another replicator has made it
            # A rule for one name makes one topic.
            if loop is not None and not (loop is Loop.SPIRAL and topic.rule.pattern.is_name):
                loops[topic] = loop
        self._rings = rings
        return loops

    async def release(self, looping: Collection[str], roster: Roster) -> None:
        """Remove the marks of promoted and `looping` topics, and same-named ones without a rule.

        Those count as this cluster's own. A topic with another name stays a mirror topic.
        """

        def is_filled(target: str, name: str) -> bool:
            rule = self._rules.rule_of(self._source, name)
            if name in looping or (rule is not None and rule.promoted):
                return False
            return (
                target != name
                or (rule is not None and rule.same_name)
                or roster.may_fill(target, self._source, name)
            )

        await self._store.save(
            {
                mark_key(target, (self._source, name)): None
                for target, name in self._store.marks.of_source(self._source)
                if not is_filled(target, name)
            }
        )

    async def claim(
        self, topics: Sequence[MirroredTopic], unwritten: Collection[MirroredTopic]
    ) -> dict[MirroredTopic, str]:
        """Mark the topics that may be ours. Where they are, store their origins and set `is_ours`.

        Args:
            topics: Just inspected; those without a `target` are about to be created.
            unwritten: Those whose target has never held a record.

        Returns:
            Why a topic is refused without a look at its partitions.
        """
        missing = [topic for topic in topics if topic.target is None]
        vacant = {*missing, *unwritten}
        refusals = await self._returning(missing)
        await self._read_new_marks(topic for topic in topics if topic not in vacant)
        claims = []
        for topic in topics:
            topic.marked_for = self._rival(topic)
            if topic not in vacant and self.is_known(topic):
                claims.append(topic)
            elif topic.marked_for and (
                topic in vacant or topic.marked_for == self._rules.renamed_from(topic.target_name)
            ):
                refusals[topic] = _taken(topic.target_name, topic.marked_for)
            elif topic in vacant and topic not in refusals:
                claims.append(topic)
        settings: dict[str, Any] = {}
        for topic in claims:
            settings |= {} if topic.rule.paused else self._mark(topic)
        await self._store.save(settings)
        settings = {}
        for topic in claims:
            if topic in vacant and (rival := self._rival(topic)):
                refusals[topic] = _taken(topic.target_name, rival)
                settings[mark_key(topic.target_name, topic.source_ref)] = None
            elif not topic.rule.paused:
                settings |= self._store.name_mark(topic)
        origins = {t: t.source.origins for t in claims if t.target and t not in refusals}
        await self._store.origins.save_for(origins, settings)
        for topic in claims:
            topic.is_ours = topic in origins
            topic.stored_origins = origins.get(topic, ())
        return refusals

    def is_known(self, topic: MirroredTopic) -> bool:
        """Tell whether an existing topic is ours whatever it holds."""
        if topic.is_ours or self._source_ids(topic):
            return True
        mark = self._store.marks.get(topic.target_name, topic.source_ref)
        is_marked = mark is not None and may_be_same(mark.target_id, topic.target_id)
        return is_marked and not self._rival(topic)

    def reversal(self, topic: MirroredTopic) -> Reversal | None:
        """Return the one that has made the present target topic a mirror topic."""
        reversal = self._rules.reversals.get("/".join(topic.source_ref))
        is_present = reversal and topic.target and may_be_same(reversal.target_id, topic.target_id)
        return reversal if is_present and topic.rule.same_name else None

    def had_target(self, topic: MirroredTopic) -> bool:
        """Tell whether this node, or any other, has seen a mirror topic for it."""
        mark = self._store.marks.get(topic.target_name, topic.source_ref)
        return topic.target is not None or bool(mark and mark.target_id)

    async def _read_new_marks(self, filled: Iterable[MirroredTopic]) -> None:
        """Another node may have created and filled a topic since the marks were last read."""
        if not all(map(self.is_known, filled)):
            await self._store.refresh()

    def _mark(self, topic: MirroredTopic) -> dict[str, Any]:
        """Return the setting that brings a topic's mark up to date."""
        lineage = []
        for ref in topic.source.lineage[:HOPS_MAX]:
            if ref == (self._cluster_id, topic.target_name, topic.target_id):
                break  # a ring that another flow is about to open
            lineage.append(ref)
        mark = Mark(topic.target_id, (*lineage,), wall_ms())
        stored = self._store.marks.get(topic.target_name, topic.source_ref)
        if stored is not None and (stored[:2] == mark[:2] or self._outlives_source(topic, stored)):
            return {}
        settings: dict[str, Any] = {mark_key(topic.target_name, topic.source_ref): mark._asdict()}
        if stored is None and topic.marked_for is not None:
            # An operator has given it to this rule. If the other one still runs, it marks it anew.
            settings[mark_key(topic.target_name, topic.marked_for)] = None
        return settings

    def _outlives_source(self, topic: MirroredTopic, mark: Mark) -> bool:
        """Tell whether a topic holds only records of a source topic that was lost since."""
        is_current = topic.source.info.topic_id in self._source_ids(topic)
        is_recreated = mark.lineage[:1] not in ((), topic.source.lineage[:1])
        is_marked = mark.target_id == topic.target_id != ""
        return is_marked and is_recreated and bool(self._source_ids(topic)) and not is_current

    def _rival(self, topic: MirroredTopic) -> SourceRef | None:
        name = topic.target_name
        owner = self._store.marks.owner(name, topic.target_id, wall_ms())
        owner = owner or self._rules.renamed_from(name)
        return None if owner == topic.source_ref else owner

    async def _returning(self, missing: Sequence[MirroredTopic]) -> dict[MirroredTopic, str]:
        """Refuse to create a topic whose name shows a loop that no mark does.

        Linked nodes hide their mirror topics by the names of regions, so they need no such guess.
        """
        prefixed = {
            topic: prefix
            for topic in missing
            if (topic.rule.rename or topic.rule.defaults_from)
            and not topic.rule.pattern.is_name
            and (prefix := target_name(topic.rule, ""))
            and prefix in topic.name
        }
        existing = {*await self._log.list_topics()} if prefixed else set()
        return {
            topic: f"{topic.name} looks like a copy of this region's mirror topic {ours}, which "
            "would be a loop: exclude it, or add it by name"
            for topic, prefix in prefixed.items()
            if (ours := looks_returned(topic.name, prefix, existing))
        }

    async def _local(self, refs: Collection[TopicRef]) -> set[TopicRef]:
        """Return those that are topics of this cluster."""
        if refs:
            self._cluster_id = await self._log.cluster_id()
        cluster_id = self._cluster_id
        names = {ref.name for ref in refs if ref.cluster_id == cluster_id}
        if names:
            names &= {*await self._log.list_topics()}
        topic_ids = await self._log.topic_ids(sorted(names)) if names else {}
        return {TopicRef(cluster_id, *topic) for topic in topic_ids.items()}


def _taken(name: str, owner: SourceRef) -> str:
    return (
        f"{name} is the mirror topic of {owner[1]} from {owner[0]}: choose another with --as, or "
        "delete the topic if nothing fills it any more"
    )
