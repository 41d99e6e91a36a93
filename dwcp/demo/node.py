"""One node process of a demo region: configured, started, watched, killed, started again."""

import asyncio
import contextlib
import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import aiohttp

from connectors.embedded.host import LOOPBACK, free_port, local_address
from connectors.embedded.process import GuardedProcess
from schemas.addresses import join_address
from schemas.errors import NodeError, PortInUseError

READY_S: Final = 180.0
_POLL_S: Final = 0.1
_LAST_LINES: Final = 15


class NodePortInUseError(NodeError, PortInUseError):
    """Another program has taken the node's web or link port."""


class NodeProcess:
    """A node, on ports of its own.

    Args:
        name: Its name in its region.
        folder: Where its configuration, its log and its data are.
        is_profiled: Whether it writes `profile_path` when it stops.
        host: Where peers reach it.
        web_port: First port to try for its web server; None: any.

    Attributes:
        link_port: Its port there.
        url: Its web address.
    """

    def __init__(
        self,
        name: str,
        folder: Path,
        *,
        is_profiled: bool = False,
        host: str = LOOPBACK,
        web_port: int | None = None,
    ) -> None:
        self.name = name
        self.folder = folder
        self.link_port = free_port()
        self.web_port = free_port(web_port)
        self.url = f"http://{local_address(self.web_port)}"
        self.profile_path = folder / "node.profile"
        self._is_profiled = is_profiled
        self._host = host
        self._process: GuardedProcess | None = None

    @property
    def link_address(self) -> str:
        """Where peers reach it."""
        return join_address(self._host, self.link_port)

    @property
    def config_path(self) -> Path:
        """Where its configuration is."""
        return self.folder / "region.yaml"

    @property
    def process(self) -> GuardedProcess:
        """The process, also after its end."""
        assert self._process is not None, "the node was not started"
        return self._process

    @property
    def is_running(self) -> bool:
        """Whether the process is there; a paused one is."""
        return self._process is not None and self._process.exit_code is None

    async def start(self, config: Mapping[str, Any]) -> None:
        """Start the process and wait until it is ready.

        Args:
            config: A region's configuration; ports, name and data folder are put in here.

        Raises:
            NodeError: It ended or did not answer in time; with the end of its log.
        """
        self.folder.mkdir(parents=True, exist_ok=True)
        path = self.config_path
        path.write_text(json.dumps(self._with_our_own(config)))  # JSON is YAML
        command = [sys.executable, "-m", "dwcp", "start", "--config", str(path)]
        if self._is_profiled:
            command += ["--profile", str(self.profile_path)]
        with (self.folder / "node.log").open("ab") as log:
            log_start = log.tell()
            self._process = await GuardedProcess.start(
                command, stdout=log, stderr=subprocess.STDOUT, cwd=self.folder
            )
        await self._wait_until_ready(self._process, log_start)

    async def stop(self) -> None:
        """Stop the process in an orderly way."""
        if self._process is not None:
            await self._process.stop()

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        if self._process is not None:
            self._process.kill()

    def last_words(self) -> str:
        """Return the end of the node's log."""
        text = (self.folder / "node.log").read_text(errors="replace")
        return "\n".join(text.splitlines()[-_LAST_LINES:])

    def _with_our_own(self, config: Mapping[str, Any]) -> dict[str, Any]:
        return {
            **config,
            "node": self.name,
            "data_dir": str(self.folder / "data"),
            "link": {**config.get("link", {}), "listen": self.link_address},
            "web": {**config.get("web", {}), "port": self.web_port},
        }

    def _has_logged(self, words: bytes, log_start: int) -> bool:
        with (self.folder / "node.log").open("rb") as log:
            log.seek(log_start)
            return words in b" ".join(log.read().split())  # errors are wrapped

    async def _wait_until_ready(self, process: GuardedProcess, log_start: int) -> None:
        deadline = asyncio.get_running_loop().time() + READY_S
        async with aiohttp.ClientSession() as session:
            while asyncio.get_running_loop().time() < deadline:
                if process.exit_code is not None:
                    await process.wait()  # closes the socket to its guard
                    lost_port = self._has_logged(b"choose a free port", log_start)
                    error_class = NodePortInUseError if lost_port else NodeError
                    raise error_class(f"the node {self.name} ended:\n{self.last_words()}")
                # Until then, whatever answers on the port may be another program.
                if self._has_logged(b"joined", log_start):
                    with contextlib.suppress(aiohttp.ClientError, TimeoutError):
                        async with session.get(f"{self.url}/ready") as answer:
                            if answer.ok:
                                return
                await asyncio.sleep(_POLL_S)
        raise NodeError(f"{self.name} did not answer in {READY_S:g} s:\n{self.last_words()}")
