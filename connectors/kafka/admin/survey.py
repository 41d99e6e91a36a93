"""Asks a cluster for its version and our rights, with requests that create nothing.

A search for a coordinator creates `__consumer_offsets` or `__transaction_state` on a new cluster.
So groups are described only where some exist, and of a transactional id Kafka tells only whether we
may describe it, which WRITE implies.
"""

import contextlib
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from aiokafka import errors
from aiokafka.protocol.types import Int8, Int16, Int32, Schema

from connectors.kafka.admin.access import Access, group_operations, lacking
from connectors.kafka.admin.groups import GROUPS_PER_REQUEST, KafkaGroups
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import gather_or_cancel
from connectors.kafka.protocol.capabilities import Api, Versions
from connectors.kafka.protocol.requests import DescribeTransactions
from connectors.kafka.protocol.topic_ids import NOT_REPORTED, TopicQuestion
from connectors.kafka.protocol.versioned import Version, VersionedRequest, schema

_FIRST_IN: Final = (  # a request version that came with each release
    ("4.1", Api.Fetch, 18),
    ("4.0", Api.Metadata, 13),
    ("3.9", Api.Fetch, 17),
    ("3.7", Api.Fetch, 16),
    ("3.5", Api.Fetch, 15),
    ("3.1", Api.Fetch, 13),
    ("3.0", Api.OffsetFetch, 8),
    ("2.8", Api.Metadata, 11),
    ("2.7", Api.Fetch, 12),
    ("2.5", Api.OffsetFetch, 7),
    ("2.3", Api.Fetch, 11),
)
_CREATE_ANY: Final = Access("cluster", "", ("CREATE",))
_ANY, _CLUSTER = 1, 4  # in an ACL filter


class Rights(NamedTuple):
    """What Kafka denies us, and what it does not tell."""

    missing: list[Access]
    unknown: list[Access]


class _ClusterOperations(TopicQuestion):
    VERSIONS = range(8, 11)

    def __init__(self) -> None:
        super().__init__([])
        self.with_cluster_operations = True


class _ClusterAcls(VersionedRequest):
    """Only its error code is read."""

    API, VERSIONS = Api.DescribeAcls, (1,)

    def __init__(self) -> None:
        super().__init__(_CLUSTER, None, _ANY, None, None, _ANY, _ANY)

    @staticmethod
    def request(v: Version) -> Schema:
        resource = {"resource_type": Int8, "name": v.text, "pattern_type": Int8}
        return schema(**resource, principal=v.text, host=v.text, operation=Int8, permission=Int8)

    @staticmethod
    def response(_: Version) -> Schema:
        return schema(throttle_time_ms=Int32, error_code=Int16)


def protocol_release(versions: Versions) -> str | None:
    """Return the oldest Kafka release that a broker can be; it does not tell its own."""
    return next((name for name, api, v in _FIRST_IN if versions.get(api, (0, -1))[1] >= v), None)


async def survey_rights(cluster: Cluster, wanted: Sequence[Access]) -> Rights:
    """Check rights, also on topics that do not exist yet; raises aiokafka's errors."""
    rights, on_cluster = Rights([], []), NOT_REPORTED
    with contextlib.suppress(errors.UnsupportedVersionError):
        if (await cluster.ask_any(_ClusterAcls())).error_code == errors.SecurityDisabled.errno:
            return rights
    with contextlib.suppress(errors.UnsupportedVersionError):
        on_cluster = (await cluster.ask_any(_ClusterOperations())).cluster_operations

    def names(kind: str) -> set[str]:
        return {access.name for access in wanted if access.kind == kind}

    allowed = {
        "cluster": {"": on_cluster},
        "topic": await _on_topics(cluster, names("topic")),
        "group": await _on_groups(cluster, names("group")),
        "transactional-id": await _on_transactional_ids(cluster, names("transactional-id")),
    }
    for access in wanted:
        if (operations := allowed[access.kind].get(access.name, NOT_REPORTED)) == NOT_REPORTED:
            rights.unknown.append(access)
        for denied in lacking(access, operations):
            others = (*(name for name in denied.operations if name != "CREATE"),)
            # CREATE on the cluster serves as well, and is told only with DESCRIBE on it.
            if not others and on_cluster in (0, NOT_REPORTED):
                rights.unknown.append(denied)
            elif on_cluster == NOT_REPORTED or any(lacking(_CREATE_ANY, on_cluster)):
                rights.missing.append(denied)
            elif others:
                rights.missing.append(replace(denied, operations=others))
    return rights


async def _on_topics(cluster: Cluster, names: Collection[str]) -> dict[str, int]:
    answer = await cluster.ask_any(TopicQuestion([*names], with_operations=True))
    return {
        name: 0 if code == errors.TopicAuthorizationFailedError.errno else operations
        for code, name, *_, operations, _ in answer.topics
    }


async def _on_groups(cluster: Cluster, names: set[str]) -> dict[str, int]:
    groups = KafkaGroups(cluster)
    allowed = dict.fromkeys(await groups.denied(names), 0)
    others = sorted(names - allowed.keys()) if await groups.listed() else []
    for first in range(0, len(others), GROUPS_PER_REQUEST):
        some = others[first : first + GROUPS_PER_REQUEST]
        answers = await gather_or_cancel(group_operations(cluster, name) for name in some)
        allowed.update(zip(some, answers, strict=True))
    return allowed


async def _on_transactional_ids(cluster: Cluster, names: Collection[str]) -> dict[str, int]:
    allowed = {}
    with contextlib.suppress(errors.UnsupportedVersionError):
        for name in names:
            ((code, *_),) = (await cluster.ask_any(DescribeTransactions([name], {}))).transactions
            if code == errors.TransactionalIdAuthorizationFailed.errno:
                allowed[name] = 0
    return allowed
