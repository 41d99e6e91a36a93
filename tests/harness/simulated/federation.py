"""A whole federation from one seed: the product's own nodes on a virtual network and clock."""

import asyncio
import contextlib
import itertools
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from connectors.log import Appended
from connectors.memory import MemoryLog
from schemas.errors import LogError
from streams.federation.io.senders import PREFIX
from streams.federation.peers import EVICTED, Peer
from streams.settings_topic import save_setting
from tests.harness import virtual_time
from tests.harness.network import Path
from tests.harness.oracles.state import Ledger
from tests.harness.partitions import DrivenManager
from tests.harness.simulated.checker import Checker, audit_state
from tests.harness.simulated.limits import small_limits
from tests.harness.simulated.logs import Action, SlowLog, SlowWriter
from tests.harness.simulated.nemesis import Nemesis
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.simulated.region import Node, Profile, Region, strained_links
from tests.harness.simulated.topology import quick_starts
from tests.harness.simulated.violation import Violation, broken_promise
from tests.harness.simulated.watching import watched
from tests.harness.simulated.workload import Writer
from transport.hde.flow import FlowSettings
from transport.session.events import LinkSettings

REGIONS: Final = ["ams", "iad", "sin", "gru", "syd"]
FIVE_SHARE: Final = 0.1  # of the schedules have five regions: each costs three times as much
PAIR_SHARE: Final = 0.3  # have two, and what fails is their data streams, again and again
EVICTED_SHARE: Final = 0.15  # lose a region for good before they heal
LATE_SHARE: Final = 0.3  # of the schedules have a region that joins when the others are at work
OLD_SHARE: Final = 0.3  # begin with logs of merge rules 1, which their first owners switch
HEAL_MS_MAX: Final = 30_000  # of virtual time, from the end of all faults to equality
NAMES: Final = ("vm-1", "vm-2", "rack/é", "job 7", "a", "b", "ä", "0", "c", "d", "e", "f")


@dataclass(slots=True)
class Report:
    """What became of one schedule.

    Attributes:
        check: Which promise was broken; empty when none was.
    """

    seed: int
    steps: int = 0
    records: int = 0
    check: str = ""
    what: str = ""
    faults: list[str] = field(default_factory=list)
    healed_ms: float = 0.0


def run_schedule(seed: int) -> Report:
    """Run one schedule and say what came of it."""
    report = Report(seed)

    async def simulate() -> None:
        async with Federation(report) as federation:
            await federation.run()

    with small_limits(), quick_starts():
        report.check, report.what = broken_promise(lambda: virtual_time.run(simulate()))
    return report


class Federation(World):
    """Two to five regions, the network between them, somebody who writes and somebody who breaks.

    Args:
        report: Its seed decides everything.

    Attributes:
        paths: By the names of two regions.
        gone: The regions that are evicted.
    """

    region_class = Region

    def __init__(self, report: Report) -> None:
        self._report = report
        seed = report.seed
        dice = Random(f"{seed} profile")
        size = Random(f"{seed} regions").random()
        is_pair = size > 1 - PAIR_SHARE
        old = Random(f"{seed} old")
        old_count = old.randint(5, 30) if old.random() < OLD_SHARE else 0
        profile = _draw_profile(dice, bulk_count=8 if is_pair else 2, old_count=old_count)
        names = list(NAMES[: dice.choice((1, 4, 8, len(NAMES)))])
        places = REGIONS[: 5 if size < FIVE_SHARE else 2 if is_pair else 3]
        self.ledger = Ledger(places, profile.partition_count)
        self.checker = Checker(self.ledger)
        self.loop = asyncio.get_running_loop()
        self.profile, self.partition_count = profile, profile.partition_count
        self.gone: set[str] = set()
        self.paths = {pair: _draw_path(dice) for pair in itertools.permutations(places, 2)}
        self._violation: Violation | None = None
        rare = Timers.ALL & ~Timers.STREAMS
        super().__init__(places, settings=_settings(profile), seed=seed, rare=rare)
        for region in self:
            self.checker.watch(region)
        self._dice = Random(f"{seed} actors")
        self._writers = {
            name: Writer(name, region.cluster, self.ledger, Random(f"{seed} writer {name}"), names)
            for name, region in self.regions.items()
        }
        self._write_ms = dice.choice((20.0, 40.0, 90.0))
        self._chaos_ms = dice.choice((600.0, 1_200.0, 2_400.0))
        late = Random(f"{seed} late")
        is_late = late.random() < LATE_SHARE and not is_pair
        self._late_ms = {places[-1]: late.uniform(0.3, 1.0) * self._chaos_ms} if is_late else {}
        is_evicted = Random(f"{seed} evicted").random() < EVICTED_SHARE and not is_pair
        self._evicted = places[0] if is_evicted else ""
        regions, dice = list(self.regions.values()), Random(f"{seed} nemesis")
        self.nemesis = Nemesis(self, regions, dice, is_of_streams=is_pair)

    async def __aenter__(self):
        self.enter_context(strained_links(self.profile))
        self.enter_context(watched(self.checker, self.judge))
        await super().__aenter__()
        delays = Random(f"{self.seed} threads")
        self.loop.thread_delay_s = self.network.send_delay_s = lambda: (
            delays.expovariate(1 / self.profile.lag_ms) / 1_000
        )
        return self

    @property
    def now_ms(self) -> float:
        return self.loop.time() * 1_000

    @property
    def members(self) -> list[Region]:
        return [region for region in self if region.name not in self.gone]

    def after(self, delay_ms: float, action: Action) -> None:
        """Plan an action; whoever planned it checks whether it still makes sense."""
        virtual_time.call_later_outside(delay_ms / 1_000, lambda: self.has_ended or action())

    def judge(self, check, *arguments) -> None:
        """Run a check within a node, which would catch its violation."""
        if self._violation is None and not self.has_ended:
            try:
                check(*arguments)
            except Violation as violation:
                self._violation = violation

    def check(self) -> None:
        for _, _, entry in self.events:
            self.judge(self.checker.on_log, entry)
        self.events.clear()
        if self._violation is not None:
            raise self._violation
        super().check()

    async def run(self) -> None:
        """Write under faults, heal, converge.

        Raises:
            Violation: A promise was broken.
        """
        try:
            await self._run()
        finally:
            self._report.steps = self.loop.steps
            self._report.records = sum(map(len, self.ledger.entries.values()))
            self._report.faults = self.nemesis.done

    def _path_between(self, source, target):
        names = {region.subnet: region.name for region in self}
        return self.paths[tuple(names[host.rpartition(".")[0]] for host, _ in (source, target))]

    async def _end(self) -> None:
        await super()._end()
        for socket in [*self.network.sockets.values()]:  # whose first packet is still held back
            socket.close()

    async def _run(self) -> None:
        for _ in range(self.profile.old_count):
            for region in self.members:
                self._writers[region.name].write(region.wall_ms())
        for region in self.members:
            self.after(self._late_ms.get(region.name, 0.0), region.revive)
            self._plan_write(region)
            self._plan_snapshot(region)
        while self.now_ms < self._chaos_ms:
            await asyncio.sleep(0.02)
            self.check()
            self._audit()
        if self._evicted and not self.ledger.has_unknown(self._evicted):
            await self._evict(self._evicted)
        self.nemesis.heal()
        for region in self.members:
            self._writers[region.name].skip_unknown(region.wall_ms())
            region.cluster.appended.set()
        healed_ms = self.now_ms
        await self._converge()
        self._report.healed_ms = self.now_ms - healed_ms
        self.checker.check_end()
        for _ in range(2):
            for region in self.members:
                assert region.node is not None
                await self._check_restart(region, region.node)
                with contextlib.suppress(LogError):  # another node took the partition
                    await region.node.snapshot()
            await self._converge()
        await self._deliver_all_again()

    async def _deliver_all_again(self) -> None:
        """That changes nothing. Meanwhile heartbeats compare the digests of the final state."""
        for region in self.members:
            region.node.loses_all_commits = True
            region.group.rebalance()
        await asyncio.sleep(2 * self.profile.settings.heartbeat_ms / 1_000)
        await self._converge()
        self.checker.check_end()

    async def _converge(self) -> None:
        """Wait until all regions are equal."""
        healed_ms = self.now_ms
        while not self.checker.is_converged() or any(r.node.has_work for r in self.members):
            await asyncio.sleep(0.01)
            self.check()
            if self.now_ms > healed_ms + HEAL_MS_MAX:
                raise Violation("after healing all regions become equal", self.checker.difference())

    async def _evict(self, name: str) -> None:
        """Store what `dwcp federation evict` does, also in regions whose node is down."""
        self.gone.add(name)
        self[name].kill()
        for region in self.members:
            evicted = Peer(state=EVICTED).to_json()
            await save_setting(MemoryLog(region.cluster), PREFIX + name, evicted)

    def _plan_write(self, region: Region) -> None:
        def write() -> None:
            if self.now_ms < self._chaos_ms:
                self._writers[region.name].write(region.wall_ms())
                region.cluster.appended.set()
                self._plan_write(region)

        self.after(self._dice.expovariate(1 / self._write_ms), write)

    def _plan_snapshot(self, region: Region) -> None:
        def snapshot() -> None:
            if region.node is not None:
                region.node.begin_snapshot()
            self._plan_snapshot(region)

        delay_ms = self._dice.expovariate(1 / self.profile.snapshot_ms)
        self.after(delay_ms, snapshot)

    def _audit(self) -> None:
        region = self._dice.choice(self.members)
        partition = self._dice.randrange(self.partition_count)
        if region.node is not None and region.node.is_up:
            self.checker.audit(region, partition)

    async def _check_restart(self, region: Region, node: Node) -> None:
        """A node that starts now comes to the same state."""
        log = _Observer(region.cluster, Random(0), _at_once)
        restarted = DrivenManager(region.name, self.ledger.partition_count, log)
        await restarted.recover_all()
        await self._converge()  # a writer that was fenced long ago may have been noticed only now
        alive, digest = node.manager.view.store.digest(), restarted.view.store.digest()
        if digest != alive:
            raise Violation("a restart changes nothing", f"{region.name}: {digest}, not {alive}")
        for state in restarted.view.store.partitions.values():
            audit_state(state, self.ledger)


class _Observer(SlowLog):
    """A log that stays as it is: its writers shut nobody out, and plain appends are not written."""

    async def append(self, *_: object) -> Appended:
        """See `Log`."""
        appended = Appended([0])
        appended.time_ms = self._cluster.last_time_ms
        return appended

    async def open_writer(self, name: str, *_spare_names: str) -> SlowWriter:
        """See `Log`."""
        return await super().open_writer(f"observer of {name}")


async def _at_once() -> None:
    """Let nobody go first."""


def _draw_profile(dice: Random, bulk_count: int, old_count: int) -> Profile:
    settings = LinkSettings(
        heartbeat_ms=300,
        silence_ms=1_000,
        credit_bytes=dice.choice((600, 3_000, 1 << 20)),
        unit_bytes_max=1 << 20,
        flow=FlowSettings(dice.choice((0, 1, 3)), bandwidth_threshold=dice.choice((0, 0.6, 1))),
    )
    return Profile(
        partition_count=dice.choice((1, 2)),
        settings=settings,
        flush_ms=dice.choice((1, 10, 50)),
        batch_bytes_max=dice.choice((1, 500, 4_000)),
        lag_ms=dice.choice((0.2, 1.0, 5.0)),
        snapshot_ms=dice.choice((60.0, 250.0, 1_000.0)),
        bulk_count=bulk_count,
        old_count=old_count,
    )


def _settings(profile: Profile) -> dict[str, Any]:
    streams = {"data_streams_max": 4, "connect_ms": 800, "drain_ms": 300, "stall_ms": 1_500}
    return LEAN | {
        "state": {"partition_count": profile.partition_count},
        "link": {"flush_ms": profile.flush_ms, **streams},
        "group": {"heartbeat_s": 0.2},
    }


def _draw_path(dice: Random) -> Path:
    return Path(
        delay_ms_min=dice.uniform(0.5, 40),
        delay_ms_mean=dice.uniform(0.1, 10),
        jitter_ms=dice.uniform(0, 5),
        split_share=dice.choice((0.0, 0.2, 1.0)),
    )
