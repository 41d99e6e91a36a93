"""Plans further replicas for partitions, as a command for Kafka's own tools. Pure."""

import json
import shlex
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from connectors.kafka.admin.topic_risks import MIN_IN_SYNC, majority
from connectors.log import TopicPartition

PARTITIONS_MAX: Final = 200  # in one command


class ReplicaLayout(NamedTuple):
    """Where the partitions of some topics are.

    Attributes:
        racks: Of each broker that is up, by its id; None if it has none.
        replicas: The brokers of each partition, the preferred leader first.
    """

    racks: Mapping[int, str | None]
    replicas: Mapping[TopicPartition, Sequence[int]]

    def factors(self) -> dict[str, int]:
        """Return the fewest replicas that a partition of each topic has."""
        factors: dict[str, int] = {}
        for (topic, _), brokers in self.replicas.items():
            factors[topic] = min(len(brokers), factors.get(topic, len(brokers)))
        return factors


def with_more_replicas(
    layout: ReplicaLayout, topics: Collection[str], factor: int
) -> dict[TopicPartition, list[int]]:
    """Return the new replicas of the partitions that have too few; `factor` brokers must be up.

    No replica moves, and no leader. A new one goes to another rack, then to the emptiest broker.
    """
    loads = Counter(broker for brokers in layout.replicas.values() for broker in brokers)
    plan = {}
    for (topic, number), present in sorted(layout.replicas.items()):
        if topic in topics and len(present) < factor:
            brokers = plan[topic, number] = [*present]
            while len(brokers) < factor:
                brokers.append(_next_broker(layout.racks, brokers, loads))
                loads[brokers[-1]] += 1
    return plan


def reassign_command(
    layout: ReplicaLayout, topics: Collection[str], factor: int, bootstrap: str
) -> str:
    """Return the shell command that gives the first `PARTITIONS_MAX` partitions their replicas.

    Where `min.insync.replicas` has to follow, it waits first: writes would fail until the new
    replicas have caught up.
    """
    plan = [*with_more_replicas(layout, topics, factor).items()]
    rows = [
        {"topic": topic, "partition": number, "replicas": brokers}
        for (topic, number), brokers in plan[:PARTITIONS_MAX]
    ]
    text = json.dumps({"version": 1, "partitions": rows}, separators=(",", ":"))
    server = f"--bootstrap-server {shlex.quote(bootstrap)}"
    tool = f"kafka-reassign-partitions.sh {server}"
    options = "--execute --additional --reassignment-json-file /dev/stdin"
    steps = [f"echo {shlex.quote(text)} | {tool} {options}"]
    unfinished = {topic for (topic, _), _ in plan[PARTITIONS_MAX:]}
    finished = {topic for (topic, _), _ in plan} - unfinished
    factors, in_sync = layout.factors(), majority(factor)
    if weak := sorted(topic for topic in finished if majority(factors[topic]) < in_sync):
        entity = "--entity-type topics --entity-name $topic"
        alter = f"kafka-configs.sh {server} --alter {entity} --add-config {MIN_IN_SYNC}={in_sync}"
        steps += [
            f"until {tool} --list | grep 'No partition'; do sleep 5; done",
            f"for topic in {shlex.join(weak)}; do {alter}; done",
        ]
    return " && ".join(steps)


def _next_broker(racks: Mapping[int, str | None], taken: Sequence[int], loads: Counter[int]) -> int:
    taken_racks = {racks.get(broker) for broker in taken}
    free = racks.keys() - set(taken)
    return min(free, key=lambda broker: (racks[broker] in taken_racks, loads[broker], broker))
