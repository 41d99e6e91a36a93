"""What a node, and a service that writes, need to do in their region's Kafka: no more."""

import shlex
from collections.abc import Collection, Mapping
from typing import Any, Final

from connectors.kafka.admin.access import Access, Operation
from streams import topics

_OWN_TOPICS: Final = (
    topics.STATE,
    topics.REPLICA,
    topics.SNAPSHOTS,
    topics.DEADLETTER,
    topics.LINKS,
    topics.REGION,
    topics.FORECASTS,
    topics.BASELINES,
    topics.MIRROR,
    topics.SETTINGS,
    topics.AUDIT,
    topics.KEYS,
    topics.TASKS,
    topics.PLACEMENTS,
    topics.WANTED,
    topics.LOG,
    topics.LOG_SNAPSHOTS,
    topics.MERGED,
    topics.HISTORY,
)


def node_access(region: str, group_id: str = "") -> list[Access]:
    """Return what a node needs.

    Its topics it creates itself; where they exist already, CREATE is not needed.
    """
    return [
        *(Access("topic", name, ("READ", "WRITE", "DESCRIBE_CONFIGS")) for name in _OWN_TOPICS),
        Access("topic", "dwcp.", ("CREATE",), is_prefix=True),
        Access("group", group_id or group_of(region), ("READ",)),
        Access("transactional-id", f"{group_of(region)}-", ("WRITE",), is_prefix=True),
    ]


def retention_access() -> list[Access]:
    """Return what a node needs to delete old changes in place of Kafka. It starts without."""
    return [
        *(Access("topic", name, ("DELETE", "ALTER_CONFIGS")) for name in topics.APPLIED),
        Access("topic", topics.HISTORY, ("DELETE",)),
    ]


def merged_grant(client: Mapping[str, Any]) -> str:
    """Return the command that lets a node with these Kafka client settings write `dwcp.merged`."""
    is_anonymous = client.get("security_protocol") == "PLAINTEXT"
    # Only the brokers know which name they make of a certificate or a token.
    user = "ANONYMOUS" if is_anonymous else client.get("sasl_plain_username") or "NAME"
    words = ["--bootstrap-server", client.get("bootstrap_servers", "BROKERS"), "--add"]
    words += ("--allow-principal", f"User:{user}")
    for operation in ("Create", "Read", "Write", "DescribeConfigs"):
        words += ("--operation", operation)
    return shlex.join(["kafka-acls.sh", *words, "--topic", topics.MERGED])


def copying_access(
    copies_from: Collection[str], copied: Collection[str], *, follow_acls: bool = False
) -> list[Access]:
    """Return what a node needs to copy topics.

    Args:
        copies_from: Regions whose topics are copied to here.
        copied: Our topics that other regions copy.
        follow_acls: Whether ACLs follow: who may set those of a topic may set any.
    """
    operations: tuple[Operation, ...] = (
        "CREATE",
        "READ",
        "WRITE",
        "DESCRIBE_CONFIGS",
        "ALTER",
        "ALTER_CONFIGS",
    )
    on_cluster: tuple[Operation, ...] = ("ALTER",) if copies_from else ("DESCRIBE",)
    return [
        *([Access("cluster", "", on_cluster)] if follow_acls else []),
        *(Access("topic", f"{source}.", operations, is_prefix=True) for source in copies_from),
        *(Access("topic", topic, ("READ", "DESCRIBE_CONFIGS")) for topic in copied),
    ]


def table_access(inputs: Collection[str]) -> list[Access]:
    """Return what a node needs to share these topics as tables. It only reads them."""
    reading: tuple[Operation, ...] = ("READ", "DESCRIBE_CONFIGS")
    writing: tuple[Operation, ...] = ("READ", "WRITE", "DESCRIBE_CONFIGS")
    return [
        *(Access("topic", topic, reading) for topic in inputs),
        *(Access("topic", topics.TABLES + topic, writing) for topic in inputs),
    ]


def table_reader_access(inputs: Collection[str]) -> list[Access]:
    """Return what a consumer of these tables' outputs needs, beside its group."""
    return [Access("topic", topics.TABLES + topic, ("READ",)) for topic in inputs]


def service_log_access() -> list[Access]:
    """Return what a node needs for the service logs of its own region."""
    operations: tuple[Operation, ...] = ("READ", "WRITE", "DESCRIBE_CONFIGS")
    return [Access("topic", topics.SERVICE_LOGS, operations, is_prefix=True)]


def trimming_access(copies_from: Collection[str]) -> list[Access]:
    """Return what a node needs only to trim service logs, and its copies of these regions' logs."""
    prefixes = (topics.SERVICE_LOGS, *(f"{source}.{topics.SERVICE_LOGS}" for source in copies_from))
    return [Access("topic", prefix, ("DELETE",), is_prefix=True) for prefix in prefixes]


def producer_access(*, merged_topic: bool = False) -> list[Access]:
    """Return what a `StateProducer`, or `dwcp produce`, needs.

    Only with `merged_topic` may it read `dwcp.merged`, which shows it every entity.
    """
    return [
        *([Access("topic", topics.MERGED, ("READ",))] if merged_topic else []),
        Access("topic", topics.STATE, ("WRITE", "DESCRIBE_CONFIGS")),
        Access("topic", topics.WANTED, ("READ",)),
        Access("topic", topics.REGION, ("READ",)),
    ]


def group_of(region: str) -> str:
    """Return a region's consumer group; its transactional ids begin so, too."""
    return f"dwcp-{region}"


def sources_of_group(region: str, group_id: str) -> list[str]:
    """Return the sources that the group of a `dwcp mirror run` is named after; else nothing."""
    prefix = f"{group_of(region)}-from-"
    return group_id.removeprefix(prefix).split(".") if group_id.startswith(prefix) else []
