"""A node that runs any release."""

import json
import subprocess

import aiohttp

from connectors.embedded.process import GuardedProcess
from dwcp.demo.node import NodeProcess
from tests.harness.asking import eventually
from tests.harness.releases import CURRENT


class ReleasedNode(NodeProcess):
    release, command = CURRENT, "start"

    async def start(self, config):
        self.folder.mkdir(parents=True, exist_ok=True)
        self.config_path.write_text(json.dumps(self._with_our_own(config)))
        with (self.folder / "node.log").open("wb") as log:
            self._process = await GuardedProcess.start(
                self.release.command(self.command, "--config", self.config_path),
                env=self.release.env,
                stdout=log,
                stderr=subprocess.STDOUT,
            )
        await eventually(self._is_ready, f"the node {self.name}", aiohttp.ClientError)

    async def _is_ready(self):
        assert self.is_running, self.last_words()
        return json.loads(await request(self, "/status")).get("is_ready")


async def request(region, path, body=None):
    """GET a path, or POST a body to it; return the answer's text, whatever its status."""
    method = "GET" if body is None else "POST"
    async with aiohttp.request(method, region.url + path, json=body) as response:
        return await response.text()


async def until_shown(region, path, text):
    async def is_shown():
        return text in await request(region, path)

    await eventually(is_shown, f"{text} in {path} of {region.name}")
