"""Kafka in a container, through testcontainers, where a container engine runs."""
# ruff: noqa: PLC0415 - testcontainers is optional

import asyncio
import contextlib
import gc
import os
import socket
import warnings
from typing import Any, Final

from connectors.embedded.host import LOOPBACK, free_port, local_address
from connectors.embedded.ready import answers
from connectors.embedded.settings import new_cluster_id
from schemas.errors import BrokerStartError, ConfigError

CONTAINERS: Final = "containers"
EMBEDDED: Final = "embedded"
IMAGE: Final = "apache/kafka:4.1.1"
PING_S: Final = 5
START_S: Final = 180.0
_CLIENT_PORT: Final = 9092
_POLL_S: Final = 0.25


def choose_backend(wanted: str | None) -> tuple[str, str]:
    """Return the back end to run and why; raises ConfigError."""
    wanted = wanted or os.environ.get("DWCP_TEST_BACKEND") or "auto"
    if wanted not in ("auto", CONTAINERS, EMBEDDED):
        raise ConfigError("backend", wanted, f"choose auto, {CONTAINERS} or {EMBEDDED}")
    if wanted == EMBEDDED:
        return EMBEDDED, "as requested"
    # The Docker SDK leaks its socket when nothing listens, which would fail `pytest -W error`.
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        obstacle = _obstacle(is_forced=wanted == CONTAINERS)
        gc.collect()
    if obstacle and wanted == CONTAINERS:
        raise ConfigError("backend", wanted, obstacle)
    return (EMBEDDED, obstacle) if obstacle else (CONTAINERS, "a container engine answers")


def _obstacle(*, is_forced: bool) -> str:
    """Return why Kafka cannot run in containers, or nothing if it can."""
    try:
        from docker.errors import DockerException
        from testcontainers.core.docker_client import DockerClient
    except ImportError:
        return "testcontainers is not installed: install dwcp[testing]"
    try:
        engine = DockerClient(timeout=PING_S)  # the one that testcontainers will use
        with contextlib.closing(engine.client):
            engine.client.ping()
            if is_forced or _shares_loopback(engine):
                return ""
    except (DockerException, OSError):
        return "no container engine answers"
    return "the container engine is remote, or outside the container that runs the tests"


def _shares_loopback(engine: Any) -> bool:
    from testcontainers.core.utils import inside_container

    if engine.host() not in ("localhost", "127.0.0.1", "::1"):
        return False
    # A container has the engine's host name if it runs the engine itself, or uses its network.
    return not inside_container() or engine.client.info().get("Name") == socket.gethostname()


class ContainerBroker:
    """A single Kafka broker whose client port is published on loopback."""

    def __init__(self) -> None:
        self._port = free_port()
        self._cluster_id = new_cluster_id()
        self._image = os.environ.get("DWCP_KAFKA_IMAGE") or IMAGE
        self._container: Any = None
        self._launching: asyncio.Task[None] | None = None
        self.bootstrap = local_address(self._port)

    async def start(self) -> None:
        """Start the container and wait until Kafka answers; raises BrokerStartError."""
        from docker.errors import DockerException

        self._launching = asyncio.create_task(asyncio.to_thread(self._launch))
        try:
            await asyncio.shield(self._launching)
            await self._wait_until_ready()
        except (DockerException, OSError, RuntimeError) as error:  # the last: Ryuk has exited
            raise self._failure("could not start", str(error)) from error

    async def stop(self) -> None:
        """Remove the container and its data, also after a start that failed or was cancelled."""
        if self._launching is not None:  # its thread cannot be cancelled
            await asyncio.gather(self._launching, return_exceptions=True)
        container, self._container = self._container, None
        if container is not None:
            await asyncio.to_thread(container.stop)

    async def _wait_until_ready(self) -> None:
        container = self._container.get_wrapped_container()
        problem = "exited"
        try:
            async with asyncio.timeout(START_S):
                while container.status not in ("exited", "dead"):
                    if await answers(self._port, self._cluster_id):
                        return
                    await asyncio.sleep(_POLL_S)
                    await asyncio.to_thread(container.reload)
        except TimeoutError:
            problem = f"did not answer at {self.bootstrap}"
        output = await asyncio.to_thread(container.logs)
        raise self._failure(problem, output[-2_000:].decode(errors="replace"))

    def _failure(self, problem: str, details: str) -> BrokerStartError:
        return BrokerStartError(
            f"Kafka's container ({self._image}) {problem}. Choose an image with DWCP_KAFKA_IMAGE, "
            f"or run without containers with DWCP_TEST_BACKEND={EMBEDDED}.\n{details}"
        )

    def _launch(self) -> None:
        from testcontainers.core.container import DockerContainer

        internal = "BROKER://127.0.0.1:9094"  # the published port does not exist in there
        settings = {
            "NODE_ID": "1",
            "PROCESS_ROLES": "broker,controller",
            "LISTENERS": f"CLIENT://:{_CLIENT_PORT},CONTROLLER://127.0.0.1:9093,{internal}",
            "ADVERTISED_LISTENERS": f"CLIENT://{self.bootstrap},{internal}",
            "LISTENER_SECURITY_PROTOCOL_MAP": (
                "CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT,BROKER:PLAINTEXT"
            ),
            "CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "CONTROLLER_QUORUM_VOTERS": "1@127.0.0.1:9093",
            "INTER_BROKER_LISTENER_NAME": "BROKER",
            "LOG_DIRS": "/var/lib/kafka/data",
            "AUTO_CREATE_TOPICS_ENABLE": "false",
            "OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
            "TRANSACTION_STATE_LOG_REPLICATION_FACTOR": "1",
            "TRANSACTION_STATE_LOG_MIN_ISR": "1",
            "GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
        }
        container = self._container = DockerContainer(self._image)
        # `with_bind_ports` takes no address, and would open the broker to the whole network.
        container.ports[str(_CLIENT_PORT)] = (LOOPBACK, self._port)
        container.with_env("CLUSTER_ID", self._cluster_id)
        for name, value in settings.items():
            container.with_env(f"KAFKA_{name}", value)
        container.start()
