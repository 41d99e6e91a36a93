"""Kafka 2 or 3 with ZooKeeper, as the clusters that people migrate from. See `new_broker`."""

import asyncio
import contextlib
import subprocess

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from connectors.embedded.folder import BrokerFolder
from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.java import find_java
from connectors.embedded.process import GuardedProcess
from connectors.embedded.settings import (
    BROKER_CLASS,
    DATA_NAME,
    DEFAULTS,
    LOG_SETTINGS,
    LOG_SETTINGS_NAME,
    PROPERTIES_NAME,
    java_command,
)
from tests.harness.kafka_versions import jars_of
from tests.harness.waiting import until

START_S = 180
NO_TOPIC_IDS = {"inter.broker.protocol.version": "2.3"}
"""Settings of a cluster whose jars were upgraded, but not its protocol."""
_FLAGS = (
    "-Xmx256M",
    f"-Dlog4j2.configurationFile={LOG_SETTINGS_NAME}",
    "-Dzookeeper.jmx.log4j.disable=true",  # it would need log4j 1
)


class _Server:
    """A Java process with a folder of its own, which listens on `port`."""

    def __init__(self, folder, version, main_class, port, settings):
        self.port = port
        self.settings = settings
        self._folder = BrokerFolder.at(folder)
        self._version = version
        self._main_class = main_class
        self._process = None

    @property
    def is_running(self):
        return self._process is not None and self._process.exit_code is None

    @property
    def pid(self):
        return self._process.pid if self.is_running else None

    def kill(self):
        self._process.kill()

    async def start(self):
        if not self.is_running:
            await self._spawn()
            await until(self._answers, START_S, f"{self._main_class} in {self._folder.root}")

    async def stop(self):
        if self._process is not None:
            await self._process.stop()

    async def _spawn(self):
        await self.stop()
        self._folder.make()
        properties = "".join(f"{key}={value}\n" for key, value in self.settings.items())
        self._folder.write_settings(properties, LOG_SETTINGS)
        self._log_start_bytes = self._folder.log_size_bytes()
        java = java_command(find_java(), await asyncio.to_thread(jars_of, self._version))
        with self._folder.console_path.open("wb") as console:
            self._process = await GuardedProcess.start(
                [*java, *_FLAGS, self._main_class, PROPERTIES_NAME],
                cwd=self._folder.root,
                stdout=console,
                stderr=subprocess.STDOUT,
            )

    async def _answers(self):
        if not self.is_running:
            error = self._folder.explain("ended during its start", self._log_start_bytes)
            if "NodeExists" not in str(error):
                raise error
            await self._spawn()  # a killed broker keeps its id until its session has expired
        with contextlib.suppress(OSError):
            _, writer = await asyncio.open_connection(LOOPBACK, self.port)
            writer.close()
            return self._main_class != BROKER_CLASS or await asyncio.to_thread(self._is_registered)
        return False

    def _is_registered(self):
        admin = AdminClient({"bootstrap.servers": f"{LOOPBACK}:{self.port}", "log_level": 0})
        with contextlib.suppress(KafkaException):
            cluster = admin.list_topics(timeout=1)
            return {cluster.controller_id, self.settings["broker.id"]} <= {*cluster.brokers}
        return False


class ZooKeeperKafka:
    """One ZooKeeper and `count` brokers. It stands in for a `KafkaBroker`, as its first broker.

    Attributes:
        brokers: Each can be stopped, killed and started; its `settings` apply at the next start.
    """

    def __init__(self, folder, version, settings=None, *, port=None, more=None, count=1):
        self.data_dir = folder
        zookeeper_port = free_port()
        self._zookeeper = _Server(
            folder / "zookeeper",
            version,
            "org.apache.zookeeper.server.ZooKeeperServerMain",
            zookeeper_port,
            {
                "dataDir": "data",
                "clientPortAddress": LOOPBACK,
                "clientPort": zookeeper_port,
                "admin.enableServer": "false",
                "forceSync": "no",
                "preAllocSize": 1_024,  # KiB
            },
        )
        shared = DEFAULTS | {
            "zookeeper.connect": f"{LOOPBACK}:{zookeeper_port}",
            "zookeeper.session.timeout.ms": 18_000,  # 6 s before Kafka 2.5: short on a busy machine
            "log.dirs": DATA_NAME,
            "inter.broker.listener.name": "PLAINTEXT",
            "offsets.topic.replication.factor": min(count, 3),
            "transaction.state.log.replication.factor": min(count, 3),
        }
        self.port = port or free_port()
        self.brokers = []
        for number in range(1, count + 1):
            is_first = number == 1
            own_port = self.port if is_first else free_port()
            own = _with_listeners(settings or {}, own_port, more) | {"broker.id": number}
            home = folder if is_first else folder / f"broker-{number}"
            self.brokers.append(_Server(home, version, BROKER_CLASS, own_port, shared | own))
        self.bootstrap = ",".join(f"{LOOPBACK}:{broker.port}" for broker in self.brokers)

    @property
    def is_running(self):
        return self.brokers[0].is_running

    @property
    def pid(self):
        return self.brokers[0].pid

    def kill(self):
        self.brokers[0].kill()

    async def wait_died(self):
        await until(lambda: not self.is_running, START_S, "the broker's end")

    async def start(self):
        await self._zookeeper.start()
        await asyncio.gather(*(broker.start() for broker in self.brokers))

    async def stop(self):
        await asyncio.gather(*(broker.stop() for broker in self.brokers))
        await self._zookeeper.stop()


def _with_listeners(settings, port, more):
    """Add our listeners to those of `settings`, as `broker_properties` does."""
    ways = {"PLAINTEXT": (port, "PLAINTEXT")} | ({"SECURE": more} if more else {})
    addresses = [f"{name}://{LOOPBACK}:{port}" for name, (port, _) in ways.items()]
    ours = {
        "listeners": addresses,
        "advertised.listeners": addresses,
        "listener.security.protocol.map": [f"{name}:{kind}" for name, (_, kind) in ways.items()],
    }
    return settings | {
        key: ",".join(filter(None, [*values, settings.get(key)])) for key, values in ours.items()
    }
