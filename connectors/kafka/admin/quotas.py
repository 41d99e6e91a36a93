"""Kafka's own quotas: how much a client may write and read each second, at each broker.

aiokafka 0.15 can ask for quotas and not set them: AlterClientQuotas 0 is from the protocol guide of
Apache Kafka.
"""

from collections.abc import Mapping
from typing import Any, Final

from aiokafka.protocol.admin import DescribeClientQuotasRequest
from aiokafka.protocol.api import Request, RequestStruct, Response
from aiokafka.protocol.types import Array, Boolean, Float64, Int16, Int32, Schema, String

from connectors.kafka.cluster import Cluster
from connectors.kafka.protocol.error_codes import broker_error

PRODUCE: Final = "producer_byte_rate"
CONSUME: Final = "consumer_byte_rate"
_CLIENT: Final = "client-id"
_USER: Final = "user"
_ANY: Final = 2  # match type: every named one, and the default
_ENTITY: Final = (
    "entity",
    Array(("entity_type", String("utf-8")), ("entity_name", String("utf-8"))),
)


class _Answer(Response):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 49
    API_VERSION = 0
    SCHEMA = Schema(
        ("throttle_time_ms", Int32),
        (
            "entries",
            Array(("error_code", Int16), ("error_message", String("utf-8")), _ENTITY),
        ),
    )


class _AlterStruct(RequestStruct):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 49
    API_VERSION = 0
    RESPONSE_TYPE = _Answer
    SCHEMA = Schema(
        (
            "entries",
            Array(
                _ENTITY,
                ("ops", Array(("key", String("utf-8")), ("value", Float64), ("remove", Boolean))),
            ),
        ),
        ("validate_only", Boolean),
    )


class _Alter(Request[_AlterStruct]):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 49

    def __init__(self, entries: list[Any]) -> None:
        self._entries = entries

    def build(self, request_struct_class: type[_AlterStruct]) -> _AlterStruct:
        return request_struct_class(self._entries, False)  # noqa: FBT003 - aiokafka's signature


async def set_quota(
    cluster: Cluster, kind: str, name: str | None, rates: Mapping[str, float | None]
) -> None:
    """Set what a client may do.

    Args:
        cluster: Its connections.
        kind: `user` or `client-id`.
        name: Its name; None: all that have no quota of their own.
        rates: Bytes a second by quota; None: no limit.
    """
    ops = [(rate, value or 0.0, value is None) for rate, value in rates.items()]
    answer = await cluster.administer(_Alter([([(kind, name)], ops)]))
    for code, message, _ in answer.entries:
        if code:
            raise broker_error(code, message)


async def quotas(cluster: Cluster) -> list[dict[str, Any]]:
    """Return all quotas of users and of client ids."""
    found = []
    for kind in (_USER, _CLIENT):
        request = DescribeClientQuotasRequest([(kind, _ANY, None)], True)  # noqa: FBT003 - strict
        answer = await cluster.ask_any(request)
        if answer.error_code:
            raise broker_error(answer.error_code, answer.error_message)
        for entity, values in answer.entries:
            rates = {name: value for name, value in values if name in (PRODUCE, CONSUME)}
            found.append({"kind": kind, "name": entity[0][1], **rates})
    return found
