"""The rights that `mirror run` needs for a flow."""

from collections.abc import Iterator, Sequence

from connectors.kafka.admin.access import Access, Operation
from streams.mirror.doctor.preview import Flow
from streams.mirror.doctor.report import FlowReport
from streams.mirror.topics.topic import MirroredTopic


def source_rights(topics: Sequence[MirroredTopic], report: FlowReport) -> Iterator[Access]:
    """Yield those at the source."""
    yield from (Access("topic", topic.name, ("READ", "DESCRIBE_CONFIGS")) for topic in topics)
    yield from (Access("group", row["group"], ("DESCRIBE",)) for row in report.groups)
    if any(topic.rule.follow_acls for topic in topics):
        yield Access("cluster", "", ("DESCRIBE",))


def target_rights(
    flow: Flow, topics: Sequence[MirroredTopic], report: FlowReport
) -> Iterator[Access]:
    """Yield those at the target, besides a node's own; to alter, only where the plan does."""
    by_change: dict[str, Operation] = {"topic": "CREATE", "partitions": "ALTER"}
    needed: dict[str, set[Operation]] = {
        name: {"READ", "WRITE", "DESCRIBE_CONFIGS"}
        for name in (*(topic.target_name for topic in topics), *flow.mirrormaker.names)
    }
    for topic in topics:
        if topic.target is None:  # it has no plan if it may not be described
            needed[topic.target_name].add("CREATE")
    for name, change, *_ in report.changes:
        if change != "acl":
            needed[name].add(by_change.get(change, "ALTER_CONFIGS"))
    yield from (Access("topic", name, (*sorted(needed[name]),)) for name in needed)
    offset_topics = {topic.rule.mm2_offsets for topic in topics if topic.has_records} - {""}
    yield from (Access("topic", name, ("READ",)) for name in sorted(offset_topics))
    yield from (Access("group", row["group"], ("READ",)) for row in report.groups)
    unplanned = (t for t in topics if t.refusal or t.blocker or t.source.acl_error or t.acl_error)
    if any(t.rule.follow_acls for t in unplanned) or any(c.change == "acl" for c in report.changes):
        yield Access("cluster", "", ("ALTER",))
