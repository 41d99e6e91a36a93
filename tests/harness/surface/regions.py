"""Two linked regions whose nodes run any release."""

import asyncio
import contextlib
import json
import subprocess

import aiohttp

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from connectors.embedded.process import GuardedProcess
from dwcp.certs.authority import Authority
from tests.harness.releases import Release
from tests.harness.repository import ROOT
from tests.harness.waiting import until

CURRENT = Release(ROOT)


class Region:
    def __init__(self, name, folder):
        self.name = name
        self.folder = folder
        self.broker = KafkaBroker(folder / f"{name}-kafka", port=free_port())
        self.config = folder / f"{name}.yaml"
        self.log = folder / f"{name}.log"
        self.link = f"127.0.0.1:{free_port()}"
        self.web_port = free_port()
        self.url = f"http://127.0.0.1:{self.web_port}"
        self._node = None

    def write_config(self, peer, sections):
        files = {"ca": "ca.pem", "cert": f"{self.name}.pem", "key": f"{self.name}.key"}
        tls = {kind: str(self.folder / "certs" / name) for kind, name in files.items()}
        config = {
            "region": self.name,
            "data_dir": str(self.folder / self.name),
            "kafka": {"bootstrap": self.broker.bootstrap},
            "link": {"listen": self.link, "tls": tls},
            "web": {"port": self.web_port},
            "peers": {peer.name: peer.link},
        }
        self.config.write_text(json.dumps(config | sections))

    async def start(self, release, command="start"):
        with self.log.open("wb") as log:
            self._node = await GuardedProcess.start(
                release.command(command, "--config", self.config),
                env=release.env,
                stdout=log,
                stderr=subprocess.STDOUT,
            )
        await until(self._is_ready, 180, f"the node of {self.name}")

    async def stop(self):
        if self._node is not None:
            await self._node.stop()

    async def request(self, path, body=None):
        """GET a path, or POST a body to it; return the answer's text, whatever its status."""
        method = "GET" if body is None else "POST"
        async with aiohttp.request(method, self.url + path, json=body) as response:
            return await response.text()

    async def until_shown(self, path, text):
        async def is_shown():
            return text in await self.request(path)

        await until(is_shown, 90, f"{text} in {path} of {self.name}")

    async def _is_ready(self):
        assert self._node.exit_code is None, self.log.read_text()
        try:
            return json.loads(await self.request("/status")).get("is_ready")
        except aiohttp.ClientError:
            return False


@contextlib.asynccontextmanager
async def two_regions(folder, **sections):
    """Yield regions east and west with running brokers; the caller starts their nodes."""
    east, west = Region("east", folder), Region("west", folder)
    authority = Authority(folder / "certs")
    authority.init("novacron")
    async with east.broker, west.broker:
        for region, peer in ((east, west), (west, east)):
            authority.issue(region.name)
            region.write_config(peer, sections)
        try:
            yield east, west
        finally:
            await asyncio.gather(east.stop(), west.stop())
