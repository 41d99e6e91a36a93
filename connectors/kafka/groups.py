"""Consumer groups of a Kafka cluster: their states, and their committed offsets.

aiokafka 0.14 asks for groups without their states; those come with version 4, which stands here
from the protocol guide of Apache Kafka.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Final

from aiokafka import errors
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.protocol.api import Request, RequestStruct, Response
from aiokafka.protocol.commit import OffsetCommitRequest, OffsetFetchRequest
from aiokafka.protocol.types import CompactArray, CompactString, Int16, Int32, Schema, TaggedFields

from connectors.kafka.errors import mapped
from connectors.log import GroupCommit, GroupOffsets, TopicPartition

_WITHOUT_MEMBERS: Final = frozenset({"Empty", "Dead"})
# Illegal generation, unknown member, rebalance in progress, stale member epoch: somebody reads.
_HAS_MEMBERS: Final = frozenset({22, 25, 27, 113})


class _Groups4Response(Response):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 16
    API_VERSION = 4
    SCHEMA = Schema(
        ("throttle_time_ms", Int32),
        ("error_code", Int16),
        (
            "groups",
            CompactArray(
                ("group", CompactString("utf-8")),
                ("protocol_type", CompactString("utf-8")),
                ("state", CompactString("utf-8")),
                ("tags", TaggedFields),
            ),
        ),
        ("tags", TaggedFields),
    )


class _Groups4(RequestStruct):  # type: ignore[misc] # aiokafka is untyped
    FLEXIBLE_VERSION = True
    API_KEY = 16
    API_VERSION = 4
    RESPONSE_TYPE = _Groups4Response
    SCHEMA = Schema(("states", CompactArray(CompactString("utf-8"))), ("tags", TaggedFields))


class _ListGroups(Request[_Groups4]):  # type: ignore[misc] # aiokafka is untyped
    API_KEY = 16

    def build(self, request_struct_class: Any) -> Any:
        return request_struct_class([], {})


class KafkaGroups:
    """See `ConsumerGroups`; raises aiokafka's errors.

    Args:
        admin: Started.
    """

    def __init__(self, admin: AIOKafkaAdminClient) -> None:
        self._admin = admin

    async def active(self) -> dict[str, bool]:
        """See `ConsumerGroups`."""
        client = self._admin._client  # noqa: SLF001 - its own question has no states
        nodes = [broker.nodeId for broker in client.cluster.brokers()]
        answers = await asyncio.gather(*(client.send(node, _ListGroups()) for node in nodes))
        for answer in answers:
            _check([answer.error_code], "list consumer groups")
        return {
            group: state not in _WITHOUT_MEMBERS
            for answer in answers
            for group, _, state, _ in answer.groups
        }

    async def offsets(self, group: str) -> GroupOffsets:
        """See `ConsumerGroups`."""
        return {tp: commit.offset for tp, commit in (await self.commits(group)).items()}

    async def commits(self, group: str) -> dict[TopicPartition, GroupCommit]:
        """See `ConsumerGroups`."""
        doing = f"read offsets of {group}"
        with mapped(doing):
            node = await self._admin.find_coordinator(group)
            request = OffsetFetchRequest(group, None)
            answer = await self._admin._client.send(node, request)  # noqa: SLF001 - its own hides errors
            rows = [(topic, *one) for topic, partitions in answer.topics for one in partitions]
            _check([answer.error_code, *(code for *_, code in rows)], doing)
        return {
            (topic, partition): GroupCommit(offset, text or "")
            for topic, partition, offset, text, _ in rows
            if offset >= 0
        }

    async def commit(
        self,
        group: str,
        offsets: GroupOffsets,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> bool:
        """See `ConsumerGroups`."""
        topics: dict[str, list[tuple[int, int, str]]] = {}
        for (topic, partition), offset in offsets.items():
            text = (metadata or {}).get((topic, partition), "")
            topics.setdefault(topic, []).append((partition, offset, text))
        request = OffsetCommitRequest(group, -1, "", -1, [*topics.items()])
        doing = f"commit offsets of {group}"
        with mapped(doing):
            node = await self._admin.find_coordinator(group)
            answer = await self._admin._client.send(node, request)  # noqa: SLF001 - it has no such request
            codes = {code for _, partitions in answer.topics for _, code in partitions}
            if codes & _HAS_MEMBERS:
                return False
            _check(codes, doing)
        return True


def _check(codes: Iterable[int], doing: str) -> None:
    for code in codes:
        if code:
            raise errors.for_code(code)(doing)
