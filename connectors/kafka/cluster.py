"""A Kafka cluster as one client sees it: brokers, topic ids, leaders and their epochs."""

import asyncio
import contextlib
import random
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from aiokafka import errors
from aiokafka.conn import collect_hosts

from connectors.errors import for_partition
from connectors.kafka.coalescer import Coalescer
from connectors.kafka.connections import FAILURES, Address, Connections, Lane, shared_task
from connectors.kafka.errors import is_transient, log_error
from connectors.kafka.identification import ForeignClusterError
from connectors.kafka.protocol.capabilities import Capabilities, Versions
from connectors.kafka.protocol.error_codes import broker_error, raise_for
from connectors.kafka.protocol.group_requests import FindCoordinator
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.kafka.replacements import Replacements
from connectors.kafka.request_size import request_limit
from connectors.log import TopicPartition
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import LogError, NoLeaderError, UnknownPartitionError

NEXT_BROKER_S: Final = 0.5  # without an answer, before another broker is asked as well
SAME_BROKER_S: Final = 10.0  # one that is cut off from the controller must not be believed for ever
RETRY_S: Final = 0.1
POOLED_MAX: Final = 16


class PartitionMetadata(NamedTuple):
    """Who leads a partition, if anybody, and its replicas; the epoch is -1 if it is not told."""

    leader: Address | None
    leader_epoch: int
    replica_count: int
    in_sync: Sequence[int]
    replicas: Sequence[int] = ()

    @property
    def in_sync_count(self) -> int:
        """The number of its in-sync replicas."""
        return len(self.in_sync)


class TopicMetadata(NamedTuple):
    """A topic, or the error code that Kafka gave in its place."""

    error_code: int
    topic_id: str
    partitions: Mapping[int, PartitionMetadata]

    @property
    def is_missing(self) -> bool:
        """Whether there is no such topic."""
        return self.error_code in (
            errors.UnknownTopicOrPartitionError.errno,
            errors.InvalidTopicError.errno,
        )

    @property
    def replication_factor(self) -> int:
        """The fewest replicas that one of its partitions has."""
        return min(partition.replica_count for partition in self.partitions.values())


class Leader(NamedTuple):
    """Where requests for a partition go, and the epoch and topic id that they name."""

    address: Address
    epoch: int
    topic_id: str


class Cluster:
    """Routes requests; raises aiokafka's errors.

    Args:
        settings: aiokafka's connection settings, with `request_timeout_ms`.

    Attributes:
        request_bytes_max: See `request_size`.
        topics: The last metadata of the topics that were asked for.
        old_format_topics: Those that stored message format v0 or v1 when they were last inspected.
        preferred: The broker that has last answered a question to any.
        refresh: Asks for the brokers and some topics, and returns the topics' metadata.
    """

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self.timeout_s: float = settings["request_timeout_ms"] / 1_000
        self.request_bytes_max = request_limit(settings)
        self.brokers: dict[int, Address] = {}
        self.racks: dict[int, str | None] = {}  # of the brokers that the last refresh listed
        self.topics: dict[str, TopicMetadata] = {}
        self.old_format_topics: set[str] = set()
        self.refresh = Coalescer(self._load_metadata)
        self._fresh: set[str] = set()  # topics refreshed since a connection last failed
        self._without_ids: set[str] = set()
        self._leaders: dict[TopicPartition, Leader] = {}  # looked up since the last refresh
        self._replacements = Replacements(self._ask_others, self.note_brokers)
        self.connections = Connections(settings, self._fresh.clear, self._replacements.report)
        self._identity = self.connections.identity
        self._bootstrap_servers = settings.get("bootstrap_servers", "localhost")
        self.preferred: Address | None = None
        self._preferred_until_s = 0.0

    async def capabilities(self) -> Capabilities:
        """Return what the brokers can do; each says so when it is connected to."""
        if not self.brokers:
            await self.refresh([])
        return self.connections.capabilities

    async def versions(self) -> Versions:
        """Return what a broker announces that answers."""
        await self.refresh([])
        assert self.preferred is not None, "a broker has answered"
        return (await self.connections.connect(self.preferred, Lane.QUICK)).versions

    def limits(self, *, is_target: bool) -> list[str]:
        """See `Capabilities.limits`; by what is known so far."""
        capabilities = self.connections.capabilities
        if self._without_ids:
            capabilities = capabilities._replace(has_topic_ids=False)
        return [*capabilities.limits(sorted(self.old_format_topics), is_target=is_target)]

    async def ensure(self, topics: Iterable[str]) -> None:
        """Refresh the topics whose metadata is missing or in doubt."""
        if stale := {*topics} - self._fresh:
            await self.refresh(stale)

    def is_fresh(self, topic: str) -> bool:
        """Tell whether `ensure` would not ask about a topic."""
        return topic in self._fresh

    def doubt(self, topics: Iterable[str]) -> None:
        """Let the next `ensure` refresh these topics."""
        self._fresh.difference_update(topics)

    async def back_off(self, partitions: Iterable[TopicPartition]) -> None:
        """Wait before another try, and look for new leaders; a refused login is raised."""
        await asyncio.sleep(RETRY_S)
        try:
            await self.refresh(topic for topic, _ in partitions)
        except FAILURES as error:
            if not is_transient(error):
                raise

    def leader(self, tp: TopicPartition) -> Leader | LogError:
        """Return a partition's leader, or why it has none, as of the last refresh."""
        if leader := self._leaders.get(tp):
            return leader
        topic = self.topics.get(tp[0])
        partition = topic.partitions.get(tp[1]) if topic else None
        if topic and partition and partition.leader:
            self._leaders[tp] = Leader(partition.leader, partition.leader_epoch, topic.topic_id)
            return self._leaders[tp]
        error: LogError = UnknownPartitionError(f"there is no {tp[0]}/{tp[1]}")
        if partition:
            error = NoLeaderError(f"no broker leads {tp[0]}/{tp[1]}")
        elif topic and topic.error_code:
            error = log_error(f"describe {tp[0]}", broker_error(topic.error_code))
        return for_partition(error, tp)

    def by_leader(
        self, partitions: Iterable[TopicPartition]
    ) -> tuple[dict[Address, dict[TopicPartition, Leader]], dict[TopicPartition, LogError]]:
        """Return partitions by the broker that leads them, and those without a leader."""
        by_broker: dict[Address, dict[TopicPartition, Leader]] = {}
        leaderless = {}
        for tp in partitions:
            if isinstance(leader := self.leader(tp), LogError):
                leaderless[tp] = leader
            else:
                by_broker.setdefault(leader.address, {})[tp] = leader
        return by_broker, leaderless

    async def ask(self, address: Address, request: Any, lane: Lane = Lane.QUICK) -> Any:
        """Send a request that changes nothing; twice if the broker had closed the connection."""
        await self.connections.connect(address, lane)
        try:
            return await self.connections.send(address, request, lane)
        except errors.KafkaConnectionError:
            if self._replacements.is_dropped(address):
                raise
        return await self.connections.send(address, request, lane)

    async def ask_any(self, request: Any) -> Any:
        """Return the first answer of a known broker or, if all have moved, a bootstrap server."""
        return await self._ask_first(self._candidates(), request, Lane.QUICK)

    def note_brokers(self, metadata: Any) -> None:
        """Take the brokers of a metadata response; one that is still starting lists none."""
        if not metadata.brokers:
            self._preferred_until_s = 0.0
            return
        before = self.brokers
        self.brokers = {node_id: (host, port) for node_id, host, port, *_ in metadata.brokers}
        if before.items() - self.brokers.items():
            self._fresh.clear()
        self._replacements.note_listed(self.brokers.values())
        self.connections.forget_all_but(self.brokers.values())

    async def administer(self, request: Any) -> Any:
        """Send a change once, to a broker that answers; KRaft brokers pass it to the controller."""
        controller_id = (await self._ask_metadata([])).controller_id
        with contextlib.suppress(KeyError, *FAILURES):  # with ZooKeeper, only this one accepts it
            async with asyncio.timeout(self.timeout_s / 4):
                await self.ask(self.brokers[controller_id], TopicQuestion([]))
            self.preferred = self.brokers[controller_id]
        assert self.preferred is not None, "a broker has answered"
        return await self.connections.send(self.preferred, request, Lane.ADMIN)

    async def coordinator(self, kind: int, key: str) -> Address:
        """Find the coordinator of a group or a transactional id."""
        response = await self.ask_any(FindCoordinator(key, kind))
        raise_for(response.error_code, key)
        return response.host, response.port

    async def close(self) -> None:
        """Release all connections."""
        self.refresh.cancel()
        self._replacements.cancel()
        await self.connections.close()

    async def _ask_others(self, silent: Collection[Address], request: Any) -> Any:
        """Several silent brokers are asked last: all but one may be waiting for a dead follower."""
        listed = [address for address in self._candidates() if address in self.brokers.values()]
        candidates = [address for address in listed if address not in silent]
        if len(silent) > 1 or not candidates:
            candidates += (address for address in listed if address in silent)
        return await self._ask_first(candidates, request, Lane.REPLACEMENTS)

    async def _ask_first(self, candidates: Sequence[Address], request: Any, lane: Lane) -> Any:
        """Ask more and more brokers, until one has answered or each has failed."""
        unasked = [*candidates]
        asking: dict[asyncio.Future[Any], Address] = {}
        failures: dict[Address, BaseException] = {}
        try:
            while len(failures) < len(candidates):
                if unasked:
                    address = unasked.pop(0)
                    asking[shared_task(self.ask(address, request, lane))] = address
                done, _ = await asyncio.wait(
                    asking, timeout=NEXT_BROKER_S, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    address = asking.pop(task)
                    if (failure := task.exception()) is None:
                        self.preferred = address
                        return task.result()
                    failures[address] = failure
                if not done and not unasked:  # one may come back while another stays silent
                    idle = (address for address in failures if address not in asking.values())
                    unasked = [address for address in idle if is_transient(failures[address])]
        finally:
            for task in asking:
                task.cancel()
        raise max(failures.values(), key=_informativeness)

    def _candidates(self) -> list[Address]:
        addresses = random.sample([*self.brokers.values()], len(self.brokers))
        now_s = asyncio.get_running_loop().time()
        if self.preferred and now_s < self._preferred_until_s:
            addresses.insert(0, self.preferred)  # so that answers do not go back in time
        else:
            self._preferred_until_s = now_s + SAME_BROKER_S
        addresses += ((host, port) for host, port, _ in collect_hosts(self._bootstrap_servers))
        own = self._identity.own
        if own and (not self.brokers or self._identity.refusals()):  # the name may have moved
            addresses += own.brokers
        return [*dict.fromkeys(addresses)]

    async def _ask_metadata(self, topics: Collection[str]) -> Any:
        response = await self.ask_any(TopicQuestion([*topics]))
        self.note_brokers(response)
        if not response.brokers:
            raise errors.KafkaConnectionError("the broker is still starting")
        return response

    async def _load_metadata(self, topics: Collection[str]) -> dict[str, TopicMetadata]:
        loaded = {}
        response = await self._ask_metadata(topics)
        self._leaders.clear()
        self.racks = {node_id: next(iter(rack), None) for node_id, _, _, *rack in response.brokers}
        for code, name, topic_id, _, rows, *_ in response.topics:
            partitions = {
                partition: PartitionMetadata(
                    self.brokers.get(leader), epoch, len(replicas), isr, replicas
                )
                for _, partition, leader, epoch, replicas, isr, *_ in rows
            }
            loaded[name] = self.topics[name] = TopicMetadata(code, topic_id.hex, partitions)
            self._fresh.add(name)
            if not code and topic_id.hex == NO_TOPIC_ID:
                self._without_ids.add(name)
            elif not code and name in self._without_ids:  # an upgrade gives ids to all topics
                self._without_ids.clear()
            if loaded[name].is_missing:
                del self.topics[name]
                self._fresh.remove(name)
        return loaded


def _informativeness(failure: BaseException) -> tuple[bool, bool]:
    """A refused login says more than another cluster's answer, and that more than a closed port."""
    return not is_transient(failure), isinstance(failure, ForeignClusterError)


class ClusterPool:
    """Keeps the connections of closed readers, because checks read many partitions briefly."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self._settings = settings
        self._idle: list[Cluster] = []
        self._is_open = False

    def take(self) -> Cluster:
        """Return a client that nobody else uses."""
        self._is_open = True
        return self._idle.pop() if self._idle else Cluster(self._settings)

    async def give_back(self, cluster: Cluster) -> None:
        """Keep a client, or close it."""
        if self._is_open and len(self._idle) < POOLED_MAX:
            self._idle.append(cluster)
        else:
            await cluster.close()

    async def close(self) -> None:
        """Close the idle clients, and the others when they come back."""
        idle, self._idle, self._is_open = self._idle, [], False
        await asyncio.gather(*(cluster.close() for cluster in idle))

    def abandon(self) -> None:
        """See `Connections.abandon`."""
        for cluster in self._idle:
            cluster.connections.abandon()
