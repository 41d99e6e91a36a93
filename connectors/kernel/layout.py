"""The header of a record batch (format v2), and the terms that both kernels share."""

import struct
from enum import IntEnum
from typing import Final, NamedTuple

Buffer = bytes | bytearray | memoryview

HEADER: Final = struct.Struct(">qiibIhiqqqhii")
HEADER_BYTES: Final = HEADER.size
LENGTH: Final = struct.Struct(">i")
LENGTH_AT: Final = 8
LENGTH_END: Final = 12  # what the length field does not count
CRC: Final = struct.Struct(">I")
CRC_AT: Final = 17
CHECKED_AT: Final = 21  # the checksum covers all from here on
MAGIC: Final = 2
FAR: Final = 1 << 62  # differences of smaller times and offsets fit into 64 bits

CODEC_MASK: Final = 0x07
APPEND_TIME: Final = 0x08
TRANSACTIONAL: Final = 0x10
CONTROL: Final = 0x20
DELETE_HORIZON: Final = 0x40


class Offsets(IntEnum):
    """What becomes of the offsets of records that are rewritten."""

    KEPT = 0
    KEPT_WITH_END = 1  # the batch also covers a gap behind its last record, as before
    RENUMBERED = 2  # from 0 on


class BatchHeader(NamedTuple):
    """The fields of a record batch, in their order."""

    base_offset: int
    length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    first_time_ms: int
    last_time_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @property
    def has_gaps(self) -> bool:
        """Whether compaction has removed records of it."""
        return self.record_count != self.last_offset_delta + 1

    @property
    def next_offset(self) -> int:
        """Offset behind the batch."""
        return self.base_offset + self.last_offset_delta + 1

    @property
    def size_bytes(self) -> int:
        """Size of the batch; at least its header, as the length may be damaged."""
        return max(LENGTH_END + self.length, HEADER_BYTES)


def unpack_header(data: Buffer, at: int = 0) -> BatchHeader:
    """Read a header without judging it."""
    return tuple.__new__(BatchHeader, HEADER.unpack_from(data, at))  # half the constructor's time
