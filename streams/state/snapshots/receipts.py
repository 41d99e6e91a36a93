"""The receipts of a partition's writes with an idempotency key. Pure.

A record of such a write has a header that names it, so an owner gets the receipt by applying the
log. Receipts are also stored with each manifest and each note about reviews, because a successor
neither replays what precedes the one nor reviews what precedes the other.

They are stored in numbered pages. The number of an expired page is used again, so compaction bounds
them without tombstones. All times are append times of the partition.
"""

import base64
import json
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from connectors.log import Headers, LogRecord, NewRecord
from schemas.errors import ConflictError, EntityDeletedError, TooManyIdempotencyKeysError
from streams.state.snapshots.change_ids import ChangeIds, RequestId

WINDOW_S: Final = 600
RECEIPTS_MAX: Final = 250_000
CHANGES_MAX: Final = 10_000_000  # in batches, at 12 bytes each
HEADER: Final = "dwcp-request"
CHANGES_HEADER: Final = "dwcp-changes"
# It stands among the origins' keys, and no region has such a name.
PAGE_PREFIX: Final = b"origin/#receipts/"
_PAGE_BYTES: Final = 32_000
_ROW_BYTES: Final = 64  # beside the ids of its changes


def headers_of(request: RequestId, changes: ChangeIds | None = None) -> Headers:
    """Return the headers from which a record gets its receipt."""
    named = (HEADER, request.name + request.content)
    return (named,) if changes is None else (named, (CHANGES_HEADER, changes.encode()))


@dataclass(slots=True)
class Receipt:
    """Where a record stands.

    Attributes:
        refused: For each change that its review refused, the index and whether the entity was
            deleted. The message is not kept, because it may quote a document.
        changes: None for a change that was stored alone, and for a batch that 0.4.0 stored.
    """

    content: bytes
    offset: int
    time_ms: int
    refused: tuple[tuple[int, bool], ...] = ()
    changes: ChangeIds | None = None

    def refusal(self, change_index: int) -> ConflictError | None:
        """Return the error of a change that was refused."""
        for index, is_deleted in self.refused:
            if index == change_index:
                kind = EntityDeletedError if is_deleted else ConflictError
                return kind("the change did not fit its entity: see `dwcp deadletter list`")
        return None


class Receipts:
    """Those of the last `WINDOW_S`, by the name in their `RequestId`."""

    def __init__(self) -> None:
        self._receipts: OrderedDict[bytes, Receipt] = OrderedDict()  # the oldest first
        self._unstored: dict[bytes, Receipt] = {}
        self._pages_ms: OrderedDict[bytes, int] = OrderedDict()  # of each one's newest receipt
        self._unstored_pages: list[NewRecord] = []
        self._unapplied: dict[bytes, bytes] = {}  # the key's hash, if that is known, by name
        self._batches: dict[bytes, dict[bytes, ChangeIds]] = {}  # by the key's hash, and by name
        self._change_count = 0  # of those
        self._expired_ms = 0

    def require_room(self, partition: int) -> None:
        """Raise `TooManyIdempotencyKeysError` if no more may be stored now."""
        if len(self._receipts) + len(self._unapplied) >= RECEIPTS_MAX:
            raise TooManyIdempotencyKeysError(
                f"partition {partition} has had {RECEIPTS_MAX:,} keys in {WINDOW_S} s: try later, "
                "or send several changes in one request"
            )
        if self._change_count >= CHANGES_MAX:
            raise TooManyIdempotencyKeysError(
                f"partition {partition} has had {CHANGES_MAX:,} changes with a key in {WINDOW_S} "
                "s: try later"
            )

    def batches_of(self, key_hash: bytes) -> Iterator[tuple[Receipt, ChangeIds]]:
        """Yield the receipts of a key that list their changes, the oldest first."""
        for name, changes in self._batches.get(key_hash, {}).items():
            yield self._receipts[name], changes

    def is_unused(self, key_hash: bytes, requests: Iterable[RequestId]) -> bool:
        """Tell cheaply that neither a batch with a key nor one of some records can be stored."""
        if key_hash in self._batches:
            return False
        return self._receipts.keys().isdisjoint([request.name for request in requests])

    def get(self, request: RequestId) -> Receipt | None:
        """Return the receipt with a request's name; its content may differ."""
        return self._receipts.get(request.name)

    def expect(self, record: NewRecord) -> None:
        """Note that this owner has appended a record, which it may not have applied yet."""
        if (request := _request_in(record)) and self.get(request) is None:
            changes = _changes_in(record)
            self._unapplied[request.name] = changes.key_hash if changes else b""

    def expects(self, key_hash: bytes, requests: Iterable[RequestId]) -> bool:
        """Tell whether a batch with a key, or one of some records, has yet to be applied."""
        unapplied = self._unapplied
        return any(one.name in unapplied for one in requests) or key_hash in unapplied.values()

    def note(self, record: LogRecord) -> None:
        """Take the next record of our log."""
        if request := _request_in(record):
            time_ms = record.record_time_ms
            self.expire(time_ms)
            self._unapplied.pop(request.name, None)
            if (known := self.get(request)) is None or known.offset < record.offset:
                receipt = Receipt(request.content, record.offset, time_ms, (), _changes_in(record))
                self._add(request.name, receipt)
                self._unstored[request.name] = receipt

    def note_refusal(self, record: LogRecord, change_index: int, error: ConflictError) -> None:
        """Note that the review has refused a change of a record."""
        if (request := _request_in(record)) and (receipt := self.get(request)):
            receipt.refused += ((change_index, isinstance(error, EntityDeletedError)),)
            self._unstored[request.name] = receipt

    def expire(self, now_ms: int) -> None:
        """Forget those that are older than the window."""
        self._expired_ms = now_ms - WINDOW_S * 1_000
        while self._receipts and next(iter(self._receipts.values())).time_ms < self._expired_ms:
            self._remove(next(iter(self._receipts)))

    def unstored_pages(self) -> list[NewRecord]:
        """Return the records that store what is new, until `note_stored` gets them."""
        for page in _paginate(self._unstored):
            key = self._free_key()
            self._pages_ms[key] = max(receipt.time_ms for receipt in page.values())
            rows = [_row(name, receipt) for name, receipt in page.items()]
            self._unstored_pages.append(NewRecord(key, _encode(rows)))
        self._unstored = {}
        return self._unstored_pages.copy()

    def note_stored(self, pages: list[NewRecord]) -> None:
        """Note that pages are durable."""
        self._unstored_pages = [page for page in self._unstored_pages if page not in pages]

    def load(self, pages: dict[bytes, bytes]) -> None:
        """Take the last value of each page's key."""
        rows_by_key = {key: json.loads(value) for key, value in pages.items()}
        newest_ms = {key: max([0, *(row[1] for row in rows)]) for key, rows in rows_by_key.items()}
        self._pages_ms = OrderedDict(sorted(newest_ms.items(), key=lambda item: item[1]))
        for row in sorted(row for rows in rows_by_key.values() for row in rows):
            offset, time_ms, name, content, refused, *more = row
            receipt = Receipt(bytes.fromhex(content), offset, time_ms, tuple(map(tuple, refused)))
            if more:  # a row may lack this column
                receipt.changes = ChangeIds.decode(base64.b64decode(more[0]))
            self._add(bytes.fromhex(name), receipt)

    def _add(self, name: bytes, receipt: Receipt) -> None:
        if name in self._receipts:
            self._remove(name)
        self._receipts[name] = receipt
        if changes := receipt.changes:
            self._batches.setdefault(changes.key_hash, {})[name] = changes
            self._change_count += changes.change_count

    def _remove(self, name: bytes) -> None:
        self._unstored.pop(name, None)
        if changes := self._receipts.pop(name).changes:
            self._change_count -= changes.change_count
            del self._batches[changes.key_hash][name]
            if not self._batches[changes.key_hash]:
                del self._batches[changes.key_hash]

    def _free_key(self) -> bytes:
        if self._pages_ms and next(iter(self._pages_ms.values())) < self._expired_ms:
            return self._pages_ms.popitem(last=False)[0]
        return PAGE_PREFIX + b"%d" % len(self._pages_ms)


def page_before(page: bytes, end: int) -> bytes:
    """Return a page without the receipts of records that a log has lost from an offset on."""
    return _encode([row for row in json.loads(page) if row[0] < end])


def _encode(rows: list[Any]) -> bytes:
    return json.dumps(rows, separators=(",", ":")).encode()


def _request_in(record: LogRecord | NewRecord) -> RequestId | None:
    return RequestId.decode(dict(record.headers).get(HEADER) or b"")


def _changes_in(record: LogRecord | NewRecord) -> ChangeIds | None:
    return ChangeIds.decode(dict(record.headers).get(CHANGES_HEADER) or b"")


def _paginate(receipts: dict[bytes, Receipt]) -> list[dict[bytes, Receipt]]:
    pages: list[dict[bytes, Receipt]] = []
    room_bytes = 0
    for name, receipt in receipts.items():
        if room_bytes <= 0:
            pages.append({})
            room_bytes = _PAGE_BYTES
        pages[-1][name] = receipt
        room_bytes -= _ROW_BYTES + (len(receipt.changes.packed) if receipt.changes else 0)
    return pages


def _row(name: bytes, receipt: Receipt) -> list[object]:
    changes = base64.b64encode(receipt.changes.encode()).decode() if receipt.changes else ""
    content = receipt.content.hex()
    return [receipt.offset, receipt.time_ms, name.hex(), content, receipt.refused, changes]
