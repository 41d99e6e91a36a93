"""Which entities the batches of release 0.4.0 have written under an idempotency key. Pure.

Its receipt names only a batch's first entity, so a repeat without that one would count twice.
The others are read from the log. There a large batch takes several records, and nothing but the
key shows where it ends: requests share transactions.
"""

import contextlib
from collections.abc import Iterable, Iterator
from itertools import chain, islice, zip_longest
from typing import Final, NamedTuple

from connectors.log import LogRecord
from schemas.errors import EventError
from schemas.state_records import changes_of

CHANGES_MAX: Final = 500_000  # then the older ones are forgotten, since a repeat comes soon
NAMES_MAX: Final = 1_000  # that are tried for a request, at a hash each
_RECORDS_MAX: Final = 64  # of a batch
_SPLIT_BYTES: Final = 8_000  # two records with fewer would have been one


class Name(NamedTuple):
    """What a record's receipt is named after if the record belongs to a key's batch."""

    first_entity: str
    ordinal: int
    offset: int


class _Record(NamedTuple):
    offset: int
    first_entities: tuple[str, ...]  # its own, and of the records that it may continue
    least_ordinal: int = 0  # 1 for its first entity, whose own receipt is looked up anyway


class OldBatches:
    """Takes the records whose receipts list no changes, in order.

    Attributes:
        next_offset: After the last of them.
    """

    def __init__(self) -> None:
        self.next_offset = 0
        self._first_entities: tuple[str, ...] = ()  # of the last record
        self._last_bytes = 0
        self._records: dict[str, list[_Record]] = {}  # by entity
        self._change_count = 0
        self._newest_ms = 0

    def add(self, record: LogRecord) -> None:
        """Take the next record."""
        self.next_offset = record.offset + 1
        self._newest_ms = record.record_time_ms
        if self._change_count >= CHANGES_MAX:
            self._clear()
        size_bytes = len(record.value or b"")
        continued = self._first_entities if self._last_bytes + size_bytes > _SPLIT_BYTES else ()
        self._last_bytes = size_bytes
        with contextlib.suppress(EventError):  # it has a dead letter
            entities = [*dict.fromkeys(c["entity_id"] for c in changes_of(record.value, "")[1])]
            self._first_entities = (*entities[:1], *continued)[:_RECORDS_MAX]
            placed = _Record(record.offset, self._first_entities)
            for entity_id in entities[1:]:
                self._records.setdefault(entity_id, []).append(placed)
            if continued and entities:
                self._records.setdefault(entities[0], []).append(placed._replace(least_ordinal=1))
            self._change_count += len(entities)

    @property
    def is_empty(self) -> bool:
        """Whether no entity has `names`."""
        return not self._records

    def names(self, entity_ids: Iterable[str]) -> Iterator[Name]:
        """Yield the names that the newest records with some entities may have."""
        return islice(self._names(entity_ids), NAMES_MAX)

    def expire(self, before_ms: int) -> None:
        """Forget all, once the last receipt has expired."""
        if self._records and self._newest_ms < before_ms:
            self._clear()

    def _names(self, entity_ids: Iterable[str]) -> Iterator[Name]:
        newest_first = [reversed(self._records.get(entity_id, ())) for entity_id in entity_ids]
        seen = set()
        for record in chain.from_iterable(zip_longest(*newest_first)):
            if record is not None and record not in seen:
                seen.add(record)
                for ordinal in range(record.least_ordinal, len(record.first_entities)):
                    yield Name(record.first_entities[ordinal], ordinal, record.offset)

    def _clear(self) -> None:
        self._records = {}
        self._change_count = 0
