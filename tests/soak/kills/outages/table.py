"""What one lost machine costs: runs the events in turn, and reports a row for each."""

import asyncio
import contextlib
import time
from dataclasses import dataclass, field

import psutil

from benchmarks.state_rates.fleet import Fleet, Shape
from benchmarks.state_rates.stock import produce, stock_producer
from dwcp.config.region import StateConfig
from streams.topics import STATE
from streams.web.server.file_limit import raise_file_limit
from tests.harness.regions import Regions, new_broker, running
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import pause_s
from tests.soak.kills.outages.events import EVENTS, Machines, Victim
from tests.soak.kills.outages.services import PARTITIONS, Hosts, PlainWriter, Service
from tests.soak.kills.outages.stock_clients import StockClients
from tests.soak.kills.outages.waits import Aim, Audit, Tally, judge

REGION, PEER = "eu", "us"
NO_FAULT = "no-fault"
ROWS = (NO_FAULT, *EVENTS)
NO_FAULT_S = 10
POLL_S = 0.2
RECOVERY_S = 120
LOADING_S = 900
KAFKA_SETTINGS = {
    # Kafka's own defaults, which the embedded broker and the tests shorten.
    "broker.session.timeout.ms": "9000",
    "broker.heartbeat.interval.ms": "2000",
    "replica.lag.time.max.ms": "30000",
    "group.initial.rebalance.delay.ms": "3000",
    "auto.leader.rebalance.enable": "false",  # it would move leaders in the middle of another row
}


@dataclass(frozen=True)
class Plan:
    rows: tuple[str, ...]
    hosts: int
    lease_s: int
    entities: int
    hold_s: float | None  # replaces each event's own


@dataclass(frozen=True)
class Row:
    name: str
    victims: list[str]
    began: str  # as in the nodes' logs
    seconds: int
    waits_s: dict[str, float]
    bound_s: float | None
    expired_hosts: dict[str, int]
    lost_leases: int
    errors: dict[str, int]  # that the client raised; the wait includes the caller's retries
    memory_mb: dict[str, int]
    misses: list[str]

    def __str__(self):
        verdict = f"MISSED {', '.join(self.misses)}" if self.misses else "ok"
        return (
            f"{self.began} {' '.join([self.name, *self.victims])}, {self.seconds} s: {verdict}\n"
            f"  longest waits, s (bound {self.bound_s or 'none'}): {_listed(self.waits_s)}\n"
            f"  live hosts expired: {_listed(self.expired_hosts)}; "
            f"leases lost: {self.lost_leases}; "
            f"errors: {_listed(self.errors)}; MB: {_listed(self.memory_mb)}"
        )


@dataclass
class Report:
    hosts: int
    lease_s: int
    entities: int
    rows: list[Row] = field(default_factory=list)
    unrecovered: list[str] = field(default_factory=list)  # ends the run, without the audit
    checked_writes: int = 0
    lost: dict[str, int] | None = None
    duplicated: dict[str, int] | None = None

    @property
    def has_passed(self):
        misses = [row.misses for row in self.rows]
        return not any([self.unrecovered, self.lost, self.duplicated, *misses])


class UnrecoveredError(Exception):
    """Its arguments name what has not recovered."""


async def run(folder, plan, say=print):
    def make_broker(region):
        if region.name == PEER:
            return new_broker(region.folder / "kafka")
        return ThreeBrokers(region.folder / "kafka", settings=KAFKA_SETTINGS, has_controller=True)

    raise_file_limit(8 * plan.hosts + 1_024)
    state = {"snapshot_interval_s": StateConfig().snapshot_interval_s}  # the demo's is shorter
    cluster = Regions(
        folder, (REGION, PEER), make_broker=make_broker, node_count=2, node_config={"state": state}
    )
    del cluster.regions[PEER].nodes[1:]
    say(f"{time.strftime('%X')} starting in {folder}")
    with running(cluster):
        return await Table(cluster.regions[REGION], cluster.regions[PEER], plan, say).play()


class Table:
    def __init__(self, region, peer, plan, say):
        self._region, self._peer, self._plan, self._say = region, peer, plan, say
        self._machines = Machines(region)
        self._report = Report(plan.hosts, plan.lease_s, plan.entities)
        tally, audit = self._tally, self._audit = Tally(), Audit()
        self._direct = Service("direct", tally, audit)  # asks the victim first
        self._indirect = Service("indirect", tally, audit)  # asks the node that forwards to it
        self._plain, self._hosts = PlainWriter(tally), Hosts(tally, plan.lease_s)
        self._stock = StockClients(tally, audit)

    async def play(self):
        async with self._stock, self._direct, self._indirect, self._plain, self._hosts:
            try:
                await self._start()
                for name in self._plan.rows:
                    await self._play_event(name)
                await self._check_writes()
            except UnrecoveredError as error:
                self._report.unrecovered = [*error.args]
        return self._report

    async def _start(self):
        await self._machines.wait_for_shares()
        urls = [node.url for node in await self._machines.nodes()]
        await self._stock.start(self._region, self._peer)
        await asyncio.to_thread(_preload, self._region, self._plan.entities)
        await self._direct.start(urls, self._peer.url)
        await self._indirect.start(urls[::-1], self._peer.url)
        await self._plain.start(urls[1])
        await pause_s(POLL_S)  # until every caller can be hurried
        await self._recover(LOADING_S if self._plan.entities else RECOVERY_S)
        await self._hosts.start(urls, self._plan.hosts)
        await self._recover()

    async def _play_event(self, name):
        if name == NO_FAULT:
            async with self._row(name, Aim.PLANNED, []):
                await pause_s(self._plan.hold_s or NO_FAULT_S)
            return
        event = EVENTS[name]
        victims = await self._machines.choose(event.victim)
        if event.victim is Victim.NODE:
            await self._point_clients_at(*victims)
        await self._recover()
        is_total = event.victim is Victim.ALL_BROKERS  # nothing can recover before the return
        async with self._row(name, event.aim, victims):
            hold_s = self._plan.hold_s or event.hold_s(self._plan.lease_s)
            self._machines.strike(victims, event.signal)
            self._hurry()
            await asyncio.gather(
                self._machines.wait_for_exit(victims, event.signal), pause_s(hold_s)
            )
            if is_total:
                await self._machines.restore(victims, event.signal)
        if not is_total:
            async with self._row(f"{name}-return", event.return_aim, victims):
                await self._machines.restore(victims, event.signal)

    async def _point_clients_at(self, victim):
        (survivor,) = (node for node in self._region.nodes if node is not victim)
        await self._direct.use([victim.url, survivor.url])
        await self._indirect.use([survivor.url, victim.url])
        await self._plain.use(survivor.url)

    @contextlib.asynccontextmanager
    async def _row(self, name, aim, victims):
        """Report a block and the recovery after it. Losses between rows count for the next."""
        tally, began, began_s = self._tally, time.strftime("%X"), time.monotonic()
        tally.reset_waits()
        has_recovered = False
        try:
            yield
            await self._recover()
            has_recovered = True
        finally:
            verdict = judge(aim, tally)
            row = Row(
                name=name,
                victims=[server.name for server in victims],
                began=began,
                seconds=round(time.monotonic() - began_s),
                waits_s=tally.longest_waits_s(),
                bound_s=verdict.bound_s,
                expired_hosts={each: len(tally.expired_hosts[each]) for each in (REGION, PEER)},
                lost_leases=tally.lost_leases,
                errors=dict(tally.errors),
                memory_mb=_memory_mb(self._region.nodes + self._peer.nodes),
                misses=verdict.misses if has_recovered else [*verdict.misses, "recovery"],
            )
            tally.reset_losses()
            self._report.rows.append(row)
            self._say(str(row))

    async def _recover(self, timeout_s=RECOVERY_S):
        """Wait until each probe was served anew, and each host is shown and has its lease."""

        def lagging():
            names = sorted(probe.value for probe in self._tally.lagging(since_s))
            if self._hosts.without_lease:
                names.append("leases")
            hidden = (r for r in (REGION, PEER) if self._hosts.names - self._stock.shown_hosts[r])
            return names + [f"hosts in {region}" for region in hidden]

        since_s = time.monotonic()
        self._hurry()
        await pause_s(POLL_S)
        await _until_none(lagging, timeout_s)

    def _hurry(self):
        for workload in (self._direct, self._indirect, self._plain, self._stock):
            workload.hurry()

    async def _check_writes(self):
        # The dead host also proves that the readers of `dwcp.merged` would notice an expiry.
        def unexpired():
            regions = {REGION, PEER} - self._stock.regions_with_dead_host
            return [f"the dead host's expiry in {region}" for region in sorted(regions)]

        await _until_none(unexpired, RECOVERY_S)
        await self._stock.audit(self._recover)
        await asyncio.gather(self._direct.audit(), self._indirect.audit())
        self._report.checked_writes = self._audit.checked
        self._report.lost = dict(self._audit.lost)
        self._report.duplicated = dict(self._audit.duplicated)


async def _until_none(find_missing, timeout_s):
    deadline_s = time.monotonic() + timeout_s
    while missing := find_missing():
        if time.monotonic() > deadline_s:
            raise UnrecoveredError(*missing)
        await pause_s(POLL_S)


def _preload(region, count):
    fleet = Fleet(count, region.name, PARTITIONS)
    producer = stock_producer(region.broker.bootstrap, STATE, "lz4")
    produce(producer, STATE, fleet.messages(Shape.BATCH, fleet.ids))


def _memory_mb(nodes):
    processes = {node.name: psutil.Process(node.process.pid) for node in nodes if node.is_running}
    return {name: process.memory_info().rss // 1_000_000 for name, process in processes.items()}


def _listed(figures):
    return ", ".join(f"{name} {figure}" for name, figure in figures.items()) or "none"
