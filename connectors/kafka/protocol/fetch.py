"""Fetch requests, encoded by hand because they may name thousands of partitions.

Version 13 names topics by id (KIP-516), and the leader checks our last epoch against its log.
Where a broker lacks it, or a topic has no id, a version up to 11 names topics and checks neither.
Version 12 is left out: its check of the epoch fails on a log in an old message format.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from io import SEEK_CUR, BytesIO
from typing import Final, NamedTuple

from aiokafka.protocol.types import Int32, Int64, String

from connectors.kafka.protocol.capabilities import Api
from connectors.kafka.protocol.fields import (
    CompactText,
    TaggedFields,
    compact_length,
    read_compact_length,
)
from connectors.kafka.protocol.requests import CONSUMER, READ_COMMITTED
from connectors.kafka.protocol.versioned import TAGS, Decoder, Version, VersionedRequest, schema
from connectors.log import EpochOffset, TopicPartition
from connectors.topic_ids import NO_TOPIC_ID

NO_SESSION: Final = (0, -1)  # id and epoch
NO_REPLICA: Final = -1
_SESSIONS_FROM: Final = 7
_EPOCHS_FROM: Final = 9
_RACKS_FROM: Final = 11
_BY_NAME: Final = range(5, 12)
_REQUEST: Final = struct.Struct(">iiiib")
_SESSION: Final = struct.Struct(">ii")
_BY_ID_PARTITION: Final = struct.Struct(">iiqiqix")  # `x` is an empty list of tagged fields
_BY_NAME_PARTITION: Final = struct.Struct(">iiqqi")
_RESPONSE: Final = struct.Struct(">ihi")
_RESPONSE_PARTITION: Final = struct.Struct(">ihqqq")
_ABORTED: Final = struct.Struct(">qq")
_PARTITION_TAGS: Final = TaggedFields((0, "diverging_epoch", schema(epoch=Int32, end_offset=Int64)))
_TEXT: Final = String("utf-8")
_COMPACT_TEXT: Final = CompactText()


class PartitionFetch(NamedTuple):
    """What to fetch of one partition; `last_epoch` is that of the entry before `offset`."""

    topic: str
    partition: int
    topic_id: str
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
        preferred_replica: The broker in our rack that the leader sends us to (KIP-392).
        start_offset: Of the log; read only from fetches by id.
    """

    error_code: int
    high_watermark: int
    last_stable_offset: int
    aborted: list[tuple[int, int]]
    records: bytes | memoryview
    diverging: EpochOffset | None
    preferred_replica: int = NO_REPLICA
    start_offset: int = -1


class FetchResponse(NamedTuple):
    """A throttled response has no partitions."""

    throttle_time_ms: int
    error_code: int
    partitions: dict[TopicPartition, PartitionData]
    session_id: int = 0


class Fetch(VersionedRequest):
    """The broker fills its response to a full fetch in the order of `partitions`.

    Args:
        forgotten: What leaves the session.
        names: Of all topics in the session, by id; by default those of `partitions`.
        rack: Lets the leader send us to a replica there.
    """

    API, VERSIONS, FLEXIBLE_FROM = Api.Fetch, (*_BY_NAME, 13), 12

    def __init__(  # noqa: PLR0913 - as the request's fields
        self,
        partitions: Iterable[PartitionFetch],
        wait_ms: int,
        bytes_max: int,
        isolation_level: int = READ_COMMITTED,
        *,
        session: tuple[int, int] = NO_SESSION,
        forgotten: Iterable[PartitionFetch] = (),
        names: Mapping[str, str] | None = None,
        rack: str = "",
    ) -> None:
        self.session, self.forgotten = session, [*forgotten]
        self.partitions = [*partitions]
        self.wait_ms, self.rack = wait_ms, rack
        self._names = names or {fetch.topic_id: fetch.topic for fetch in self.partitions}
        self._head = _REQUEST.pack(CONSUMER, wait_ms, 1, bytes_max, isolation_level)

    def usable_versions(self) -> Sequence[int]:
        """See `VersionedRequest`."""
        return _BY_NAME if NO_TOPIC_ID in self._names else self.VERSIONS

    def encode(self, version: Version) -> list[bytes]:
        """See `VersionedRequest`."""
        entry = _entry_by_id if version.is_flexible else partial(_entry_by_name, version.number)
        parts = [self._head]
        if version.number >= _SESSIONS_FROM:
            parts.append(_SESSION.pack(*self.session))
        parts += _topics(version, ((fetch, entry(fetch)) for fetch in self.partitions))
        if version.number >= _SESSIONS_FROM:
            parts += _topics(version, ((f, f.partition.to_bytes(4)) for f in self.forgotten))
        if version.is_flexible:
            parts += (_COMPACT_TEXT.encode(self.rack), b"\0")
        elif version.number >= _RACKS_FROM:
            parts.append(_TEXT.encode(self.rack))
        return parts

    def decoder(self, version: Version) -> Decoder:
        """See `VersionedRequest`."""
        if version.is_flexible:
            return Decoder(partial(_decode_by_id, self._names))
        return Decoder(partial(_decode_by_name, version.number))


def _entry_by_id(fetch: PartitionFetch) -> bytes:
    _, partition, _, current_epoch, offset, last_epoch, size = fetch
    epoch = -1 if last_epoch is None else last_epoch
    return _BY_ID_PARTITION.pack(partition, current_epoch, offset, epoch, -1, size)


def _entry_by_name(version: int, fetch: PartitionFetch) -> bytes:
    _, partition, _, current_epoch, offset, _, size = fetch
    entry = _BY_NAME_PARTITION.pack(partition, current_epoch, offset, -1, size)
    return entry if version >= _EPOCHS_FROM else entry[:4] + entry[8:]


def _topics(version: Version, entries: Iterable[tuple[PartitionFetch, bytes]]) -> list[bytes]:
    topics: dict[str, list[bytes]] = {}
    for fetch, entry in entries:
        topics.setdefault(fetch.topic_id if version.is_flexible else fetch.topic, []).append(entry)
    if not version.is_flexible:
        parts = [len(topics).to_bytes(4)]
        for topic, encoded in topics.items():
            parts += (_TEXT.encode(topic), len(encoded).to_bytes(4), *encoded)
        return parts
    parts = [compact_length(len(topics))]
    for topic_id, encoded in topics.items():
        parts += (bytes.fromhex(topic_id), compact_length(len(encoded)), *encoded, b"\0")
    return parts


def _decode_by_id(names: Mapping[str, str], data: BytesIO) -> FetchResponse:
    throttle_time_ms, error_code, session_id = _RESPONSE.unpack(data.read(_RESPONSE.size))
    partitions, whole = {}, memoryview(data.getvalue())
    for _ in range(read_compact_length(data)):
        topic = names.get(data.read(16).hex(), "")
        for _ in range(read_compact_length(data)):
            fixed = data.read(_RESPONSE_PARTITION.size)
            partition, code, high_watermark, stable, start = _RESPONSE_PARTITION.unpack(fixed)
            aborted = []
            for _ in range(read_compact_length(data)):
                aborted.append(_ABORTED.unpack(data.read(_ABORTED.size)))
                TAGS.decode(data)
            replica = _int32(data)
            records = _view(data, whole, max(0, read_compact_length(data)))
            (tagged,) = _PARTITION_TAGS.decode(data)
            diverging = None if tagged is None else EpochOffset(*reversed(tagged))
            partitions[topic, partition] = PartitionData(
                code, high_watermark, stable, aborted, records, diverging, replica, start
            )
        TAGS.decode(data)
    return FetchResponse(throttle_time_ms, error_code, partitions, session_id)


def _decode_by_name(version: int, data: BytesIO) -> FetchResponse:
    if version >= _SESSIONS_FROM:
        throttle_time_ms, error_code, session_id = _RESPONSE.unpack(data.read(_RESPONSE.size))
    else:
        throttle_time_ms, error_code, session_id = _int32(data), 0, 0
    partitions, whole = {}, memoryview(data.getvalue())
    for _ in range(_int32(data)):
        topic = _TEXT.decode(data)
        for _ in range(_int32(data)):
            fixed = data.read(_RESPONSE_PARTITION.size)
            partition, code, high_watermark, stable, _ = _RESPONSE_PARTITION.unpack(fixed)
            aborted = [*_ABORTED.iter_unpack(data.read(max(0, _int32(data)) * _ABORTED.size))]
            replica = _int32(data) if version >= _RACKS_FROM else NO_REPLICA
            records = _view(data, whole, max(0, _int32(data)))
            stable = high_watermark if stable < 0 else stable  # a service without transactions
            partitions[topic, partition] = PartitionData(
                code, high_watermark, stable, aborted, records, None, replica
            )
    return FetchResponse(throttle_time_ms, error_code, partitions, session_id)


def _view(data: BytesIO, whole: memoryview, size: int) -> memoryview:
    end = data.seek(size, SEEK_CUR)
    return whole[end - size : end]


def _int32(data: BytesIO) -> int:
    return int.from_bytes(data.read(4), signed=True)
