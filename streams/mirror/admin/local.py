"""What a region's own Kafka holds, for a failover or failback. No other region is asked."""

from collections.abc import Collection, Sequence

from connectors.log import Log, TopicInfo
from streams.mirror.answers.cutover import LocalGroup, LocalNames, LocalTopic, UncopiedTopics
from streams.mirror.cutover.failback import TOPICS_AT_ONCE
from streams.mirror.groups.internal_topics import InternalTopics
from streams.mirror.groups.rounds import for_each
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.mirrormaker_records import MirrorMakerTopics, is_mirrormakers
from streams.mirror.rules.naming import RESERVED, is_control_copy
from streams.mirror.topics.uncopied import Subject, UncopiedRecords


async def local_names(mirror: Mirror, source: str, before_ms: int | None) -> LocalNames:
    """List the users' topics that are no mirror topics, and the groups that have offsets.

    With `before_ms`, list only the topics that a rule selects, and that had records by then.
    """
    await mirror.stored_homes.read()  # and all other settings
    region = mirror.settings.region
    flows = mirror.settings.mirrormaker.values()
    names = sorted(name for name in await mirror.log.list_topics() if _is_users(name, flows))
    consumers = await mirror.clusters.consumers(region, names)
    internal = InternalTopics(names)
    topics = []
    for name in names:
        origin, _ = mirror.reverser.translator.origin_of(name)
        if origin == region:
            may_leave = not mirror.inspector.refusal(name, source)
            rule = mirror.rules.rule_of(source, name) if may_leave else None
            topics.append(LocalTopic(topic=name, rule=rule.topic if rule else ""))
    if before_ms is not None:
        selected = [topic["topic"] for topic in topics if topic["rule"]]
        older = await _with_records_before(mirror.log, selected, before_ms)
        topics = [topic for topic in topics if topic["topic"] in older]
    groups = [
        LocalGroup(
            group=name,
            rule=home.group if (home := mirror.homes.of(name)) else "",
            topics=[*consumer.topics],
            internal_topics=[*internal.of(name, consumers, {})],
        )
        for name, consumer in consumers.items()
    ]
    return LocalNames(topics=topics, groups=groups)


async def uncopied_topics(mirror: Mirror, source: str, names: Collection[str]) -> UncopiedTopics:
    """Name the topics that may hold records which the source's topic of that name lacks.

    Rules do not count, because operators remove and add them. The stored positions tell which
    records were mirrored here, and a reversal how far the source had all the others.
    """
    await mirror.rule_store.catch_up()
    existing = sorted({*names}.intersection(await mirror.log.list_topics()))
    positions = await mirror.reverser.positions(source)
    source_ids = {name: position.topic_id for (name, _), position in positions.items()}
    subjects = []
    for topic in await mirror.log.describe_topics(existing) if existing else ():
        reversal = mirror.rules.reversals.get(f"{source}/{topic.name}")
        handed_over = reversal and reversal._replace(was_standby=True)
        subjects.append(Subject(topic.name, source_ids.get(topic.name, ""), topic, handed_over))
    holders = await UncopiedRecords(mirror.log, mirror.inspector, source).holders(subjects)
    return UncopiedTopics(topics=sorted(holders))


async def _with_records_before(log_: Log, names: Sequence[str], before_ms: int) -> set[str]:
    """Records that have expired count, too."""
    older = set[str]()

    async def check(topic: TopicInfo) -> None:
        times_ms = dict.fromkeys(range(topic.partition_count), before_ms)
        if any((await log_.offsets_at(topic.name, times_ms)).values()):
            older.add(topic.name)

    await for_each(await log_.describe_topics(names) if names else [], check, TOPICS_AT_ONCE)
    return older


def _is_users(topic: str, flows: Collection[MirrorMakerTopics]) -> bool:
    is_dwcps = topic.startswith(RESERVED) or is_control_copy(topic) or ".dwcp." in topic
    return not (is_dwcps or is_mirrormakers(topic, flows))
