"""Turns what a task knows into the rows of the status model."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from difflib import get_close_matches

from connectors.log import TopicPartition
from connectors.timing import now_s, wall_ms
from streams.mirror.model import copy_status as status
from streams.mirror.model.copy_status import CopyStatus, topic_row
from streams.mirror.model.origin import Origin
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.topic_rows import LeftOutTopic, TopicRow
from streams.mirror.rules.naming import RESERVED, is_internal, target_name
from streams.mirror.rules.patterns import PatternIndex, regex_hint
from streams.mirror.rules.rule import Rule
from streams.mirror.target.partition_status import OVERDUE_S, Verdict
from streams.mirror.target.task import MirrorTask


class Copies(Mapping[tuple[str, TopicPartition], CopyStatus]):
    """A live view of the status of this node's partitions, by source region and partition.

    It includes those that are known only from what is stored.
    """

    def __init__(self, tasks: Mapping[str, MirrorTask]) -> None:
        self._tasks = tasks

    def __getitem__(self, key: tuple[str, TopicPartition]) -> CopyStatus:
        task, tp = self._tasks[key[0]], key[1]
        if tp in task.partitions:
            return task.copier.status_of(tp)
        if not task.owns(*tp) or (copy := _stored_status(task, tp)) is None:
            raise KeyError(key)
        return copy

    def __iter__(self) -> Iterator[tuple[str, TopicPartition]]:
        for source, task in self._tasks.items():
            tps = (*task.partitions, *_stored_copies(task, is_ours=True))
            yield from ((source, tp) for tp in tps)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def target_of(self, origin: Origin) -> str:
        """Return a status's `target` without deriving the rest; empty if there is no status."""
        task = self._tasks.get(origin.region)
        partition = None if task is None else task.partitions.get(origin[1:])
        if partition is not None:
            return partition.topic.target_name
        stored = self.get((origin.region, origin[1:]))
        return "" if stored is None else stored.target


def topic_rows(
    source: str, target: str, copies: Mapping[TopicPartition, CopyStatus], side: str
) -> list[TopicRow]:
    """Group partitions into one row for each topic."""
    by_topic: dict[str, dict[int, CopyStatus]] = defaultdict(dict)
    for (topic, number), copy in copies.items():
        by_topic[topic][number] = copy
    return [topic_row(source, target, *topic, side) for topic in by_topic.items()]


def unreported(task: MirrorTask) -> dict[TopicPartition, CopyStatus]:
    """Return what to show for the partitions of other nodes if those do not report them."""
    copies = _stored_copies(task, is_ours=False)
    text = "no node of this region reports the partition"
    for name, topic in task.topics.items():
        problem = task.assignment_error or Problem(
            Cause.NO_NODE, "; ".join((text, *topic.conflicts))
        )
        copy = CopyStatus(topic.target_name)
        copy.set_state(
            status.DOWN if now_s() - topic.listed_s > OVERDUE_S else status.STARTING, problem
        )
        tps = ((name, number) for number in range(topic.source.info.partition_count))
        copies |= {tp: copy for tp in tps if tp not in task.partitions}
    return copies


def rule_rows(task: MirrorTask, region: str) -> list[TopicRow]:
    """Return a row for each rule that has no topic to show."""
    rows = []
    shown = {*task.topics, *filter(task.stored.rule_of, task.stored.topics)}
    is_known = task.listing is not None or task.stored.is_loaded
    names = (*shown, *(rule.topic for rule in task.rules if rule.promoted and is_known))
    rules = [rule for rule in task.context.rules.all() if rule.source == task.source]
    index = PatternIndex(rule.pattern for rule in rules if rule.topic not in shown)
    matched = {
        pattern
        for name in names
        if not name.startswith(RESERVED)
        for pattern in index.matching(name)
    }
    for rule in rules:
        has_topic = rule.topic in shown or (not rule.pattern.is_name and rule.pattern in matched)
        if (not has_topic or task.assignment_error) and not (rule.promoted and is_known):
            copy = CopyStatus(target_name(rule, "*" if rule.regex else rule.topic))
            copy.set_state(*_why_no_topic(task, rule))
            rows.append(topic_row(task.source, region, rule.topic, {0: copy}) | {"partitions": {}})
    return rows


def missing_rows(task: MirrorTask, region: str) -> list[TopicRow]:
    """Return a row for each mirrored topic that the source does not list, or has not listed."""
    rows = topic_rows(task.source, region, _stored_copies(task, is_ours=True), "target")
    for name, rule in task.stored.unlisted(task.missing).items():
        target = task.missing[name]
        text = (
            f"{name} was deleted in {task.source}, or its node may no longer read it; "
            f"if that is intended, delete {target.name} or pause {name}"
        )
        copy = CopyStatus(target.name)
        state = status.PAUSED if rule.paused else status.WAITING
        copy.set_state(state, Problem(Cause.SOURCE_TOPIC_MISSING, text))
        copies = dict.fromkeys(range(target.partition_count), copy)
        rows.append(topic_row(task.source, region, name, copies))
    return rows


def left_out_rows(task: MirrorTask, region: str) -> list[LeftOutTopic]:
    """Return the source's topics that patterns select, but skip."""
    skipped = {name: (reason, True) for name, reason in task.left_out.items()}
    patterns = PatternIndex(rule.pattern for rule in task.rules)
    for name in filter(patterns.matching, () if task.listing is None else task.listing.left_out):
        reason = "its name begins with that of a region, so it counts as a mirror topic"
        skipped[name] = (
            "names that begin with dwcp. are reserved" if is_internal(name) else reason,
            name in (f"{region}.heartbeats", f"{region}.checkpoints.internal"),
        )
    return [
        {"from": task.source, "to": region, "topic": name, "reason": reason, "is_copy": is_copy}
        for name, (reason, is_copy) in sorted(skipped.items())
    ]


def _stored_copies(task: MirrorTask, *, is_ours: bool) -> dict[TopicPartition, CopyStatus]:
    """Return the status of unlisted partitions: this node's, or those of the others."""
    return {
        (name, number): copy
        for name, topic in task.stored.topics.items()
        for number in range(topic.partition_count)
        if task.owns(name, number) == is_ours and (copy := _stored_status(task, (name, number)))
    }


def _stored_status(task: MirrorTask, tp: TopicPartition) -> CopyStatus | None:
    name, number = tp
    topic = task.stored.topics.get(name)
    rule = topic and task.stored.rule_of(name)
    if not (topic and rule) or number >= topic.partition_count:
        return None
    if topic.target != target_name(rule, name):  # the rule has just changed
        return None
    copy = CopyStatus(topic.target)
    state, problem = _why_no_topic(task, rule)
    copy.set_state(state if state == status.STARTING else status.DOWN, problem)
    if (stored := topic.partitions.get(number)) is not None:
        position = stored.position
        copy.offset, copy.warnings = position.offset, position.warnings
        copy.topic_id, copy.target_id = position.ids
        copy.stored_age_s = max(0, wall_ms() - stored.stored_ms) / 1_000
    if rule.promoted:
        text = "it is now a normal topic of the target region"
        copy.set_state(status.PAUSED, Problem(Cause.PROMOTED, text))
    elif stored is not None and stored.is_truncated:
        text = (
            f"{topic.target}/{number} has a stored position, but ends before it: records are lost"
        )
        copy.set_state(status.DOWN, Problem(Cause.TARGET_TRUNCATED, text))
        copy.offset = None
    elif rule.paused:
        copy.state, copy.reason = status.PAUSED, f"paused by command; {copy.reason}"
    return copy


def _why_no_topic(task: MirrorTask, rule: Rule) -> Verdict:
    listing, upstreams = task.listing, task.router.upstreams
    is_new = now_s() - task.asked_s <= status.FRESH_S
    if task.router.outage is not None and not (upstreams and is_new):
        return status.DOWN, task.router.outage
    if task.assignment_error is not None:
        return status.WAITING, task.assignment_error
    if upstreams and all(upstream.kafka_error for upstream in upstreams):
        return status.WAITING, Problem(
            Cause.NOT_CHECKED, f"{task.source} cannot list its topics: {upstreams[0].kafka_error}"
        )
    if listing is None or not listing.covers(rule):
        problem = Problem(Cause.NOT_CHECKED, f"{task.source} has not listed its topics yet")
        return status.STARTING if is_new else status.WAITING, problem
    missing = "no such topic" if rule.pattern.is_name else "no topic that matches"
    texts = [
        f"{task.source} has {missing} yet, or its node may not read it",
        *(rule.pattern.hints() if rule.regex else [regex_hint(rule.topic)]),
    ]
    if rule.pattern.is_name and (near := get_close_matches(rule.topic, task.topics, 1, 0.8)):
        texts.append(f"did you mean {near[0]}, which is mirrored without this rule's options?")
    if left_out := [*filter(rule.pattern.matches, (*listing.left_out, *task.left_out))]:
        texts.append(f"left out because they are named like mirror topics: {', '.join(left_out)}")
    state = status.PAUSED if rule.paused else status.WAITING
    return state, Problem(Cause.NO_MATCHING_TOPIC, "; ".join(filter(None, texts)))
