"""Decides which partitions of one source region this node mirrors. It outlives its upstreams.

A *task* is the part of a node's share that comes from one source. An *upstream* feeds it.
"""

import asyncio
import contextlib
import math
from collections.abc import Iterator
from functools import partial
from typing import Final

from connectors.log import TopicInfo, TopicPartition
from connectors.retries import Retries
from connectors.timing import ROUND_ERRORS, Wakeup, now_s
from schemas.errors import LogError
from streams.mirror.model.marks import Loop, is_standby_refusal, loop_text, standby_text
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.protocol.messages import Listing
from streams.mirror.rules.naming import target_name
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import match_rules
from streams.mirror.target.context import TaskContext
from streams.mirror.target.copier import GATHER_S, TICK_S, Copier
from streams.mirror.target.deleted_topics import DeletedTopics
from streams.mirror.target.partition import Partition, Phase
from streams.mirror.target.stored_topics import StoredTopics
from streams.mirror.target.upstream import Upstream
from streams.mirror.topics.change_log import ChangeLog
from streams.mirror.topics.conflicts import Conflicts
from streams.mirror.topics.ownership import TopicOwnership
from streams.mirror.topics.provisioner import Provisioner
from streams.mirror.topics.topic import MirroredTopic
from streams.mirror.topics.uncopied import UncopiedRecords

PROVISION_S: Final = 5.0  # between checks of the mirror topics' ids and settings
REBUILD_S: Final = 3.0  # for a job that has deleted a mirror topic to delete its source too


class MirrorTask:
    """Keeps the partitions in line with the rules, the source's topics and the assignment.

    Attributes:
        topics: All mirrored topics of the source, including those that other nodes copy.
        partitions: Those that this node owns.
        listing: The source's last list of topics; kept while it is unreachable.
        missing: Mirror topics whose source topics have left that list, by source topic.
        stored: What this region stores about topics for which there is no such list.
        owns: Tells whether a partition is this node's, given its topic and number.
        left_out: Why some topics that a pattern selects need no mirror topic, by name.
        assignment_error: Why new topics cannot be shared out among the nodes.
        asked_s: When the source was last asked for other topics.
    """

    def __init__(self, source: str, context: TaskContext) -> None:
        settings = context.settings
        self.source = source
        self.context = context
        self.rules: list[Rule] = []
        self.topics: dict[str, MirroredTopic] = {}
        self.listing: Listing | None = None
        self.missing: dict[str, TopicInfo] = {}
        self.left_out: dict[str, str] = {}
        self.assignment_error: Problem | None = None
        self.asked_s = now_s()
        self._provisioning = Wakeup()
        self.copier = Copier(source, context, self._on_listing, self._provisioning.set)
        self.partitions, self.router = self.copier.partitions, self.copier.router
        self.stored = StoredTopics(source, context, lambda: self.listing)
        self.owns = partial(context.workload.owns, source)
        self._has_rules = False  # until they are read; asking for nothing would erase saved lags
        self._resumed_ms: dict[str, int] = {}  # by rule: one that is read again decides nothing
        self._targets: dict[MirroredTopic, tuple[str, bool]] = {}  # last `target_id`, `is_ours`
        self._returned: dict[str, MirroredTopic] = {}  # their records came from this cluster
        self._held: list[str] = []  # source topics that have a copy here, but no rule
        self._ownership = TopicOwnership(context.log, context.marks, source, self._source_ids)
        self._conflicts = Conflicts(context.log, settings, context.rule_store, source)
        self._provisioner = Provisioner(
            context.log,
            self._ownership,
            context.acls,
            ChangeLog(context.log, settings.region, settings.node),
            context.replication_factor,
            self._on_checked,
            uncopied=UncopiedRecords(context.log, context.inspector, source),
            may_rebuild=self._may_rebuild,
            before_adopting=partial(context.note_originals, source),
        )
        self._deleted = DeletedTopics(source, context)
        self._listed_s = self._relisted_s = -math.inf  # when a listing last came, and was asked for
        self._revoked: dict[TopicPartition, Partition] = {}

    async def run(self) -> None:
        """Run until cancelled. Errors of Kafka and of links end up in the status."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.copier.run())
            tasks.create_task(self._keep_provisioning())
            retries = Retries("mirror.topics_unknown", on=ROUND_ERRORS, source=self.source)
            tasks.create_task(retries.repeat(self._find_missing, PROVISION_S, waits_first=True))
            tasks.create_task(self.stored.run())
            retries = Retries("mirror.topics_unknown", on=ROUND_ERRORS, source=self.source)
            tasks.create_task(retries.repeat(self._follow_origins, PROVISION_S, waits_first=True))

    @contextlib.contextmanager
    def attached(self, upstream: Upstream) -> Iterator[None]:
        """Use an upstream for the duration of the block."""
        self.router.upstreams.append(upstream)
        try:
            if self._has_rules:
                self._ask_for_topics(upstream)
            yield
        finally:
            self.router.detach(upstream)
            self.copier.on_reports()

    def on_rules(self) -> None:
        """Follow a change of the region's rules, whether or not the source is reachable."""
        rules = self.context.rules.of(self.source)
        if rules != self.rules or not self._has_rules:
            self.rules, self._has_rules, self.asked_s = rules, True, now_s()
            for upstream in self.router.upstreams:
                self._ask_for_topics(upstream)
            self._match_topics()
            for rule in rules:
                self._resumed_ms[rule.key] = max(rule.resumed_ms, self._resumed_ms.get(rule.key, 0))

    def on_assignment(self) -> None:
        """Give up all partitions at once; those that are still ours are taken up again."""
        self._revoked |= self.partitions
        for partition in [*self.partitions.values()]:
            self.copier.remove(partition)
        for topic in self.topics.values():
            topic.listed_s, topic.is_provisioned = now_s(), False
        self.router.flush()
        self._provisioning.set()

    def _on_listing(self, listing: Listing) -> None:
        if listing is not self.listing:
            upstreams = (each for each in self.router.upstreams if each.listing is listing)
            self.listing, self._listed_s = listing, next(upstreams).listed_s
            self._match_topics()

    def _partitions_of(self, topic: MirroredTopic) -> list[Partition]:
        tps = ((topic.name, number) for number in range(topic.source.info.partition_count))
        return [self.partitions[tp] for tp in tps if tp in self.partitions]

    def _ask_for_topics(self, upstream: Upstream) -> None:
        acls = {str(rule.pattern) for rule in self.rules if rule.follow_acls}
        # A fallback may not be allowed to see the source's ACLs; those that were set stay.
        upstream.ask(
            topics=sorted({str(rule.pattern) for rule in self.rules}),
            acls=[] if upstream.node.is_fallback and not upstream.node.is_direct else sorted(acls),
            held=self._held,
        )

    def _may_rebuild(self, topic: MirroredTopic, deleted_s: float) -> bool:
        """Wait for a listing from after the deletion; a source sends one unasked only for news."""
        due_s = deleted_s + REBUILD_S
        if max(self._listed_s, self._relisted_s) < due_s <= now_s():
            self._relisted_s = now_s()
            for upstream in self.router.upstreams:
                self._ask_for_topics(upstream)
        return self._listed_s >= due_s and self.topics.get(topic.name) is topic

    def _mirrors_ours(self, rule: Rule, refusal: Problem | None, *, has_promoted: bool) -> bool:
        """Tell whether the source now mirrors a topic that we have promoted, or created since."""
        if refusal is None:
            return False
        is_own = is_standby_refusal(refusal.text, self.context.settings.region)
        is_by_pattern = rule.same_name and not rule.pattern.is_name
        return rule.promoted or (has_promoted and is_by_pattern and is_own)

    def _match_topics(self) -> None:
        """Apply the rules to the source's topics."""
        listed = {} if self.listing is None else self.listing.topics
        settings = self.context.settings
        own_topics = {name for flow in settings.mirrormaker.values() for name in flow.names}
        topics, returned, self.left_out = {}, {}, {}
        has_promoted = any(rule.promoted for rule in self.rules)
        for name, rule in match_rules(self.rules, listed).items():
            if self._mirrors_ours(rule, listed[name].refusal, has_promoted=has_promoted):
                continue
            if target_name(rule, name) in own_topics and not rule.pattern.is_name:
                self.left_out[name] = f"DWCP writes {target_name(rule, name)} itself"
                continue
            if name in self._returned:
                returned[name] = MirroredTopic(rule, listed[name])
                self.left_out[name] = loop_text(Loop.SPIRAL, name)
                continue
            topic = self.topics.get(name)
            if topic is None or topic.target_name != target_name(rule, name):
                topic = MirroredTopic(rule, listed[name], now_s())
            topic.source = listed[name]
            if rule.same_name and (refusal := topic.source.refusal):
                text = standby_text(refusal.text, name, self.source, settings.region)
                topic.source = topic.source._replace(refusal=refusal._replace(text=text))
            topics[name] = topic
            self._apply_rule(topic, rule)
        self.topics, self._returned = topics, returned
        self._targets = {topic: self._targets.get(topic, ("", False)) for topic in topics.values()}
        for (name, number), partition in [*self.partitions.items()]:
            topic = partition.topic
            if topics.get(name) is not topic or number >= topic.source.info.partition_count:
                self.copier.remove(partition)
            elif partition.phase is Phase.COPYING and not topic.accepts(number):
                partition.rewind()
        self.router.flush()
        self._provisioning.set()

    def _apply_rule(self, topic: MirroredTopic, rule: Rule) -> None:
        old, topic.rule = topic.rule, rule
        if rule == old:
            return
        if old.paused:
            topic.is_provisioned = False
        is_resumed = rule.resumed_ms > max(old.resumed_ms, self._resumed_ms.get(rule.key, 0))
        partitions = self._partitions_of(topic)
        has_stops = any(partition.is_stopped for partition in partitions)
        for partition in partitions:
            if (old.paused and not rule.paused) or (is_resumed and partition.is_stopped):
                partition.resume(rule.resume_at if is_resumed else "", now_s())
            elif is_resumed and not rule.resume_at and not has_stops:
                partition.clear_warnings()
            is_placed = partition.valid_position is not None
            if not is_placed and (rule.at, rule.mm2_offsets) != (old.at, old.mm2_offsets):
                partition.restart(now_s())
            if _request_options(rule) != _request_options(old):
                partition.rewind()

    def _source_ids(self, topic: MirroredTopic) -> set[str]:
        starts = (p.decision or p.valid_position for p in self._partitions_of(topic))
        return {start.topic_id for start in starts if start is not None}

    async def _keep_provisioning(self) -> None:
        loop_free: set[MirroredTopic] = set()
        while True:
            try:
                loop_free = await self._check_loops()
                await self._release_marks()
            except LogError as error:
                for topic in {*self.topics.values()} - loop_free:
                    topic.check_error = Problem.of(error)
            try:
                await self._take_partitions()
                self.assignment_error = None
            except LogError as error:
                self.assignment_error = Problem.of(error)
            watched = dict.fromkeys(
                topic
                for partition in self.partitions.values()
                if ((topic := partition.topic).refusal is None and topic in loop_free)
                # A refused topic is watched if it was mirrored and its settings are known.
                or (topic.refusal and partition.position and topic.source.info.topic_id)
            )
            topics = [*watched]
            await self._provisioner.provision(topics)
            is_settled = all(
                topic.accepts(0) or topic.blocker or topic.is_suspended for topic in topics
            )
            await asyncio.sleep(GATHER_S if topics else 0)
            await self._provisioning.sleep(
                PROVISION_S if is_settled and not self.assignment_error else TICK_S
            )

    async def _check_loops(self) -> set[MirroredTopic]:
        """Refuse or leave out what would loop, and return the other topics; raises LogError."""
        topics = [*self.topics.values()]
        loops = await self._ownership.find_loops([*topics, *self._returned.values()])
        returned = {topic.name: topic for topic, loop in loops.items() if loop is Loop.SPIRAL}
        has_changed = returned.keys() != self._returned.keys()
        for topic in topics:
            loop = loops.get(topic)
            problem = loop and Problem(Cause.REFUSED, loop_text(loop, topic.name))
            has_changed |= problem != topic.loop
            topic.loop = problem
        if has_changed:
            self._returned = returned
            self._match_topics()
        return {topic for topic in topics if topic not in loops}

    async def _release_marks(self) -> None:
        if self._has_rules and self.context.workload.is_leader:
            looping = {name for name, topic in self.topics.items() if topic.loop}
            await self._ownership.release(looping, self.context.workload.roster)

    async def _take_partitions(self) -> None:
        """Begin to mirror the partitions that are ours; raises LogError."""
        workload = self.context.workload
        counts = {name: topic.source.info.partition_count for name, topic in self.topics.items()}
        await workload.register(self.source, counts)
        self._conflicts.note(self.topics.values(), workload.roster)
        for name, topic in self.topics.items():
            for number in range(min(counts.get(name, 0), topic.source.info.partition_count)):
                tp = (name, number)
                if tp not in self.partitions and self.owns(*tp):
                    partition = self._revoked.get(tp)
                    if partition is None or partition.topic is not topic:
                        partition = Partition(topic, number, self.router.transitions, now_s())
                    self.copier.add(partition)
        self._revoked.clear()
        self.copier.reroute()

    def _on_checked(self, topic: MirroredTopic, damage: Problem | None) -> None:
        if topic not in self._targets:
            return  # its rule was removed meanwhile
        last_id, was_ours = self._targets[topic]
        self._targets[topic] = topic.target_id, topic.is_ours
        for partition in self._partitions_of(topic):
            is_unplaced = partition.phase is Phase.STOPPED and partition.valid_position is None
            if last_id != topic.target_id:
                partition.restart(now_s())
                partition.forget_target()
            elif topic.is_ours and not was_ours and is_unplaced:
                partition.restart(now_s())  # it may have stopped for another node's records
            elif partition.phase is Phase.COPYING and not topic.accepts(partition.number):
                partition.rewind()
            elif partition.phase is Phase.STOPPED and topic.accepts(partition.number):
                partition.retry_refused(now_s())
            if damage is not None:
                partition.warn(damage)
            if partition.is_due(now_s()):
                self.copier.start_soon(partition)

    async def _follow_origins(self) -> None:
        """Hear of new residency rules also for copies that nothing fills now; raises LogError."""
        origins = self.context.marks.origins
        names = origins.held_from(self.source)
        held = sorted(names.difference(match_rules(self.rules, names)))
        if held != self._held:
            self._held = held
            for upstream in self.router.upstreams:
                self._ask_for_topics(upstream)
        if self.listing and self.router.outage is None and self.context.workload.is_leader:
            await origins.hear(self.source, self.listing.origins)

    async def _find_missing(self) -> None:
        await self._conflicts.look_for_rivals()
        self.missing = await self.stored.find_missing()
        await self._deleted.look(() if self.listing is None else self.listing.topics)


def _request_options(rule: Rule) -> tuple[object, ...]:
    """Return the options that cannot change while ranges are in flight."""
    return rule.priority, rule.limit_mib_s, rule.schema_ids, rule.transactions
