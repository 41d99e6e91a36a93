"""Keeps checking that mirror topics can hold what their sources hold.

Each round inspects the target, decides whose each topic is (`ownership`), plans (`plan`), audits
the changes, and only then makes them. An error costs only the topics that it concerns.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

import structlog

from connectors.log import Log, PartitionOffsets, TopicAcl, TopicDescription, broker_defaults
from connectors.timing import now_s
from schemas.access_errors import KafkaAccessError
from schemas.errors import DwcpError, LogError, LogUnavailableError, TopicMismatchError
from streams import topics as own_topics
from streams.mirror.inspection.inspector import bounds_of
from streams.mirror.model.problems import TOPIC_BLOCKED, Cause, Problem
from streams.mirror.model.retention import (
    POLICY,
    TIMESTAMP_TYPE,
    Settings,
    affects_cleanup,
    altering_settings,
    describe_differences,
    expiring_settings,
)
from streams.mirror.topics.acl_store import AclStore
from streams.mirror.topics.change_log import ChangeLog
from streams.mirror.topics.ownership import TopicOwnership
from streams.mirror.topics.plan import (
    TargetCluster,
    TargetTopic,
    TopicPlan,
    plan_topic,
    wanted_acls,
)
from streams.mirror.topics.topic import MirroredTopic, is_harmless, topic_warnings
from streams.mirror.topics.uncopied import Subject, UncopiedRecords

log = structlog.get_logger(__name__)

CREATED_TOGETHER: Final = 100  # topics; they start copying while the next ones are created
RETRY_SETTINGS_S: Final = 10.0  # before a setting that Kafka refused is tried again
RETRY_HARMLESS_S: Final = 3_600.0  # without ALTER_CONFIGS, each try is a denial in Kafka's log
# Between them they leave every setting that decides what a topic keeps to the brokers.
_SHOWING_DEFAULTS: Final = (own_topics.SETTINGS, own_topics.AUDIT)

OnChecked = Callable[[MirroredTopic, Problem | None], None]
"""Called after each check of a topic, with a warning if a wrong setting may have cost records."""

Targets = dict[MirroredTopic, TargetTopic]
Plans = dict[MirroredTopic, TopicPlan]


class Provisioner:
    """The mirror topics of one source region.

    Args:
        may_rebuild: Tells whether a mirror topic that was found deleted at a time is still wanted.
        before_adopting: Told the empty same-named topics that are about to become ours.
    """

    def __init__(  # noqa: PLR0913
        self,
        log_: Log,
        ownership: TopicOwnership,
        acls: AclStore,
        change_log: ChangeLog,
        replication_factor: Callable[[], int],
        on_checked: OnChecked,
        *,
        uncopied: UncopiedRecords,
        may_rebuild: Callable[[MirroredTopic, float], bool],
        before_adopting: Callable[[list[str]], Awaitable[None]] | None,
    ) -> None:
        self._may_rebuild = may_rebuild
        self._before_adopting = before_adopting
        self._log = log_
        self._ownership = ownership
        self._uncopied = uncopied
        self._acls = acls
        self._change_log = change_log
        self._replication_factor = replication_factor
        self._on_checked = on_checked
        self._defaults: Settings = {}

    async def provision(self, topics: Sequence[MirroredTopic]) -> None:
        """Check all topics in one request, correct them, and create those that are missing."""
        missing = await self._check(topics)
        for first in range(0, len(missing), CREATED_TOGETHER):
            created = await self._change(dict(missing[first : first + CREATED_TOGETHER]))
            await self._check(created, are_new=True)

    async def plan(
        self, topics: Sequence[MirroredTopic], samples: Sequence[str], *, are_new: bool = False
    ) -> Plans:
        """Claim topics and plan their changes; `samples` are more topics that show defaults."""
        targets = await self._with_owners(await self._inspect(topics, samples), are_new=are_new)
        return await self._plan(await self._with_acls(targets))

    async def _check(
        self, topics: Sequence[MirroredTopic], *, are_new: bool = False
    ) -> list[tuple[MirroredTopic, TopicPlan]]:
        """Correct the topics that exist, and return the plans for the others."""
        plans = await self._save_former(await self.plan(topics, (), are_new=are_new))
        pending = {topic: plan for topic, plan in plans.items() if any(plan.changes())}
        for topic, plan in plans.items():
            if topic not in pending and plan.before is not None:
                await self._finish(topic, plan, {})
        await self._change({topic: plan for topic, plan in pending.items() if plan.before})
        return [(topic, plan) for topic, plan in pending.items() if plan.creation]

    async def _save_former(self, plans: Plans) -> Plans:
        """Save what a promotion gives back, and return the plans that may be carried out."""
        saved = self._ownership.saved_settings
        entries = {topic: saved.entries_for_plan(topic, plan) for topic, plan in plans.items()}
        try:
            await saved.save({k: v for each in entries.values() for k, v in each.items()})
        except LogError as error:
            unsaved = {topic for topic in plans if entries[topic] and plans[topic].settings}
            for topic in unsaved:
                topic.followed_acls = None
            self._fail(unsaved, error)
            return {topic: plan for topic, plan in plans.items() if topic not in unsaved}
        return plans

    async def _inspect(self, topics: Sequence[MirroredTopic], samples: Sequence[str]) -> Targets:
        """Return the topics that may need a change."""
        names = {*(topic.target_name for topic in topics), *_SHOWING_DEFAULTS, *samples}
        try:
            descriptions = await self._log.inspect_topics(sorted(names)) if topics else {}
        except LogError as error:
            self._fail(topics, error)
            return {}
        defaults = broker_defaults(descriptions.values())
        self._defaults = {name: value for name, (value, _) in defaults.items()}
        targets = {}
        for topic in topics:
            description = descriptions.get(topic.target_name)
            if isinstance(description, LogError):
                self._fail([topic], description)
                continue
            info = None if description is None else description.info
            self._note_deletion(topic, exists=info is not None)
            is_other = info is None or info.topic_id != topic.target_id
            if is_other:
                topic.is_ours, topic.has_records, topic.warnings = False, False, ()
                topic.held_back = None
            if is_other or topic.is_suspended:
                topic.target, topic.is_provisioned = info, False
                self._on_checked(topic, None)
            if topic.is_suspended and description and self._ownership.is_known(topic):
                # The timestamp type changes only records that are written.
                settings = {**description.effective_settings, TIMESTAMP_TYPE: "CreateTime"}
                self._on_checked(topic, await self._damage(topic, settings))
            if topic.refusal is None and (description or self._may_create(topic)):
                targets[topic] = TargetTopic(description)
        return targets

    def _note_deletion(self, topic: MirroredTopic, *, exists: bool) -> None:
        if exists:
            topic.deleted_s = None
        elif topic.deleted_s is None and self._ownership.had_target(topic):
            topic.deleted_s = now_s()

    def _may_create(self, topic: MirroredTopic) -> bool:
        deleted_s = topic.deleted_s
        return not topic.rule.paused and (deleted_s is None or self._may_rebuild(topic, deleted_s))

    async def _with_owners(self, targets: Targets, *, are_new: bool) -> Targets:
        """Return the topics that are ours or missing. Those of others are only examined."""
        unknown = [
            topic
            for topic, target in targets.items()
            if target.description and not (topic.rule.paused or self._ownership.is_known(topic))
        ]
        unwritten, errors = await self._unwritten(unknown)
        if are_new:  # their partitions may have no leaders yet
            unwritten |= errors.keys()
        strangers = {topic for topic in targets if not topic.is_ours}
        adopted = [
            t.name for t in unwritten if t.rule.same_name and not self._ownership.reversal(t)
        ]
        try:
            if adopted and self._before_adopting and not are_new:
                await self._before_adopting(adopted)
            refusals = await self._ownership.claim([*targets], unwritten)
        except LogError as error:
            failed = strangers | {topic for topic in targets if topic.awaits_origins}
            self._fail(failed, error)
            return {topic: targets[topic] for topic in targets if topic not in failed}
        _log_fragile(targets[topic].description for topic in strangers if topic.is_ours)
        ours = {}
        for topic, target in targets.items():
            if topic in refusals:
                self._fail([topic], TopicMismatchError(refusals[topic]))
            elif topic.is_ours or target.description is None:
                topic.is_provisioned &= topic not in strangers
                is_shared = topic.marked_for is not None
                ours[topic] = target._replace(is_ours=topic.is_ours, is_shared=is_shared)
            else:
                topic.target, topic.is_provisioned = target.description.info, not topic.rule.paused
                topic.blocker = None
                topic.check_error = Problem.of(errors[topic]) if topic in errors else None
                self._on_checked(topic, None)
        return ours

    async def _with_acls(self, targets: Targets) -> Targets:
        """Read the target's ACLs where the source's have changed; drop topics that lack theirs."""
        changed = []
        for topic, target in [*targets.items()]:
            wanted = wanted_acls(topic.rule, topic.source)
            if wanted is None and topic.needs_acls and target.description is None:
                text = f"{topic.target_name} is created once a link says who may read the topic"
                self._fail([topic], KafkaAccessError(text))
                del targets[topic]
            elif wanted is None or topic.rule.promoted:
                topic.followed_acls, topic.acl_error = None, ""
            elif wanted != topic.followed_acls or target.description is None:
                changed.append(topic)
        try:
            present, copied = await self._acls.read() if changed else ({}, {})
        except LogError as error:
            failed = self._acls_failed(changed, error)
            return {topic: targets[topic] for topic in targets if topic not in failed}
        for topic in changed:
            name, nothing = topic.target_name, frozenset[TopicAcl]()
            targets[topic] = targets[topic]._replace(
                acls=present.get(name, nothing), copied_acls=copied.get(name, nothing)
            )
            topic.followed_acls, topic.acl_error = wanted_acls(topic.rule, topic.source), ""
        return targets

    async def _plan(self, targets: Targets) -> Plans:
        """Ask whether a topic has records, and whose, only if the plan depends on it."""
        cluster = TargetCluster(self._defaults, self._replication_factor())

        def plan(
            topic: MirroredTopic, *, has_records: bool, has_uncopied: bool = False
        ) -> TopicPlan:
            topic.reversal = self._ownership.reversal(topic)
            description = targets[topic].description
            effective = description.effective_settings if description else self._defaults
            refused = {} if _may_retry(topic, effective) else topic.refused_settings
            target = targets[topic]._replace(
                has_records=has_records,
                refused=refused,
                tried=topic.refused_settings,
                is_original=topic.is_original,
                has_uncopied=has_uncopied,
            )
            return plan_topic(topic.rule, topic.source, target, cluster)

        plans = {topic: plan(topic, has_records=topic.has_records) for topic in targets}
        doubtful = [topic for topic in plans if plans[topic].settings and not topic.has_records]
        unwritten, _ = await self._unwritten(doubtful)
        plans |= {t: plan(t, has_records=True) for t in doubtful if t not in unwritten}
        cautious = {
            topic: plan(topic, has_records=True, has_uncopied=True)
            for topic in plans
            if topic not in unwritten and any(map(affects_cleanup, plans[topic].settings))
        }
        subjects = [
            Subject(topic.name, topic.source.info.topic_id, before.info, topic.reversal)
            for topic in cautious
            if (before := plans[topic].before) and cautious[topic] != plans[topic]
        ]
        holders = await self._uncopied.holders(subjects)
        return plans | {t: cautious[t] for t in cautious if t.target_name in holders}

    async def _change(self, plans: Plans) -> list[MirroredTopic]:
        """Carry plans out, and return the topics that were created."""
        changes = [change for plan in plans.values() for change in plan.changes()]
        try:
            await self._change_log.announce(changes)
        except LogError as error:
            for topic in plans:
                topic.followed_acls = None
            self._fail(plans, LogUnavailableError(f"its changes cannot be audited: {error}"))
            return []
        made: set[tuple[str, str]] = set()  # topic and kind of change
        with_acls = {topic: p for topic, p in plans.items() if p.added_acls or p.removed_acls}
        try:
            if with_acls:
                await self._acls.change([*with_acls.values()])
            made.update((plan.name, "acl") for plan in with_acls.values())
        except LogError as error:
            failed = self._acls_failed(with_acls, error)
            plans = {topic: plan for topic, plan in plans.items() if topic not in failed}
        created = await self._create(plans)
        made.update((topic.target_name, "topic") for topic in created)
        for topic, plan in plans.items():
            try:
                if plan.partition_count:
                    await self._log.grow_topic(plan.name, plan.partition_count)
                    made.add((plan.name, "partitions"))
                if plan.before is not None:
                    accepted = await self._alter(topic, plan)
                    made.update((plan.name, name) for name in accepted)
                    await self._finish(topic, plan, accepted)
            except LogError as error:
                self._fail([topic], error)
        await self._change_log.conclude(changes, made)
        return created

    async def _create(self, plans: Plans) -> list[MirroredTopic]:
        specs = {topic: plan.creation for topic, plan in plans.items() if plan.creation}
        try:
            outcomes = await self._log.create_each([*specs.values()]) if specs else {}
        except LogError as error:
            self._fail(specs, error)
            return []
        created = []
        for topic, spec in specs.items():
            if isinstance(outcome := outcomes[spec.name], DwcpError):
                self._fail([topic], outcome)
            else:
                _note_refused(topic, spec.settings, outcome)
                created.append(topic)
        return created

    async def _alter(self, topic: MirroredTopic, plan: TopicPlan) -> dict[str, str | None]:
        """Change settings, and return the changes that Kafka accepted; raises LogError."""
        # A promotion since the plan may have restored the settings already.
        if not plan.settings or plan.before is None or topic.rule.promoted:
            return {}
        try:
            refused = await self._log.alter_topic_settings(plan.name, plan.settings)
        except KafkaAccessError as error:
            refused = dict.fromkeys(plan.settings, str(error))
        _note_refused(topic, plan.settings, refused)
        return {name: value for name, value in plan.settings.items() if name not in refused}

    async def _finish(
        self, topic: MirroredTopic, plan: TopicPlan, accepted: Mapping[str, str | None]
    ) -> None:
        """Let an existing topic be written to, unless its settings still alter records."""
        assert plan.before is not None, "it exists"
        # Readiness counts this cause as one that loses no record.
        topic.held_back = Problem(Cause.SETTING_REFUSED, plan.held_back) if plan.held_back else None
        if topic.rule.paused and not accepted:
            return
        source, info, before = topic.source.info, plan.before.info, plan.before.effective_settings
        restored = {k: self._defaults[k] for k in accepted if k in self._defaults}
        after = {**before, **restored, **{k: v for k, v in accepted.items() if v is not None}}
        altering = altering_settings(source.settings, after)
        damage = None
        if altering or after != before:
            damage = await self._damage(topic, before, is_corrected=after != before)
        if topic.rule.paused:  # since it was planned; the next check sees only the new settings
            self._on_checked(topic, damage)
            return
        topic.target = info._replace(partition_count=plan.partition_count or info.partition_count)
        topic.target_settings, topic.warnings = after, topic_warnings(topic, after)
        topic.blocker = topic.check_error = None
        # Brokers apply a correction with a delay; the next check has to confirm it.
        topic.is_provisioned = not altering_settings(source.settings, before)
        if plan.blocker:
            topic.blocker = Problem(Cause.TOPIC_MISMATCH, plan.blocker)
        elif altering.keys() & {name for name, _ in topic.refused_settings}:
            text = (
                f"{plan.name} has {describe_differences(altering, after)}, which drops or changes "
                "records, and Kafka refuses the correction: alter the topic"
            )
            topic.blocker = Problem(Cause.TOPIC_MISMATCH, text)
        self._on_checked(topic, damage)

    async def _damage(
        self, topic: MirroredTopic, settings: Settings, *, is_corrected: bool = False
    ) -> Problem | None:
        """Return a warning if wrong settings may already have dropped or changed records.

        After a correction there is no next look, so a partition that does not answer counts too.
        """
        source = topic.source.info.settings
        altering = altering_settings(source, settings)
        expiring = {} if topic.rule.keep_retention else expiring_settings(source, settings)
        if not altering and not expiring:
            return None
        was_standby = topic.reversal is not None and topic.reversal.was_standby

        def is_damaged(number: int, offsets: PartitionOffsets | LogError) -> bool:
            if isinstance(offsets, LogError):
                return is_corrected
            # What an original has removed of its own records is no damage; a standby lacks them.
            first_copied = 0 if was_standby else topic.reversed_at(number)
            return (
                (TIMESTAMP_TYPE in altering and offsets.high_watermark > topic.reversed_at(number))
                or (POLICY in altering and offsets.high_watermark > first_copied)
                or (bool(expiring) and offsets.start_offset > first_copied)
            )

        bounds = (await self._bounds([topic]))[topic]
        if not any(is_damaged(number, offsets) for number, offsets in enumerate(bounds)):
            return None
        text = (
            f"{topic.target_name} had {describe_differences(altering | expiring, settings)}, "
            "which may have dropped or changed records: run `dwcp mirror verify`"
        )
        return Problem(Cause.SETTING_CORRECTED, text)

    async def _unwritten(
        self, topics: Sequence[MirroredTopic]
    ) -> tuple[set[MirroredTopic], dict[MirroredTopic, LogError]]:
        """Return the topics that never held a record, and those of which that is not known."""
        unwritten, errors = set(), {}
        bounds = await self._bounds([topic for topic in topics if not topic.has_records])
        for topic, answers in bounds.items():
            if any(isinstance(a, PartitionOffsets) and a.high_watermark for a in answers):
                topic.has_records = True
            elif failures := [answer for answer in answers if isinstance(answer, LogError)]:
                errors[topic] = failures[0]
            else:
                unwritten.add(topic)
        return unwritten, errors

    async def _bounds(
        self, topics: Sequence[MirroredTopic]
    ) -> dict[MirroredTopic, list[PartitionOffsets | LogError]]:
        partitions = {
            topic: [(topic.target.name, number) for number in range(topic.target.partition_count)]
            for topic in topics
            if topic.target is not None
        }
        asked = {tp for tps in partitions.values() for tp in tps}
        answers = await bounds_of(self._log, asked)
        return {topic: [answers[tp] for tp in tps] for topic, tps in partitions.items()}

    def _acls_failed(self, topics: Iterable[MirroredTopic], error: LogError) -> set[MirroredTopic]:
        """Return the topics that must wait for their ACLs; the others go on with a warning."""
        for topic in topics:
            topic.followed_acls, topic.acl_error = None, str(error)
        failed = {topic for topic in topics if topic.needs_acls}
        self._fail(failed, error)
        return failed

    def _fail(self, topics: Iterable[MirroredTopic], error: DwcpError) -> None:
        problem = Problem.of(error)
        for topic in topics:
            if problem.cause in TOPIC_BLOCKED:
                topic.blocker = problem
            else:
                topic.check_error = problem
            self._on_checked(topic, None)


def _log_fragile(descriptions: Iterable[TopicDescription | None]) -> None:
    """Warn of what DWCP does not change: topics that need every replica for a write."""
    names = sorted(
        description.info.name
        for description in filter(None, descriptions)
        if 1
        < description.replication_factor
        <= int(description.effective_settings.get("min.insync.replicas", 1))
    )
    if names:
        text = "min.insync.replicas equals the replica count: writes fail while a broker restarts"
        log.warning("mirror.no_spare_replica", text=text, count=len(names), topics=names[:10])


def _note_refused(
    topic: MirroredTopic, tried: Mapping[str, str | None], refused: Mapping[str, str]
) -> None:
    """A refused size is kept while smaller ones are tried; other refusals are replaced."""
    earlier = {
        (name, value): why
        for (name, value), why in topic.refused_settings.items()
        if name not in tried or (name == "max.message.bytes" and value != tried[name])
    }
    topic.refused_settings = earlier | {(name, tried[name]): why for name, why in refused.items()}
    topic.refused_s = now_s()


def _may_retry(topic: MirroredTopic, effective: Settings) -> bool:
    """A setting that the topic could do without when it was refused may be needed by now."""
    is_needed = any(
        not is_harmless(name, value, topic.source, effective)
        or (name == TIMESTAMP_TYPE and effective.get(name) != value)
        for name, value in topic.refused_settings
    )
    return now_s() >= topic.refused_s + (RETRY_SETTINGS_S if is_needed else RETRY_HARMLESS_S)
