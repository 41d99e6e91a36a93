"""The embedded Schema Registry, for tests that ask it as a client would or let it lose its data."""

import contextlib
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from connectors.embedded.host import free_port
from connectors.embedded.registry import EmbeddedRegistry
from connectors.embedded.registry_jars import ensure_registry
from schemas.errors import JarDownloadError
from tests.harness.regions import running


class SchemaRegistry(EmbeddedRegistry):
    """One that is empty after every start, in its own part of `folder`; start it with `running`."""

    def __init__(self, folder: Path) -> None:
        port = free_port()
        super().__init__(folder / str(port), port=port)

    async def start(self) -> None:
        """Forget all schemas, and start."""
        shutil.rmtree(self.folder, ignore_errors=True)
        await super().start()

    async def ask(self, path: str, body: Any = None) -> Any:
        """Ask as any client would: POST, if there is a body."""
        async with (
            aiohttp.ClientSession(raise_for_status=True) as session,
            session.request("GET" if body is None else "POST", self.url + path, json=body) as found,
        ):
            return await found.json(content_type=None)


def unpack_registry(folder: Path) -> Path:
    """Fetch it into the user's cache, or skip the test; returns `folder`, for registries' data."""
    try:
        ensure_registry()
    except JarDownloadError as error:
        pytest.skip(f"no Schema Registry can be fetched (101 MB): {error}")
    return folder


@contextlib.asynccontextmanager
async def schema_registry(folder: Path) -> AsyncIterator[SchemaRegistry]:
    """Run one."""
    with running(SchemaRegistry(folder)) as registry:
        yield registry
