"""Which offset a consumer may commit when records are acknowledged in any order. Pure."""

from collections.abc import Iterable


class Progress:
    """One partition, since the consumer last sought its committed offset.

    Only records in flight take memory. Offsets without a record (transaction markers, aborted
    and compacted records) are never delivered, so they need no acknowledgement.

    Attributes:
        committed: The group's offset, if it has one.
        position: Every record before it was delivered. None until the first fetch.
        last_delivered: The offset of the last record.
    """

    def __init__(self, committed: int | None) -> None:
        self.committed = committed
        self.position: int | None = None
        self.last_delivered: int | None = None
        self._unacknowledged: set[int] = set()

    def deliver(self, offset: int, *, needs_ack: bool) -> None:
        """Note a record before the application gets it."""
        self.last_delivered, self.position = offset, offset + 1
        if needs_ack:
            self._unacknowledged.add(offset)

    def acknowledge(self, offsets: Iterable[int]) -> None:
        """Note that records were processed."""
        self._unacknowledged.difference_update(offsets)

    def to_commit(self) -> int | None:
        """Return where a successor has to start, or None if that is committed already."""
        if self.position is None:
            return None
        offset = min([self.position, *self._unacknowledged])
        return None if offset == self.committed else offset
