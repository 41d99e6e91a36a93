"""Requests about partitions, settings and transactions, in versions that aiokafka lacks."""

import struct
from collections.abc import Mapping, Sequence
from typing import Final, TypeVar

from aiokafka.protocol.types import Boolean, Int8, Int16, Int32, Int64, Schema, String

from connectors.kafka.protocol.capabilities import Api
from connectors.kafka.protocol.versioned import Version, VersionedRequest, schema
from connectors.kafka.protocol.wire import Remembered, TopicRows, UsualTail
from connectors.log import TopicPartition

READ_UNCOMMITTED: Final = 0
READ_COMMITTED: Final = 1
CONSUMER: Final = -1  # as a replica id
_ALL_ACKS: Final = -1
_UNCOPIED_BYTES_MIN: Final = 16_384  # under TLS, each part of a request is a record of its own
_TEXT: Final = String("utf-8")
_T = TypeVar("_T")


def by_topic(values: Mapping[TopicPartition, _T]) -> list[tuple[str, list[_T]]]:
    """Group the entries of partitions by topic, as requests list them."""
    grouped: dict[str, list[_T]] = {}
    for (topic, _), value in values.items():
        grouped.setdefault(topic, []).append(value)
    return [*grouped.items()]


class Produce(VersionedRequest):
    """Version 7 allows zstd. Version 8 says which record was refused, and why (KIP-467).

    It is encoded by hand because aiokafka copies each batch once for each level of nesting.

    Args:
        batches: The header and the records of each partition's batch.
        arrival_s: How long it may take to reach the broker; see `Transfer.allow_for`.

    Attributes:
        parts: Its bytes.
    """

    API, VERSIONS = Api.Produce, (7, 8)

    def __init__(
        self,
        transactional_id: str | None,
        timeout_ms: int,
        batches: Mapping[TopicPartition, tuple[bytes, memoryview]],
        arrival_s: float = 0.0,
    ) -> None:
        self.arrival_s = arrival_s
        self.partitions = [*batches]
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

    def encode(self, _version: Version) -> Sequence[bytes | memoryview]:
        """See `VersionedRequest`."""
        return self.parts

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        partition = UsualTail(
            ">ihqqq",  # partition, error code, base offset, append time, start offset
            schema(
                record_errors=v.since(8, v.array(index=Int32, message=v.text), ()),
                message=v.since(8, v.text),
            ),
            ((), None),
        )
        return schema(
            topics=v.array(topic=v.text, partitions=v.array(partition)), throttle_time_ms=Int32
        )


class ListOffsets(VersionedRequest):
    """Version 4 is refused by a former leader, and 5 by a new one that is not up to date yet."""

    API, VERSIONS = Api.ListOffsets, range(2, 6)
    _EPOCH_FROM = 4

    @staticmethod
    def request(v: Version) -> Schema:
        """Rows hold the partition, its current epoch and a time."""
        has_epoch = v.number >= ListOffsets._EPOCH_FROM
        rows = TopicRows(">iiq") if has_epoch else TopicRows(">iq", columns=(0, 2))
        return schema(replica_id=Int32, isolation_level=Int8, topics=rows)

    @staticmethod
    def response(v: Version) -> Schema:
        """Rows hold the partition, an error code, a time and the offset."""
        has_epoch = v.number >= ListOffsets._EPOCH_FROM
        return schema(throttle_time_ms=Int32, topics=TopicRows(">ihqq4x" if has_epoch else ">ihqq"))


class DeleteRecords(VersionedRequest):
    """Moves the start offsets of partitions; a leader answers once its followers have, too."""

    API = Api.DeleteRecords
    VERSIONS = (0, 1)

    @staticmethod
    def request(_v: Version) -> Schema:
        """Rows hold the partition and its new start offset."""
        return schema(topics=TopicRows(">iq"), timeout_ms=Int32)

    @staticmethod
    def response(_v: Version) -> Schema:
        """Rows hold the partition, its low watermark and an error code."""
        return schema(throttle_time_ms=Int32, topics=TopicRows(">iqh"))


class InitProducerId(VersionedRequest):
    """Version 3 gives a producer a new epoch only if it has not been fenced (KIP-360)."""

    API, VERSIONS, FLEXIBLE_FROM = Api.InitProducerId, range(4), 2
    transactional_id: str | None

    def usable_versions(self) -> Sequence[int]:
        """See `VersionedRequest`."""
        return self.VERSIONS if self.transactional_id is None else (3,)

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            transactional_id=v.text,
            timeout_ms=Int32,
            producer_id=v.since(3, Int64),
            producer_epoch=v.since(3, Int16),
            tags=v.tags,
        )

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            throttle_time_ms=Int32,
            error_code=Int16,
            producer_id=Int64,
            producer_epoch=Int16,
            tags=v.tags,
        )


class AddPartitionsToTxn(VersionedRequest):
    """Begins a transaction in partitions."""

    API, VERSIONS = Api.AddPartitionsToTxn, (0,)

    @staticmethod
    def request(v: Version) -> Schema:
        """Rows hold the partition."""
        return schema(
            transactional_id=v.text, producer_id=Int64, producer_epoch=Int16, topics=TopicRows(">i")
        )

    @staticmethod
    def response(_v: Version) -> Schema:
        """Rows hold the partition and an error code."""
        return schema(throttle_time_ms=Int32, errors=TopicRows(">ih"))


class EndTxn(VersionedRequest):
    """Commits or aborts a transaction."""

    API, VERSIONS = Api.EndTxn, (0,)

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            transactional_id=v.text, producer_id=Int64, producer_epoch=Int16, is_commit=Boolean
        )

    @staticmethod
    def response(_v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(throttle_time_ms=Int32, error_code=Int16)


class DescribeConfigs(VersionedRequest):
    """Returns all settings of resources, or the named ones; version 1 says where they were set."""

    API, VERSIONS = Api.DescribeConfigs, (1, 2)

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            resources=v.array(kind=Int8, name=v.text, names=v.array(v.text)), with_synonyms=Boolean
        )

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        resource = schema(error_code=Int16, message=v.text, kind=Int8, name=v.text)
        settings = v.array(
            name=v.text,
            value=v.text,
            is_read_only=Boolean,
            source=Int8,
            is_sensitive=Boolean,
            synonyms=v.array(name=v.text, value=v.text, source=Int8),
        )
        return schema(
            throttle_time_ms=Int32,
            resources=v.array(Remembered(resource, schema(settings=settings))),
        )


class OffsetForLeaderEpoch(VersionedRequest):
    """Asks where a leader epoch ends in the current leader's log (KIP-320)."""

    API, VERSIONS = Api.OffsetForLeaderEpoch, (2, 3)

    @staticmethod
    def request(v: Version) -> Schema:
        """Rows hold the partition, its current epoch and the epoch in question."""
        return schema(replica_id=v.since(3, Int32), topics=TopicRows(">iii"))

    @staticmethod
    def response(_v: Version) -> Schema:
        """Rows hold an error code, the partition, an epoch and its end offset."""
        return schema(throttle_time_ms=Int32, topics=TopicRows(">hiiq"))


class IncrementalAlterConfigs(VersionedRequest):
    """Changes some settings and keeps the others."""

    API, VERSIONS = Api.IncrementalAlterConfigs, (0,)
    SET, DELETE = 0, 1

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        configs = v.array(name=v.text, operation=Int8, value=v.text)
        return schema(
            resources=v.array(kind=Int8, name=v.text, configs=configs), validate_only=Boolean
        )

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            throttle_time_ms=Int32,
            resources=v.array(error_code=Int16, message=v.text, kind=Int8, name=v.text),
        )


class DescribeProducers(VersionedRequest):
    """Asks a leader for the producers of partitions, and where their open transactions start."""

    API, VERSIONS, FLEXIBLE_FROM = Api.DescribeProducers, (0,), 0

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        topics = v.array(topic=v.text, partitions=v.array(Int32), tags=v.tags)
        return schema(topics=topics, tags=v.tags)

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        producers = v.array(
            producer_id=Int64,
            producer_epoch=Int32,
            last_sequence=Int32,
            last_timestamp_ms=Int64,
            coordinator_epoch=Int32,
            transaction_start_offset=Int64,
            tags=v.tags,
        )
        partitions = v.array(
            partition=Int32, error_code=Int16, message=v.text, producers=producers, tags=v.tags
        )
        topics = v.array(topic=v.text, partitions=partitions, tags=v.tags)
        return schema(throttle_time_ms=Int32, topics=topics, tags=v.tags)


class DescribeTransactions(VersionedRequest):
    """Asks a coordinator for the state of transactional ids."""

    API, VERSIONS, FLEXIBLE_FROM = Api.DescribeTransactions, (0,), 0

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(ids=v.array(v.text), tags=v.tags)

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        name = schema(error_code=Int16, transactional_id=v.text)
        transaction = schema(
            state=v.text,
            timeout_ms=Int32,
            start_ms=Int64,
            producer_id=Int64,
            producer_epoch=Int16,
            topics=v.array(topic=v.text, partitions=v.array(Int32), tags=v.tags),
            tags=v.tags,
        )
        transactions = v.array(Remembered(name, transaction))
        return schema(throttle_time_ms=Int32, transactions=transactions, tags=v.tags)


class ListTransactions(VersionedRequest):
    """Finds the transactional ids of producer ids, among those that a broker coordinates."""

    API, VERSIONS, FLEXIBLE_FROM = Api.ListTransactions, (0,), 0

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(states=v.array(v.text), producer_ids=v.array(Int64), tags=v.tags)

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            throttle_time_ms=Int32,
            error_code=Int16,
            unknown_states=v.array(v.text),
            transactions=v.array(
                transactional_id=v.text, producer_id=Int64, state=v.text, tags=v.tags
            ),
            tags=v.tags,
        )
