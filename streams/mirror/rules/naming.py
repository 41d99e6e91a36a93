"""What mirror topics are called, and which names are Kafka's or DWCP's own. Pure."""

from collections.abc import Iterable
from typing import Final

from connectors.encryption import KEYS_TOPIC
from streams.mirror.rules.patterns import is_pattern
from streams.mirror.rules.rule import Rule
from streams.topics import MERGED, SAVED_TAIL, SERVICE_LOGS, TABLES, table_of

RESERVED: Final = ("__", "dwcp.")  # begin the names of Kafka's and DWCP's own topics
CONSENSUS_LOG: Final = "dwcp.log"
# The only topics of DWCP itself that are mirrored, and the only ones that need no direct link.
CONTROL_TOPICS: Final = (CONSENSUS_LOG, f"{CONSENSUS_LOG}.snapshots", KEYS_TOPIC, MERGED)
CONTROL_COPIES: Final = tuple(f".{topic}" for topic in CONTROL_TOPICS)  # end their mirror topics
_KAFKAS_OWN: Final = (
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
    "__remote_log_metadata",
)


def target_name(rule: Rule, topic: str) -> str:
    """Return what the copy of a topic, or of a Schema Registry subject, is called."""
    if rule.rename.endswith("*"):
        return rule.rename[:-1] + topic
    if rule.rename and topic in (rule.topic, f"{rule.topic}-key", f"{rule.topic}-value"):
        return rule.rename + topic.removeprefix(rule.topic)
    return topic if rule.same_name else f"{rule.source}.{topic}"


def is_control(topic: str) -> bool:
    """Tell whether one of DWCP's topics may be mirrored, also across regions in between."""
    if topic.startswith(TABLES):
        return bool(table_of(topic)) and not is_pattern(topic)
    if SAVED_TAIL in topic:  # the residency rule of its log does not match its name
        return False
    return topic in CONTROL_TOPICS or (topic.startswith(SERVICE_LOGS) and not is_pattern(topic))


def is_control_copy(topic: str) -> bool:
    """Tell whether a name is that of a copy of one of `CONTROL_TOPICS`, or of a table's output."""
    return topic.endswith(CONTROL_COPIES) or f".{TABLES}" in topic


def is_hidden(topic: str, regions: Iterable[str]) -> bool:
    """Tell whether patterns leave a topic out: it is reserved, or a copy from one of `regions`."""
    prefixes = (*RESERVED, *(f"{region}." for region in regions))
    # Not `is_control_copy`: a user's own topic may have `.dwcp.table.` in its name.
    return topic.startswith(prefixes) or topic.endswith(CONTROL_COPIES)


def is_internal(topic: str) -> bool:
    """Tell whether a topic is Kafka's or DWCP's own, and not copied."""
    if topic.startswith("__"):
        return topic in _KAFKAS_OWN or is_pattern(topic)
    return topic.startswith("dwcp.") and not is_control(topic)
