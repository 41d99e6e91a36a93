"""A partition's phases, and that any trouble keeps it from being `up`."""

from dataclasses import replace

import pytest

from connectors.batches.record_batch import build_batch
from connectors.log import NewRecord, TopicInfo
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.source_topic import SourceTopic
from streams.mirror.positions.decision import Decision
from streams.mirror.positions.records import Position
from streams.mirror.protocol.messages import SourceReport
from streams.mirror.rules.rule import Rule
from streams.mirror.target.evidence import Evidence, Totals
from streams.mirror.target.partition import Partition, Phase, Transitions
from streams.mirror.target.partition_status import Surroundings, is_up, status_of
from streams.mirror.topics.topic import MirroredTopic

NOW_S = 100.0
RULE = Rule("a", "orders")
SOURCE = SourceTopic(TopicInfo("orders", "source-id", 1, {}))
PROBLEM = Problem(Cause.NO_PROGRESS, "any")
POSITION = Position(5, "source-id", "target-id")
REPORT = SourceReport(0, 0.0, 5, 5)
AROUND = Surroundings("b", NOW_S, None, lambda _: 0.0)
OF_PARTITION = [
    ("phase", Phase.STOPPED),
    ("problem", PROBLEM),
    ("evidence", Evidence(NOW_S, problem=PROBLEM)),
    ("evidence", Evidence(NOW_S, trimmed=PROBLEM)),
    ("warnings", ("any",)),
    ("decision", Decision(0, "source-id")),
    ("position", None),
    ("position", POSITION._replace(topic_id="other")),
    ("position", POSITION._replace(target_id="other")),
    ("report", None),
    ("report", REPORT._replace(problem=PROBLEM)),
    ("report", REPORT._replace(high_watermark=9, age_s=3.0)),
    *(("source_checked_s", time_s) for time_s in (None, NOW_S - 11)),
    *(("evidence", Evidence(time_s)) for time_s in (None, NOW_S - 11)),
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


def shows_up(partition):
    status = status_of(partition, AROUND)
    return (status.state, status.cause, status.warnings) == ("up", "", ())


def test_only_a_partition_without_any_trouble_is_up():
    sound, troubled = healthy(), []
    for changes, owner in ((OF_PARTITION, lambda p: p), (OF_TOPIC, lambda p: p.topic)):
        for name, value in changes:
            troubled.append(healthy())
            setattr(owner(troubled[-1]), name, value)
    troubled[0].problem = PROBLEM  # a stop has a cause

    assert [*filter(shows_up, [sound, *troubled])] == [sound]
    assert [p for p in (sound, *troubled) if is_up(p, AROUND)] == [sound]


def finding_start():
    partition = healthy()
    partition.rewind()
    partition.find_start()
    return partition


def waiting_for_registry():
    partition = healthy()
    partition.wait_for_registry(Problem("SchemaRegistry", "any"), NOW_S)
    return partition


@pytest.mark.parametrize("waiting", [finding_start, waiting_for_registry])
def test_a_waiting_partition_is_due_only_once_its_wait_has_been_ended(waiting):
    partition = waiting()
    assert partition.is_waiting
    assert partition.request is None
    assert not partition.is_due(NOW_S + 3_600)

    partition.rewind()

    assert partition.is_due(NOW_S)


def test_a_search_that_finds_no_seam_keeps_the_request_id():
    partition = finding_start()
    request_id = partition.request_id

    partition.begin_at(None, NOW_S)

    assert (partition.is_due(NOW_S), partition.request_id) == (True, request_id)


def test_the_latency_of_a_joined_batch_counts_from_the_middle_of_its_timestamps():
    batch = build_batch([NewRecord(None, b"", (), time_ms) for time_ms in (1_000, 2_000, 3_000)])
    assert Totals().plus([batch], 5_000).latency_sum_ms == 4_000 + 3_000 + 2_000
