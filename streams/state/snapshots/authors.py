"""Tells a region's own snapshot from one that another region's node wrote into its Kafka. Pure.

The offsets in a snapshot mean its author's log, and equal topic ids do not show who that was. So
the manifest and each bucket name their region in a header. The header may be missing.
"""

from typing import Final

from connectors.log import Headers, LogRecord
from schemas.log_trouble import ForeignSnapshotError
from streams.topics import SNAPSHOTS

HEADER: Final = "dwcp-region"


def author_headers(region: str) -> Headers:
    """Return the headers that name the region of a manifest or a bucket."""
    return ((HEADER, region.encode()),)


class Authors:
    """The regions that wrote the current records of a snapshot partition."""

    def __init__(self) -> None:
        self._by_key: dict[bytes | None, bytes] = {}

    def note(self, record: LogRecord) -> None:
        """Take the partition's next record."""
        if region := dict(record.headers).get(HEADER):
            self._by_key[record.key] = region
        else:
            self._by_key.pop(record.key, None)

    def check(self, region: str, partition: int) -> None:
        """Raise `ForeignSnapshotError` if another region wrote any of them."""
        if others := {*self._by_key.values()} - {region.encode()}:
            author = min(others).decode(errors="replace")
            raise ForeignSnapshotError(SNAPSHOTS, partition, author, region)
