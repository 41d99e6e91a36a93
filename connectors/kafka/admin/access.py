"""What a Kafka lets us do: asked for at the start, so that what is missing is named at once.

Kafka tells a client which operations it may do on a topic or group (KIP-430); of transactional ids
it does not, so those are found out by the first writer. Old brokers and some services report
nothing, and then every right is found out by using it.
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from aiokafka import errors
from aiokafka.client import CoordinationType

from connectors.kafka.cluster import Cluster
from connectors.kafka.protocol.error_codes import broker_error
from connectors.kafka.protocol.group_requests import DescribeGroups
from connectors.kafka.protocol.topic_ids import NOT_REPORTED, TopicQuestion

Operation = Literal[
    "READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"
]
# Codes of org.apache.kafka.common.acl.AclOperation: bits in what the broker answers.
_CODES: Final[Mapping[Operation, int]] = {
    "READ": 3,
    "WRITE": 4,
    "CREATE": 5,
    "DELETE": 6,
    "ALTER": 7,
    "DESCRIBE": 8,
    "DESCRIBE_CONFIGS": 10,
    "ALTER_CONFIGS": 11,
}
COORDINATOR_S: Final = 30.0
COORDINATOR_POLL_S: Final = 0.1
_NO_COORDINATOR_YET: Final = (
    errors.GroupCoordinatorNotAvailableError,
    errors.GroupLoadInProgressError,
    errors.NotCoordinatorForGroupError,
)


@dataclass(frozen=True, slots=True)
class Access:
    """What a client needs to do with a resource.

    Attributes:
        kind: What the resource is, as Kafka's tools name it.
        name: Its name, or what it begins with; empty for the cluster.
        operations: What is done with it.
        is_prefix: Whether `name` is only a beginning.
    """

    kind: Literal["topic", "group", "transactional-id", "cluster"]
    name: str
    operations: tuple[Operation, ...]
    is_prefix: bool = False

    def __str__(self) -> str:
        resource = f"{self.kind} {self.name}{'*' * self.is_prefix}" if self.name else self.kind
        return f"{', '.join(self.operations)} on {resource}"


async def missing_access(cluster: Cluster, wanted: Sequence[Access]) -> list[Access]:
    """Return what of the wanted we may not do; transactional ids are not looked at."""
    topics = [one for one in wanted if one.kind == "topic" and not one.is_prefix]
    groups = [one for one in wanted if one.kind == "group"]
    return [*await _missing_topics(cluster, topics), *await _missing_groups(cluster, groups)]


async def _missing_topics(cluster: Cluster, wanted: Sequence[Access]) -> list[Access]:
    answer = await cluster.ask_any(
        TopicQuestion([one.name for one in wanted], with_operations=True)
    )
    found = {topic[1]: (topic[0], topic[-2]) for topic in answer.topics}
    missing: list[Access] = []
    for one in wanted:
        code, allowed = found[one.name]
        if code == errors.UnknownTopicOrPartitionError.errno:
            continue  # it is to be created, and then looked at
        if code == errors.TopicAuthorizationFailedError.errno:
            allowed = 0
        missing += lacking(one, allowed)
    return missing


async def _missing_groups(cluster: Cluster, wanted: Sequence[Access]) -> list[Access]:
    missing: list[Access] = []
    for one in wanted:
        missing += lacking(one, await group_operations(cluster, one.name))
    return missing


async def group_operations(cluster: Cluster, group: str) -> int:
    """Return the bits of what we may do with a group, or `NOT_REPORTED`."""
    try:
        async with asyncio.timeout(COORDINATOR_S):
            return await _group_operations(cluster, group)
    except errors.GroupAuthorizationFailedError:
        return 0
    except errors.UnsupportedVersionError:
        return NOT_REPORTED


async def _group_operations(cluster: Cluster, group: str) -> int:
    """Ask the group's coordinator; a new cluster makes one at the first question."""
    while True:
        try:
            coordinator = await cluster.coordinator(CoordinationType.GROUP, group)
            answer = await cluster.ask(
                coordinator, DescribeGroups(groups=[group], with_operations=True)
            )
            code, *_, allowed = answer.groups[0]
            if not code:
                return int(allowed)
            raise broker_error(code, group)
        except _NO_COORDINATOR_YET:
            await asyncio.sleep(COORDINATOR_POLL_S)


def lacking(one: Access, allowed: int) -> Iterator[Access]:
    """Yield the part of a right that these bits deny, if any."""
    denied = tuple(name for name in one.operations if not allowed >> _CODES[name] & 1)
    if denied and allowed != NOT_REPORTED:
        yield Access(one.kind, one.name, denied, one.is_prefix)


def named(missing: Iterable[Access]) -> str:
    """Return a text that says what is missing."""
    return "; ".join(map(str, missing))
