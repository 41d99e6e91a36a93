"""Fetch version 13: topics by id (KIP-516), and the leader checks our epoch against its log.

It is encoded by hand because it may name thousands of partitions, many times a second.
"""

import struct
from collections.abc import Iterable
from io import SEEK_CUR, BytesIO
from typing import Final, NamedTuple, Self

from aiokafka.protocol.types import TaggedFields, UnsignedVarInt32

from connectors.kafka.protocol import CONSUMER, READ_COMMITTED, FixedRequest
from connectors.log import EpochOffset

# A trailing `x` is an empty list of tagged fields.
_REQUEST: Final = struct.Struct(">iiiibii")
_REQUEST_PARTITION: Final = struct.Struct(">iiqiqix")
_REQUEST_END: Final = b"\1\0"  # no rack, no tagged fields
NO_SESSION: Final = (0, -1)  # id and epoch
_RESPONSE: Final = struct.Struct(">ihi")
_RESPONSE_PARTITION: Final = struct.Struct(">ihqqq")
_ABORTED: Final = struct.Struct(">qq")
_DIVERGING_EPOCH: Final = struct.Struct(">iq")
_DIVERGING_EPOCH_TAG: Final = 0


class PartitionFetch(NamedTuple):
    """What to fetch of one partition; `last_epoch` is that of the entry before `offset`."""

    topic_id: str
    partition: int
    current_epoch: int
    offset: int
    last_epoch: int | None
    bytes_max: int


class PartitionData(NamedTuple):
    """What came of one partition.

    Attributes:
        aborted: (producer id, first offset) of the aborted transactions in `records`.
        records: A view keeps the whole response in memory.
        diverging: Set if the leader lacks `last_epoch`, or has less of it than was read: the end
            of that epoch, or of the last one before it.
    """

    error_code: int
    high_watermark: int
    last_stable_offset: int
    aborted: list[tuple[int, int]]
    records: bytes | memoryview
    diverging: EpochOffset | None


class FetchResponse(NamedTuple):
    """Data by topic id and partition; a throttled response has none."""

    throttle_time_ms: int
    error_code: int
    partitions: dict[tuple[str, int], PartitionData]
    session_id: int = 0

    @classmethod
    def decode(cls, data: BytesIO) -> Self:
        """Read a response."""
        throttle_time_ms, error_code, session_id = _RESPONSE.unpack(data.read(_RESPONSE.size))
        partitions, whole = {}, memoryview(data.getvalue())
        for _ in range(_length(data)):
            topic_id = data.read(16).hex()
            for _ in range(_length(data)):
                partition, content = _decode_partition(data, whole)
                partitions[topic_id, partition] = content
            TaggedFields.decode(data)
        return cls(throttle_time_ms, error_code, partitions, session_id)


class Fetch(FixedRequest):
    """The broker fills its response to a full fetch in the order of `partitions`."""

    API_KEY, API_VERSION = 1, 13
    FLEXIBLE_VERSION = True
    RESPONSE_TYPE = FetchResponse

    def __init__(
        self,
        partitions: Iterable[PartitionFetch],
        wait_ms: int,
        bytes_max: int,
        isolation_level: int = READ_COMMITTED,
        *,
        session: tuple[int, int] = NO_SESSION,
        forgotten: Iterable[tuple[str, int]] = (),
    ) -> None:
        self.session, self.forgotten = session, [*forgotten]
        self.partitions = [*partitions]
        self._head = _REQUEST.pack(CONSUMER, wait_ms, 1, bytes_max, isolation_level, *session)

    def encode(self) -> bytes:
        """Return its bytes."""
        topics: dict[str, list[bytes]] = {}
        for topic_id, partition, current_epoch, offset, last_epoch, size in self.partitions:
            epoch = -1 if last_epoch is None else last_epoch
            entry = _REQUEST_PARTITION.pack(partition, current_epoch, offset, epoch, -1, size)
            topics.setdefault(topic_id, []).append(entry)
        forgotten: dict[str, list[bytes]] = {}
        for topic_id, partition in self.forgotten:
            forgotten.setdefault(topic_id, []).append(partition.to_bytes(4))
        return b"".join((self._head, *_by_id(topics), *_by_id(forgotten), _REQUEST_END))


def _by_id(topics: dict[str, list[bytes]]) -> list[bytes]:
    parts = [UnsignedVarInt32.encode(len(topics) + 1)]
    for topic_id, entries in topics.items():
        count = UnsignedVarInt32.encode(len(entries) + 1)
        parts += (bytes.fromhex(topic_id), count, *entries, b"\0")
    return parts


def _decode_partition(data: BytesIO, whole: memoryview) -> tuple[int, PartitionData]:
    fixed = data.read(_RESPONSE_PARTITION.size)
    partition, code, high_watermark, stable, _ = _RESPONSE_PARTITION.unpack(fixed)
    aborted = []
    for _ in range(_length(data)):
        aborted.append(_ABORTED.unpack(data.read(_ABORTED.size)))
        TaggedFields.decode(data)
    data.read(4)  # the preferred replica: only leaders are read
    size = _length(data)
    end = data.seek(size, SEEK_CUR)
    records = whole[end - size : end]
    tagged = TaggedFields.decode(data).get(_DIVERGING_EPOCH_TAG)
    diverging = EpochOffset(*reversed(_DIVERGING_EPOCH.unpack_from(tagged))) if tagged else None
    return partition, PartitionData(code, high_watermark, stable, aborted, records, diverging)


def _length(data: BytesIO) -> int:
    """Read the length of a compact array; null counts as empty."""
    return max(0, int(UnsignedVarInt32.decode(data)) - 1)
