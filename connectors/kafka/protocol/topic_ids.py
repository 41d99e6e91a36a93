"""Metadata with topic ids, which tell a topic from an earlier one of the same name.

aiokafka 0.15 has Metadata up to version 5. Leader epochs come with 7, and ids with 10.
"""

import uuid
from collections.abc import Sequence
from io import BytesIO
from typing import Any, Final

from aiokafka.protocol.types import Boolean, Int16, Int32, Schema

from connectors.kafka.protocol.capabilities import Api
from connectors.kafka.protocol.versioned import Version, VersionedRequest, schema
from connectors.kafka.protocol.wire import Remembered

NOT_REPORTED: Final = -(1 << 31)  # as authorized operations
_NO_ID: Final = uuid.UUID(int=0)


class _Uuid(Int32):  # type: ignore[misc] # aiokafka is untyped; any of its types will do as base
    @classmethod
    def encode(cls, value: uuid.UUID) -> bytes:
        return value.bytes

    @classmethod
    def decode(cls, data: BytesIO) -> uuid.UUID:
        return uuid.UUID(bytes=data.read(16))


class TopicQuestion(VersionedRequest):
    """Asks for topics (None: all), and what may be done with them.

    It creates none, which an older version than 4 could not prevent.
    """

    API, VERSIONS, FLEXIBLE_FROM = Api.Metadata, range(4, 13), 9

    def __init__(self, topics: Sequence[str] | None, *, with_operations: bool = False) -> None:
        self._topics = topics
        rows: Any = topics and [(_NO_ID, name, {}) for name in topics]
        super().__init__(
            topics=rows,
            may_create=False,
            with_cluster_operations=False,
            with_operations=with_operations,
            tags={},
        )

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            topics=v.array(topic_id=v.since(10, _Uuid), name=v.text, tags=v.tags),
            may_create=Boolean,
            with_cluster_operations=v.since(8, Boolean, last=10),
            with_operations=v.since(8, Boolean),
            tags=v.tags,
        )

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        partitions = v.array(
            error_code=Int16,
            partition=Int32,
            leader=Int32,
            leader_epoch=v.since(7, Int32, -1),
            replicas=v.array(Int32),
            isr=v.array(Int32),
            offline=v.since(5, v.array(Int32), ()),
            tags=v.tags,
        )
        topic = Remembered(
            schema(error_code=Int16, name=v.text, topic_id=v.since(10, _Uuid, _NO_ID)),
            schema(
                is_internal=Boolean,
                partitions=partitions,
                authorized_operations=v.since(8, Int32, NOT_REPORTED),
                tags=v.tags,
            ),
        )
        return schema(
            throttle_time_ms=Int32,
            brokers=v.array(node_id=Int32, host=v.text, port=Int32, rack=v.text, tags=v.tags),
            cluster_id=v.text,
            controller_id=Int32,
            topics=v.array(topic),
            cluster_operations=v.since(8, Int32, NOT_REPORTED, last=10),
            tags=v.tags,
        )
