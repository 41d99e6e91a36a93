"""A Kafka cluster of three brokers on loopback, to kill and to pause them."""

import asyncio
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.errors import KafkaError
from aiokafka.protocol.admin import AlterPartitionReassignmentsRequest
from confluent_kafka import ElectionType

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.java import Java, find_java
from connectors.embedded.launch import fetched_jars
from connectors.embedded.process import GuardedProcess
from connectors.embedded.settings import (
    LOG_SETTINGS,
    LOG_SETTINGS_NAME,
    PROPERTIES_NAME,
    broker_command,
    broker_properties,
    format_command,
    new_cluster_id,
)
from tests.harness.kafka_versions import DEFAULT_KAFKA
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s, until

START_S: Final = 180.0
ASK_S: Final = 0.3  # each question opens connections, which takes CPU from a starting broker
REPLICATED: Final = {
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    "min.insync.replicas": "2",
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    "replica.lag.time.max.ms": "3000",
    # Leaders go back to a broker that returned after some seconds, not minutes.
    "leader.imbalance.check.interval.seconds": "5",
}


class Broker:
    """One Kafka process: a broker, a controller, or both."""

    def __init__(self, number: int, folder: Path, port: int) -> None:
        self.number = number
        self.name = f"broker-{number}"
        self.port = port
        self._folder = folder
        self._command: list[str] = []
        self.process: GuardedProcess | None = None

    async def prepare(self, java: Java, jars: list[Path], cluster_id: str, text: str) -> None:
        """Write the settings and format the data folder."""
        (self._folder / "logs").mkdir(parents=True)
        (self._folder / PROPERTIES_NAME).write_text(text)
        (self._folder / LOG_SETTINGS_NAME).write_text(LOG_SETTINGS)
        self._command = broker_command(java, jars, self._folder, self.port)
        await self._run(format_command(java, jars, cluster_id))
        assert self.process is not None
        assert await self.process.wait() == 0, (self._folder / "console").read_text()

    async def start(self) -> None:
        """Start the process."""
        await self._run(self._command)

    async def stop(self) -> None:
        """End the process."""
        if self.process is not None:
            await self.process.stop()

    async def _run(self, command: list[str]) -> None:
        if self.process is not None:
            await self.process.wait()
        with (self._folder / "console").open("ab") as console:
            self.process = await GuardedProcess.start(
                command, cwd=self._folder, stdout=console, stderr=subprocess.STDOUT
            )


class ThreeBrokers:
    """The cluster.

    Args:
        folder: Where all files are.
        version: An embedded version of Kafka.
        settings: Kafka's, over `REPLICATED`.
        has_controller: Whether a fourth process is the controller; otherwise each broker is one.
    """

    def __init__(
        self,
        folder: Path,
        *,
        version: str = DEFAULT_KAFKA,
        settings: Mapping[str, str] | None = None,
        has_controller: bool = False,
    ) -> None:
        self._version = version
        self._settings = {**REPLICATED, **(settings or {})}
        self.brokers = [Broker(n, folder / f"broker-{n}", free_port()) for n in (1, 2, 3)]
        separate = [Broker(4, folder / "controller", free_port())] if has_controller else []
        self._servers, self._controllers = self.brokers + separate, separate or self.brokers
        self.bootstrap = ",".join(f"{LOOPBACK}:{broker.port}" for broker in self.brokers)

    async def start(self) -> None:
        """Start all and wait until they answer."""
        java, jars, cluster_id = find_java(), await fetched_jars(self._version), new_cluster_id()
        controller_ports = {server: free_port() for server in self._servers}
        for server in self._servers:
            await server.prepare(java, jars, cluster_id, self._properties(server, controller_ports))
        await asyncio.gather(*(server.start() for server in self._servers))
        await self.wait_for_all()

    async def wait_for_all(self) -> None:
        """Wait until each knows of all."""
        await until(self._are_all_there, START_S, "three brokers")

    async def settle(self) -> None:
        """Wait until each broker has all records again: only then may the next one die."""
        await until(self._is_in_sync, START_S, "all copies to be in sync")

    async def stop(self) -> None:
        """End all."""
        await asyncio.gather(*(broker.stop() for broker in self.brokers))
        await asyncio.gather(*(controller.stop() for controller in self._controllers))

    async def prefer(self, broker: Broker) -> None:
        """Make a broker the preferred leader of partitions 0, 3, ... of all but Kafka's topics."""

        def assignment(partition: int) -> tuple[int, list[int]]:
            first = self.brokers.index(broker) + partition
            return partition, [self.brokers[(first + n) % 3].number for n in range(3)]

        admin = AIOKafkaAdminClient(bootstrap_servers=self.bootstrap)
        try:
            await admin.start()
            topics = [
                (topic["topic"], [*map(assignment, range(len(topic["partitions"])))])
                for topic in await admin.describe_topics()
                if not topic["is_internal"]
            ]
            await admin._send_to_controller(AlterPartitionReassignmentsRequest(30_000, topics))
        finally:
            await admin.close()

    async def elect_preferred_leaders(self) -> None:
        """Give each partition to its first replica, and wait for that."""
        admin = StockKafka(self.bootstrap).admin

        async def elect() -> bool:
            await asyncio.wrap_future(admin.elect_leaders(ElectionType.PREFERRED))
            await pause_s(ASK_S)
            topics = (await asyncio.to_thread(admin.list_topics, timeout=START_S)).topics.values()
            partitions = [one for topic in topics for one in topic.partitions.values()]
            return all(one.leader == one.replicas[0] for one in partitions)

        await until(elect, START_S, "the preferred leaders")

    def _properties(self, server: Broker, controller_ports: Mapping[Broker, int]) -> str:
        voters = (f"{one.number}@{LOOPBACK}:{controller_ports[one]}" for one in self._controllers)
        own = {
            "node.id": server.number,
            "controller.quorum.voters": ",".join(voters),
            "broker.rack": server.name,
        }
        if server not in self._controllers:
            own |= {"process.roles": "broker", "listeners": f"PLAINTEXT://{LOOPBACK}:{server.port}"}
        elif server not in self.brokers:
            own["process.roles"] = "controller"
            listener = f"CONTROLLER://{LOOPBACK}:{controller_ports[server]}"
            own["listeners"] = own["advertised.listeners"] = listener
        text = broker_properties(server.port, controller_ports[server], self._settings)
        return text + "".join(f"{key}={value}\n" for key, value in own.items())  # the last counts

    async def _is_in_sync(self) -> bool:
        await pause_s(ASK_S)
        admin = AIOKafkaAdminClient(bootstrap_servers=self.bootstrap, request_timeout_ms=2_000)
        try:
            await admin.start()
            topics = await admin.describe_topics()
        except KafkaError:
            return False
        finally:
            await admin.close()
        partitions = [one for topic in topics for one in topic["partitions"]]
        return all(len(one["isr"]) == len(one["replicas"]) for one in partitions)

    async def _are_all_there(self) -> bool:
        await pause_s(ASK_S)
        counts = await asyncio.gather(*(self._count_known(one.port) for one in self.brokers))
        return counts == [len(self.brokers)] * len(self.brokers)

    async def _count_known(self, port: int) -> int:
        """Return how many brokers one of them tells clients of; 0 while it does not answer."""
        address = f"{LOOPBACK}:{port}"
        admin = AIOKafkaAdminClient(bootstrap_servers=address, request_timeout_ms=2_000)
        try:
            await admin.start()
            return len((await admin.describe_cluster())["brokers"])
        except KafkaError:
            return 0
        finally:
            await admin.close()
