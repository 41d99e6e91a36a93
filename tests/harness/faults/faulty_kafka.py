"""A real Kafka cluster behind proxies, with faults of disks, rights and leader elections."""

import asyncio
import contextlib
import math

from aiokafka.protocol.admin import AlterPartitionReassignmentsRequest
from confluent_kafka import ElectionType, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    ResourcePatternType,
    ResourceType,
)

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.java import find_java
from connectors.embedded.launch import fetched_jars
from connectors.embedded.settings import DATA_NAME, broker_properties, new_cluster_id
from connectors.kafka.cluster import Cluster
from tests.harness.faults.kafka_proxy import Action, Api, KafkaProxy
from tests.harness.kafka_versions import DEFAULT_KAFKA
from tests.harness.servers import call
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.harness.three_brokers import Broker
from tests.harness.waiting import wait_until

SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "replica.lag.time.max.ms": "2000",
    "broker.heartbeat.interval.ms": "500",
    "broker.session.timeout.ms": "6000",
}


class FaultyKafka:
    """One broker behind `proxy`; a second one joins for an unclean election."""

    def __init__(self, folder, *, version=DEFAULT_KAFKA):
        self._version = version
        self._folder = folder
        self._controller_port = free_port()
        self._cluster_id = new_cluster_id()
        self._members = []
        self.proxy = self._add_member()[1]

    async def start(self):
        await self._start_last_member()

    async def stop(self):
        for broker, proxy in reversed(self._members):
            await proxy.stop()
            await broker.stop()

    def deny(self, operation, topic):
        """Allow everything on a topic but one operation."""
        rules = (
            (AclOperation.ALL, AclPermissionType.ALLOW),
            (AclOperation[operation], AclPermissionType.DENY),
        )
        resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL, "User:*", "*")
        for future in self._admin.create_acls(
            [AclBinding(*resource, *rule) for rule in rules]
        ).values():
            future.result(TIMEOUT_S)

    def segment(self, topic):
        """Return the file that holds partition 0."""
        return self._folder / "broker-1" / DATA_NAME / f"{topic}-0" / f"{0:020}.log"

    def flip_bit(self, topic, at):
        with self.segment(topic).open("r+b") as file:
            file.seek(at)
            (byte,) = file.read(1)
            file.seek(at)
            file.write(bytes([byte ^ 8]))

    @contextlib.contextmanager
    def losing_writes(self, *topics):
        """Only the leader gets what partition 0 takes during the block; then it stops for good."""
        broker, proxy = self._add_member()
        number = len(self._members)
        call(self._start_last_member())
        call(self._reassign(topics, [number, 1]))
        self._wait_for(topics, lambda partition: number in partition.isrs)
        self._elect(ElectionType.PREFERRED, topics, number)
        with proxy.fault(Api.FETCH, Action.CUT, "-fetcher-", times=math.inf):
            self._wait_for(topics, lambda partition: partition.isrs == [number])
            yield
            call(proxy.stop())
        call(broker.stop())
        self._wait_for(topics, lambda partition: partition.leader != number)

    def elect_uncleanly(self, *topics):
        self._elect(ElectionType.UNCLEAN, topics, 1)

    def _add_member(self):
        number = len(self._members) + 1
        broker = Broker(number, self._folder / f"broker-{number}", free_port())
        self._members.append((broker, KafkaProxy(broker.port)))
        return self._members[-1]

    async def _start_last_member(self):
        (broker, proxy), number = self._members[-1], len(self._members)
        address = f"{LOOPBACK}:{await proxy.start()}"
        if number == 1:
            self.bootstrap = address
            self._admin = StockKafka(address, {"reconnect.backoff.max.ms": 200}).admin
        text = broker_properties(broker.port, self._controller_port, SETTINGS)  # later lines win
        text += f"node.id={number}\nadvertised.listeners=PLAINTEXT://{address}\n"
        if number > 1:
            text += f"process.roles=broker\nlisteners=PLAINTEXT://{LOOPBACK}:{broker.port}\n"
        await broker.prepare(find_java(), await fetched_jars(self._version), self._cluster_id, text)
        await broker.start()

        def is_listed():
            return number in self._admin.list_topics(timeout=TIMEOUT_S).brokers

        await asyncio.to_thread(wait_until, is_listed, TIMEOUT_S, broker.name)

    async def _reassign(self, topics, replicas):
        """confluent-kafka has no call for this."""
        cluster = Cluster({"bootstrap_servers": self.bootstrap, "request_timeout_ms": 60_000})
        rows = [(topic, [(0, replicas)]) for topic in topics]
        try:
            await cluster.administer(AlterPartitionReassignmentsRequest(60_000, rows))
        finally:
            await cluster.close()

    def _elect(self, kind, topics, leader):
        def is_elected():
            admin.elect_leaders(kind, [TopicPartition(topic, 0) for topic in topics]).result(
                TIMEOUT_S
            )
            return all(partition.leader == leader for partition in self._partitions(topics))

        admin = StockKafka(self.bootstrap).admin  # one that remembers no stopped controller
        wait_until(is_elected, TIMEOUT_S, f"broker {leader} to lead {topics}")

    def _wait_for(self, topics, holds):
        wait_until(
            lambda: all(map(holds, self._partitions(topics))), TIMEOUT_S, f"replicas of {topics}"
        )

    def _partitions(self, topics):
        metadata = self._admin.list_topics(timeout=TIMEOUT_S).topics
        return [metadata[topic].partitions[0] for topic in topics]
