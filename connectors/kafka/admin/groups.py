"""Consumer groups of a Kafka cluster: their states, and their committed offsets."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Final, TypeVar

from aiokafka import errors
from aiokafka.client import CoordinationType
from aiokafka.protocol.commit import OffsetCommitRequest

from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import FAILURES, Address, Lane, gather_or_cancel
from connectors.kafka.errors import log_error, mapped
from connectors.kafka.protocol.error_codes import broker_error
from connectors.kafka.protocol.group_requests import (
    DescribeGroups,
    DescribeShareGroupOffsets,
    FindCoordinators,
    ListGroups,
    OffsetFetch,
)
from connectors.log import GroupCommit, GroupCommits, GroupOffsets, ListedGroup, TopicPartition
from schemas.errors import LogError

GROUPS_PER_REQUEST: Final = 100  # decoding a larger response would stall the event loop
_WITHOUT_MEMBERS: Final = frozenset({"Empty", "Dead"})
# Illegal generation, unknown member, rebalance in progress, stale member epoch: somebody reads.
_HAS_MEMBERS: Final = frozenset({22, 25, 27, 113})
_GROUP_AUTHORIZATION_FAILED: Final = 30
_UNSTABLE_OFFSET_COMMIT: Final = 88
_T = TypeVar("_T")


class KafkaGroups:
    """See `ConsumerGroups`; raises aiokafka's errors.

    Args:
        cluster: Its connections.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._coordinators: dict[str, Address] = {}  # as of the last read; used for one commit

    async def active(self) -> dict[str, bool]:
        """See `ConsumerGroups`."""
        return {name: group.has_members for name, group in (await self.listed()).items()}

    async def listed(self) -> dict[str, ListedGroup]:
        """See `ConsumerGroups`."""
        await self._cluster.refresh([])
        brokers = self._cluster.brokers.values()
        answers = await gather_or_cancel(map(self._listed_by, brokers))
        return {name: group for groups in answers for name, group in groups.items()}

    async def denied(self, groups: Collection[str]) -> set[str]:
        """See `ConsumerGroups`.

        Any broker checks the right. Asking for coordinators could create `__consumer_offsets`.
        """

        async def ask(names: list[str]) -> list[str]:
            request = OffsetFetch([(group, [], {}) for group in names], False, {})  # noqa: FBT003
            rows = (await self._cluster.ask_any(request)).groups
            return [group for group, _, code, _ in rows if code == _GROUP_AUTHORIZATION_FAILED]

        return {group for names in await self._in_batches(groups, ask) for group in names}

    async def offsets(self, group: str) -> GroupOffsets:
        """See `ConsumerGroups`."""
        return {tp: commit.offset for tp, commit in (await self.commits(group)).items()}

    async def has_pending_commit(self, group: str) -> bool:
        """See `ConsumerGroups`."""
        return (await self._read_one(group)).is_pending

    async def commits(self, group: str) -> dict[TopicPartition, GroupCommit]:
        """See `ConsumerGroups`."""
        return (await self._read_one(group)).commits

    async def commits_of(self, groups: Collection[str]) -> dict[str, GroupCommits | LogError]:
        """See `ConsumerGroups`."""
        return await self._ask_coordinators(groups, self._read)

    async def share_topics_of(
        self, groups: Collection[str]
    ) -> dict[str, tuple[str, ...] | LogError]:
        """See `ConsumerGroups`."""
        return await self._ask_coordinators(groups, self._read_share_topics)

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
            coordinator = self._coordinators.pop(group, None)
            if coordinator is None:
                coordinator = await self._cluster.coordinator(CoordinationType.GROUP, group)
            answer = await self._cluster.connections.send(coordinator, request, Lane.ADMIN)
            codes = {code for _, partitions in answer.topics for _, code in partitions}
            if codes & _HAS_MEMBERS:
                return False
            _check(codes, doing)
        return True

    async def _listed_by(self, address: Address) -> dict[str, ListedGroup]:
        answer = await self._cluster.ask(address, ListGroups([], {}))
        _check([answer.error_code], "list consumer groups")
        states = {group: state for group, _, state, _ in answer.groups}
        for names in _chunks([group for group, state in states.items() if state is None]):
            request = DescribeGroups(groups=names, with_operations=False)
            described = (await self._cluster.ask(address, request)).groups
            states |= {group: state for code, group, state, *_ in described if not code}
        return {  # a group in an unknown state may have members
            group: ListedGroup(states[group] not in _WITHOUT_MEMBERS, protocol)
            for group, protocol, _, _ in answer.groups
        }

    async def _in_batches(
        self, groups: Collection[str], ask: Callable[[list[str]], Awaitable[_T]]
    ) -> list[_T]:
        """Ask about many groups in a request or, before Kafka 3.0, with many requests in flight."""
        has_batches = (await self._cluster.capabilities()).has_group_batches
        answers = []
        for names in _chunks([*groups]):
            batches = [names] if has_batches else [[name] for name in names]
            answers += await gather_or_cancel(map(ask, batches))
        return answers

    async def _find_coordinators(self, groups: list[str]) -> dict[str, Address | LogError]:
        kind = CoordinationType.GROUP
        if len(groups) == 1:
            try:
                return {groups[0]: await self._cluster.coordinator(kind, groups[0])}
            except errors.BrokerResponseError as error:
                return {groups[0]: _read_error(groups[0], error)}
        response = await self._cluster.ask_any(FindCoordinators(kind, groups, {}))
        return {
            group: _read_error(group, broker_error(code)) if code else (host, port)
            for group, _, host, port, code, *_ in response.coordinators
        }

    async def _ask_coordinators(
        self,
        groups: Collection[str],
        ask: Callable[[Address, list[str]], Awaitable[dict[str, _T | LogError]]],
    ) -> dict[str, _T | LogError]:
        results: dict[str, _T | LogError] = {}
        if not groups:
            return results
        with mapped("find group coordinators"):
            answers = await self._in_batches(groups, self._find_coordinators)
        by_broker: dict[Address, list[str]] = {}
        for group, address in (item for answer in answers for item in answer.items()):
            if isinstance(address, LogError):
                results[group] = address
            else:
                self._coordinators[group] = address
                by_broker.setdefault(address, []).append(group)

        async def read(address: Address, names: list[str]) -> None:
            async def read_batch(batch: list[str]) -> None:
                results.update(await ask(address, batch))

            try:
                await self._in_batches(names, read_batch)
            except FAILURES as error:
                results.update(
                    {name: _read_error(name, error) for name in names if name not in results}
                )

        await gather_or_cancel(read(*item) for item in by_broker.items())
        return results

    async def _read_share_topics(
        self, address: Address, groups: list[str]
    ) -> dict[str, tuple[str, ...] | LogError]:
        request = DescribeShareGroupOffsets([(group, None, {}) for group in groups], {})
        return {
            group: _read_error(group, broker_error(code))
            if code
            else (*sorted(topic for topic, *_ in topics),)
            for group, topics, code, _, _ in (await self._cluster.ask(address, request)).groups
        }

    async def _read_one(self, group: str) -> GroupCommits:
        result = (await self.commits_of([group]))[group]
        if isinstance(result, LogError):
            raise result
        return result

    async def _read(
        self, address: Address, groups: list[str], *, is_pending: bool = False
    ) -> dict[str, GroupCommits | LogError]:
        """Ask for stable offsets, and again without that demand where a commit is pending."""
        request = OffsetFetch([(group, None, {}) for group in groups], not is_pending, {})
        results: dict[str, GroupCommits | LogError] = {}
        unstable = []
        for group, topics, group_code, _ in (await self._cluster.ask(address, request)).groups:
            commits, codes = {}, {group_code}
            for topic, partitions, _ in topics:
                for partition, offset, text, code, _ in partitions:
                    codes.add(code)
                    if offset >= 0:
                        commits[topic, partition] = GroupCommit(offset, text or "")
            codes.discard(0)
            if not codes:
                results[group] = GroupCommits(commits, is_pending)
            elif codes == {_UNSTABLE_OFFSET_COMMIT} and not is_pending:
                unstable.append(group)
            else:
                results[group] = _read_error(group, broker_error(min(codes)))
        return results | (await self._read(address, unstable, is_pending=True) if unstable else {})


def _chunks(groups: list[str]) -> list[list[str]]:
    return [groups[n : n + GROUPS_PER_REQUEST] for n in range(0, len(groups), GROUPS_PER_REQUEST)]


def _read_error(group: str, error: Exception) -> LogError:
    return log_error(f"read offsets of {group}", error)


def _check(codes: Iterable[int], doing: str) -> None:
    for code in codes:
        if code:
            raise broker_error(code, doing)
