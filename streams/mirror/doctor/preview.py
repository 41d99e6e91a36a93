"""Selects and plans a flow's topics with the mirror's own parts, but stores and changes nothing."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from connectors.log import Log, TopicDescription, TopicInfo, TopicPartition, broker_defaults
from connectors.topic_ids import may_be_same
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogUnavailableError
from schemas.registry import Record
from streams import topics as own_topics
from streams.mirror.doctor.report import FlowReport
from streams.mirror.groups.homes import Home, Homes
from streams.mirror.groups.stored_homes import StoredHomes
from streams.mirror.inspection.gated_queries import GatedQueries
from streams.mirror.inspection.inspector import Inspector, or_raise
from streams.mirror.mirrormaker.control_topic import control_spec
from streams.mirror.model.marks import Loop, loop_text
from streams.mirror.model.origin_rules import no_regions
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.retention import RETENTION_DEFAULTS
from streams.mirror.model.source_topic import MAX_BYTES, SourceTopic
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import Position, is_position_key, read_positions
from streams.mirror.protocol.messages import read_listing
from streams.mirror.protocol.mirrormaker_records import HEARTBEATS, MirrorMakerTopics
from streams.mirror.routes.direct import ReturningRules
from streams.mirror.rules.naming import RESERVED, target_name
from streams.mirror.rules.overrides import find_overrides
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules, match_rules
from streams.mirror.rules.stored import RULES, RuleLoader
from streams.mirror.rules.topic_gate import TopicGate, Use
from streams.mirror.settings import MirrorSettings
from streams.mirror.source.catalog import Catalog
from streams.mirror.topics.acl_store import AclStore
from streams.mirror.topics.change_log import ChangeLog
from streams.mirror.topics.mark_store import MarkStore
from streams.mirror.topics.ownership import TopicOwnership
from streams.mirror.topics.plan import TopicPlan
from streams.mirror.topics.provisioner import Provisioner
from streams.mirror.topics.topic import MirroredTopic, topic_warnings
from streams.mirror.topics.uncopied import Subject, UncopiedRecords
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from streams.settings_topic import SettingsView

SAMPLES_MAX: Final = 100  # target topics from which the brokers' defaults are learned


class Flow(NamedTuple):
    """One source region of a target, with what the file says; `settings` are the target's."""

    source: str
    source_log: Log
    target_log: Log
    settings: MirrorSettings
    residency: Residency
    rules: Sequence[Rule]
    homes: Sequence[Home]
    replication_factor: int

    @property
    def mirrormaker(self) -> MirrorMakerTopics:
        """Its aliases, heartbeats and checkpoints."""
        silent = MirrorMakerTopics(
            self.source, self.settings.region, heartbeats=False, checkpoints=False
        )
        return self.settings.mirrormaker.get(self.source, silent)


class _UnsavedSettings(SettingsView):
    """Drops what is saved, and is empty unless `is_readable`."""

    is_readable = False

    async def catch_up(self, timeout_s: float | None = None) -> None:
        if self.is_readable:
            await super().catch_up(timeout_s)

    async def save(self, settings: Mapping[str, Any]) -> None:
        pass


class _UncopiedAfterTakeover(UncopiedRecords):
    """Judges as if the takeovers had stored their positions."""

    def __init__(
        self, log_: Log, inspector: Inspector, source: str, taken_over: set[MirroredTopic]
    ) -> None:
        super().__init__(log_, inspector, source)
        self._taken_over = taken_over

    async def holders(self, subjects: Sequence[Subject]) -> set[str]:
        names = {topic.target_name for topic in self._taken_over}
        copies = {s.target.name for s in subjects if s.is_renamed and s.target.name in names}
        return await super().holders([s for s in subjects if s.target.name not in copies])


class Preview:
    """Its coroutines raise LogError.

    Attributes:
        topics: What the rules select, after `select`.
        taken_over: Topics that a takeover would make ours; fill it before `plan`.
        has_hidden_state: DWCP's own topics at the target may exist, but cannot be read.
    """

    def __init__(self, flow: Flow, report: FlowReport) -> None:
        self.topics: list[MirroredTopic] = []
        self.taken_over: set[MirroredTopic] = set()
        self.homes = Homes(flow.homes)
        self.has_hidden_state = False
        self._flow = flow
        self._report = report
        self._positions: Mapping[TopicPartition, Position] = {}
        self._existing: list[str] = []
        log_, settings = flow.target_log, flow.settings
        self._slots = SlotReader(log_, is_position_key)
        self._rules = Rules(flow.rules)
        view = self._view = _UnsavedSettings(log_)
        view.subscribe(RULES, RuleLoader(self._rules).load)
        view.subscribe_deletions(f"{RULES}/", self._rules.forget)
        self._stored_homes = StoredHomes(log_, view, self.homes)
        self._ownership = TopicOwnership(
            log_, MarkStore(view, self._rules, no_regions), flow.source, self._source_ids
        )
        queries = GatedQueries(Lease.within_process(), lambda *_: "")  # nobody asks them
        inspector = Inspector(settings.region, log_, queries)
        self._provisioner = Provisioner(
            log_,
            self._ownership,
            AclStore(log_, view),
            ChangeLog(log_, settings.region, settings.node),
            lambda: settings.replication_factors.get(flow.source) or flow.replication_factor,
            lambda *_: None,
            uncopied=_UncopiedAfterTakeover(log_, inspector, flow.source, self.taken_over),
            may_rebuild=lambda *_: True,  # a preview only plans
            before_adopting=None,
        )

    async def select(self) -> None:
        """Find the topics, and whose their mirror topics are."""
        flow, report = self._flow, self._report
        await self._read_state()
        rules = self._rules.of(flow.source)
        listed = await self._source_topics(rules)
        written = {name for each in flow.settings.mirrormaker.values() for name in each.names}
        selected = [
            MirroredTopic(rule, listed[name])
            for name, rule in match_rules(rules, listed).items()
            if not rule.promoted
            and (rule.pattern.is_name or target_name(rule, name) not in written)
        ]
        loops = await self._ownership.find_loops(selected)
        for topic, loop in loops.items():
            topic.loop = Problem(Cause.REFUSED, loop_text(loop, topic.name))
        self.topics = [topic for topic in selected if loops.get(topic) is not Loop.SPIRAL]
        for rule in rules:
            if rule.pattern.is_name and rule.topic not in listed:
                report.add(Cause.NO_MATCHING_TOPIC, f"the source has no topic {rule.topic}")
            elif not any(map(rule.pattern.matches, listed)):
                report.notes.append(f"{rule.topic} matches no topic that this login may describe")
        unlisted = {*await flow.source_log.list_topics()} - listed.keys()
        report.uncovered_topics = sorted(filter(self._is_users, unlisted))
        await self._provisioner.plan(self.topics, ())

    async def read_positions(self) -> Mapping[TopicPartition, Position]:
        """Read how far DWCP has copied by now."""
        if self._view.is_readable:
            self._positions, _ = read_positions(self._flow.source, await self._slots.read())
        return self._positions

    def position(self, topic: MirroredTopic, number: int) -> Position | None:
        """Return a partition's position, unless it belongs to an earlier mirror topic."""
        position = self._positions.get((topic.name, number))
        return position if position and may_be_same(position.target_id, topic.target_id) else None

    async def plan(self) -> None:
        """Report the changes, and what would hold a topic up."""
        flow, report, samples = self._flow, self._report, self._existing[:SAMPLES_MAX]
        for topic in self.topics:
            topic.followed_acls = None  # the first plan was not carried out
        plans = await self._provisioner.plan(self.topics, samples)
        defaults = broker_defaults((await flow.target_log.inspect_topics(samples)).values())
        if plans and (unknown := sorted({*RETENTION_DEFAULTS, MAX_BYTES} - defaults.keys())):
            report.notes.append(
                f"no topic shows the target's defaults for {', '.join(unknown)}: `mirror run` "
                "also sets those that are below the source's"
            )
        for name in flow.mirrormaker.names:
            if name not in self._existing:
                spec = control_spec(name, flow.replication_factor)
                report.changes += TopicPlan(name, creation=spec).changes()
        for topic in self.topics:
            self._report_plan(topic, plans.get(topic))

    def _report_plan(self, topic: MirroredTopic, plan: TopicPlan | None) -> None:
        report = self._report
        if problem := topic.refusal or topic.blocker or topic.check_error:
            report.add(problem.cause, f"{topic.name}: {problem.text}")
        if topic.rule.follow_acls and (topic.source.acl_error or topic.acl_error):
            end = "source" if topic.source.acl_error else "target"
            report.notes.append(f"changes to ACLs are unknown: those of the {end} cannot be read")
        if plan is None:
            return
        report.changes += plan.changes()
        if plan.held_back:
            report.notes.append(plan.held_back)
        if plan.blocker:
            report.add(Cause.TOPIC_MISMATCH, plan.blocker)
        elif plan.before:
            changed = {name: value for name, value in plan.settings.items() if value}
            warnings = topic_warnings(topic, {**plan.before.effective_settings, **changed})
            report.notes += (str(w) for w in warnings if w.cause != Cause.ACLS_NOT_COPIED)

    async def _read_state(self) -> None:
        """Read what an earlier run has stored: commands override the file."""
        log_, names = self._flow.target_log, (own_topics.SETTINGS, own_topics.MIRROR)
        self._existing = sorted(await log_.list_topics())
        try:
            described = (await log_.inspect_topics(names)).values()
            own: list[TopicDescription] = [or_raise(description) for description in described]
            self._view.is_readable = len(own) == len(names)
            await self._stored_homes.read()
            await self.read_positions()
        except KafkaAccessError as error:
            self._view.is_readable, self.has_hidden_state = False, True
            self._report.notes.append(f"what an earlier run of DWCP stored is unknown: {error}")
        region, rules = self._flow.settings.region, self._rules
        overrides = find_overrides(region, rules.configured, rules.stored)
        self._report.notes += (each.text for each in overrides if each.source == self._flow.source)

    async def _source_topics(self, rules: Sequence[Rule]) -> Mapping[str, SourceTopic]:
        """List them as `DirectSource` does, which leaves out copies of the target's own topics."""
        log_, settings = self._flow.source_log, self._flow.settings
        view, returning = SettingsView(log_), ReturningRules(settings.region)
        any_copy = Rule(settings.region, "*", same_name=True)
        returning.change(any_copy.key, any_copy)
        view.subscribe(RULES, RuleLoader(returning, lambda source: source == settings.region).load)

        marks = MarkStore(view, returning, no_regions)
        inherited = marks.origins.rules
        gate = TopicGate(
            self._flow.source,
            self._flow.residency,
            returning,
            inherited,
            (),
            no_regions,
            announced=marks.origins.announced,
        )

        def refusal(name: str) -> Problem:
            return Problem(Cause.REFUSED, gate.refusal(name, settings.region, Use.MIRROR))

        listings: list[Record] = []
        catalog = Catalog(log_, marks, gate, refusal, listings.append)
        # Asked by name, Kafka reports a missing right instead of hiding the topic.
        names = [rule.topic for rule in rules if rule.pattern.is_name]
        catalog.topics = {name: TopicInfo(name, "", 1, {}) for name in names}
        with_acls = [str(rule.pattern) for rule in rules if rule.follow_acls]
        catalog.want([str(rule.pattern) for rule in rules], with_acls)
        await catalog.refresh()
        if catalog.error:
            raise LogUnavailableError(f"the source's topics cannot be listed: {catalog.error}")
        return read_listing(listings[0]).topics

    def _is_users(self, topic: str) -> bool:
        """Tell a source's own data from replicators' topics, and from copies of the target's."""
        _, target_alias, separator, *_ = self._flow.mirrormaker
        is_internal = topic.endswith("internal") and (topic[:3] == "mm2" or "checkpoints" in topic)
        is_hidden = topic.startswith((*RESERVED, target_alias + separator))
        return not (
            is_internal or is_hidden or (separator + topic).endswith(separator + HEARTBEATS)
        )

    def _source_ids(self, topic: MirroredTopic) -> set[str]:
        if topic in self.taken_over:
            return {topic.source.info.topic_id}
        positions = (self.position(topic, n) for n in range(topic.source.info.partition_count))
        return {position.topic_id for position in positions if position}
