"""What stands for a record of `schemas.input_forms`, in its own log and on links. Pure.

The converted change lands later in the log than its original. It keeps the original's time, and
as far as possible its place among the writes around it.
"""

import math
from collections.abc import Iterable, Sequence
from typing import Any, Final

from connectors.log import LogRecord, NewRecord, RecordRange
from schemas.clocks import pack_stamp
from schemas.field_writes import CONTRIBUTING, needs_seen
from schemas.framing import VALUE_ID_HEADERS, is_framed
from schemas.input_forms import Form, form_of
from schemas.registry import HEADER_BYTES, Record, change_headers, encode_event
from schemas.state_records import MARK, changes_of
from schemas.time_marks import MarkKind, mark_kind_in
from streams.state.records.previews import reviewed_end_of

CONVERTED_HEADER: Final = "dwcp-converted-offset"
"""Names the original. Originals are settled in order, so it also vouches for all before it.

It does not vouch for an original that an owner may have passed over: see `may_be_passed_over`.
"""
_OUTDATED_HEADERS: Final = frozenset({CONVERTED_HEADER, *VALUE_ID_HEADERS})
_OFFSET_DIGITS_MAX: Final = 19


def without_originals(part: RecordRange) -> RecordRange:
    """Return a range as other regions get it: an original keeps only its offset and time."""
    known_headers, records = change_headers(), [*part.records]
    for index, (_, _, _, value, headers) in enumerate(part.records):
        if headers or not value or value[:HEADER_BYTES] not in known_headers or value == MARK:
            records[index] = _as_shipped(records[index])
    return part._replace(records=records)


def kind_at_origin(mark: LogRecord) -> MarkKind | None:
    """Return the kind of a mark in `dwcp.state`; None for an owner's mark that names none."""
    kind = mark_kind_in(mark.headers)
    return MarkKind.TIME_ONLY if kind is None and reviewed_end_of(mark) is None else kind


def _as_shipped(record: LogRecord) -> LogRecord:
    """Give every mark its kind, because peers take one without for an owner's."""
    if form_of(record.value, record.headers):
        return record._replace(key=None, value=MARK, headers=(MarkKind.TIME_ONLY.header,))
    if record.headers and reviewed_end_of(record) is not None:
        kind = mark_kind_in(record.headers)
        return record._replace(headers=() if kind is None else (kind.header,))
    if record.value == MARK and mark_kind_in(record.headers) is None:
        return record._replace(headers=(*record.headers, MarkKind.TIME_ONLY.header))
    return record


def original_offset(record: LogRecord) -> int | None:
    """Return the offset of the original that a record was written for, if any."""
    text = dict(record.headers).get(CONVERTED_HEADER, b"")
    is_offset = text.isdigit() and len(text) <= _OFFSET_DIGITS_MAX and int(text) < record.offset
    return int(text) if is_offset and not form_of(record.value, record.headers) else None


def may_be_passed_over(record: LogRecord) -> bool:
    """Tell whether a log of 0.6.0 may have conversions of later originals, but none of this one."""
    return form_of(record.value, record.headers) is Form.FRAMED and not is_framed(
        record.value or b""
    )


def overtaken_offsets(records: Sequence[LogRecord]) -> set[int]:
    """Return the originals that a plain record of the same key follows within their millisecond.

    Between equal timestamps the greater offset wins, which would be the converted change.
    """
    later: set[tuple[bytes | None, int]] = set()
    offsets = set()
    for record in reversed(records):
        if form_of(record.value, record.headers):
            if (record.key, record.record_time_ms) in later:
                offsets.add(record.offset)
        elif record.key is not None and original_offset(record) is None:
            later.add((record.key, record.record_time_ms))
    return offsets


class Rewriter:
    """Writes the converted changes of one partition, in the order of their originals.

    A discard or concurrent write must spare what was written after its original, so it names the
    original's offset in `seen`. It cannot if an earlier insert of the entity was converted and
    landed behind that offset: then it affects all that stands before it, as usual.
    """

    def __init__(self, region: str) -> None:
        self._region = region
        self._inserted_at: dict[str, float] = {}  # offset of a converted insert, by entity

    def convert(
        self, original: LogRecord, name: str, event: Record, *, is_overtaken: bool
    ) -> NewRecord:
        """Return the record for an original, which decodes to the event `name`."""
        for change in event["changes"] if name == "StateBatch" else [event]:
            if change["hybrid_timestamp"] is None:
                change["hybrid_timestamp"] = pack_stamp(original.record_time_ms) - is_overtaken
            seen = change.get("seen", [])
            if (
                needs_seen(change["deltas"])
                and self._inserted_at.get(change["entity_id"], -1) < original.offset
                and all(position["region"] != self._region for position in seen)
            ):
                change["seen"] = [*seen, {"region": self._region, "offset": original.offset}]
            self._note_inserts(change["entity_id"], change["deltas"], math.inf)
        headers = [header for header in original.headers if header[0] not in _OUTDATED_HEADERS]
        headers.append((CONVERTED_HEADER, b"%d" % original.offset))
        return NewRecord(original.key, encode_event(name, event), tuple(headers))

    def note_stored(self, record: LogRecord) -> None:
        """Remember a converted record that the log holds already.

        Raises:
            EventError: It is none of ours.
        """
        for change in changes_of(record.value, self._region)[1]:
            self._note_inserts(change["entity_id"], change["deltas"], record.offset)

    def note_appended(self, last_offset: int, next_original: int) -> None:
        """Note where the latest conversions landed, and forget those before `next_original`."""
        self._inserted_at = {
            entity_id: min(offset, last_offset)
            for entity_id, offset in self._inserted_at.items()
            if offset >= next_original
        }

    def _note_inserts(self, entity_id: str, deltas: Iterable[Any], offset: float) -> None:
        if any(delta["operation"] in CONTRIBUTING for delta in deltas):
            self._inserted_at[entity_id] = offset
