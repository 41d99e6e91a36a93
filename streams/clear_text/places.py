"""Counts the records that a search finds in a partition, and tells when they are gone. Pure."""

from collections import defaultdict
from typing import Any

from connectors.log import LogRecord
from streams.cleanup_times import Described, RemovalDate, expiry, is_trim_late


class _Place:
    def __init__(self) -> None:
        self.record_count = 0
        self.last_offset = 0
        self.first_ms: int | None = None
        self.newest_ms = 0
        self.unreplaced_keys: set[bytes | None] = set()


class Places:
    """What a search has found in one topic so far."""

    def __init__(self, region: str, topic: str) -> None:
        self.topic = topic
        self._region = region
        self._places: defaultdict[int, _Place] = defaultdict(_Place)

    @property
    def is_empty(self) -> bool:
        """Whether no record was wanted."""
        return not any(place.record_count for place in self._places.values())

    def take(self, partition: int, record: LogRecord, *, is_wanted: bool) -> None:
        """Take a partition's next record."""
        place = self._places[partition]
        if place.first_ms is None:
            place.first_ms = record.record_time_ms
        place.newest_ms = max(place.newest_ms, record.record_time_ms)
        if is_wanted:
            place.record_count += 1
            place.last_offset = record.offset
            place.unreplaced_keys.add(record.key)
        else:
            place.unreplaced_keys.discard(record.key)

    def rows(self, described: Described, now_s: float) -> list[dict[str, Any]]:
        """Return a row for each partition with wanted records."""
        return [
            {
                "region": self._region,
                "topic": self.topic,
                "partition": partition,
                "records": place.record_count,
                "last_offset": place.last_offset,
                **self._date(place, described, now_s)._asdict(),
            }
            for partition, place in sorted(self._places.items())
            if place.record_count
        ]

    def _date(self, place: _Place, described: Described, now_s: float) -> RemovalDate:
        if is_trim_late(self.topic, described, now_s - (place.first_ms or 0) / 1_000):
            return RemovalDate(None, "nodes have not deleted its expired records: see dwcp status")
        latest_s = max(now_s, place.newest_ms / 1_000)
        return expiry(self.topic, described, latest_s, is_replaced=not place.unreplaced_keys)
