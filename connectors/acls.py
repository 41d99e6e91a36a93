"""ACLs of topics, groups and transactional ids, as values."""

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple


class Resource(StrEnum):
    """The type of a resource, named like its option of `kafka-acls.sh`."""

    TOPIC = "topic"
    GROUP = "group"
    TRANSACTIONAL_ID = "transactional-id"


class Acl(NamedTuple):
    """A `TopicAcl` for any type of resource."""

    resource: Resource
    name: str
    is_prefix: bool
    principal: str
    host: str
    operation: str
    is_allowed: bool = True


class Authorizer(NamedTuple):
    """What a cluster says about who may use it.

    Attributes:
        is_open: The brokers' `allow.everyone.if.no.acl.found`; None if they hide it.
        principal: Ours; empty unless the login shows it.
        uses_iam: We log in with AWS IAM, for whose identities MSK ignores ACLs.
    """

    acls: Sequence[Acl]
    is_open: bool | None
    principal: str = ""
    uses_iam: bool = False
