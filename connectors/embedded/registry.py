"""One Schema Registry as our child process: Apicurio's, which speaks Confluent's REST API."""

import asyncio
import os
import shutil
import subprocess
import threading
from pathlib import Path
from typing import Final

import aiohttp

from connectors.embedded.host import LOOPBACK, local_address, port_in_use, require_free_port
from connectors.embedded.java import find_java
from connectors.embedded.process import GuardedProcess
from connectors.embedded.registry_jars import ensure_registry
from schemas.errors import SchemaRegistryError

START_TIMEOUT_S: Final = 180.0
_ANSWER_TIMEOUT_S: Final = 20.0
_POLL_S: Final = 0.1
_LAST_LINES: Final = 15
_TEMPORARY_NAME: Final = "tmp"
# Apicurio obeys variables that a service's tests may have set, such as LOG_LEVEL, SENTRY_DSN and
# KAFKA_BOOTSTRAP_SERVERS. So it gets only those that Java needs.
_VARIABLES: Final = ("LANG", "LC_ALL", "LC_CTYPE", "LD_LIBRARY_PATH")
_SETTINGS: Final = {
    "java.awt.headless": "true",
    "java.io.tmpdir": _TEMPORARY_NAME,
    "quarkus.http.host": LOOPBACK,
    "quarkus.http.cors": "false",  # or any page in the user's browser could change schemas
    # Records outlive a restart, so the meaning of their ids must too. The path is relative, because
    # H2 would read a `;` in the folder's name. Without a write delay, a kill loses no schema.
    "quarkus.datasource.jdbc.url": "jdbc:h2:file:./schemas;WRITE_DELAY=0",
    "quarkus.datasource.jdbc.initial-size": "1",
    "quarkus.datasource.jdbc.min-size": "1",
    # Registrations that run together lock each other out of H2's table of ids, and fail.
    "quarkus.thread-pool.max-threads": "1",
}


class EmbeddedRegistry:
    """A Schema Registry on loopback, without a login.

    It ends when this process ends, in whatever way. All methods on one event loop.

    Args:
        folder: Holds its schemas between starts, and its log.
        port: Where clients come in; must be free at the start.

    Attributes:
        url: What stands before `/subjects`.
        process: None before the first start.
    """

    def __init__(self, folder: Path, *, port: int) -> None:
        self.folder: Final = folder
        self.port: Final = port
        self.url: Final = f"http://{local_address(port)}/apis/ccompat/v6"
        self.process: GuardedProcess | None = None
        self._log_path = folder / "registry.log"

    async def start(self) -> None:
        """Start the registry and wait until it answers. The first start on a machine fetches it.

        Raises:
            KafkaServerError: One of its kinds: no Java, no jars, no room, or the port is in use.
            SchemaRegistryError: It ended or did not answer in time; with the end of its log.
        """
        command = self._command(await _fetched_runner())
        require_free_port(self.port)
        shutil.rmtree(self.folder / _TEMPORARY_NAME, ignore_errors=True)  # of a killed one
        (self.folder / _TEMPORARY_NAME).mkdir(parents=True)
        variables = {name: os.environ[name] for name in _VARIABLES if name in os.environ}
        with self._log_path.open("wb") as log:
            self.process = await GuardedProcess.start(
                command, cwd=self.folder, env=variables, stdout=log, stderr=subprocess.STDOUT
            )
        try:
            await self._wait_until_ready(self.process)
        except BaseException:
            await self.stop()
            raise

    async def stop(self) -> None:
        """End the registry; a no-op while it does not run."""
        if self.process is not None:
            await self.process.stop()

    async def answers(self) -> bool:
        """Tell whether it serves requests, which needs its database too."""
        timeout = aiohttp.ClientTimeout(_ANSWER_TIMEOUT_S)
        try:
            async with (
                aiohttp.ClientSession(timeout=timeout) as session,
                session.get(f"{self.url}/subjects") as answer,
            ):
                return answer.ok
        except (aiohttp.ClientError, TimeoutError):
            return False

    def _command(self, runner: Path) -> list[str]:
        java = find_java()
        settings = _SETTINGS | {"quarkus.http.port": str(self.port)}
        return [
            str(java.executable),
            *java.quiet_flags,
            "-Xmx256M",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-XX:-UsePerfData",
            *(f"-D{name}={value}" for name, value in settings.items()),
            "-jar",
            str(runner.absolute()),
        ]

    async def _wait_until_ready(self, process: GuardedProcess) -> None:
        deadline_s = asyncio.get_running_loop().time() + START_TIMEOUT_S
        # Until it says so, whatever answers on the port may be another program.
        while not ("Listening on: " in self._log() and await self.answers()):
            if process.exit_code is not None:
                if "Address already in use" in self._log() or "seems to be in use" in self._log():
                    raise port_in_use(self.port)
                raise self._failure(f"ended during its start with exit code {process.exit_code}")
            if asyncio.get_running_loop().time() > deadline_s:
                raise self._failure(f"did not answer within {START_TIMEOUT_S:g} s")
            await asyncio.sleep(_POLL_S)

    def _log(self) -> str:
        return self._log_path.read_text(errors="replace")

    def _failure(self, what: str) -> SchemaRegistryError:
        lines = [line for line in self._log().splitlines() if not line.startswith("\t")]
        words = "\n".join(lines[-_LAST_LINES:])
        return SchemaRegistryError(
            f"the Schema Registry in {self.folder} {what}; its log ends with:\n{words}"
        )


async def _fetched_runner() -> Path:
    """Return the jar without blocking the loop; when cancelled, a download ends soon, too."""
    stop = threading.Event()
    try:
        return await asyncio.to_thread(ensure_registry, should_stop=stop.is_set)
    finally:
        stop.set()
