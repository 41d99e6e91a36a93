"""What other writers have put into a partition since our claim, and whether it fences us. Pure.

A *claim* is a record that a writer appends before it writes. It invalidates earlier writers.

A later claim of another generation fences us. But all claims have one key, so compaction may leave
only a still later one of our own generation. What the other writer has stored is not lost that way:
compaction keeps a record for each key. So its record also fences us, as soon as we write that key.

An aborted record does not: each rebalance leaves some, of the writers that our claim has fenced.
One whose transaction is open does, because it may yet be committed.
"""

from collections.abc import Iterable
from typing import Final

from connectors.batches.record_batch import BatchHeader, read_records, scan_fetch, split_batches
from connectors.log import NewRecord, TopicPartition
from schemas.errors import LogUnavailableError

FOREIGN_KEYS_MAX: Final = 1 << 19  # a mirrored partition has up to 18 keys
_TRANSACTIONAL: Final = 0x10
_CONTROL: Final = 0x20
ABORT_KEY: Final = bytes(4)  # of a marker: version 0, type 0


class Claim:
    """One writer's claim in one partition.

    Attributes:
        checked_to: Others' records before this offset have been noted.
        is_lost: Another generation has claimed the key, or may have.
    """

    def __init__(self, tp: TopicPartition, record: NewRecord, checked_to: int) -> None:
        self.tp = tp
        self.checked_to = checked_to
        self.is_lost = False
        self._record = record
        # Hashes of keys, which bounds their size; a collision costs one needless claim.
        self._committed: set[int] = set()
        self._undecided: dict[int, set[int]] = {}  # by producer id

    def note_fetch(self, data: bytes, end: int, own_producer_id: int) -> None:
        """Note others' records before `end`, of an uncommitted fetch from `checked_to`.

        Raises:
            LogError: A batch is damaged, or there is too much to remember.
        """
        scan = scan_fetch(data, self.checked_to, (), is_for_producing=False)
        if scan.error is not None:
            raise scan.error
        for header, batch in split_batches(data):
            is_new = self.checked_to < header.next_offset and header.base_offset < end
            if is_new and header.producer_id != own_producer_id:
                self._note_batch(header, batch)
        self.checked_to = min(scan.next_offset, end)
        key_count = len(self._committed) + sum(map(len, self._undecided.values()))
        if key_count > FOREIGN_KEYS_MAX and not self.is_lost:
            raise LogUnavailableError(
                f"others have written over {FOREIGN_KEYS_MAX:,} keys to {self.tp[0]}/{self.tp[1]} "
                "since this writer's claim; the next writer claims it anew"
            )

    def forbids(self, records: Iterable[NewRecord]) -> bool:
        """Tell whether a transaction with these records must be aborted."""
        foreign = [keys for keys in (self._committed, *self._undecided.values()) if keys]
        if self.is_lost or not foreign:
            return self.is_lost
        own = {hash(record.key) for record in records if record.key is not None}
        return not all(map(own.isdisjoint, foreign))

    def _note_batch(self, header: BatchHeader, batch: bytes) -> None:
        records = read_records(batch) if header.record_count else []  # compaction may empty it
        if header.attributes & _CONTROL:
            keys = self._undecided.pop(header.producer_id, set())
            if not any(marker.key == ABORT_KEY for marker in records):
                self._committed |= keys
            return
        for record in records:
            if record.key == self._record.key:
                is_sibling = self._record.headers and self._record.headers == record.headers
                self.is_lost |= not is_sibling
            elif record.key is None:
                continue
            elif header.attributes & _TRANSACTIONAL:
                self._undecided.setdefault(header.producer_id, set()).add(hash(record.key))
            else:
                self._committed.add(hash(record.key))
