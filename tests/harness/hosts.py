"""A fleet of hosts behind nginx with TLS, while their region's nodes and brokers restart in turn.

Each host has its own client. It sends heartbeats, holds a lease and follows its own VMs, which a
scheduler keeps moving. The proxy has the configuration that the manual gives.
"""

import asyncio
import contextlib
import functools
import random
import secrets
import ssl
import time
from dataclasses import dataclass, field

import aiohttp
import psutil
from dwcp_client import Client

from connectors.embedded.host import LOOPBACK
from dwcp.demo.node import READY_S, NodeProcess
from streams.web.server.file_limit import raise_file_limit
from tests.harness.certs import Certificates
from tests.harness.nginx import fleet_nginx
from tests.harness.regions import running_regions
from tests.harness.servers import on_server_loop
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import pause_s, until

LEASE_S = 30
HEARTBEAT_S = 10
HOST_VMS = 5
STARTS_PER_S = 20  # one process makes the TLS handshakes of all hosts
MOVES_PER_S = 20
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
    failed_calls: list = field(default_factory=list)

    @property
    def has_passed(self):
        return not any([self.lost_leases, self.wrong_tables, self.failed_probes, self.failed_calls])


class TlsNode(NodeProcess):
    def __init__(self, context, name, folder, **options):
        super().__init__(name, folder, **options)
        self.url = self.url.replace("http:", "https:")
        self.is_serving = False
        self._context = context

    async def probe(self, path):
        """Return what is wrong, if anything; on a new connection, as a kubelet asks."""
        try:
            async with (
                asyncio.timeout(PROBE_S[path]),
                aiohttp.ClientSession() as session,
                session.get(self.url + path, ssl=self._context) as response,
            ):
                return "" if response.ok else f"HTTP {response.status}"
        except (aiohttp.ClientError, TimeoutError) as error:
            return repr(error)

    async def _wait_until_ready(self, process, log_start):
        async def is_ready():
            assert process.exit_code is None, self.last_words()
            return self._has_logged(b"joined", log_start) and not await self.probe("/ready")

        await until(is_ready, READY_S, self.name)
        self.is_serving = True


class Host:
    def __init__(self, name, client, report):
        self.name, self._client, self._report = name, client, report
        self.lock = self.table = None

    async def beat(self):
        due_s = time.monotonic() + random.Random(self.name).uniform(0, HEARTBEAT_S)
        while True:
            await pause_s(due_s - time.monotonic())
            due_s = time.monotonic() + HEARTBEAT_S
            await self._client.put(self.name, {"seen": time.time()}, type="host", ttl_s=60)
            self._report.heartbeats += 1

    async def hold_lease(self):
        lease = self._client.keys.lock(f"hosts/{self.name}", holder=self.name, ttl_s=LEASE_S)
        async with lease as self.lock:
            await self.lock.lost.wait()

    async def follow(self):
        tables = self._client.follow(type="vm", where={"/host": self.name})
        async with contextlib.aclosing(tables):
            async for table in tables:
                self.table = table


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
        tables = {h.name: {vm: entity.document for vm, entity in h.table.items()} for h in hosts}
        return sum(tables[name] != table for name, table in expected.items())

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
    calm_s: float  # after each restart
    has_three_brokers: bool  # otherwise there is one, which keeps running
    kills: bool = False


async def run(folder, plan, say=print):
    raise_file_limit(8 * plan.hosts + 1_024)  # nginx inherits it
    authority, token = Certificates(folder).authority, secrets.token_hex(16)
    certificate = authority.issue("eu", hosts=[LOOPBACK, "localhost"]).path
    context = ssl.create_default_context(cafile=authority.ca_path)
    files = {"cert": certificate, "key": certificate.with_suffix(".key"), "ca": authority.ca_path}
    (folder / "token").write_text(token)
    secret = {"file": str(folder / "token")}
    tls = {name: str(path) for name, path in files.items()}
    three = (
        (lambda region: ThreeBrokers(region.folder / "kafka")) if plan.has_three_brokers else None
    )
    with running_regions(
        folder,
        ("eu",),
        make_broker=three,
        node_class=functools.partial(TlsNode, context),
        node_count=2,
        is_plain=True,
        node_config={
            "web": {"tls": tls, "read_token": secret, "write_token": secret},
            "state": {"merge_rules": 2, "merged_topic": True},
        },
    ) as cluster:
        region = cluster.regions["eu"]
        async with fleet_nginx(
            folder, [node.web_port for node in region.nodes], certificate
        ) as url:
            new_client = functools.partial(Client, url, token=token, context=context)
            return await _run(region, new_client, plan, say)


async def _run(region, new_client, plan, say):
    report, names = Report(plan.hosts), [f"host-{number}" for number in range(plan.hosts)]
    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(new_client())
        scheduler = Scheduler(client, names, report)
        await scheduler.fill()
        hosts = [Host(n, await stack.enter_async_context(new_client()), report) for n in names]
        say(f"starting {len(hosts):,} hosts")
        works = [on_server_loop(_keep_probing(node, report)) for node in region.nodes]
        tasks = [asyncio.create_task(_noting_failure(work, report)) for work in works]
        tasks.append(moving := asyncio.create_task(scheduler.keep_moving()))
        stack.push_async_callback(_cancel, tasks)
        for host in hosts:
            works = host.beat(), host.hold_lease(), host.follow()
            tasks += [asyncio.create_task(_noting_failure(work, report)) for work in works]
            await pause_s(1 / STARTS_PER_S)
        await until(lambda: all(h.lock and h.table is not None for h in hosts), WAIT_S, "all hosts")
        for server in [*region.nodes, *(region.broker.brokers if plan.has_three_brokers else ())]:
            say(
                f"restarting {server.name}; leases lost: {sum(h.lock.lost.is_set() for h in hosts)}"
            )
            await on_server_loop(_restart(region, server, plan))
            report.restarts.append(server.name)
            await pause_s(plan.calm_s)
        scheduler.is_moving = False
        await moving
        with contextlib.suppress(TimeoutError):
            await until(lambda: not scheduler.wrong_count(hosts), 60, "right tables")
        report.wrong_tables = scheduler.wrong_count(hosts)
        fences = {key: held.version async for key, held in client.keys.scan("hosts/")}
        locks = [host.lock for host in hosts]
        report.lost_leases = sum(k.lost.is_set() or fences.get(k.key) != k.fence for k in locks)
    return report


async def _restart(region, server, plan):
    server.is_serving = False
    if plan.kills:
        server.process.kill()
    await server.stop()
    if server in region.nodes:
        await region.start_node(region.nodes.index(server))
    else:
        await server.start()
        await region.broker.wait_for_all()
        await region.broker.settle()


async def _keep_probing(node, report):
    while True:
        await pause_s(1)
        for path in PROBE_S if node.is_serving else ():
            began_s = time.monotonic()
            failure = await node.probe(path)
            if not node.is_serving:
                break
            report.probes += 1
            report.slowest_probe_s = max(
                report.slowest_probe_s, round(time.monotonic() - began_s, 2)
            )
            memory_mb = psutil.Process(node.process.pid).memory_info().rss // 1_000_000
            report.node_memory_mb = max(report.node_memory_mb, memory_mb)
            if failure:
                report.failed_probes.append(f"{time.strftime('%X')} {node.name}{path}: {failure}")


async def _noting_failure(work, report):
    try:
        await work
    except Exception as error:  # noqa: BLE001 - reported
        report.failed_calls.append(f"{work.__name__}: {error!r}")


async def _cancel(tasks):
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
