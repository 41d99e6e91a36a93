"""The shortcut for healthy partitions never says more than their status does."""

import itertools
from dataclasses import replace

from connectors.log import TopicInfo
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.source_topic import SourceTopic
from streams.mirror.positions.records import Position
from streams.mirror.protocol.messages import SourceReport, Start
from streams.mirror.rules.rules import Rule
from streams.mirror.target.evidence import Surroundings, plainly_up, status_of
from streams.mirror.target.partition import Partition, Phase, Transitions
from streams.mirror.topics.topic import MirroredTopic

NOW_S = 100.0
RULE = Rule("a", "orders")
SOURCE = SourceTopic(TopicInfo("orders", "source-id", 1, {}))
PROBLEM = Problem(Cause.NO_PROGRESS, "any")
POSITION = Position(5, "source-id", "target-id")
REPORT = SourceReport(0, 0.0, 5, 5)
OF_PARTITION = [
    ("phase", Phase.STOPPED),
    ("problem", PROBLEM),
    ("target_problem", PROBLEM),
    ("trimmed", PROBLEM),
    ("warnings", ("any",)),
    ("decision", Start(0, "source-id")),
    ("position", None),
    ("position", POSITION._replace(topic_id="other")),
    ("position", POSITION._replace(target_id="other")),
    ("report", None),
    ("report", REPORT._replace(problem=PROBLEM)),
    ("report", REPORT._replace(high_watermark=9, age_s=3.0)),
    *itertools.product(("source_checked_s", "target_checked_s"), (None, NOW_S - 11)),
]
OF_TOPIC = [
    ("rule", replace(RULE, paused=True)),
    ("rule", replace(RULE, promoted=True)),
    ("source", SOURCE._replace(refusal=PROBLEM)),
    ("target", None),
    ("is_provisioned", False),
    ("blocker", PROBLEM),
    ("check_error", PROBLEM),
    ("warnings", ("any",)),
]


def healthy():
    target = TopicInfo("a.orders", "target-id", 1, {})
    topic = MirroredTopic(RULE, SOURCE, target=target, is_provisioned=True)
    partition = Partition(topic, 0, Transitions(), 0.0)
    partition.load(POSITION, 0.0)
    partition.start(0, NOW_S, 0)
    partition.note_report(REPORT, NOW_S, 0)
    return partition


def is_up(partition):
    status = status_of(partition, Surroundings("b", NOW_S))
    return (status.state, status.cause, status.warnings) == ("up", "", ())


def test_only_a_partition_without_any_trouble_is_plainly_up():
    sound, troubled = healthy(), []
    for changes, owner in ((OF_PARTITION, lambda p: p), (OF_TOPIC, lambda p: p.topic)):
        for name, value in changes:
            troubled.append(healthy())
            setattr(owner(troubled[-1]), name, value)
    troubled[0].problem = PROBLEM  # a stop has a cause

    assert [*filter(is_up, [sound, *troubled])] == [sound]
    assert plainly_up([sound, *troubled], NOW_S) == {sound}
