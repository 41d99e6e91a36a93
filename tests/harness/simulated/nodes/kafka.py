"""A region's Kafka, and the client that replaces a node's `KafkaLog`.

Topics are those of a `MemoryCluster`. With `Kafka.use_protocol`, nodes write their transactions
with the product's own producer; otherwise with a `MemoryWriter`, which costs less.
"""

import asyncio
import contextlib
import enum
import inspect
from functools import partial
from typing import NamedTuple

from aiokafka import errors

from connectors.cluster_identity import ClusterIdentity, ClusterTraits
from connectors.kafka.admin.reassignment import ReplicaLayout
from connectors.kafka.errors import leader_error
from connectors.kafka.log import APPEND_TIMEOUT_S, REQUEST_TIMEOUT_MS
from connectors.log import ReadStatus, TopicSpec
from connectors.memory import MemoryCluster, MemoryWriter
from connectors.memory.reader import MemoryBatchReader, MemoryOffsetWatch
from connectors.timing import wall_ms
from schemas.errors import LogError, LogUnavailableError, OutcomeUnknownError
from tests.harness.oracles.service_log import require
from tests.harness.simulated.broker import FakeBroker
from tests.harness.simulated.nodes.group import Group
from tests.harness.virtual_time import OWNER

RETRY_S = 0.25
REQUEST_TIMEOUT_S = REQUEST_TIMEOUT_MS / 1_000
_BOOTSTRAP = ("kafka", 9092)
_LOCAL = {"close", "check_size", "check_partition"}  # the real client answers from what it knows


class Outage(enum.Enum):
    REFUSING = enum.auto()
    SILENT = enum.auto()


class Call(NamedTuple):
    """What a node's `on_call` is told: before a request takes effect, and again after it."""

    name: str
    arguments: tuple
    is_done: bool


class Kafka:
    """One cluster.

    Attributes:
        outage: Of all brokers; None while they answer. `cluster.leaderless` is that of some.
        delay_s: Returns how long a request or an answer travels.
        broker: The transaction coordinator, after `use_protocol`.
        name_moved_to: The cluster to which its bootstrap name leads, if another.
        racks: Of the brokers that are said to be up, by id.
        reassigned: The replicas of partitions that are not on the first brokers.
    """

    def __init__(self, cluster):
        self.cluster = cluster
        self.outage = None
        self.delay_s = lambda: 0
        self.broker = None
        self.name_moved_to = None
        self.racks = {1: None}
        self.reassigned = {}
        self._groups = {}

    @property
    def is_up(self):
        return self.outage is None

    @property
    def traits(self):
        return ClusterTraits(self.cluster.cluster_id)

    def serves(self, tp):
        return self.is_up and tp not in self.cluster.leaderless

    async def replica_layout(self, names):
        topics = [self.cluster.inspect(name) for name in self.cluster.topics() if name in names]
        replicas = {
            (topic.info.name, number): [*range(1, topic.replication_factor + 1)]
            for topic in topics
            for number in range(topic.info.partition_count)
        }
        return ReplicaLayout(
            self.racks, {tp: self.reassigned.get(tp, replicas[tp]) for tp in replicas}
        )

    def group(self, name):
        if name not in self._groups:
            self._groups[name] = Group(self, name)
        return self._groups[name]

    def use_protocol(self, dice=None, failures=0.0):
        """Call it before nodes start; the arguments are those of `FakeBroker`."""
        self.broker = _Broker(self, dice, failures)
        return self.broker


class Connection(NamedTuple):
    """The way from one node to one cluster."""

    node: object
    kafka: Kafka
    append_timeout_s: float = APPEND_TIMEOUT_S
    identity: ClusterIdentity | None = None

    async def request(self, name, method, /, *arguments, **options):
        """Call `method` in the cluster. As the real client does, wait out a short outage."""
        is_write = "append" in name
        timeout_s = self.append_timeout_s if is_write else REQUEST_TIMEOUT_S
        await self.node.on_call(Call(name, arguments, is_done=False))
        if await self.travel(timeout_s, self._partitions(name, arguments)):
            answer = await method(*arguments, **options)
            await self.node.on_call(Call(name, arguments, is_done=True))
            if await self.travel(timeout_s):
                return answer
        error = OutcomeUnknownError if is_write else LogUnavailableError
        raise error(f"{name}: Kafka did not answer in {timeout_s:g} s")

    async def fetched(self, name, *arguments):
        """Wait until the answer to a fetch has arrived. Readers retry for ever."""
        await self.node.on_call(Call(name, arguments, is_done=True))
        while not await self.travel(REQUEST_TIMEOUT_S):
            pass

    async def travel(self, timeout_s, partitions=()):
        """Tell whether a message got through in time."""
        node, kafka = self.node, self.kafka
        if (delay_s := kafka.delay_s()) or node.is_paused:  # a hook may just have killed it
            await asyncio.sleep(delay_s)
        while not (self._connects() and kafka.cluster.leaderless.isdisjoint(partitions)):
            await asyncio.sleep(RETRY_S)
            timeout_s -= RETRY_S
            if timeout_s <= 0 or node.is_killed:
                return False
        return True

    def _connects(self):
        """Let the product check the clusters that the real client would meet.

        Nothing is routed to another cluster: the run fails if the node would have used it.
        """
        kafka, identity = self.kafka, self.identity
        if not self.node.reaches_kafka:
            return False
        if identity is not None and (other := kafka.name_moved_to) and other.is_up:
            if identity.own is None:  # as a new client has no other address, it is left waiting
                return False
            refusal = identity.admit(_BOOTSTRAP, other.traits)
            require(refusal, "a client stays with its cluster", self.node)
        elif identity is not None and kafka.is_up and (not identity.own or identity.refusals()):
            identity.admit(_BOOTSTRAP, kafka.traits)
        return kafka.is_up

    def _partitions(self, name, arguments):
        """Return those whose leaders a request needs, where `MemoryLog` does not look for one."""
        if not (leaderless := self.kafka.cluster.leaderless):
            return ()
        if name in ("append", "read"):
            return [arguments[:2]]
        if name in ("start_offsets", "end_offsets"):
            topic, numbers, *_ = *arguments, None
            return [tp for tp in leaderless if tp[0] == topic and (not numbers or tp[1] in numbers)]
        return ()


class _Remote:
    """Makes a request of each coroutine method of an object in the cluster."""

    def __init__(self, connection, target, prefix=""):
        self.connection = connection
        self._target = target
        self._prefix = prefix

    def __getattr__(self, name):
        member = getattr(self._target, name)
        if name in _LOCAL or not inspect.iscoroutinefunction(member):
            return member
        return partial(self._request, name, member)

    async def _request(self, name, method, /, *arguments, **options):
        answer = await self.connection.request(self._prefix + name, method, *arguments, **options)
        if isinstance(answer, MemoryWriter):
            return _Remote(self.connection, answer, "writer.")
        if isinstance(answer, MemoryBatchReader):
            return _Reader(self.connection, answer)
        return answer


class _Reader(_Remote):
    _results = None  # kept until they are returned, because callers cancel reads

    def __init__(self, connection, target):
        super().__init__(connection, target)
        self._statuses = {}

    async def read(self):
        while True:
            self._results = self._results or await self._target.read()
            await self.connection.fetched("fetch")
            results, self._results = self._results, None
            if results:
                return results

    def status(self, *tp):
        """The reader in the cluster polls on during an outage, but none of that gets here."""
        if self.connection.kafka.is_up and self.connection.node.reaches_kafka:
            self._statuses[tp] = self._target.status(*tp)
        status = self._statuses.get(tp, ReadStatus())
        if self.connection.kafka.outage is Outage.REFUSING:
            return status._replace(error=leader_error(tp, _refused()))
        return status

    def follow(self, topic, partition, *position, **options):
        self.unfollow(topic, partition)
        self._target.follow(topic, partition, *position, **options)

    def unfollow(self, *tp):
        self._results = [result for result in self._results or () if result[:2] != tp]
        self._statuses.pop(tp, None)
        self._target.unfollow(*tp)


class _SharedReader:
    """See `connectors.kafka.consumer.shared_reader`; tails fetch for themselves here."""

    def __init__(self, connection):
        self._reader = _Reader(connection, MemoryBatchReader(connection.kafka.cluster, None))
        self._followed = set()
        self.read, self.close = self._reader.read, self._reader.close
        self.pause, self.resume = self._reader.pause, self._reader.resume

    def use_client_id(self, _client_id):
        """There are no quotas."""

    def follow(self, tp, offset):
        self._followed.add(tp)
        self._reader.follow(*tp, offset)

    def unfollow_all(self):
        while self._followed:
            self._reader.unfollow(*self._followed.pop())


class Client(_Remote):
    """A `KafkaLog` over a `MemoryLog`, whose login may do everything."""

    def __init__(self, connection, log):
        super().__init__(connection, log)
        self.identity = connection.identity
        self.shared_reader = _SharedReader(connection)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.close()

    async def tail(self, topic, positions, **options):
        await self.connection.request("tail", _nothing, topic, positions)
        async with contextlib.aclosing(self._target.tail(topic, positions, **options)) as tail:
            async for ranges in tail:
                await self.connection.fetched("fetch", topic)
                yield ranges

    @contextlib.asynccontextmanager
    async def consumer_groups(self):
        async with self._target.consumer_groups() as groups:
            yield _Remote(self.connection, groups, "groups.")

    def watch_offsets(self):
        return MemoryOffsetWatch(self)

    async def require_access(self, wanted):
        await self.connection.request("require_access", _nothing, wanted)

    async def may_read(self, _topic):
        return True

    async def usual_replication_factor(self, _topic):
        return 1

    async def await_brokers(self, _topic):
        pass

    async def replica_layout(self, topics):
        describe = self.connection.kafka.replica_layout
        return await self.connection.request("replica_layout", describe, topics)

    def limits(self, **_):
        return []


class _Broker(FakeBroker):
    """Puts a node's connection before the requests of its writers."""

    def __init__(self, kafka, dice, failures):
        super().__init__(kafka.cluster, dice, failures)
        self._kafka = kafka

    async def send(self, address, request, lane):
        if (node := OWNER.get()) is None:
            return await super().send(address, request, lane)
        if self._kafka.outage is Outage.REFUSING:
            self.break_count += 1
            await asyncio.sleep(0.001)
            raise _refused()
        name = type(request).__name__
        try:
            return await Connection(node, self._kafka).request(name, self._serve, request)
        except LogError as error:
            self.break_count += 1
            raise errors.RequestTimedOutError(str(error)) from error

    async def _serve(self, request):
        token = OWNER.set(None)  # the broker's timers go on while the sender is paused
        try:
            return await super().send(None, request, None)
        finally:
            OWNER.reset(token)
            if OWNER.get().is_paused:
                await asyncio.sleep(0)


def _refused():
    return errors.KafkaConnectionError("the broker refuses connections")


async def _nothing(*_):
    pass


def empty_kafka():
    kafka = Kafka(MemoryCluster(wall_ms))
    for name in ("x", "y", "z"):  # in memory, a topic's id is its rank
        kafka.cluster.create(TopicSpec(name, 1))
    return kafka
