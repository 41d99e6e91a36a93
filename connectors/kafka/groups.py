"""Consumer groups of a Kafka cluster: their states, and their committed offsets.

aiokafka 0.14 asks for groups without their states; those come with version 4, which stands here
from the protocol guide of Apache Kafka.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from aiokafka.client import CoordinationType
from aiokafka.protocol.api import Request, RequestStruct, Response
from aiokafka.protocol.commit import OffsetCommitRequest, OffsetFetchRequest
from aiokafka.protocol.types import CompactArray, CompactString, Int16, Int32, Schema, TaggedFields

from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import Lane, gather_or_cancel
from connectors.kafka.error_codes import broker_error
from connectors.kafka.errors import mapped
from connectors.kafka.protocol import OffsetFetch
from connectors.log import GroupCommit, GroupOffsets, TopicPartition

_WITHOUT_MEMBERS: Final = frozenset({"Empty", "Dead"})
# Illegal generation, unknown member, rebalance in progress, stale member epoch: somebody reads.
_HAS_MEMBERS: Final = frozenset({22, 25, 27, 113})
_UNSTABLE_OFFSET_COMMIT: Final = 88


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
        cluster: Its connections.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def active(self) -> dict[str, bool]:
        """See `ConsumerGroups`."""
        await self._cluster.refresh([])
        brokers = self._cluster.brokers.values()
        answers = await gather_or_cancel(self._cluster.ask(at, _ListGroups()) for at in brokers)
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

    async def has_pending_commit(self, group: str) -> bool:
        """See `ConsumerGroups`."""
        doing = f"read offsets of {group}"
        with mapped(doing):
            coordinator = await self._cluster.coordinator(CoordinationType.GROUP, group)
            request = OffsetFetch(group=group, topics=None, require_stable=True, tags={})
            answer = await self._cluster.ask(coordinator, request)
            codes = {code for _, partitions, _ in answer.topics for *_, code, _ in partitions}
            _check([answer.error_code, *(codes - {_UNSTABLE_OFFSET_COMMIT})], doing)
        return _UNSTABLE_OFFSET_COMMIT in codes

    async def commits(self, group: str) -> dict[TopicPartition, GroupCommit]:
        """See `ConsumerGroups`."""
        doing = f"read offsets of {group}"
        with mapped(doing):
            coordinator = await self._cluster.coordinator(CoordinationType.GROUP, group)
            request = OffsetFetchRequest(group, None)
            answer = await self._cluster.ask(coordinator, request)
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
            coordinator = await self._cluster.coordinator(CoordinationType.GROUP, group)
            answer = await self._cluster.connections.send(coordinator, request, Lane.ADMIN)
            codes = {code for _, partitions in answer.topics for _, code in partitions}
            if codes & _HAS_MEMBERS:
                return False
            _check(codes, doing)
        return True


def _check(codes: Iterable[int], doing: str) -> None:
    for code in codes:
        if code:
            raise broker_error(code, doing)
