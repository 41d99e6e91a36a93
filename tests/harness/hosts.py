"""A fleet of hosts behind nginx with TLS, while their region's nodes and brokers restart in turn.

A scheduler keeps moving their VMs. The proxy has the configuration that the manual gives, but TLS
ends there. Most hosts use the Go client, because all of them share the servers' machine.
"""

import asyncio
import contextlib
import functools
import itertools
import random
import secrets
import ssl
import time
from collections import Counter
from dataclasses import dataclass, field

import aiohttp
import psutil
from dwcp_client import Client

from connectors.embedded.host import LOOPBACK
from dwcp.client.http import get_json
from streams.web.server.file_limit import raise_file_limit
from tests.harness.certs import Certificates
from tests.harness.host_clients import GoHosts, PythonHosts, build_go_hosts
from tests.harness.memory_region import cancel
from tests.harness.nginx import fleet_nginx
from tests.harness.regions import running_regions
from tests.harness.servers import on_server_loop
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import pause_s, until

PYTHON_HOSTS = 20
HOST_VMS = 5
STARTS_PER_S = 10
MOVES_PER_S = 10
PROBE_S = {"/": 10, "/ready": 5}  # the chart's timeouts
WAIT_S = 180


@dataclass
class Report:
    hosts: int
    restarts: list = field(default_factory=list)
    heartbeats: int = 0
    moves: int = 0
    probes: int = 0
    slowest_probe_s: float = 0.0
    node_memory_mb: int = 0
    lost_leases: int = 0
    wrong_tables: int = 0
    failed_probes: list = field(default_factory=list)
    failed_calls: dict = field(default_factory=dict)

    @property
    def has_passed(self):
        return not any([self.lost_leases, self.wrong_tables, self.failed_probes, self.failed_calls])


class Scheduler:
    """Its `vms` are the model that the hosts' tables are compared with."""

    def __init__(self, client, host_names, report):
        self._client, self._host_names, self._report = client, host_names, report
        self._dice = random.Random(1)
        self.vms = {f"vm-{n}": {"host": host} for n, host in enumerate(host_names * HOST_VMS)}
        self.is_moving = True

    async def fill(self):
        async def put_all():
            for name in names:
                await self._client.put(name, self.vms[name], type="vm")

        names = iter(self.vms)
        await asyncio.gather(*(put_all() for _ in range(64)))

    async def keep_moving(self):
        names = [*self.vms]
        while self.is_moving:
            await asyncio.gather(
                pause_s(1), *map(self._move, self._dice.sample(names, MOVES_PER_S))
            )

    def wrong_count(self, hosts):
        expected = {host.name: {} for host in hosts}
        for name, document in self.vms.items():
            expected[document["host"]][name] = document
        return sum(host.table != expected[host.name] for host in hosts)

    async def _move(self, name):
        self._report.moves += 1
        if self._dice.random() < 0.1:
            self.vms.pop(name, None)
            await self._client.delete(name)
        else:
            self.vms[name] = {"host": self._dice.choice(self._host_names), "n": self._report.moves}
            await self._client.put(name, self.vms[name], type="vm")


@dataclass(frozen=True)
class Plan:
    hosts: int
    calm_s: float  # between restarts
    has_three_brokers: bool  # otherwise there is one, which keeps running
    kills: bool = False


async def run(folder, plan, say=print):
    raise_file_limit(8 * plan.hosts + 1_024)  # nginx inherits it
    authority, token = Certificates(folder).authority, secrets.token_hex(16)
    certificate = authority.issue("eu", hosts=[LOOPBACK]).path
    context = ssl.create_default_context(cafile=authority.ca_path)
    program = build_go_hosts(folder)
    (folder / "token").write_text(token)
    config = {
        "web": {"write_token": {"file": str(folder / "token")}, "write_token_reads": True},
    }
    options = {"node_count": 2, "is_plain": True, "node_config": config}
    if plan.has_three_brokers:
        options["make_broker"] = lambda region: ThreeBrokers(region.folder / "kafka")
    with running_regions(folder, ("eu",), **options) as cluster:
        region = cluster.regions["eu"]
        async with fleet_nginx(folder, [n.web_port for n in region.nodes], certificate) as url:
            new_client = functools.partial(Client, url, token=token, context=context)
            async with (
                new_client() as client,
                PythonHosts(new_client) as in_python,
                GoHosts(program, url, token, authority.ca_path) as in_go,
            ):
                return await Run(region, plan, in_python, in_go).play(client, say)


class Run:
    def __init__(self, region, plan, in_python, in_go):
        self._region, self._plan, self._in_python, self._in_go = region, plan, in_python, in_go
        self._report = Report(plan.hosts)
        self._restarting = None

    async def play(self, client, say):
        region, plan, report = self._region, self._plan, self._report
        names = [f"host-{number}" for number in range(plan.hosts)]
        scheduler = Scheduler(client, names, report)
        await scheduler.fill()
        async with contextlib.AsyncExitStack() as stack:
            moving = asyncio.create_task(scheduler.keep_moving())
            for task in (moving, *map(asyncio.create_task, map(self._keep_probing, region.nodes))):
                stack.push_async_callback(cancel, task)
            say(f"starting {len(names):,} hosts")
            for number, name in enumerate(names):
                await (self._in_python if number < PYTHON_HOSTS else self._in_go).start(name)
                await pause_s(1 / STARTS_PER_S)
            hosts = await self._hosts_once(lambda hosts: all(map(_has_started, hosts)))
            assert all(map(_has_started, hosts))
            brokers = region.broker.brokers if plan.has_three_brokers else []
            for server in region.nodes + brokers:
                await pause_s(plan.calm_s)
                failed_count = sum(bool(h.is_lost or h.failure) for h in await self._hosts())
                say(f"{failed_count} hosts have failed; restarting {server.name}")
                await on_server_loop(self._restart(server))
            await pause_s(plan.calm_s)
            scheduler.is_moving = False
            await moving
            hosts = await self._hosts_once(lambda hosts: not scheduler.wrong_count(hosts))
        fences = {held.value: held.version async for _, held in client.keys.scan("hosts/")}
        report.lost_leases = sum(h.is_lost or fences.get(h.name) != h.fence for h in hosts)
        report.wrong_tables = scheduler.wrong_count(hosts)
        report.heartbeats = sum(host.heartbeats for host in hosts)
        failures = Counter(host.failure.replace(host.name, "") for host in hosts if host.failure)
        report.failed_calls = dict(failures.most_common(10))
        return report

    async def _hosts(self):
        return await self._in_python.states() + await self._in_go.states()

    async def _hosts_once(self, are_right):
        """Return the hosts' states when they are right, or after `WAIT_S`."""
        deadline_s = time.monotonic() + WAIT_S
        while not are_right(hosts := await self._hosts()) and time.monotonic() < deadline_s:
            await pause_s(1)
        return hosts

    async def _restart(self, server):
        region, self._restarting = self._region, server
        if self._plan.kills:
            server.process.kill()
        await server.stop()
        if server in region.nodes:
            await region.start_node(region.nodes.index(server))
            await until(lambda: self._holds_partitions(server), WAIT_S, "its partitions")
        else:
            await server.start()
            await region.broker.wait_for_all()
            await region.broker.settle()
        self._restarting = None
        self._report.restarts.append(server.name)

    async def _holds_partitions(self, node):
        await pause_s(0.5)
        status = await get_json(node.url, "/status", self._region.read_access())
        return status["is_ready"] and status["ownership"]["holds"]

    async def _keep_probing(self, node):
        report = self._report
        for path in itertools.cycle(PROBE_S):
            await pause_s(0.5)
            was_restarting, began_s = node is self._restarting, time.monotonic()
            failure = await _probe(node.url, path)
            if was_restarting or node is self._restarting:
                continue
            report.probes += 1
            took_s = round(time.monotonic() - began_s, 2)
            report.slowest_probe_s = max(report.slowest_probe_s, took_s)
            with contextlib.suppress(psutil.NoSuchProcess):
                memory_mb = psutil.Process(node.process.pid).memory_info().rss // 1_000_000
                report.node_memory_mb = max(report.node_memory_mb, memory_mb)
            if failure:
                report.failed_probes.append(f"{time.strftime('%X')} {node.name}{path}: {failure}")


def _has_started(host):
    return host.failure or (host.fence and host.table is not None)


async def _probe(url, path):
    """Return what is wrong, if anything; on a new connection, as a kubelet asks."""
    try:
        async with asyncio.timeout(PROBE_S[path]), aiohttp.request("GET", url + path) as response:
            return "" if response.ok else f"HTTP {response.status}"
    except (aiohttp.ClientError, TimeoutError) as error:
        return repr(error)
