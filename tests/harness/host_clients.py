"""Simulated hosts, in Python and Go. Each sends heartbeats, holds a lease and follows its VMs."""

import asyncio
import contextlib
import json
import os
import shutil
import subprocess
import time
from dataclasses import dataclass

import pytest
from dwcp_client import DwcpError

from tests.harness.memory_region import cancel
from tests.harness.repository import ROOT
from tests.harness.waiting import pause_s

LEASE_S = 30
HEARTBEAT_S = 15


@dataclass
class HostState:
    name: str
    table: dict | None = None
    fence: int = 0
    is_lost: bool = False
    heartbeats: int = 0
    failure: str = ""


class PythonHosts(contextlib.AsyncExitStack):
    def __init__(self, new_client):
        super().__init__()
        self._new_client, self._states = new_client, []

    async def start(self, name):
        client, host = await self.enter_async_context(self._new_client()), HostState(name)
        self._states.append(host)
        for work in (_beat, _hold_lease, _follow):
            self.push_async_callback(cancel, asyncio.create_task(_run(work, client, host)))

    async def states(self):
        return self._states


async def _run(work, client, host):
    try:
        await work(client, host)
    except DwcpError as error:
        host.failure = f"{work.__name__}: {error}"


async def _beat(client, host):
    while True:
        due_s = time.monotonic() + HEARTBEAT_S
        await client.put(host.name, {"seen": time.time()}, type="host", ttl_s=4 * HEARTBEAT_S)
        host.heartbeats += 1
        await pause_s(due_s - time.monotonic())


async def _hold_lease(client, host):
    async with client.keys.lock(f"hosts/{host.name}", holder=host.name, ttl_s=LEASE_S) as lock:
        host.fence = lock.fence
        await lock.lost.wait()
        host.is_lost = True


async def _follow(client, host):
    async with contextlib.aclosing(client.follow(type="vm", where={"/host": host.name})) as tables:
        async for table in tables:
            host.table = {name: vm.document for name, vm in table.items()}


def build_go_hosts(folder):
    if not shutil.which("go"):
        pytest.skip("Go is not installed")
    command = ["go", "build", "-buildvcs=false", "-o", folder / "hosts", "./internal/hosts"]
    subprocess.run(command, cwd=ROOT / "clients" / "go", check=True)
    return folder / "hosts"


class GoHosts:
    def __init__(self, program, url, token, ca_path):
        self._command = [program, "-url", url, f"-lease={LEASE_S}s", f"-heartbeat={HEARTBEAT_S}s"]
        self._environment = os.environ | {"DWCP_TOKEN": token, "SSL_CERT_FILE": str(ca_path)}

    async def __aenter__(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "limit": 64 << 20}
        self._process = await asyncio.create_subprocess_exec(
            *self._command, env=self._environment, **pipes
        )
        return self

    async def __aexit__(self, *_):
        self._process.stdin.close()
        await self._process.communicate()

    async def start(self, name):
        self._process.stdin.write(f"{name}\n".encode())

    async def states(self):
        self._process.stdin.write(b"\n")
        return [HostState(**state) for state in json.loads(await self._process.stdout.readline())]
