"""Creates mirror topics, and keeps checking that they can hold what their sources hold."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import structlog

from connectors.log import Log, PartitionOffsets, TopicDescription, TopicSpec
from schemas.access_errors import KafkaAccessError
from schemas.errors import DwcpError, LogError, TopicMismatchError
from schemas.registry import Record
from streams.mirror.io.acls import follow_acls
from streams.mirror.io.marks import check_name, load_marks, needs_mark, save_mark
from streams.mirror.io.timing import now_s
from streams.mirror.problems import TOPIC_BLOCKED, Cause, Problem
from streams.mirror.rules import SAFEGUARDS, Rules, target_settings
from streams.mirror.topic import (
    MirroredTopic,
    altering_settings,
    describe_differences,
    expiring_settings,
    topic_warnings,
)

log = structlog.get_logger(__name__)

CREATED_TOGETHER: Final = 100  # topics; they start copying while the next ones are created
RETRY_SETTINGS_S: Final = 10.0  # before a setting that Kafka refused is tried again
RETRY_SAFEGUARDS_S: Final = 3_600.0

OnChecked = Callable[[MirroredTopic, Problem | None], None]
"""Called after each check of a topic, with a warning if a wrong setting may have cost records."""


class Provisioner:
    """The mirror topics of one source region. An error costs only the topic that it concerns."""

    def __init__(
        self, log_: Log, rules: Rules, replication_factor: Callable[[], int], on_checked: OnChecked
    ) -> None:
        self._log = log_
        self._rules = rules
        self._replication_factor = replication_factor
        self._on_checked = on_checked
        self._followed_acls: dict[str, list[Record]] = {}

    async def provision(self, topics: Sequence[MirroredTopic]) -> None:
        """Check all topics in one request, correct them, and create those that are missing."""
        topics = [*filter(self._has_usable_name, topics)]
        missing = await self._check_all(await self._with_acls(topics))
        missing = [topic for topic in missing if not topic.is_suspended]
        for first in range(0, len(missing), CREATED_TOGETHER):
            await self._check_all(await self._create(missing[first : first + CREATED_TOGETHER]))

    async def is_local_topic(self, topic: MirroredTopic) -> bool:
        """Tell whether a same-named or renamed topic holds our own records; raises LogError."""
        if not needs_mark(self._rules, topic):
            return False
        has_records = await self._has_records(topic)
        # In this order: another node marks the topic before it writes to it.
        await load_marks(self._log, self._rules)
        return has_records and needs_mark(self._rules, topic)

    async def mark_as_mirror(self, topic: MirroredTopic) -> None:
        """See `marks`; raises LogError."""
        if needs_mark(self._rules, topic):
            await save_mark(self._log, self._rules, topic)

    def _has_usable_name(self, topic: MirroredTopic) -> bool:
        try:
            check_name(self._rules, topic)
        except TopicMismatchError as error:
            self._fail(topic, error)
            return False
        return True

    async def _with_acls(self, topics: Sequence[MirroredTopic]) -> list[MirroredTopic]:
        """Set the ACLs that have changed, and return the topics that lack none."""
        wanted = {
            topic.target_name: topic.source.acls
            for topic in topics
            if topic.rule.follow_acls
            and topic.source.acls is not None
            and not (topic.refusal or topic.source.acl_error)
        }
        changed = {
            name: acls for name, acls in wanted.items() if self._followed_acls.get(name) != acls
        }
        try:
            if changed:
                await follow_acls(self._log, changed)
        except LogError as error:
            for topic in topics:
                if topic.target_name in changed:
                    self._followed_acls.pop(topic.target_name, None)
                    topic.acl_error = str(error)
                    if topic.needs_acls:
                        self._fail(topic, error)
            return [t for t in topics if not (t.needs_acls and t.target_name in changed)]
        for topic in topics:
            topic.acl_error = ""
        self._followed_acls = wanted
        return [*topics]

    async def _check_all(self, topics: Sequence[MirroredTopic]) -> list[MirroredTopic]:
        """Check the topics that exist, and return the others."""
        names = [topic.target_name for topic in topics]
        descriptions: Mapping[str, TopicDescription | LogError]
        try:
            descriptions = await self._log.inspect_topics(names) if names else {}
        except LogError as error:
            descriptions = dict.fromkeys(names, error)
        missing = []
        for topic, name in zip(topics, names, strict=True):
            description = descriptions.get(name)
            if description is None:
                topic.target, topic.warnings = None, ()
                self._on_checked(topic, None)
                missing.append(topic)
            elif isinstance(description, LogError):
                self._fail(topic, description)
            else:
                try:
                    await self._check(topic, description)
                except (LogError, TopicMismatchError) as error:
                    self._fail(topic, error)
        return missing

    async def _check(self, topic: MirroredTopic, description: TopicDescription) -> None:
        source, name = topic.source.info, topic.target_name
        if topic.target_id != description.info.topic_id or topic.is_suspended:
            topic.target, topic.is_provisioned = description.info, False
            self._on_checked(topic, None)
        if topic.is_suspended:
            # The timestamp type changes only records that are written.
            settings = {**description.effective_settings, "message.timestamp.type": "CreateTime"}
            self._on_checked(topic, await self._damage(topic, settings))
            return
        if description.info.partition_count < source.partition_count:
            await self._log.grow_topic(name, source.partition_count)
        count = max(description.info.partition_count, source.partition_count)
        before = description.effective_settings
        changes = await self._changes(topic, description)
        damage = await self._damage(topic, before) if changes else None
        after = {**before, **await self._alter(topic, changes)}
        topic.target = description.info._replace(partition_count=count)
        topic.warnings = topic_warnings(topic, after)
        if altering := altering_settings(source.settings, after):
            self._on_checked(topic, damage)
            raise TopicMismatchError(
                f"{name} has {describe_differences(altering, after)}, which drops or changes "
                "records, and Kafka refuses the correction: alter the topic"
            )
        topic.blocker = topic.check_error = None
        # Brokers apply a correction with a delay; the next check has to confirm it.
        topic.is_provisioned = not altering_settings(source.settings, before)
        self._on_checked(topic, damage if after != before else None)

    async def _changes(
        self, topic: MirroredTopic, description: TopicDescription
    ) -> dict[str, str | None]:
        """Return the settings to change; None restores the cluster's default."""
        source, effective = topic.source.info.settings, description.effective_settings
        copied = target_settings(source, description.replication_factor)
        wanted = {name: value for name, value in SAFEGUARDS.items() if name in effective}
        removed: set[str] = set()
        if topic.rule.follow_settings:
            wanted |= copied
            # Tiering and reassignment throttles belong to this cluster's operators.
            removed = {
                name
                for name in description.info.settings
                if name not in copied and not name.startswith(("remote.", "leader.", "follower."))
            }
        elif not (
            topic.is_provisioned
            or topic.refused_settings
            or description.info.settings
            or await self._has_records(topic)
        ):
            return {**copied}  # Kafka created it for a consumer
        wanted |= altering_settings(source, effective)
        if not topic.rule.keep_retention:
            wanted |= expiring_settings(source, {**effective, **wanted})
        changes = {name: value for name, value in wanted.items() if effective.get(name) != value}
        refused = topic.refused_settings if now_s() < topic.retry_settings_s else {}
        return dict(
            change for change in (dict.fromkeys(removed) | changes).items() if change not in refused
        )

    async def _alter(
        self, topic: MirroredTopic, changes: Mapping[str, str | None]
    ) -> dict[str, str]:
        """Change settings, and return the new values that Kafka accepted."""
        if not changes:
            return {}
        try:
            refused = await self._log.alter_topic_settings(topic.target_name, changes)
        except KafkaAccessError as error:
            refused = dict.fromkeys(changes, str(error))
        _note_refused(topic, changes, refused)
        accepted = {name: value for name, value in changes.items() if name not in refused}
        if accepted:
            log.info("mirror.settings", topic=topic.target_name, settings=accepted)
        return {name: value for name, value in accepted.items() if value is not None}

    async def _damage(self, topic: MirroredTopic, settings: Mapping[str, str]) -> Problem | None:
        """Return a warning if wrong settings may already have dropped or changed records."""
        source = topic.source.info.settings
        altering = altering_settings(source, settings)
        expiring = {} if topic.rule.keep_retention else expiring_settings(source, settings)
        if not altering and not expiring:
            return None
        bounds = await self._bounds(topic)
        if not any(
            offsets.high_watermark if altering else offsets.start_offset for offsets in bounds
        ):
            return None
        text = (
            f"{topic.target_name} had {describe_differences(altering | expiring, settings)}, "
            "which may have dropped or changed records: run `dwcp mirror verify`"
        )
        return Problem(Cause.SETTING_CORRECTED, text)

    async def _create(self, topics: Sequence[MirroredTopic]) -> list[MirroredTopic]:
        """Create mirror topics, and return those for which that worked."""
        factor = self._replication_factor()
        specs: dict[MirroredTopic, TopicSpec] = {}
        for topic in topics:
            source, name = topic.source.info, topic.target_name
            if topic.needs_acls and name not in self._followed_acls:
                self._fail(
                    topic,
                    KafkaAccessError(f"{name} is created once a link says who may read the topic"),
                )
            else:
                specs[topic] = TopicSpec(
                    name, source.partition_count, factor, target_settings(source.settings, factor)
                )
        try:
            for topic in specs:
                await self.mark_as_mirror(topic)
            outcomes = await self._log.create_each([*specs.values()]) if specs else {}
        except LogError as error:
            outcomes = {spec.name: error for spec in specs.values()}
        created = []
        for topic, spec in specs.items():
            outcome = outcomes[spec.name]
            if isinstance(outcome, DwcpError):
                self._fail(topic, outcome)
            else:
                log.info("mirror.created", topic=spec.name, partitions=spec.partition_count)
                _note_refused(topic, spec.settings, outcome)
                created.append(topic)
        return created

    async def _has_records(self, topic: MirroredTopic) -> bool:
        """Tell whether any partition that answers was ever written to."""
        return any(offsets.high_watermark for offsets in await self._bounds(topic))

    async def _bounds(self, topic: MirroredTopic) -> list[PartitionOffsets]:
        """Return those of the partitions that answer: one without a leader holds up no other."""
        count = 0 if topic.target is None else topic.target.partition_count
        answers = await self._log.partition_offsets(
            [(topic.target_name, number) for number in range(count)]
        )
        return [offsets for offsets in answers.values() if not isinstance(offsets, LogError)]

    def _fail(self, topic: MirroredTopic, error: DwcpError) -> None:
        problem = Problem.of(error)
        if problem.cause in TOPIC_BLOCKED:
            topic.blocker = problem
        else:
            topic.check_error = problem
        self._on_checked(topic, None)


def _note_refused(
    topic: MirroredTopic, tried: Mapping[str, str | None], refused: Mapping[str, str]
) -> None:
    earlier = {key: why for key, why in topic.refused_settings.items() if key[0] not in tried}
    topic.refused_settings = earlier | {(name, tried[name]): why for name, why in refused.items()}
    # Without ALTER_CONFIGS every attempt is a denial in the broker's audit log.
    is_needed = any(
        name not in SAFEGUARDS or name == "message.timestamp.type"
        for name, _ in topic.refused_settings
    )
    topic.retry_settings_s = now_s() + (RETRY_SETTINGS_S if is_needed else RETRY_SAFEGUARDS_S)
