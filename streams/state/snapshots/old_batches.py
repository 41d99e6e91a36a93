"""Which entities the batches of release 0.4.0 have written under an idempotency key. Pure.

Its receipt names only a batch's first entity, so a repeat without that one would count twice.
The others are read from the log, where the records of a batch follow each other.
"""

import contextlib
from collections.abc import Iterator
from typing import Final

from connectors.log import LogRecord
from schemas.errors import EventError
from schemas.state_records import changes_of

CHANGES_MAX: Final = 500_000  # then the older ones are forgotten, since a repeat comes soon


class OldBatches:
    """Takes the records whose receipts list no changes, in order.

    Attributes:
        next_offset: After the last of them.
    """

    def __init__(self) -> None:
        self.next_offset = 0
        self._first: tuple[str, int] | None = None  # the entity and offset of the last batch
        self._offsets: dict[str, dict[str, set[int]]] = {}  # by entity, and by first entity
        self._change_count = 0
        self._newest_ms = 0

    def add(self, record: LogRecord) -> None:
        """Take the next record."""
        if record.offset != self.next_offset:
            self._first = None
        self.next_offset = record.offset + 1
        self._newest_ms = record.record_time_ms
        if self._change_count >= CHANGES_MAX:
            self._clear()
        with contextlib.suppress(EventError):  # it has a dead letter
            for change in changes_of(record.value, "")[1]:
                self._add_change(change["entity_id"], record.offset)

    def containing(self, entity_id: str) -> Iterator[tuple[str, set[int]]]:
        """Yield the first entities of the batches that contain an entity, with their offsets."""
        yield from self._offsets.get(entity_id, {}).items()

    def expire(self, before_ms: int) -> None:
        """Forget all, once the last receipt has expired."""
        if self._offsets and self._newest_ms < before_ms:
            self._clear()

    def _add_change(self, entity_id: str, offset: int) -> None:
        self._first = self._first or (entity_id, offset)
        first_entity, first_offset = self._first
        if entity_id != first_entity:
            self._offsets.setdefault(entity_id, {}).setdefault(first_entity, set()).add(
                first_offset
            )
            self._change_count += 1

    def _clear(self) -> None:
        self._offsets = {}
        self._change_count = 0
