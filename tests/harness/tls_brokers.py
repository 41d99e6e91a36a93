"""Three brokers whose clients need TLS and a certificate, with files that can be replaced."""

import asyncio
import contextlib
import os
import ssl
import subprocess
from pathlib import Path

from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.jars import ensure_jars
from connectors.embedded.java import find_java
from connectors.embedded.settings import (
    LOG_SETTINGS,
    LOG_SETTINGS_NAME,
    java_command,
    new_cluster_id,
)
from tests.harness.stock import StockKafka
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import until

_LISTENER = "listener.name.secure"


class BrokerJvm(contextlib.AsyncExitStack):
    """The process of `RunBrokers.java`; it needs javac. Its brokers end with the block."""

    def __init__(self, folder):
        super().__init__()
        self._folder = folder
        self._turn = asyncio.Lock()

    async def __aenter__(self):
        folder, jars = self._folder, ensure_jars()
        folder.mkdir(parents=True)
        (folder / LOG_SETTINGS_NAME).write_text(LOG_SETTINGS)
        compiler = ["javac", "-J-XX:TieredStopAtLevel=1", "--release", "17", "-proc:none"]
        compiler += ["-cp", os.pathsep.join(map(str, jars)), "-d", folder]
        source = Path(__file__).with_name("RunBrokers.java")
        await asyncio.to_thread(subprocess.run, [*compiler, source], check=True)
        self._process = await asyncio.create_subprocess_exec(
            *java_command(find_java(), [*jars, folder]),
            *(f"-Dlog4j2.configurationFile={LOG_SETTINGS_NAME}", "-Xms1G", "-Xmx2G", "RunBrokers"),
            cwd=folder,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.push_async_callback(self._end)
        return self

    async def do(self, *words):
        async with self._turn:
            self._process.stdin.write(("\t".join(map(str, words)) + "\n").encode())
            while (line := await self._process.stdout.readline()) != b"done\n":
                assert line, f"the brokers' JVM has ended at {words}"

    async def _end(self):
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.communicate()


class TlsBrokers(ThreeBrokers):
    """`secure_bootstrap` is for clients; `bootstrap` stays plain, for brokers and for the test.

    The first broker is the only controller.

    Args:
        jvm: The `BrokerJvm` in which they run.
        folder: Where all files are.
        ca: The authorities of clients.
        cert: The brokers' certificate, beside its `.key`.
    """

    def __init__(self, jvm, folder, ca, cert):
        self._jvm, self._folder = jvm, folder
        self._ca, self._cert = ca, cert
        self._stores = {kind: folder / f"{kind}.pem" for kind in ("keystore", "truststore")}
        self._locations = {
            f"{_LISTENER}.ssl.{kind}.location": str(path) for kind, path in self._stores.items()
        }
        settings = self._locations | {
            f"{_LISTENER}.ssl.keystore.type": "PEM",
            f"{_LISTENER}.ssl.truststore.type": "PEM",
            f"{_LISTENER}.ssl.client.auth": "required",
            "listener.security.protocol.map": "SECURE:SSL",
            # Many brokers share few cores, and none of them is meant to be taken for dead.
            "broker.session.timeout.ms": "18000",
            "broker.heartbeat.interval.ms": "2000",
            "replica.lag.time.max.ms": "30000",
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
        }
        super().__init__(folder, settings=settings)
        self._controllers = self.brokers[:1]
        self._secure_ports = {broker: free_port() for broker in self.brokers}
        self.secure_bootstrap = ",".join(f"{LOOPBACK}:{p}" for p in self._secure_ports.values())
        folder.mkdir(parents=True)
        self._copy_files()

    async def start(self):
        cluster_id = new_cluster_id()
        controller_ports = {broker: free_port() for broker in self.brokers}
        for broker in self.brokers:
            self._file(broker).write_text(self._properties(broker, controller_ports))
            await self._jvm.do("format", cluster_id, self._file(broker))
            await self._jvm.do("start", self._file(broker))
        await self.wait_for_all()

    async def restart_one(self):
        """Restart a broker and let it lead again, so that clients need new connections."""
        for verb in ("stop", "start"):
            await self._jvm.do(verb, self._file(self.brokers[-1]))
        await self.settle()
        await self.elect_preferred_leaders()

    async def take_new_files(self):
        """Let the running brokers load `ca` and `cert` again, and wait until they serve that."""
        self._copy_files()
        admin = StockKafka(self.bootstrap).admin
        entries = [
            ConfigEntry(name, path, incremental_operation=AlterConfigOpType.SET)
            for name, path in self._locations.items()
        ]
        for broker in self.brokers:
            resource = ConfigResource("broker", str(broker.number), incremental_configs=entries)
            (altered,) = admin.incremental_alter_configs([resource]).values()
            await asyncio.to_thread(altered.result, 60)
        await until(self._serves_certificate, 60, "the brokers' new certificate")

    async def _serves_certificate(self):
        addresses = ((LOOPBACK, port) for port in self._secure_ports.values())
        served = {await asyncio.to_thread(ssl.get_server_certificate, one) for one in addresses}
        return served == {self._cert.read_text()}

    def _file(self, broker):
        return self._folder / f"{broker.name}.properties"

    def _copy_files(self):
        key = self._cert.with_suffix(".key").read_text()
        self._stores["keystore"].write_text(key + self._cert.read_text())
        self._stores["truststore"].write_text(self._ca.read_text())

    def _properties(self, server, controller_ports):
        lines = super()._properties(server, controller_ports).splitlines()
        lines.append(f"log.dirs={self._folder / server.name}")
        secure = f",SECURE://{LOOPBACK}:{self._secure_ports[server]}"
        listing = ("listeners=", "advertised.listeners=")
        return "".join(f"{line}{secure if line.startswith(listing) else ''}\n" for line in lines)
