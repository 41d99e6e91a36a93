"""Enough of Docker's HTTP API for testcontainers and Ryuk, whose image only a registry has."""

import asyncio
import contextlib
import itertools

from aiohttp import web


async def _be_ryuk(reader, writer):
    with contextlib.closing(writer):
        await reader.readline()
        writer.write(b"ACK\n")


class MockEngine:
    """Ryuk runs, and every other container exits at once.

    Attributes:
        containers: The settings of those that exist, by name.
        failing: The step that is refused for Kafka: `pull` or `start`.
        may_create: Requests to create a container wait for this.
    """

    def __init__(self):
        self.containers = {}
        self.failing = None
        self.is_creating = False
        self.may_create = asyncio.Event()
        self.may_create.set()
        self._numbers = itertools.count()

    @property
    def brokers(self):
        """The settings of the containers other than Ryuk."""
        return [settings for name, settings in self.containers.items() if "ryuk" not in name]

    @contextlib.asynccontextmanager
    async def serving(self):
        """Yield the engine's address."""
        runner = web.ServerRunner(web.Server(self._answer))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        try:
            async with await asyncio.start_server(_be_ryuk, "127.0.0.1", 0) as ryuk:
                self._ryuk_port = ryuk.sockets[0].getsockname()[1]
                yield f"tcp://127.0.0.1:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()

    async def _answer(self, request):
        body = {}
        match request.path.removeprefix("/v1.41").split("/")[1:]:
            case ["version"]:
                body = {"ApiVersion": "1.41"}
            case ["images", *_] if self.failing == "pull":
                raise web.HTTPNotFound(text="pull access denied: no such image")
            case ["containers", "create"]:
                body = await self._create(request)
            case ["containers", name, "start"] if self.failing == "start" and "ryuk" not in name:
                raise web.HTTPInternalServerError(text="port is already allocated")
            case ["containers", name, "json"]:
                body = self._describe(name)
            case ["containers", name, "logs"]:
                body = "Started" if "ryuk" in name else "OutOfMemoryError"
            case ["containers", name]:
                del self.containers[name]
        return web.json_response(body)

    async def _create(self, request):
        settings = await request.json()
        self.is_creating = True
        await self.may_create.wait()
        name = request.query.get("name") or f"container-{next(self._numbers)}"
        if name in self.containers:
            raise web.HTTPConflict(text=f"the name {name} is already in use")
        self.containers[name] = settings
        return {"Id": name}

    def _describe(self, name):
        return {
            "Id": name,
            "Config": {"Tty": True},
            "State": {"Status": "running" if "ryuk" in name else "exited"},
            "NetworkSettings": {"Ports": {"8080/tcp": [{"HostPort": self._ryuk_port}]}},
        }
