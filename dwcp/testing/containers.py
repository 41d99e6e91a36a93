"""Kafka in a container, through testcontainers, where a container engine runs."""
# ruff: noqa: PLC0415 - testcontainers is optional

import asyncio
import contextlib
import gc
import os
import warnings
from typing import Any, Final

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.ready import wait_until_ready
from connectors.embedded.settings import new_cluster_id
from schemas.errors import BrokerStartError, ConfigError

CONTAINERS: Final = "containers"
EMBEDDED: Final = "embedded"
IMAGE: Final = "apache/kafka:4.1.1"
PING_S: Final = 5
START_S: Final = 180.0
_CLIENT_PORT: Final = 9092


def choose_backend(wanted: str | None) -> tuple[str, str]:
    """Return the back end to run and why; raises ConfigError."""
    wanted = wanted or os.environ.get("DWCP_TEST_BACKEND") or "auto"
    if wanted not in ("auto", CONTAINERS, EMBEDDED):
        raise ConfigError("backend", wanted, f"choose auto, {CONTAINERS} or {EMBEDDED}")
    if wanted == EMBEDDED:
        return EMBEDDED, "as requested"
    # The Docker SDK leaks its socket when nothing listens, which would fail `pytest -W error`.
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        obstacle = _obstacle()
        gc.collect()
    if obstacle and wanted == CONTAINERS:
        raise ConfigError("backend", wanted, obstacle)
    return (EMBEDDED, obstacle) if obstacle else (CONTAINERS, "a container engine answers")


def _obstacle() -> str:
    try:
        import docker
        import testcontainers  # noqa: F401
        from docker.errors import DockerException
    except ImportError:
        return "testcontainers is not installed: install dwcp[testing]"
    try:
        with contextlib.closing(docker.from_env(timeout=PING_S)) as client:
            client.ping()
    except (DockerException, OSError):
        return "no container engine answers"
    return ""


class ContainerBroker:
    """A single Kafka broker whose client port is published on loopback."""

    def __init__(self) -> None:
        self._port = free_port()
        self._cluster_id = new_cluster_id()
        self._container: Any = None
        self.bootstrap = f"{LOOPBACK}:{self._port}"

    async def start(self) -> None:
        """Start the container and wait until Kafka answers; raises BrokerStartError."""
        self._container = await asyncio.to_thread(self._launch)
        try:
            async with asyncio.timeout(START_S):
                await wait_until_ready(self._port, self._cluster_id, lambda: True)
        except TimeoutError:
            output = b"".join(await asyncio.to_thread(self._container.get_logs))
            raise BrokerStartError(
                f"Kafka's container did not answer at {self.bootstrap}; if the engine is remote, "
                f"set DWCP_TEST_BACKEND={EMBEDDED}:\n{output[-2_000:].decode(errors='replace')}"
            ) from None

    async def stop(self) -> None:
        """Remove the container and its data."""
        container, self._container = self._container, None
        if container is not None:
            await asyncio.to_thread(container.stop)

    def _launch(self) -> Any:
        from testcontainers.core.container import DockerContainer

        internal = f"BROKER://{LOOPBACK}:9094"  # the published port does not exist in there
        settings = {
            "NODE_ID": "1",
            "PROCESS_ROLES": "broker,controller",
            "LISTENERS": f"CLIENT://:{_CLIENT_PORT},CONTROLLER://{LOOPBACK}:9093,{internal}",
            "ADVERTISED_LISTENERS": f"CLIENT://{self.bootstrap},{internal}",
            "LISTENER_SECURITY_PROTOCOL_MAP": (
                "CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT,BROKER:PLAINTEXT"
            ),
            "CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "CONTROLLER_QUORUM_VOTERS": f"1@{LOOPBACK}:9093",
            "INTER_BROKER_LISTENER_NAME": "BROKER",
            "LOG_DIRS": "/var/lib/kafka/data",
            "AUTO_CREATE_TOPICS_ENABLE": "false",
            "OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
            "TRANSACTION_STATE_LOG_REPLICATION_FACTOR": "1",
            "TRANSACTION_STATE_LOG_MIN_ISR": "1",
            "GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
        }
        container: Any = DockerContainer(os.environ.get("DWCP_KAFKA_IMAGE", IMAGE))
        container.with_bind_ports(_CLIENT_PORT, (LOOPBACK, self._port))
        container.with_env("CLUSTER_ID", self._cluster_id)
        for name, value in settings.items():
            container.with_env(f"KAFKA_{name}", value)
        return container.start()
