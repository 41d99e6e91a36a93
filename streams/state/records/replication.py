"""What crosses the link, and how it stands in the replica topic. Pure.

A record of an origin's log keeps its key, value, headers and timestamp. Three headers are added
that name where it came from, each as decimal text:

========================  ==================================
header                    meaning
========================  ==================================
``dwcp-origin-region``    region whose log it is
``dwcp-origin-partition`` its partition there, and here
``dwcp-origin-offset``    its offset there
========================  ==================================

Where the origin's log has offsets without a record before it (transaction markers, aborted or
oversized records), ``dwcp-origin-gap`` precedes these and names the first such offset. So a region
that forwards the record can tell an empty stretch from one that it lacks. A preview
(`records.previews`) always has it, with the offset at which the log continues.
"""

from collections.abc import Iterable, Mapping
from itertools import compress
from operator import itemgetter
from typing import Final, NamedTuple

from connectors.kernel.selection import kernel
from connectors.log import Headers, LogRecord, NewRecord, RecordRange
from connectors.records import record_sizes
from schemas.errors import BadUnitError, EventError, MalformedMessageError, MissingOriginError
from schemas.registry import Record, decode_bare, encode_bare
from streams.state.records.previews import PREVIEW_OFFSET, is_wanted

REGION_HEADER: Final = "dwcp-origin-region"
PARTITION_HEADER: Final = "dwcp-origin-partition"
OFFSET_HEADER: Final = "dwcp-origin-offset"
GAP_HEADER: Final = "dwcp-origin-gap"
OFFSET_DIGITS_MAX: Final = 19
_ORIGIN_HEADERS: Final = 3
_new_tuple: Final = tuple.__new__  # in half the time of a named tuple's own constructor
_NAME_AND_VALUE: Final = itemgetter("name", "value")


class Origin(NamedTuple):
    """Where a replica record came from."""

    region: str
    partition: int
    offset: int


class Copied(NamedTuple):
    """A replica record, turned back into its original.

    Attributes:
        position: Its offset in the replica topic.
        covers_from: The origin's log has no other record from this offset up to it.
    """

    origin: str
    record: LogRecord
    position: int
    covers_from: int


def encode_batch(ranges: Iterable[RecordRange], record_bytes_max: int) -> bytes:
    """Encode ranges as the raw bytes of one unit.

    A record above `record_bytes_max` is left out, in every link alike; the origin's owner puts
    it to the dead letters.
    """
    fitting = tuple((*part[:-1], _fitting(part.records, record_bytes_max)) for part in ranges)
    return kernel.pack_ranges(fitting) or encode_bare(
        "LinkBatch", {"ranges": [*map(_range_record, fitting)]}
    )


def decode_batch(raw: bytes) -> list[RecordRange]:
    """Decode what `encode_batch` made.

    Raises:
        MalformedMessageError: The bytes are no batch.
    """
    if ranges := kernel.unpack_ranges(raw, LogRecord):
        return [*map(RecordRange._make, ranges)]
    try:
        record = decode_bare("LinkBatch", raw)
    except EventError as error:
        raise MalformedMessageError(f"LinkBatch: {error}") from error
    return [_record_range(part) for part in record["ranges"]]


def replica_records(
    origin: str, part: RecordRange, cursors: Mapping[int, int], gap_from: int | None = None
) -> list[NewRecord]:
    """Return what of a range is new here, ready to append to the replica topic.

    Args:
        origin: Region whose log the range is of.
        part: The range.
        cursors: Next offset we lack, by partition.
        gap_from: The offset after the last record that we hold, if that is before the cursor.

    Raises:
        BadUnitError: The range leaves a hole, or names a partition that is not there.
    """
    cursor = cursors.get(part.partition)
    if cursor is None or part.from_offset > cursor:
        raise BadUnitError(
            f"range [{part.from_offset}, {part.to_offset}) of partition {part.partition} leaves "
            f"a hole: we hold up to {cursor}"
        )
    expected = cursor if gap_from is None else gap_from
    region, partition, _ = origin_headers(Origin(origin, part.partition, 0))
    copies = []
    for record in part.records:
        offset, time_ms, key, value, headers = record
        if offset >= cursor:
            if headers or offset != expected:
                headers = _with_gap(record, expected)
            headers = (*headers, region, partition, (OFFSET_HEADER, b"%d" % offset))
            copies.append(_new_tuple(NewRecord, (key, value, headers, time_ms)))
            expected = offset + 1
        elif offset == PREVIEW_OFFSET and is_wanted(record, cursor):
            place = origin_headers(Origin(origin, part.partition, offset))
            copies.append(NewRecord(key, value, (*_with_gap(record, expected), *place), time_ms))
    return copies


def read_copied(record: LogRecord) -> Copied:
    """Undo `replica_records`; raises `MissingOriginError` for a record that DWCP did not write."""
    origin = read_origin(record.headers)
    headers, covers_from = record.headers[:-_ORIGIN_HEADERS], origin.offset
    if headers and headers[-1][0] == GAP_HEADER and headers[-1][1].isdigit():
        headers, covers_from = headers[:-1], int(headers[-1][1][:20])
    original = record._replace(offset=origin.offset, headers=headers)
    return Copied(origin.region, original, record.offset, covers_from)


def _with_gap(record: LogRecord, expected: int) -> Headers:
    headers = tuple(header for header in record.headers if header[0] != GAP_HEADER)
    return headers if record.offset == expected else (*headers, (GAP_HEADER, b"%d" % expected))


def origin_headers(origin: Origin) -> tuple[tuple[str, bytes], ...]:
    """Return the headers that name an origin."""
    return (
        (REGION_HEADER, origin.region.encode()),
        (PARTITION_HEADER, str(origin.partition).encode()),
        (OFFSET_HEADER, str(origin.offset).encode()),
    )


def read_origin(headers: Iterable[tuple[str, bytes]]) -> Origin:
    """Read where a replica record came from.

    Raises:
        MissingOriginError: The headers do not say, or not in numbers.
    """
    found = dict(headers)
    try:
        return Origin(
            found[REGION_HEADER].decode(),
            int(found[PARTITION_HEADER]),
            int(found[OFFSET_HEADER]),
        )
    except (KeyError, ValueError) as error:
        raise MissingOriginError(
            f"a record in the replica topic without {REGION_HEADER}, {PARTITION_HEADER} and "
            f"{OFFSET_HEADER}: only DWCP writes there, produce to dwcp.state"
        ) from error


def _fitting(records: list[LogRecord], bytes_max: int) -> tuple[LogRecord, ...]:
    return tuple(compress(records, [size <= bytes_max for size in record_sizes(records)]))


def _range_record(part: tuple[int, int, int, Iterable[LogRecord]]) -> Record:
    partition, from_offset, to_offset, records = part
    return {
        "partition": partition,
        "from_offset": from_offset,
        "to_offset": to_offset,
        "records": [
            {
                "offset_delta": offset - from_offset,
                "record_time_ms": time_ms,
                "key": key,
                "value": value,
                "headers": headers and [{"name": name, "value": text} for name, text in headers],
            }
            for offset, time_ms, key, value, headers in records
        ],
    }


def _record_range(part: Record) -> RecordRange:
    first = part["from_offset"]
    records = [
        LogRecord(
            first + record["offset_delta"],
            record["record_time_ms"],
            record["key"],
            record["value"],
            tuple(map(_NAME_AND_VALUE, record["headers"])),
        )
        for record in part["records"]
    ]
    return RecordRange(part["partition"], first, part["to_offset"], records)
