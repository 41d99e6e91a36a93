"""A whole federation from one seed: the product's own nodes on a virtual network and clock."""

import asyncio
import contextlib
import gc
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from schemas.errors import LogError
from tests.harness.network import Network, NetworkLoop, Path, virtual_sockets
from tests.harness.oracles.state import Ledger
from tests.harness.partitions import DrivenManager
from tests.harness.simulated.checker import Checker, audit_state
from tests.harness.simulated.limits import small_limits
from tests.harness.simulated.logs import SlowLog, SlowWriter
from tests.harness.simulated.nemesis import Nemesis
from tests.harness.simulated.region import Node, Profile, Region, World
from tests.harness.simulated.violation import Violation, broken_promise
from tests.harness.simulated.watching import watched
from tests.harness.simulated.workload import Writer
from tests.harness.virtual_time import virtual_process
from transport.hde.flow import FlowSettings
from transport.session.events import LinkSettings

REGIONS: Final = ["ams", "iad", "sin", "gru", "syd"]
FIVE_SHARE: Final = 0.1  # of the schedules have five regions: each costs three times as much
PAIR_SHARE: Final = 0.3  # have two, and what fails is their data streams, again and again
EVICTED_SHARE: Final = 0.15  # lose a region for good before they heal
LATE_SHARE: Final = 0.3  # of the schedules have a region that joins when the others are at work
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

    def simulate() -> None:
        with asyncio.Runner(loop_factory=NetworkLoop) as runner:
            loop = runner.get_loop()
            assert isinstance(loop, NetworkLoop)
            with virtual_process(loop), virtual_sockets():
                federation = Federation(loop, report)
                try:
                    with watched(federation.checker):
                        runner.run(federation.run())
                finally:
                    _end_all(loop)

    with small_limits():
        report.check, report.what = broken_promise(simulate)
    gc.unfreeze()  # what restores froze is garbage now
    return report


def _end_all(loop: asyncio.AbstractEventLoop) -> None:
    """End all tasks; what they break on their way is of no interest after the first violation."""
    while tasks := asyncio.all_tasks(loop):
        for task in sorted(tasks, key=hash):
            task.cancel()
        with contextlib.suppress(Violation):
            loop.run_until_complete(asyncio.wait(tasks))


class Federation:
    """Three or five regions, the network between them, somebody who writes and somebody who breaks.

    Args:
        loop: Where it lives.
        report: Its seed decides everything.
    """

    def __init__(self, loop: NetworkLoop, report: Report) -> None:
        self._report = report
        seed = report.seed
        dice = Random(f"{seed} profile")
        size = Random(f"{seed} regions").random()
        is_pair = size > 1 - PAIR_SHARE
        profile = _draw_profile(dice, bulk_count=8 if is_pair else 2)
        names = list(NAMES[: dice.choice((1, 4, 8, len(NAMES)))])
        places = REGIONS[: 5 if size < FIVE_SHARE else 2 if is_pair else 3]
        self.ledger = Ledger(places, profile.partition_count)
        self.checker = Checker(self.ledger)
        loop.network = Network(loop, Random(f"{seed} network"), places)
        for path in loop.network.paths.values():
            _draw_path(dice, path)
        delays = Random(f"{seed} threads")
        loop.thread_delay_s = loop.network.send_delay_s = lambda: (
            delays.expovariate(1 / profile.lag_ms) / 1_000
        )
        self.world = World(loop, self.checker, profile, places)
        self.regions = {
            name: Region(self.world, name, Random(f"{seed} region {name}")) for name in places
        }
        for region in self.regions.values():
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
        self.nemesis = Nemesis(self.world, regions, dice, is_of_streams=is_pair)

    async def run(self) -> None:
        """Write under faults, heal, converge.

        Raises:
            Violation: A promise was broken.
        """
        self.world.loop.set_exception_handler(self._on_error)
        try:
            await self._run()
        finally:
            self._report.steps = self.world.loop.steps
            self._report.records = sum(map(len, self.ledger.entries.values()))
            self._report.faults = self.nemesis.done
            for region in self.regions.values():
                region.kill()

    def _on_error(self, loop: asyncio.AbstractEventLoop, found: dict[str, Any]) -> None:
        """Take what asyncio would only log."""
        error = found.get("exception") or RuntimeError(found["message"])
        if not isinstance(error, Violation) and not loop.is_closed():
            loop.call_soon(self.checker.on_crash, error)

    async def _run(self) -> None:
        for region in self.regions.values():
            self.world.after(self._late_ms.get(region.name, 0.0), region.start)
            self._plan_write(region)
            self._plan_snapshot(region)
        while self.world.now_ms < self._chaos_ms:
            await asyncio.sleep(0.02)
            self._audit()
        if self._evicted and not self.ledger.has_unknown(self._evicted):
            self._evict(self._evicted)
        self.nemesis.heal()
        for region in self.regions.values():
            self._writers[region.name].skip_unknown(region.wall_ms())
            region.cluster.appended.set()
        self.checker.expect_nothing_new()
        healed_ms = self.world.now_ms
        await self._converge()
        self._report.healed_ms = self.world.now_ms - healed_ms
        self.checker.check_end()
        for _ in range(2):
            for region in self.regions.values():
                assert region.node is not None
                await self._check_restart(region, region.node)
                with contextlib.suppress(LogError):  # another node took the partition
                    await region.node.manager.snapshot_all()
            await self._converge()

    async def _converge(self) -> None:
        """Wait until all regions are equal."""
        healed_ms = self.world.now_ms
        while not self.checker.is_converged() or self._is_something_under_way():
            await asyncio.sleep(0.01)
            if self.world.now_ms > healed_ms + HEAL_MS_MAX:
                raise Violation("after healing all regions become equal", self.checker.difference())

    def _evict(self, name: str) -> None:
        """Let a region be gone for good; the others are told of it."""
        self.world.gone.add(name)
        self.regions.pop(name).kill()
        for region in self.regions.values():
            if region.node is not None:
                region.node.evict(name)

    def _is_something_under_way(self) -> bool:
        """Tell whether bulk data waits, state that came is not durable, or records are unread.

        What an evicted region had sent may still be on its way into a log.
        """
        nodes = [region.node for region in self.regions.values() if region.node is not None]
        return any(
            any(node.bulk.waiting.values())
            or node.exchange.transfers.to_json()
            or node.has_unread
            or any(map(node.listener.has_session, self.world.gone))
            for node in nodes
        )

    def _plan_write(self, region: Region) -> None:
        def write() -> None:
            if self.world.now_ms < self._chaos_ms:
                self._writers[region.name].write(region.wall_ms())
                region.cluster.appended.set()
                self._plan_write(region)

        self.world.after(self._dice.expovariate(1 / self._write_ms), write)

    def _plan_snapshot(self, region: Region) -> None:
        def snapshot() -> None:
            if region.node is not None:
                region.node.begin_snapshot()
            self._plan_snapshot(region)

        delay_ms = self._dice.expovariate(1 / self.world.profile.snapshot_ms)
        self.world.after(delay_ms, snapshot)

    def _audit(self) -> None:
        region = self.regions[self._dice.choice(list(self.regions))]
        if region.node is not None and region.node.is_up:
            self.checker.audit(region, self._dice.randrange(self.ledger.partition_count))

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
    """A log that stays as it is: its writers shut nobody out, and dead letters are not written."""

    async def append(self, *_: object) -> list[int]:
        """See `Log`."""
        return []

    async def open_writer(self, name: str, *_spare_names: str) -> SlowWriter:
        """See `Log`."""
        return await super().open_writer(f"observer of {name}")


async def _at_once() -> None:
    """Let nobody go first."""


def _draw_profile(dice: Random, bulk_count: int) -> Profile:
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
    )


def _draw_path(dice: Random, path: Path) -> None:
    path.delay_ms_min = dice.uniform(0.5, 40)
    path.delay_ms_mean = dice.uniform(0.1, 10)
    path.jitter_ms = dice.uniform(0, 5)
    path.split_share = dice.choice((0.0, 0.2, 1.0))
