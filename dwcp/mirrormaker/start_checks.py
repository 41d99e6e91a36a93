"""Finds what would keep `dwcp mirror run` from starting on a target, and changes nothing.

Kafka creates its topics for groups and transactions when a client first looks for a coordinator.
So the doctor cannot try one out, and goes by the brokers' settings. All coroutines raise LogError.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from connectors.kafka.admin.own_topics import weaknesses
from connectors.kafka.admin.replication_factor import broker_numbers
from connectors.kafka.admin.topics import create_each
from connectors.kafka.cluster import Cluster, TopicMetadata
from connectors.kafka.errors import mapped
from connectors.kafka.log import KafkaLog
from connectors.kafka.protocol.capabilities import Api
from connectors.log import TopicDescription, TopicSpec
from dwcp.config.compliance import check_kafka
from dwcp.config.group import GroupConfig
from dwcp.config.region import RegionConfig
from dwcp.node.partition_count import allow_surplus, count_in_use
from schemas.errors import ConfigError, TopicMismatchError
from streams.topics import MIRROR

_SESSION_MIN: Final = "group.min.session.timeout.ms"
_SESSION_MAX: Final = "group.max.session.timeout.ms"
_TRANSACTION_MAX: Final = "transaction.max.timeout.ms"
_CAPPING_FETCH: Final = 16  # from Kafka 3.7, which caps min.insync.replicas at the replica count


class InternalTopic(NamedTuple):
    """One of Kafka's own topics, with the names of the broker settings that shape it."""

    name: str
    purpose: str
    factor: str
    min_in_sync: str


GROUPS: Final = InternalTopic(
    "__consumer_offsets",
    "consumer groups",
    "offsets.topic.replication.factor",
    "min.insync.replicas",
)
TRANSACTIONS: Final = InternalTopic(
    "__transaction_state",
    "transactions",
    "transaction.state.log.replication.factor",
    "transaction.state.log.min.isr",
)


class Brokers(NamedTuple):
    """How many are up, and those of their settings that they tell."""

    total: int
    settings: Mapping[str, int]
    caps_min_in_sync: bool = True


async def check_coordinators(
    cluster: Cluster, group: GroupConfig, *, uses_transactions: bool
) -> tuple[list[str], list[str]]:
    """Return why a node could not join its group or open a transaction, and what is unknown."""
    obstacles, topics, names = [], [GROUPS], [_SESSION_MIN, _SESSION_MAX]
    with mapped("ask for the brokers' settings"):
        if uses_transactions and (await cluster.capabilities()).has_transactions:
            topics.append(TRANSACTIONS)
            names.append(_TRANSACTION_MAX)
        elif uses_transactions:
            obstacles.append("it has no transactions: set dwcp.topics.without.transactions = .*")
        names += (name for topic in topics for name in (topic.factor, topic.min_in_sync))
        metadata = await cluster.refresh([topic.name for topic in topics])
        brokers = await _brokers(cluster, names)
    obstacles += timeout_obstacles(brokers.settings, group)
    doubts = []
    for topic in topics:
        state = metadata[topic.name]
        if text := topic_obstacle(topic, state, brokers):
            if state.is_missing or not state.error_code:
                obstacles.append(text)
            else:
                doubts.append(f"unless {topic.name} exists, which this login cannot see, {text}")
    if untold := [name for name in names if name not in brokers.settings]:
        doubts.append(
            f"it is unknown whether `mirror run` can start: checking {', '.join(untold)} needs "
            "DESCRIBE_CONFIGS on the cluster, and brokers that tell them"
        )
    return obstacles, doubts


def topic_obstacle(topic: InternalTopic, state: TopicMetadata, brokers: Brokers) -> str:
    """Say why one of Kafka's topics cannot be created or written; empty if nothing shows that."""
    failing = f"{topic.purpose} cannot work"
    if not state.error_code:
        # Its own min.insync.replicas may differ from the brokers' by now.
        count = sum(partition.leader is None for partition in state.partitions.values())
        text = f"{count} partitions of {topic.name} have no leader: bring their brokers back"
        return f"some {failing}, because {text}" if count else ""
    factor, needed = (brokers.settings.get(name, 0) for name in (topic.factor, topic.min_in_sync))
    if factor > brokers.total:
        return (
            f"{failing}, because {topic.factor} is {factor} and the broker count is "
            f"{brokers.total}: lower that broker setting, or add brokers"
        )
    if 0 < factor < needed and not brokers.caps_min_in_sync:
        return (
            f"{failing}, because {topic.min_in_sync} is {needed} and {topic.factor} is {factor}: "
            "lower the first of these broker settings"
        )
    return ""


def timeout_obstacles(settings: Mapping[str, int], group: GroupConfig) -> Iterator[str]:
    """Yield the timeouts of a node that the brokers would refuse."""
    for name, key, timeout_s, nearest in (
        (_SESSION_MIN, "session_timeout_s", group.session_timeout_s, max),
        (_SESSION_MAX, "session_timeout_s", group.session_timeout_s, min),
        (_TRANSACTION_MAX, "transaction_timeout_s", group.transaction_timeout_s, min),
    ):
        timeout_ms = round(timeout_s * 1_000)
        if (allowed_ms := nearest(timeout_ms, settings.get(name, timeout_ms))) != timeout_ms:
            yield (
                f"its {name} is {allowed_ms}, and DWCP asks for {timeout_ms}: change that broker "
                f"setting, or set group.{key} to {allowed_ms / 1_000:g} in the file of --config"
            )


async def check_own_topics(
    config: RegionConfig, log_: KafkaLog, specs: list[TopicSpec], existing: Collection[str]
) -> list[str]:
    """Return why a node would refuse DWCP's topics as they are; see `prepare_topics`."""
    obstacles, count = [], config.state.partition_count
    if config.state.keep_partition_count:
        count = await count_in_use(log_) or count
        specs = [replace(s, partition_count=count) if s.name == MIRROR else s for s in specs]
    try:
        specs = await allow_surplus(log_, specs, count, existing)
        if config.compliance:
            check_kafka(specs[0].replication_factor, await log_.quotas())
    except ConfigError as error:
        obstacles.append(str(error))
    descriptions = await log_.inspect_topics([spec.name for spec in specs])
    for spec in specs:
        if isinstance(description := descriptions.get(spec.name), TopicDescription):
            try:
                list(weaknesses(spec, description, {}))  # a node only warns of what it yields
            except TopicMismatchError as error:
                obstacles.append(str(error))
    return obstacles


async def check_creation(cluster: Cluster, specs: Sequence[TopicSpec]) -> list[str]:
    """Return why Kafka would not create DWCP's missing topics, except for missing rights."""
    with mapped("validate new topics"):
        outcomes = await create_each(cluster, specs, are_own=True, validate_only=True)
    return [str(error) for error in outcomes.values() if isinstance(error, TopicMismatchError)]


async def _brokers(cluster: Cluster, names: Sequence[str]) -> Brokers:
    settings = await broker_numbers(cluster, names)
    _, newest_fetch = (await cluster.versions())[Api.Fetch]
    return Brokers(len(cluster.brokers), settings, newest_fetch >= _CAPPING_FETCH)
