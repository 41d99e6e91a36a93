"""Translates a group's commits at its home into the offsets of each partition's origin."""

from connectors.log import GroupCommits, TopicDescription
from schemas.errors import LogError
from streams.mirror.groups.group_reader import GroupReading
from streams.mirror.groups.home_positions import HomeGroup, HomePosition
from streams.mirror.groups.internal_topics import Commits, InternalTopic
from streams.mirror.model.origin import Origin
from streams.mirror.translation.translator import Topics, Translator, described, is_compacted


async def translate_group(
    translator: Translator, reading: GroupReading, topics: Topics
) -> HomeGroup:
    """Return what other regions learn of a group."""
    listed, progress, internal_names = reading
    internal = tuple(InternalTopic(name, *translator.origin_of(name)) for name in internal_names)
    group = HomeGroup(listed.has_members, has_joined=listed.has_members, internal_topics=internal)
    if isinstance(progress, LogError):
        return group._replace(error=str(progress))
    if not isinstance(progress, GroupCommits):
        origins = tuple(map(translator.origin_of, progress))
        return group._replace(protocol=listed.protocol, other_topics=origins)

    # Like a member, an open transaction means that the offsets are not final.
    is_final = not (listed.has_members or progress.is_pending)
    positions = _untranslated(translator, progress.commits, topics)
    for origin, position in positions.items():
        if position.is_owner or origin.region == translator.inspector.region:
            positions[origin] = await _translated(
                translator, origin, position, topics, is_final=is_final
            )
    return group._replace(has_members=not is_final, positions=positions, protocol=listed.protocol)


def _untranslated(
    translator: Translator, commits: Commits, topics: Topics
) -> dict[Origin, HomePosition]:
    """Return every partition of the topics in which a group has committed."""
    partitions = {tp for tp in commits if tp[0] in topics}
    origins = {name: translator.origin_of(name) for name in {tp[0] for tp in partitions}}
    for name in origins:
        if isinstance(topic := topics[name], TopicDescription):
            partitions.update((name, number) for number in range(topic.info.partition_count))
    positions = {}
    for name, partition in sorted(partitions):
        origin = Origin(*origins[name], partition)
        offset, metadata = commits.get((name, partition), (None, ""))
        is_owner = translator.workload.owns(*origin)
        positions[origin] = HomePosition(None, name, offset, metadata, is_owner=is_owner)
    return positions


async def _translated(
    translator: Translator,
    origin: Origin,
    position: HomePosition,
    topics: Topics,
    *,
    is_final: bool,
) -> HomePosition:
    region = translator.inspector.region
    committed = position.committed or 0
    try:
        topic = described(topics, position.name)
        if origin.region == region:
            return position._replace(
                offset=committed, topic_id=topic.info.topic_id, is_compacted=is_compacted(topic)
            )
        position = position._replace(is_compacted=is_compacted(topic))
        copy = await translator.copy(origin, topic, up_to=committed)
        offset, _ = await translator.locate(copy, committed, in_copy=True, is_final=is_final)
    except LogError as error:
        return position._replace(error=f"in {region}: {error}")
    reached = copy.position
    return position._replace(offset=offset, topic_id=reached.topic_id, copied_to=reached.offset)
