"""Which brokers would keep `dwcp mirror run` from starting."""

import pytest

from connectors.kafka.cluster import PartitionMetadata, TopicMetadata
from dwcp.config.group import GroupConfig
from dwcp.mirrormaker.start_checks import (
    GROUPS,
    TRANSACTIONS,
    Brokers,
    timeout_obstacles,
    topic_obstacle,
)

MISSING = TopicMetadata(3, "", {})


@pytest.mark.parametrize("topic", [GROUPS, TRANSACTIONS])
def test_a_missing_topic_needs_enough_brokers(topic):
    settings = {topic.factor: 3, topic.min_in_sync: 2}
    assert f"{topic.factor} is 3" in topic_obstacle(topic, MISSING, Brokers(2, settings))
    assert not topic_obstacle(topic, MISSING, Brokers(3, settings))


@pytest.mark.parametrize("is_capped", [False, True])
def test_only_older_brokers_want_more_in_sync_replicas_than_there_are(is_capped):
    brokers = Brokers(1, {TRANSACTIONS.factor: 1, TRANSACTIONS.min_in_sync: 2}, is_capped)
    assert ("min.isr is 2" in topic_obstacle(TRANSACTIONS, MISSING, brokers)) != is_capped


@pytest.mark.parametrize("leader", [None, ("kafka", 9092)])
def test_an_existing_topic_needs_only_its_leaders(leader):
    state = TopicMetadata(0, "id", {0: PartitionMetadata(leader, 0, 3, [1, 2])})
    assert bool(topic_obstacle(GROUPS, state, Brokers(2, {GROUPS.factor: 3}))) == (leader is None)


@pytest.mark.parametrize(
    ("name", "allowing", "refusing", "remedy"),
    [
        ("group.min.session.timeout.ms", 8_000, 9_000, "group.session_timeout_s to 9 "),
        ("group.max.session.timeout.ms", 8_000, 7_000, "group.session_timeout_s to 7 "),
        ("transaction.max.timeout.ms", 10_000, 2_500, "group.transaction_timeout_s to 2.5 "),
    ],
)
def test_a_refused_timeout_is_named_with_one_that_fits(name, allowing, refusing, remedy):
    group = GroupConfig(session_timeout_s=8)
    (text,) = timeout_obstacles({name: refusing}, group)
    assert (remedy in text, [*timeout_obstacles({name: allowing}, group)]) == (True, [])
