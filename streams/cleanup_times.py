"""When Kafka removes records, according to their topic's own settings. Pure.

Kafka compacts only closed segments. It closes one only when a record arrives whose timestamp is
more than the segment time after the segment's first.
"""

import math
from collections.abc import Iterable
from typing import Final, NamedTuple

from connectors.kafka.admin.topic_risks import MAX_LAG, MIN_LAG, POLICY, SEGMENT, limit_of, policies
from connectors.log import TopicDescription
from schemas.errors import LogError
from schemas.safe_text import safe_text
from streams import topics
from streams.lifted_retention import RETENTION, lifted_hours

Described = TopicDescription | LogError | None
"""A result of `Log.inspect_topics`; None for a topic that was missing."""

_LATE_TRIM_S: Final = 3_600  # several rounds
_MARGIN: Final = 13 / 12  # for clocks that differ, and for copies that lag
_LAST_DATE_S: Final = 253_402_300_799  # the end of the year 9999


class RemovalDate(NamedTuple):
    """When some records are gone.

    Attributes:
        gone_by_s: Unix time, not counting the minutes between Kafka's cleanups. None if unknown.
        no_date: Why it is unknown.
    """

    gone_by_s: int | None
    no_date: str = ""


def expiry(name: str, topic: Described, now_s: float, *, is_replaced: bool) -> RemovalDate:
    """Return when records that a topic holds now are gone.

    Args:
        name: Of the topic.
        topic: Its description.
        now_s: The present time, or the partition's newest timestamp if that is later.
        is_replaced: A later record has the key of each.
    """
    if not isinstance(topic, TopicDescription):
        cause = "it does not exist" if topic is None else safe_text(topic)
        return RemovalDate(None, f"the topic's settings cannot be read: {cause}")
    if POLICY not in topic.effective_settings:
        return RemovalDate(None, f"Kafka does not tell the topic's {POLICY}")
    in_force = policies(topic.effective_settings[POLICY])
    if "compact" in in_force:
        return _compaction_expiry(name, topic, now_s, is_replaced=is_replaced)
    if "delete" not in in_force:
        return RemovalDate(None, f"the topic's {POLICY} removes nothing")
    # Kafka deletes a segment when its newest record has expired, or is trimmed.
    if hours := _trimmed_hours(name, topic):
        return _after(topic, (SEGMENT,), now_s + hours * 3_600)
    return _after(topic, (RETENTION, SEGMENT), now_s)


def is_trim_late(name: str, topic: Described, oldest_age_s: float) -> bool:
    """Tell whether nodes should have deleted a partition's first record long ago."""
    hours = _trimmed_hours(name, topic)
    return hours is not None and oldest_age_s > hours * 3_600 + _LATE_TRIM_S


def latest_s(times_s: Iterable[int | None]) -> int | None:
    """Return the latest of at least one `RemovalDate.gone_by_s`; None if any is unknown."""
    listed = [*times_s]
    return None if None in listed else max(time_s or 0 for time_s in listed)


def segment_s(topic: Described) -> float:
    """Return how long after a record another one closes its segment in a compacted topic."""
    shortest_s = min(_limit_s(topic, SEGMENT), _limit_s(topic, MAX_LAG))
    return _MARGIN * (shortest_s if shortest_s < math.inf else topics.SEGMENT_MS / 1_000)


def compaction_s(topic: Described) -> float:
    """Return how long after a record Kafka has to compact it; without a limit, `segment_s`."""
    lag_s = _limit_s(topic, MAX_LAG)
    return _MARGIN * lag_s if lag_s < math.inf else segment_s(topic)


def _trimmed_hours(name: str, topic: Described) -> int | None:
    """Return after how long nodes trim a topic; they trim no mirror's copy of it."""
    if name in topics.APPLIED and isinstance(topic, TopicDescription):
        return lifted_hours(topic)
    return None


def _compaction_expiry(
    name: str, topic: TopicDescription, now_s: float, *, is_replaced: bool
) -> RemovalDate:
    if not is_replaced:
        return RemovalDate(None, "the topic is compacted, and keeps a record until it is replaced")
    if not _is_closed_by_dwcp(name):
        return RemovalDate(None, "Kafka compacts the topic only after later writes")
    # A later change of the brokers' default can put the minimum above the maximum.
    min_lag_s = limit_of(topic.effective_settings.get(MIN_LAG, "0")) / 1_000
    lag = MIN_LAG if min_lag_s > _limit_s(topic, MAX_LAG) else MAX_LAG
    date = _after(topic, (lag,), now_s, _MARGIN)
    if date.gone_by_s is not None and _may_stay_open(name, topic):
        return RemovalDate(None, "this copy has long segments, so Kafka may wait for later writes")
    return date


def _may_stay_open(name: str, topic: TopicDescription) -> bool:
    """Tell whether a topic is a copy of merged entities that may get its closing record too soon.

    The source writes one, by its own settings: usually after an hour. A copy that a policy has
    given segments of four hours takes that record into the same segment.
    """
    is_merged = name.endswith(topics.MERGED) or bool(topics.table_of(name))
    is_slow = segment_s(topic) > _MARGIN * topics.SOON_MS / 1_000
    return is_merged and is_slow and not topics.is_own(name)


def _is_closed_by_dwcp(name: str) -> bool:
    """Tell whether nodes close the segments of a topic, or of the one that it is a copy of."""
    return topics.compaction_lag_ms(name) is not None


def _after(
    topic: TopicDescription, settings: Iterable[str], now_s: float, factor: float = 1.0
) -> RemovalDate:
    gone_by_s = now_s
    for setting in settings:
        if setting not in topic.effective_settings:
            return RemovalDate(None, f"Kafka does not tell the topic's {setting}")
        gone_by_s += factor * _limit_s(topic, setting)
        if gone_by_s > _LAST_DATE_S:
            return RemovalDate(None, f"the topic's {setting} is unlimited")
    return RemovalDate(math.ceil(gone_by_s))


def _limit_s(topic: Described, setting: str) -> float:
    """Return a setting in seconds; infinite if it is unlimited or unknown."""
    settings = topic.effective_settings if isinstance(topic, TopicDescription) else {}
    return limit_of(settings.get(setting, "-1")) / 1_000
