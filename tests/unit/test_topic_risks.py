"""Which settings of DWCP's own topics are unsafe, and which merely differ."""

import pytest

from connectors.kafka.admin.own_topics import weaknesses
from connectors.kafka.admin.topic_risks import alter_command, risks_of
from connectors.log import TopicDescription, TopicInfo
from streams import topics

SPECS = {spec.name: spec for spec in topics.topic_specs(topics.TopicSettings(1))}


def described(name, inherited, copies=1):
    info = TopicInfo(name, "id", 1, {})
    return TopicDescription(info, {**SPECS[name].settings, **inherited}, copies)


@pytest.mark.parametrize(
    ("topic", "name", "found", "needed"),
    [
        (topics.STATE, "retention.ms", "86400000", "604800000"),
        (topics.AUDIT, "retention.ms", "31536000000", "-1"),
        (topics.BASELINES, "retention.bytes", "0", "-1"),
        (topics.SETTINGS, "cleanup.policy", "compact,delete", "compact"),
        (topics.KEYS, "delete.retention.ms", "3600000", "604800000"),
        (topics.KEYS, "max.compaction.lag.ms", str((1 << 63) - 1), "3600000"),
        (topics.SNAPSHOTS, "max.compaction.lag.ms", "9223372036854", "86400000"),  # as Redpanda
        (topics.DEADLETTER, "max.message.bytes", "100000", "1048576"),
        (topics.STATE, "min.insync.replicas", "1", "2"),
        (topics.STATE, "unclean.leader.election.enable", "true", "false"),
    ],
)
def test_an_unsafe_value_is_named_with_the_needed_one(topic, name, found, needed):
    description = described(topic, {"min.insync.replicas": "2", name: found}, copies=3)

    assert [*risks_of(SPECS[topic], description)] == [(name, found, needed)]


@pytest.mark.parametrize(
    ("topic", "inherited"),
    [
        (topics.STATE, {"retention.ms": "-1", "retention.bytes": str((1 << 63) - 1)}),
        (topics.STATE, {"unclean.leader.election.enable": "true"}),  # with one replica
        (topics.SETTINGS, {"retention.ms": "1", "retention.bytes": "1"}),
        (topics.BASELINES, {"cleanup.policy": "compact"}),
        (topics.KEYS, {"max.compaction.lag.ms": "604800000"}),
        (topics.SNAPSHOTS, {"max.message.bytes": "8388608", "segment.ms": "604800000"}),
    ],
)
def test_a_value_that_loses_nothing_is_no_risk(topic, inherited):
    assert [*risks_of(SPECS[topic], described(topic, inherited))] == []


@pytest.mark.parametrize(
    ("topic", "inherited"),
    [
        (topics.KEYS, {"delete.retention.ms": "86400000"}),
        (topics.SETTINGS, {"delete.retention.ms": "604800000"}),
        (topics.DEADLETTER, {"max.message.bytes": "1048588"}),
        (topics.BASELINES, {"cleanup.policy": "delete,compact"}),
    ],
)
def test_usual_defaults_are_not_even_logged(topic, inherited):
    assert [*weaknesses(SPECS[topic], described(topic, inherited), {})] == []


def test_the_needed_compaction_lag_is_not_below_the_brokers_minimum():
    lags = {"max.compaction.lag.ms": "-1", "min.compaction.lag.ms": "10800000"}

    (risk,) = risks_of(SPECS[topics.KEYS], described(topics.KEYS, lags))

    assert risk.needed == "10800000"


def test_the_command_protects_a_list_from_kafka_and_from_the_shell():
    command = alter_command("t", {"cleanup.policy": "compact,delete", "retention.ms": "5"})

    assert command.endswith(" --add-config 'cleanup.policy=[compact,delete],retention.ms=5'")
