"""Topic ids: what tells a topic from another one of the same name that was there before.

aiokafka 0.14 speaks Metadata up to version 5; ids come with version 10. So version 12 stands here,
from the protocol guide of Apache Kafka.
"""

import uuid
from collections.abc import Sequence
from io import BytesIO
from typing import Any

from aiokafka.protocol.api import Request, RequestStruct, Response
from aiokafka.protocol.types import (
    Boolean,
    CompactArray,
    CompactString,
    Int16,
    Int32,
    Schema,
    TaggedFields,
)

from connectors.kafka.wire import Remembered


class _Uuid(Int32):  # type: ignore[misc] # aiokafka is untyped; any of its types will do as base
    @classmethod
    def encode(cls, value: uuid.UUID) -> bytes:
        return value.bytes

    @classmethod
    def decode(cls, data: BytesIO) -> uuid.UUID:
        return uuid.UUID(bytes=data.read(16))


_PARTITION = Schema(
    ("error_code", Int16),
    ("partition", Int32),
    ("leader", Int32),
    ("leader_epoch", Int32),
    ("replicas", CompactArray(Int32)),
    ("isr", CompactArray(Int32)),
    ("offline", CompactArray(Int32)),
    ("tags", TaggedFields),
)
_TOPIC = Remembered(
    Schema(("error_code", Int16), ("name", CompactString("utf-8")), ("topic_id", _Uuid)),
    Schema(
        ("is_internal", Boolean),
        ("partitions", CompactArray(_PARTITION)),
        ("authorized_operations", Int32),
        ("tags", TaggedFields),
    ),
)


class _Metadata12Response(Response):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 3
    API_VERSION = 12
    SCHEMA = Schema(
        ("throttle_time_ms", Int32),
        (
            "brokers",
            CompactArray(
                ("node_id", Int32),
                ("host", CompactString("utf-8")),
                ("port", Int32),
                ("rack", CompactString("utf-8")),
                ("tags", TaggedFields),
            ),
        ),
        ("cluster_id", CompactString("utf-8")),
        ("controller_id", Int32),
        ("topics", CompactArray(_TOPIC)),
        ("tags", TaggedFields),
    )


class _Metadata12(RequestStruct):  # type: ignore[misc] # aiokafka is untyped
    FLEXIBLE_VERSION = True
    API_KEY = 3
    API_VERSION = 12
    RESPONSE_TYPE = _Metadata12Response
    SCHEMA = Schema(
        (
            "topics",
            CompactArray(
                ("topic_id", _Uuid), ("name", CompactString("utf-8")), ("tags", TaggedFields)
            ),
        ),
        ("allow_auto_topic_creation", Boolean),
        ("include_topic_authorized_operations", Boolean),
        ("tags", TaggedFields),
    )


class TopicQuestion(Request[_Metadata12]):  # type: ignore[misc] # aiokafka is untyped
    """Asks for ids of topics (None: all), and what may be done with them; it creates nothing."""

    API_KEY = 3

    def __init__(self, topics: Sequence[str] | None, *, with_operations: bool = False) -> None:
        self._with_operations = with_operations
        self._topics = topics

    def build(self, request_struct_class: Any) -> Any:
        """Return the request as it is sent."""
        nobody = uuid.UUID(int=0)
        rows: Any = self._topics and [(nobody, name, {}) for name in self._topics]
        return request_struct_class(rows, False, self._with_operations, {})  # noqa: FBT003 - by position only
