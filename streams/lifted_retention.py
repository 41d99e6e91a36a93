"""The `retention.ms` by which a state topic says that nodes delete its records, not Kafka. Pure.

Kafka deletes by time alone, also what no snapshot holds. So nodes *lift* the retention to 285
years, and put the former one into its last digits: 168 hours become 9000000000168. An operator's
own value, such as -1, is thereby told from ours, and the topic itself says when its records go.
"""

from typing import Final

from connectors.kafka.admin.topic_risks import limit_of
from connectors.log import TopicDescription

RETENTION: Final = "retention.ms"
HOUR_MS: Final = 3_600_000
LIFTED_MS: Final = 9_000_000_000_000  # Redpanda stores at most 9,223,372,036,854
_HOURS_MAX: Final = LIFTED_MS // HOUR_MS


def lifted(retention_hours: int) -> str:
    """Return the setting with which nodes delete records after so many hours."""
    return str(LIFTED_MS + retention_hours)


def lifted_hours(topic: TopicDescription) -> int | None:
    """Return after how many hours nodes delete a topic's records; None if that is up to Kafka."""
    hours = limit_of(topic.effective_settings.get(RETENTION, "-1")) - LIFTED_MS
    return int(hours) if 0 < hours <= _HOURS_MAX else None
