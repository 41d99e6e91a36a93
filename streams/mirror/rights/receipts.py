"""Tells the ACLs that a cutover has added to a topic from those of its owner. Pure.

Each has a receipt: the same ACL on the name `dwcp.fenced.<topic>`, which is created before it and
deleted after it. So the cluster itself says what is ours, also to a mirror into a third region,
and after the loss of the region that ran the cutover.
"""

from collections.abc import Collection
from typing import Final

from connectors.acls import Acl, Resource
from connectors.log import TopicAcl

PREFIX: Final = "dwcp.fenced."


def receipt(acl: Acl) -> Acl:
    """Return the receipt for an ACL of a topic."""
    return acl._replace(name=PREFIX + acl.name)


def receipted(acls: Collection[Acl]) -> set[Acl]:
    """Return the ACLs that have a receipt, whether they exist or not."""
    return {
        acl._replace(name=acl.name.removeprefix(PREFIX))
        for acl in acls
        if acl.resource == Resource.TOPIC and not acl.is_prefix and acl.name.startswith(PREFIX)
    }


def without_fence(acls: Collection[TopicAcl], topic: str) -> list[TopicAcl]:
    """Leave out what a cutover has added to a topic."""
    name = PREFIX + topic
    fence = {acl._replace(topic=topic) for acl in acls if acl.topic == name}
    return [acl for acl in acls if acl not in fence] if fence else [*acls]
