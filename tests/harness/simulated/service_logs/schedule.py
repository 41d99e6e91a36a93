"""A service fails over and comes back, while links, nodes and Kafka fail by dice.

Every schedule has a compaction during an outage, the loss of the origin, a takeover elsewhere, the
old leader's return and the way back. Leaders write and readers read all the while.
"""

import asyncio
import contextlib
import itertools
import random
from collections import Counter, defaultdict

from schemas.errors import first_error
from streams.service_logs.records import parse
from tests.harness.oracles.service_log import (
    BrokenPromiseError,
    LogModel,
    Takeover,
    check_stranded,
    require,
)
from tests.harness.simulated.service_logs.leader import Leader
from tests.harness.simulated.service_logs.regions import LogWorld
from tests.harness.virtual_time import run

PATIENCE_S = 90


class Schedule:
    def __init__(self, world):
        self.world = world
        self.dice = world.dice
        self.model = LogModel()
        self.terms = itertools.count(1)
        self.is_sparse = self.dice.random() < 0.5
        self.counts = Counter()
        self._leaders = {}  # the latest of each region
        self._turns = defaultdict(asyncio.Lock)  # a region's service stands still during promote

    @property
    def leader(self):
        return max(self._leaders.values(), key=lambda leader: leader.epoch)

    def index_after(self, index):
        return index + 1 + self.is_sparse * (index % 5 // 2)

    def note(self, *event):
        """Pytest shows these lines if the schedule fails."""
        print(f"{asyncio.get_running_loop().time():8.3f}", *event)  # noqa: T201

    async def run(self):
        home = self._any_region()
        epoch = (await home.append(failover=True)).ok().epoch
        self._start_leader(home, epoch, Takeover([], set(), set()))
        async with self._traffic():
            await self._faults()
            await self._compact_during_outage()
            await self._faults()
            await self._lose_origin()
            await self._faults()
        await self._settle()
        async with self._traffic():
            await self._faults()
            await self._move_to(home)
            await self._faults()
        await self._settle()
        await self._check_trim()

    @contextlib.asynccontextmanager
    async def _traffic(self):
        is_over = asyncio.Event()

        async def use(region):
            while not is_over.is_set():
                await asyncio.sleep(self.dice.expovariate(2))
                async with self._turns[region]:
                    if region in self._leaders:
                        await self._leaders[region].step()
                if self.dice.random() < 0.3:
                    await self._read(region)

        async with asyncio.TaskGroup() as tasks:
            for region in self.world:
                tasks.create_task(use(region))
            yield
            is_over.set()

    async def _read(self, region, **query):
        held = self.model.held_by(region.name)
        if restored := await region.restore(**query):
            epoch = restored.page.epoch
            self.counts["reads"] += 1
            if "origin" in query and not restored.page["snapshot"]:
                last = (restored.page["last_term"], restored.page["last_index"])
                deleted = self.model.deleted_before(epoch, restored.history, last)
                self.counts["remnants"] += bool(deleted)
                restored.history[:0] = deleted
            self.model.check_read(epoch, restored.history)
            lacking = held[epoch].difference(restored.history)
            require(not lacking, "a region holds what it confirmed", region, epoch, lacking)
        return restored

    async def _faults(self):
        for _ in range(self.dice.randint(1, 3)):
            await self._fault(self._any_region())
            await asyncio.sleep(self.dice.expovariate(1.5))

    async def _fault(self, region):
        kinds = ("cut", "one-sided", "heal", "restart", "crash", "kafka", "deny", "race", "split")
        kind = self.dice.choice(kinds)
        self.note(kind, region)
        self.counts[kind] += 1
        match kind:
            case "cut":
                await self.world.separate(region)
            case "one-sided":
                self.world.block(region, self._any_region(but=region))
            case "heal":
                await self.world.reunite()
            case "restart":
                self.dice.choice(region.slots).kill()
                await region.start()
            case "crash":
                self.leader.region.writes_until_crash = self.dice.randint(1, 6)
                await self._compact()
            case "kafka":
                region.failures = 0.1
            case "deny":
                region.denies_delete = True
            case "race":
                rivals = (region, self._any_region(but=region))
                force = self.dice.random() < 0.3
                await asyncio.gather(*(self._promote(rival, force=force) for rival in rivals))
            case "split":
                await self._split(region)

    async def _split(self, region):
        await self.world.separate(region, self._any_region())
        for rival in dict.fromkeys((region, self._any_region())):
            await self._promote(rival, force=True)

    async def _compact(self):
        leader = self.leader
        async with self._turns[leader.region]:
            leader.write(5)
            leader.compact_all()

    async def _compact_during_outage(self):
        """Either the service cannot ship, or a target misses records that are then trimmed."""
        away = self.dice.choice([self.leader.region, self._any_region()])
        self.note("outage", away)
        away.kill()
        await self._compact()
        await asyncio.sleep(2)
        await away.start()

    async def _lose_origin(self):
        if self.dice.random() < 0.6:
            await self.world.reunite()
        lost = self.leader.region
        heir = self._any_region(but=lost)
        if self.dice.random() < 0.5:  # the heir has to get the last entries from another target
            self.world.block(lost, heir)
        await asyncio.sleep(2)
        self.note("lost", lost)
        await self.world.separate(lost)
        if self.dice.random() < 0.3:
            lost.kill()
        rival = self._any_region(but=heir)
        if self.dice.random() < 0.3:
            await self.world.separate(rival)
            await self._promote(rival, force=self.dice.random() < 0.7)
        await self._move_to(heir)

    async def _move_to(self, region):
        """Promote as an operator does: again after a failure, and by force only if told to."""
        if self.dice.random() < 0.3:
            region.writes_until_crash = self.dice.randint(1, 8)
        force = False
        async for attempt in self._attempts("a takeover succeeds"):
            await region.start()
            answer = await self._promote(region, force=force)
            if answer.status == 200:
                return
            force = answer.reason == "ForceNeeded"
            if attempt == 4:  # no region in reach may have a copy
                await self._mend()

    async def _promote(self, region, *, force):
        async with self._turns[region]:
            calls = [region.promote(force=force) for _ in range(self.dice.choice((1, 1, 1, 2)))]
            answers = await asyncio.gather(*calls)
            for answer in answers:
                self.note("promote", region, force, answer)
                self.counts[f"promote {answer.reason or ('forced' if force else 'plain')}"] += 1
            await self._restore_service(region, answers, force=force)
        return answers[0]

    async def _restore_service(self, region, answers, *, force):
        """A takeover may have happened although its call failed."""
        async for _ in self._attempts("an origin reads its log"):
            if not region.nodes:
                await region.start()
            page = await region.read(origin=region.name, limit=1)
            if page.status == 404:
                return
            if restored := await self._read(region, origin=region.name):
                break
        epoch = restored.page.epoch
        if epoch.number and epoch not in self.model.takeovers:
            everyone = set(self.world.regions)
            absent = everyone - {region.name}
            if all(answer.status == 200 for answer in answers):
                absent = {name for answer in answers for name in answer["unreachable"]}
            takeover = Takeover(restored.history, everyone - absent, absent if force else set())
            self._start_leader(region, epoch, takeover, restored.page.snapshot_index)

    def _start_leader(self, region, epoch, takeover, snapshot_index=0):
        self.note(epoch, takeover)
        self.model.take_over(epoch, takeover)
        self._leaders[region] = Leader(self, region, epoch, takeover.inherited, snapshot_index)

    async def _mend(self):
        self.note("mend")
        for region in self.world:
            region.failures = 0.0
            region.denies_delete = False
            region.writes_until_crash = 0
        await self.world.reunite()

    async def _settle(self):
        """End all faults; then there must be one origin, whose history all regions hold."""
        await self._mend()
        await self._check_conflict()
        self.leader.write(1)
        async for _ in self._attempts("all regions converge"):
            if await self.leader.ship("all"):
                break
            if (await self.leader.region.read(limit=1)).get("superseded_by"):  # by a failed call
                await self._move_to(self.leader.region)
                self.leader.write(1)
        await self._check_copies()
        self.model.check_losses()
        for leader in self._leaders.values():
            if leader is not self.leader:
                await self._check_deposed(leader)

    async def _check_conflict(self):
        """Two takeovers with one number cannot have known of each other."""
        number = self.leader.epoch.number
        rivals = [old.region for old in self._leaders.values() if old.epoch.number == number]
        if len(rivals) > 1:
            self.counts["conflicts"] += 1
            async for _ in self._attempts("a conflict shows in status"):
                if all("force" in region.troubles() for region in rivals):
                    break

    async def _check_copies(self):
        for region in self.world:
            restored = await self._read(region)
            is_equal = restored and restored.history == self.leader.history
            require(is_equal, "all regions converge", region, restored, self.leader.history)

    async def _check_deposed(self, leader):
        region = leader.region
        leader.write(1)
        answer = await region.append(leader.history[-1:])
        require(answer.reason == "NotOrigin", "an old origin refuses appends", answer)
        own = await self._read_own(region, leader.epoch.number)
        is_kept = own.history[: leader.shipped] == leader.history[: leader.shipped]
        require(is_kept, "an old origin keeps what it acknowledged", leader.epoch, own)
        page = await region.read(limit=1)
        require("stranded" in page, "a healed region answers", page)
        shown = page["stranded"]
        self.counts["stranded"] += bool(shown)
        if shown and shown["epoch"] < leader.epoch.number:
            check_stranded(None, own.history, self.leader.history, 0)
            own = await self._read_own(region, shown["epoch"])
        self.note("stranded", region, own.page)
        gone = [entry.index for entry in own.history if entry.index < own.page["first_index"]]
        check_stranded(shown, own.history, self.leader.history, max(gone, default=0))

    async def _read_own(self, region, epoch):
        """A trim may delete the snapshot between two requests."""
        async for _ in self._attempts("an old origin reads its history"):
            if own := await self._read(region, origin=region.name, epoch=epoch):
                break
        return own

    async def _check_trim(self):
        """A snapshot below the last entries deletes older records, and new nodes read the rest."""
        leader = self.leader
        old_records = set(leader.region.records(leader.region))
        leader.write(1)
        await leader.ship("none")
        included = list(leader.history)
        leader.write(2)
        await leader.ship("none")
        self.model.trim(leader.epoch, included)
        (await leader.region.store_snapshot(included, trim="true", wait="all", wait_s=50)).ok()
        async for _ in self._attempts("all regions trim"):
            if all(old_records.isdisjoint(region.records(leader.region)) for region in self.world):
                break
        deposed = [old for old in self._leaders.values() if old is not leader]
        for old, region in itertools.product(deposed, self.world):
            async for _ in self._attempts("former origins' topics are trimmed"):
                if await self._is_trimmed(region, old.region, set(included)):
                    break
        for region in self.world:
            stored = b"".join(region.records(leader.region))
            is_kept = all(entry.data in stored for entry in leader.history[-2:])
            require(is_kept, "nothing above a snapshot is deleted", region)
            region.kill()
        await self.world.reunite()
        await self._check_copies()
        for old in deposed:
            await self._check_deposed(old)
        async for _ in self._attempts("no trim is reported as damage"):
            if not any(" records " in region.troubles() for region in self.world):
                break

    async def _is_trimmed(self, region, origin, included):
        """Only a stranded snapshot or an open conflict keeps more than a record of such entries."""
        held = await self._read(region, origin=origin.name)
        if held is None or not held.page["failover"] or "force" in region.troubles():
            return True
        if any(e not in included for e in held.history if e.index <= held.page.snapshot_index):
            return True
        served = included.intersection((await region.read(origin=origin.name)).ok().entries)
        stamped = [value for value in region.records(origin) if parse(value).stamp]
        self.note("former", region, origin, served, held.page)
        return sum(any(entry.data in value for entry in served) for value in stamped) <= 1

    async def _attempts(self, promise):
        for attempt in range(PATIENCE_S):
            yield attempt
            await asyncio.sleep(1)
        raise BrokenPromiseError(promise, {region: region.troubles() for region in self.world})

    def _any_region(self, but=None):
        return self.dice.choice([region for region in self.world if region is not but])


def run_schedule(seed):
    """Return how often each thing happened; raises BrokenPromiseError."""

    async def simulate():
        names = "abcd" if seed % 4 == 3 else "abc"
        has_gossip = random.Random(f"{seed} gossip").random() < 0.5
        async with LogWorld(names, node_count=2, seed=seed, has_gossip=has_gossip) as world:
            schedule = Schedule(world)
            await schedule.run()
        return schedule.counts + Counter(confirmed=len(schedule.model.confirmations))

    try:
        return run(simulate())
    except ExceptionGroup as group:
        raise first_error(group) from None
