"""Requests in versions that aiokafka lacks; every Kafka from 3.6 on supports them."""

import struct
from collections.abc import Mapping
from typing import Any, Final, Self, TypeVar

from aiokafka import errors
from aiokafka.protocol.api import RequestStruct, Response
from aiokafka.protocol.types import (
    Array,
    Boolean,
    CompactArray,
    CompactString,
    Int8,
    Int16,
    Int32,
    Int64,
    Schema,
    String,
    TaggedFields,
)

from connectors.kafka.wire import Remembered, TopicRows, UsualTail
from connectors.log import TopicPartition

READ_UNCOMMITTED: Final = 0
READ_COMMITTED: Final = 1
CONSUMER: Final = -1  # as a replica id
_ALL_ACKS: Final = -1
_UNCOPIED_BYTES_MIN: Final = 16_384  # under TLS, each part of a request is a record of its own
_TEXT: Final = String("utf-8")
_COMPACT_TEXT: Final = CompactString("utf-8")
_T = TypeVar("_T")


def by_topic(values: Mapping[TopicPartition, _T]) -> list[tuple[str, list[_T]]]:
    """Group the entries of partitions by topic, as requests list them."""
    grouped: dict[str, list[_T]] = {}
    for (topic, _), value in values.items():
        grouped.setdefault(topic, []).append(value)
    return [*grouped.items()]


def _array(**fields: Any) -> Array:
    return Array(*fields.items())


def _schema(**fields: Any) -> Schema:
    return Schema(*fields.items())


def _response(**fields: Any) -> type:
    return type(
        "Response", (Response,), {"API_KEY": -1, "API_VERSION": -1, "SCHEMA": _schema(**fields)}
    )


class FixedRequest(RequestStruct):  # type: ignore[misc] # aiokafka is untyped
    """A request that is sent in one version only."""

    API_KEY = API_VERSION = -1
    SCHEMA = Schema()
    RESPONSE_TYPE: type = Response

    def prepare(self, versions: Mapping[int, tuple[int, int]]) -> Self:
        """Check that the broker supports this version."""
        oldest, newest = versions.get(self.API_KEY, (0, -1))
        if not oldest <= self.API_VERSION <= newest:
            raise errors.UnsupportedVersionError(
                f"the broker lacks {type(self).__name__} v{self.API_VERSION}; Kafka 3.6 has it"
            )
        return self


class Produce(FixedRequest):
    """Version 8 says which record was refused, and why (KIP-467).

    It is encoded by hand because aiokafka copies each batch once for each level of nesting.

    Args:
        batches: The header and the records of each partition's batch.

    Attributes:
        parts: Its bytes.
    """

    API_KEY, API_VERSION = 0, 8
    _PARTITION = UsualTail(
        ">ihqqq",  # partition, error code, base offset, append time, start offset
        _schema(record_errors=_array(index=Int32, message=_TEXT), message=_TEXT),
        ((), None),
    )
    RESPONSE_TYPE = _response(
        topics=_array(topic=_TEXT, partitions=Array(_PARTITION)), throttle_time_ms=Int32
    )

    def __init__(
        self,
        transactional_id: str,
        timeout_ms: int,
        batches: Mapping[TopicPartition, tuple[bytes, memoryview]],
    ) -> None:
        topics = by_topic({tp: (tp[1], *batch) for tp, batch in batches.items()})
        self.parts: list[bytes | memoryview] = []
        small: list[bytes | memoryview] = [
            _TEXT.encode(transactional_id),
            struct.pack(">hii", _ALL_ACKS, timeout_ms, len(topics)),
        ]
        for topic, partitions in topics:
            small += (_TEXT.encode(topic), len(partitions).to_bytes(4))
            for partition, header, records in partitions:
                small += (struct.pack(">ii", partition, len(header) + len(records)), header)
                if len(records) < _UNCOPIED_BYTES_MIN:
                    small.append(records)
                else:
                    self.parts += (b"".join(small), records)
                    small = []
        if small:
            self.parts.append(b"".join(small))


class ListOffsets(FixedRequest):
    """Version 5 is refused by a former leader, and by a new one that is not up to date yet."""

    API_KEY, API_VERSION = 2, 5
    SCHEMA = _schema(
        replica_id=Int32,
        isolation_level=Int8,
        topics=TopicRows(">iiq"),  # partition, current epoch, time
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        topics=TopicRows(">ihqqi"),  # partition, error code, time, offset, epoch
    )


class InitProducerId(FixedRequest):
    """Version 3 gives a producer a new epoch only if it has not been fenced (KIP-360)."""

    API_KEY, API_VERSION = 22, 3
    FLEXIBLE_VERSION = True
    SCHEMA = _schema(
        transactional_id=CompactString("utf-8"),
        timeout_ms=Int32,
        producer_id=Int64,
        producer_epoch=Int16,
        tags=TaggedFields,
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        error_code=Int16,
        producer_id=Int64,
        producer_epoch=Int16,
        tags=TaggedFields,
    )


class FindCoordinators(FixedRequest):
    """Version 4 takes many keys (KIP-699)."""

    API_KEY, API_VERSION = 10, 4
    FLEXIBLE_VERSION = True
    SCHEMA = _schema(kind=Int8, keys=CompactArray(_COMPACT_TEXT), tags=TaggedFields)
    _COORDINATOR = _schema(
        node_id=Int32,
        host=_COMPACT_TEXT,
        port=Int32,
        error_code=Int16,
        message=_COMPACT_TEXT,
        tags=TaggedFields,
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        coordinators=CompactArray(Remembered(_schema(key=_COMPACT_TEXT), _COORDINATOR)),
        tags=TaggedFields,
    )


class OffsetFetch(FixedRequest):
    """Version 8 takes many groups (KIP-709).

    It can refuse offsets that an open transaction is about to replace (KIP-447).
    """

    API_KEY, API_VERSION = 9, 8
    FLEXIBLE_VERSION = True
    SCHEMA = _schema(
        groups=CompactArray(
            _schema(
                group=_COMPACT_TEXT,
                topics=CompactArray(Schema()),  # null for all topics, or empty
                tags=TaggedFields,
            )
        ),
        require_stable=Boolean,
        tags=TaggedFields,
    )
    _PARTITION = UsualTail(
        ">iqi",  # partition, offset, epoch
        _schema(metadata=_COMPACT_TEXT, error_code=Int16, tags=TaggedFields),
        ("", 0, {}),
    )
    _TOPIC = _schema(topic=_COMPACT_TEXT, partitions=CompactArray(_PARTITION), tags=TaggedFields)
    _GROUP = _schema(topics=CompactArray(_TOPIC), error_code=Int16, tags=TaggedFields)
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        groups=CompactArray(Remembered(_schema(group=_COMPACT_TEXT), _GROUP)),
        tags=TaggedFields,
    )


class DescribeShareGroupOffsets(FixedRequest):
    """Lists the partitions of share groups (KIP-932); only brokers with such groups get it."""

    API_KEY, API_VERSION = 90, 0
    FLEXIBLE_VERSION = True
    SCHEMA = _schema(
        groups=CompactArray(
            _schema(
                group=_COMPACT_TEXT,
                topics=CompactArray(Schema()),  # always null, for all topics
                tags=TaggedFields,
            )
        ),
        tags=TaggedFields,
    )
    _PARTITION = _schema(
        partition=Int32,
        start_offset=Int64,
        leader_epoch=Int32,
        error_code=Int16,
        message=_COMPACT_TEXT,
        tags=TaggedFields,
    )
    _TOPIC = _schema(
        topic=_COMPACT_TEXT,
        id_high=Int64,
        id_low=Int64,
        partitions=CompactArray(_PARTITION),
        tags=TaggedFields,
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        groups=CompactArray(
            _schema(
                group=_COMPACT_TEXT,
                topics=CompactArray(_TOPIC),
                error_code=Int16,
                message=_COMPACT_TEXT,
                tags=TaggedFields,
            )
        ),
        tags=TaggedFields,
    )


class DescribeConfigs(FixedRequest):
    """Returns all settings of resources, or the named ones."""

    API_KEY, API_VERSION = 32, 2
    SCHEMA = _schema(
        resources=_array(kind=Int8, name=_TEXT, names=Array(_TEXT)), with_synonyms=Boolean
    )
    _RESOURCE = _schema(error_code=Int16, message=_TEXT, kind=Int8, name=_TEXT)
    _SETTINGS = _array(
        name=_TEXT,
        value=_TEXT,
        is_read_only=Boolean,
        source=Int8,
        is_sensitive=Boolean,
        synonyms=_array(name=_TEXT, value=_TEXT, source=Int8),
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32, resources=Array(Remembered(_RESOURCE, _schema(settings=_SETTINGS)))
    )


class OffsetForLeaderEpoch(FixedRequest):
    """Asks where a leader epoch ends in the current leader's log (KIP-320)."""

    API_KEY, API_VERSION = 23, 3
    SCHEMA = _schema(
        replica_id=Int32,
        topics=TopicRows(">iii"),  # partition, current epoch, epoch
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        topics=TopicRows(">hiiq"),  # error code, partition, epoch, end offset
    )


class IncrementalAlterConfigs(FixedRequest):
    """Changes some settings and keeps the others."""

    API_KEY, API_VERSION = 44, 0
    SET, DELETE = 0, 1
    SCHEMA = _schema(
        resources=_array(
            kind=Int8, name=_TEXT, configs=_array(name=_TEXT, operation=Int8, value=_TEXT)
        ),
        validate_only=Boolean,
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        resources=_array(error_code=Int16, message=_TEXT, kind=Int8, name=_TEXT),
    )


class ListTransactions(FixedRequest):
    """Finds the transactional ids of producer ids, among those that a broker coordinates."""

    API_KEY, API_VERSION = 66, 0
    FLEXIBLE_VERSION = True
    SCHEMA = _schema(
        states=CompactArray(CompactString("utf-8")),
        producer_ids=CompactArray(Int64),
        tags=TaggedFields,
    )
    RESPONSE_TYPE = _response(
        throttle_time_ms=Int32,
        error_code=Int16,
        unknown_states=CompactArray(CompactString("utf-8")),
        transactions=CompactArray(
            _schema(
                transactional_id=CompactString("utf-8"),
                producer_id=Int64,
                state=CompactString("utf-8"),
                tags=TaggedFields,
            )
        ),
        tags=TaggedFields,
    )
