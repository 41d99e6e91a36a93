"""A real Schema Registry: Apicurio's, which speaks Confluent's REST API; one archive of Maven's."""

import contextlib
import hashlib
import subprocess
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

import aiohttp
import pytest

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.java import find_java
from connectors.embedded.process import GuardedProcess
from tests.harness.regions import running
from tests.harness.waiting import until

VERSION: Final = "2.3.1.Final"
SHA256: Final = "be3a1b4358cf0e4a1b11a8a4dca04ea9c25f575fb70a9fc93d3f2df0f8fbbfd8"
START_S: Final = 180.0


class SchemaRegistry:
    """One that keeps what it knows in memory; start it with `running`.

    Attributes:
        url: What a region's configuration names.
    """

    def __init__(self, jar: Path) -> None:
        self._jar, self._port = jar, free_port()
        self.url = f"http://{LOOPBACK}:{self._port}/apis/ccompat/v6"
        self.process: GuardedProcess | None = None

    async def start(self) -> None:
        """Start it and wait until it answers."""
        command = [str(find_java().executable), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
        command += [f"-Dquarkus.http.host={LOOPBACK}", f"-Dquarkus.http.port={self._port}"]
        self.process = await GuardedProcess.start(
            [*command, "-jar", str(self._jar)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        await until(self.answers, START_S, "the Schema Registry")

    async def stop(self) -> None:
        """End it."""
        if self.process is not None:
            await self.process.stop()

    async def ask(self, path: str, body: Any = None) -> Any:
        """Ask as any client would: POST, if there is a body."""
        async with (
            aiohttp.ClientSession(raise_for_status=True) as session,
            session.request("GET" if body is None else "POST", self.url + path, json=body) as found,
        ):
            return await found.json(content_type=None)

    async def answers(self) -> bool:
        """Tell whether it is ready."""
        try:
            await self.ask("/subjects")
        except aiohttp.ClientError:
            return False
        return True


def unpack_registry(folder: Path) -> Path:
    """Fetch it, or skip the test where that cannot be; returns its jar."""
    from jgo.config import GlobalSettings  # noqa: PLC0415 - 0.2 s
    from jgo.maven import MavenContext  # noqa: PLC0415

    context = MavenContext()
    context.remote_repos.update(GlobalSettings.load().repositories)
    component = context.project("io.apicurio", "apicurio-registry-app").at_version(VERSION)
    try:
        archive = component.artifact("all", "tar.gz").resolve()
    except (OSError, RuntimeError, ValueError) as error:
        pytest.skip(f"no Schema Registry can be fetched (101 MB): {error}")
    with archive.open("rb") as file:
        assert hashlib.file_digest(file, "sha256").hexdigest() == SHA256, f"remove {archive}"
    with tarfile.open(archive) as packed:
        packed.extractall(folder, filter="data")
    return next(folder.glob("*-runner.jar"))


@contextlib.asynccontextmanager
async def schema_registry(jar: Path) -> AsyncIterator[SchemaRegistry]:
    """Run one."""
    with running(SchemaRegistry(jar)) as registry:
        yield registry
