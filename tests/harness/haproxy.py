"""Debian's haproxy as a TCP balancer: round robin, with health checks and no stickiness."""

import asyncio
import contextlib
import os
import shutil

import pytest

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.process import GuardedProcess
from tests.harness.waiting import until

_CONFIG = """\
global
    maxconn 256
    nbthread 1
defaults
    mode tcp
    option redispatch
    timeout connect 5s
    timeout client 50s
    timeout server 50s
listen links
    bind {address}
    balance roundrobin
"""


class Haproxy:
    """One process on loopback. The ports behind it need not be open yet."""

    def __init__(self, folder):
        self._program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
        if self._program is None:
            pytest.skip("Debian's haproxy is not installed")
        self._port = free_port()
        self._config = folder / f"haproxy-{self._port}.cfg"
        self._process = None
        self.address = f"{LOOPBACK}:{self._port}"

    async def start(self, ports):
        servers = (f"    server n{port} {LOOPBACK}:{port} check inter 500ms\n" for port in ports)
        self._config.write_text(_CONFIG.format(address=self.address) + "".join(servers))
        command = [self._program, "-db", "-f", str(self._config)]
        with self._config.with_suffix(".log").open("ab") as log:
            self._process = await GuardedProcess.start(command, stdout=log, stderr=log)
        await until(self._is_listening, 60, "haproxy")

    async def stop(self):
        if self._process is not None:
            await self._process.stop()

    async def _is_listening(self):
        assert self._process.exit_code is None, self._config.with_suffix(".log").read_text()
        with contextlib.suppress(ConnectionError):
            _, writer = await asyncio.open_connection(LOOPBACK, self._port)
            writer.close()
            await writer.wait_closed()
            return True
        return False
