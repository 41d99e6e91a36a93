"""The receipts of a partition's writes with an idempotency key. Pure.

A record of such a write has a header that names it, so an owner gets the receipt by applying the
log. Receipts are also stored with each manifest and each note about reviews, because a successor
neither replays what precedes the one nor reviews what precedes the other.

They are stored in numbered pages. The number of an expired page is used again, so compaction bounds
them without tombstones. All times are append times of the partition.
"""

import hashlib
import json
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self

from connectors.log import LogRecord, NewRecord
from schemas.errors import ConflictError, EntityDeletedError

WINDOW_S: Final = 600
RECEIPTS_MAX: Final = 250_000
HEADER: Final = "dwcp-request"
# No region has such a name. Release 0.1.0 would fail on a key with another prefix.
PAGE_PREFIX: Final = b"origin/#receipts/"
_PAGE_RECEIPTS: Final = 500
_NAME_BYTES: Final = 12
_CONTENT_BYTES: Final = 4


class RequestId(NamedTuple):
    """Hashes of what names a record of a request, and of the changes in it."""

    name: bytes
    content: bytes

    @classmethod
    def of(cls, key: str, part: object, changes: object) -> Self:
        """Hash JSON values. Without the key, the result tells nothing about them."""
        return cls(_hash([key, part], _NAME_BYTES), _hash([key, changes], _CONTENT_BYTES))

    @classmethod
    def in_record(cls, record: LogRecord | NewRecord) -> Self | None:
        """Return the id in a record's headers, if any."""
        value = dict(record.headers).get(HEADER) or b""
        is_id = len(value) == _NAME_BYTES + _CONTENT_BYTES
        return cls(value[:_NAME_BYTES], value[_NAME_BYTES:]) if is_id else None

    def label(self, record: NewRecord) -> NewRecord:
        """Return a record with this id in a header."""
        return record._replace(headers=(*record.headers, (HEADER, self.name + self.content)))


@dataclass(slots=True)
class Receipt:
    """Where a record stands.

    Attributes:
        refused: For each change that its review refused, the index and whether the entity was
            deleted. The message is not kept, because it may quote a document.
    """

    content: bytes
    offset: int
    time_ms: int
    refused: tuple[tuple[int, bool], ...] = ()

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
        self._unapplied: set[bytes] = set()
        self._expired_ms = 0

    def __len__(self) -> int:
        return len(self._receipts) + len(self._unapplied)

    def get(self, request: RequestId) -> Receipt | None:
        """Return the receipt with a request's name; its content may differ."""
        return self._receipts.get(request.name)

    def expect(self, record: NewRecord) -> None:
        """Note that this owner has appended a record, which it may not have applied yet."""
        if (request := RequestId.in_record(record)) and self.get(request) is None:
            self._unapplied.add(request.name)

    def is_known(self, request: RequestId) -> bool:
        """Tell whether a request has a receipt, or is expected to get one."""
        return request.name in self._receipts or request.name in self._unapplied

    def note(self, record: LogRecord) -> None:
        """Take the next record of our log."""
        if request := RequestId.in_record(record):
            self.expire(record.record_time_ms)
            self._unapplied.discard(request.name)
            if (known := self.get(request)) is None or known.offset < record.offset:
                receipt = Receipt(request.content, record.offset, record.record_time_ms)
                self._receipts[request.name] = self._unstored[request.name] = receipt

    def note_refusal(self, record: LogRecord, change_index: int, error: ConflictError) -> None:
        """Note that the review has refused a change of a record."""
        if (request := RequestId.in_record(record)) and (receipt := self.get(request)):
            receipt.refused += ((change_index, isinstance(error, EntityDeletedError)),)
            self._unstored[request.name] = receipt

    def expire(self, now_ms: int) -> None:
        """Forget those that are older than the window."""
        self._expired_ms = now_ms - WINDOW_S * 1_000
        while self._receipts and next(iter(self._receipts.values())).time_ms < self._expired_ms:
            self._unstored.pop(self._receipts.popitem(last=False)[0], None)

    def unstored_pages(self) -> list[NewRecord]:
        """Return the records that store what is new, until `note_stored` gets them."""
        unstored, self._unstored = list(self._unstored.items()), {}
        for start in range(0, len(unstored), _PAGE_RECEIPTS):
            page = unstored[start : start + _PAGE_RECEIPTS]
            key = self._free_key()
            self._pages_ms[key] = max(receipt.time_ms for _, receipt in page)
            rows = [[r.offset, r.time_ms, n.hex(), r.content.hex(), r.refused] for n, r in page]
            self._unstored_pages.append(NewRecord(key, _encode(rows)))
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
            offset, time_ms, name, content, refused, *_ = row
            receipt = Receipt(bytes.fromhex(content), offset, time_ms, tuple(map(tuple, refused)))
            self._receipts.pop(bytes.fromhex(name), None)
            self._receipts[bytes.fromhex(name)] = receipt

    def _free_key(self) -> bytes:
        if self._pages_ms and next(iter(self._pages_ms.values())) < self._expired_ms:
            return self._pages_ms.popitem(last=False)[0]
        return PAGE_PREFIX + b"%d" % len(self._pages_ms)


def page_before(page: bytes, end: int) -> bytes:
    """Return a page without the receipts of records that a log has lost from an offset on."""
    return _encode([row for row in json.loads(page) if row[0] < end])


def _encode(rows: list[Any]) -> bytes:
    return json.dumps(rows, separators=(",", ":")).encode()


def _hash(value: object, size_bytes: int) -> bytes:
    text = json.dumps(value, sort_keys=True)
    return hashlib.blake2b(text.encode(), digest_size=size_bytes).digest()
