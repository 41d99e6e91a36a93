"""Reads and changes ACLs.

aiokafka's requests take the newest version that a broker knows, and write it as an older one; these
keep to version 1, which every broker since Kafka 2.0 knows.
"""

import asyncio
import contextlib
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final
from weakref import WeakKeyDictionary

from aiokafka import errors
from aiokafka.admin.config_resource import ConfigResourceType
from aiokafka.client import CoordinationType
from aiokafka.protocol.admin import (
    CreateAclsRequest_v1,
    DeleteAclsRequest_v1,
    DescribeAclsRequest_v1,
)
from aiokafka.protocol.api import Request

from connectors.acls import Acl, Authorizer, Resource
from connectors.kafka.auth.msk import MskTokens
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import FAILURES, Address
from connectors.kafka.protocol.error_codes import broker_error
from connectors.kafka.protocol.group_requests import FindCoordinator
from connectors.kafka.protocol.requests import DescribeConfigs
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.log import TopicAcl
from schemas.errors import LogUnavailableError

APPLIED_S: Final = 15.0  # longer than Kafka goes on listing a broker that has died
POLL_S: Final = 0.2

_OPERATIONS: Final[Mapping[int, str]] = {
    2: "ALL",
    3: "READ",
    4: "WRITE",
    5: "CREATE",
    6: "DELETE",
    7: "ALTER",
    8: "DESCRIBE",
    10: "DESCRIBE_CONFIGS",
    11: "ALTER_CONFIGS",
}
_CODES: Final = {name: code for code, name in _OPERATIONS.items()}
_RESOURCES: Final = {2: Resource.TOPIC, 3: Resource.GROUP, 5: Resource.TRANSACTIONAL_ID}
_TYPES: Final = {resource: code for code, resource in _RESOURCES.items()}
_PER_REQUEST: Final = 1_000  # KRaft refuses a request that makes over 10,000 changes
_ALLOW_EVERYONE: Final = "allow.everyone.if.no.acl.found"
_UNUSED_NAME: Final = "no-acl-covers-this.dwcp"
_COORDINATED: Final = (
    (Resource.GROUP, CoordinationType.GROUP, "__consumer_offsets"),
    (Resource.TRANSACTIONAL_ID, CoordinationType.TRANSACTION, "__transaction_state"),
)
_DENIED: Final = (
    errors.TopicAuthorizationFailedError.errno,
    errors.GroupAuthorizationFailedError.errno,
    errors.TransactionalIdAuthorizationFailed.errno,
)
_IS_OPEN_S: Final = 600.0  # the setting is static, and Kafka logs each denied try
_IS_OPEN: Final = WeakKeyDictionary[Cluster, tuple[float, bool | None]]()
_ANY, _LITERAL, _PREFIXED = 1, 3, 4
_DENY, _ALLOW = 2, 3


class _Describe(Request[DescribeAclsRequest_v1]):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 29

    def __init__(self, resource_type: int) -> None:
        self._resource_type = resource_type

    def build(self, request_struct_class: type[DescribeAclsRequest_v1]) -> DescribeAclsRequest_v1:
        return request_struct_class(self._resource_type, None, _ANY, None, None, _ANY, _ANY)


class _Create(Request[CreateAclsRequest_v1]):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 30

    def __init__(self, acls: Iterable[Acl]) -> None:
        self._acls = [_packed(acl) for acl in acls]

    def build(self, request_struct_class: type[CreateAclsRequest_v1]) -> CreateAclsRequest_v1:
        return request_struct_class(self._acls)


class _Delete(Request[DeleteAclsRequest_v1]):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 31

    def __init__(self, acls: Iterable[Acl]) -> None:
        self._acls = [_packed(acl) for acl in acls]

    def build(self, request_struct_class: type[DeleteAclsRequest_v1]) -> DeleteAclsRequest_v1:
        return request_struct_class(self._acls)


async def topic_acls(cluster: Cluster) -> list[TopicAcl]:
    """Return the ACLs of all topics; nothing where the cluster has no authorizer."""
    return [TopicAcl(*acl[1:]) for acl in await _describe(cluster, _TYPES[Resource.TOPIC]) or ()]


async def change_topic_acls(
    cluster: Cluster, added: Iterable[TopicAcl], removed: Iterable[TopicAcl]
) -> None:
    """Add some bindings and remove others."""
    await _submit(
        cluster,
        [Acl(Resource.TOPIC, *acl) for acl in added],
        [Acl(Resource.TOPIC, *acl) for acl in removed],
    )


async def describe_authorizer(cluster: Cluster, client: Mapping[str, Any]) -> Authorizer | None:
    """See `Log.authorizer`; `client` has the settings of our login."""
    acls = await _describe(cluster, _ANY)
    if isinstance(client.get("sasl_oauth_token_provider"), MskTokens):
        # Trying an unused name would only show our own IAM policy.
        return Authorizer(acls or (), is_open=True if acls is None else None, uses_iam=True)
    if acls is None:
        return None
    is_anonymous = client.get("security_protocol", "PLAINTEXT") == "PLAINTEXT"
    user = "ANONYMOUS" if is_anonymous else client.get("sasl_plain_username")
    if cluster not in _IS_OPEN or time.monotonic() - _IS_OPEN[cluster][0] > _IS_OPEN_S:
        _IS_OPEN[cluster] = time.monotonic(), await _is_open(cluster, acls)
    return Authorizer(acls, _IS_OPEN[cluster][1], f"User:{user}" if user else "")


async def change_acls(cluster: Cluster, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
    """Add some bindings, then remove others, and wait until every broker has applied that.

    Each broker authorizes by its own copy, so a lagging leader would still take fenced writes.
    """
    await _submit(cluster, added, removed)
    confirmed = set[Address]()

    async def confirm(address: Address) -> None:
        with contextlib.suppress(*FAILURES):  # it is asked again for as long as Kafka lists it
            stored = {*(_unpacked(await cluster.ask(address, _Describe(_ANY))) or ())}
            if stored >= {*added} - {*removed} and stored.isdisjoint(removed):
                confirmed.add(address)

    def lagging() -> dict[int, Address]:
        return {
            id_: address for id_, address in cluster.brokers.items() if address not in confirmed
        }

    try:
        async with asyncio.timeout(APPLIED_S):
            while added or removed:
                await asyncio.gather(*map(confirm, lagging().values()))
                if not lagging():
                    return
                await asyncio.sleep(POLL_S)
                await cluster.refresh([])
    except TimeoutError:
        brokers = ", ".join(map(str, sorted(lagging())))
        text = f"Kafka took a change of ACLs, but broker {brokers} has not applied it: try again"
        raise LogUnavailableError(text) from None


async def _submit(cluster: Cluster, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
    for first in range(0, len(added), _PER_REQUEST):
        answer: Any = await cluster.administer(_Create(added[first : first + _PER_REQUEST]))
        for code, message in answer.creation_responses:
            _check(code, message)
    for first in range(0, len(removed), _PER_REQUEST):
        answer = await cluster.administer(_Delete(removed[first : first + _PER_REQUEST]))
        for code, message, _ in answer.filter_responses:
            _check(code, message)


async def _describe(cluster: Cluster, resource_type: int) -> list[Acl] | None:
    return _unpacked(await cluster.ask_any(_Describe(resource_type)))


def _unpacked(answer: Any) -> list[Acl] | None:
    if answer.error_code == errors.SecurityDisabled.errno:
        return None
    _check(answer.error_code, answer.error_message)
    return [
        Acl(
            _RESOURCES[kind],
            name,
            pattern == _PREFIXED,
            principal,
            host,
            _OPERATIONS[code],
            permission == _ALLOW,
        )
        for kind, name, pattern, acls in answer.resources
        for principal, host, code, permission in acls
        if kind in _RESOURCES and code in _OPERATIONS
    ]


async def _is_open(cluster: Cluster, acls: Sequence[Acl]) -> bool | None:
    """Find out whether a resource without ACLs is open to everyone.

    A broker lists its authorizer's settings, but hides their values. Trying an unused name tells
    the value only if we are no super user.
    """
    broker_id, host, port, *_ = (await cluster.ask_any(TopicQuestion([]))).brokers[0]
    names = ["authorizer.class.name", "super.users", _ALLOW_EVERYONE]
    resources = [(ConfigResourceType.BROKER, str(broker_id), names)]
    answer = await cluster.ask(
        (host, port), DescribeConfigs(resources=resources, with_synonyms=False)
    )
    code, *_, entries = answer.resources[0]
    settings = {entry[0] for entry in entries}
    is_listed = "authorizer.class.name" in settings  # services list only some settings
    if is_listed and _ALLOW_EVERYONE not in settings:
        return False
    is_ordinary_user = code == errors.ClusterAuthorizationFailedError.errno or (
        is_listed and "super.users" not in settings
    )
    is_allowed = await _may_describe_unused(cluster, acls)
    return None if is_allowed and not is_ordinary_user else is_allowed


async def _may_describe_unused(cluster: Cluster, acls: Sequence[Acl]) -> bool | None:
    """Try a name that no ACL covers; None if wildcards leave none."""
    covered = {
        acl.resource
        for acl in acls
        if (_UNUSED_NAME.startswith(acl.name) if acl.is_prefix else acl.name == "*")
    }

    async def topic_code(name: str) -> int:
        return int((await cluster.ask_any(TopicQuestion([name]))).topics[0][0])

    if Resource.TOPIC not in covered:
        return await topic_code(_UNUSED_NAME) not in _DENIED
    for resource, key_type, state_topic in _COORDINATED:
        # The first search for a coordinator would create its topic.
        if resource not in covered and not await topic_code(state_topic):
            answer = await cluster.ask_any(FindCoordinator(_UNUSED_NAME, key_type))
            return answer.error_code not in _DENIED
    return None


def _packed(acl: Acl) -> tuple[Any, ...]:
    pattern = _TYPES[acl.resource], acl.name, _PREFIXED if acl.is_prefix else _LITERAL
    permission = _ALLOW if acl.is_allowed else _DENY
    return *pattern, acl.principal, acl.host, _CODES[acl.operation], permission


def _check(code: int, message: str | None) -> None:
    if code:
        raise broker_error(code, message or "ACLs")
