"""Which ACLs of a source topic its mirror topic gets. Pure."""

from collections.abc import Collection, Iterable
from typing import Final

from connectors.log import TopicAcl
from schemas.registry import Record
from streams.mirror.rights.receipts import without_fence

_FIELDS: Final = ("principal", "host", "operation", "is_allowed")


def readers(acls: Collection[TopicAcl], topic: str) -> list[Record]:
    """Return who may read a topic, or may not, by any ACL that covers it.

    Only the mirror writes to a mirror topic, so ALL becomes READ.
    """
    return _records(
        (acl.principal, acl.host, acl.operation.replace("ALL", "READ"), acl.is_allowed)
        for acl in without_fence(acls, topic)
        if acl.operation in ("ALL", "READ", "DESCRIBE")
        and (acl.topic in (topic, "*") or (acl.is_prefix and topic.startswith(acl.topic)))
    )


def literal_acls(acls: Collection[TopicAcl], topic: str) -> list[Record]:
    """Return what MirrorMaker copies: the ACLs that name a topic, except the right to write."""
    return _records(
        (
            acl.principal,
            acl.host,
            "READ" if acl.is_allowed and acl.operation == "ALL" else acl.operation,
            acl.is_allowed,
        )
        for acl in without_fence(acls, topic)
        if acl.topic == topic
        and not acl.is_prefix
        and not (acl.is_allowed and acl.operation == "WRITE")
    )


def _records(entries: Iterable[tuple[str, str, str, bool]]) -> list[Record]:
    return [dict(zip(_FIELDS, entry, strict=True)) for entry in sorted({*entries})]
