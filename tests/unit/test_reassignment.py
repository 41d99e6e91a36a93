"""The plan and the command that add replicas."""

import json
import shlex
from collections import Counter

from connectors.kafka.admin.reassignment import (
    PARTITIONS_MAX,
    ReplicaLayout,
    reassign_command,
    with_more_replicas,
)


def test_replicas_are_only_added_and_evenly():
    replicas = {("t", number): [number % 2 + 1] for number in range(8)} | {("other", 0): [1]}
    layout = ReplicaLayout(dict.fromkeys((1, 2, 7, 9)), replicas)

    plan = with_more_replicas(layout, {"t"}, 3)

    assert [(brokers[0], len({*brokers})) for brokers in plan.values()] == [(1, 3), (2, 3)] * 4
    loads = Counter(broker for brokers in plan.values() for broker in brokers).values()
    assert max(loads) - min(loads) <= 2


def test_a_new_replica_goes_to_another_rack():
    racks = {1: "a", 2: "a", 3: "b", 4: "b", 5: "c"}
    layout = ReplicaLayout(racks, {("t", 0): [3, 1], ("full", 0): [5, 1, 3]})

    assert with_more_replicas(layout, {"t", "full"}, 3) == {("t", 0): [3, 1, 5]}


def test_a_long_plan_is_cut_and_an_unfinished_topic_keeps_its_minimum():
    replicas = {("a", 0): [1]} | {("b", number): [1] for number in range(PARTITIONS_MAX)}
    layout = ReplicaLayout(dict.fromkeys((1, 2, 3)), replicas)

    command = reassign_command(layout, {"a", "b"}, 3, "[::1]:9092")

    assert len(json.loads(shlex.split(command)[1])["partitions"]) == PARTITIONS_MAX
    assert "for topic in a; do kafka-configs.sh --bootstrap-server '[::1]:9092' " in command
