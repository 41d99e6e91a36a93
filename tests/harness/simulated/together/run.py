"""Every feature together on real nodes, under faults, from one seed."""

import asyncio
import contextlib
import gc
import hashlib
import time
import traceback
from collections import Counter, defaultdict
from functools import partial
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from schemas.errors import LogUnavailableError, OutcomeUnknownError, first_error
from streams import topics
from tests.harness import virtual_time
from tests.harness.oracles.service_log import BrokenPromiseError
from tests.harness.sequential_writes import INDEXES
from tests.harness.simulated.nodes.world import Timers, World
from tests.harness.simulated.together.bulk import MirroredTopic, MovingGuest
from tests.harness.simulated.together.faults import ALIAS, Faults
from tests.harness.simulated.together.health import Health
from tests.harness.simulated.together.locks import Locks
from tests.harness.simulated.together.service_log import ServiceLog
from tests.harness.simulated.together.state import Documents, Fleet
from tests.harness.simulated.watching import LinkChecker, Violation

LOADS = (Documents, Fleet, Locks, ServiceLog, MirroredTopic, MovingGuest)
RUN_S_MAX = 400


class TogetherReport(NamedTuple):
    """What came of a seed.

    Attributes:
        check: The promise that was broken, if any; `what` says how.
        schedule: What happened when.
        judged: Answers, by kind.
        digest: Of all records in all regions, with their times; a seed repeats it.
    """

    seed: int
    check: str
    what: str
    schedule: list[str]
    faults: Counter
    judged: Counter
    digest: str

    def describe(self):
        verdict = f"seed {self.seed} ({self.digest}): {self.what or 'all promises were kept'}"
        replay = f'make simulate ARGS="--together --schedules 1 --seed {self.seed}"'
        return "\n".join([verdict, *self.schedule, f"replay: {replay}"])


class Run(contextlib.AsyncExitStack):
    """East has two nodes, and west one or two. North may join them.

    Attributes:
        stormy_s: For how long new faults begin.
        is_calm: They have all ended.
        members: The regions that have to hold all state in the end.
    """

    stormy_s = 8

    def __init__(self, seed):
        super().__init__()
        self.world = world = _new_world(seed)
        self.founders = [world["east"], world["west"]]
        self.members = [*self.founders]
        self.is_calm = False
        self.schedule = []
        self.faults, self.judged = Counter(), Counter()
        self._ambushes = defaultdict(list)
        self._followers = []

    def note(self, text):
        self.schedule.append(f"{time.monotonic():7.3f} s  {text}")

    def follow(self, work):
        """Run a reader until everything is judged."""
        self._followers.append(self._tasks.create_task(work))

    def launch(self, region, slot):
        folder = self.world.folder / f"{region.name[0]}{slot}"
        folder.mkdir(exist_ok=True)
        node = region.launch(slot, move={"folder": folder})
        node.on_call = partial(self._on_call, node)
        return node

    async def next_write(self, region, topic):
        """Wait until a node is about to commit or append; return its slot and the partition."""
        self._ambushes[region, topic].append(written := asyncio.get_running_loop().create_future())
        return await written

    async def play(self):
        async with self.world, self:
            self.enter_context(_resolving_aliases())
            async with asyncio.timeout(RUN_S_MAX), asyncio.TaskGroup() as self._tasks:
                await self._start()
                await self._use_and_judge()
                self._judge_logs()
                for follower in self._followers:
                    follower.cancel()

    def digest(self):
        digest = hashlib.sha256()
        for cluster in (region.cluster for region in self.world):
            for topic in sorted({*cluster.topics()} - {topics.AUDIT}):  # it names real folders
                for partition in range(len(cluster.offsets(topic))):
                    records = cluster.read_uncommitted((topic, partition))
                    digest.update(repr(records).encode())
        return digest.hexdigest()[:16]

    async def _start(self):
        for region in self.founders:
            for slot in range(region.node_count):
                self.launch(region, slot)
        for region in self.founders:
            await region.settled()
        await asyncio.sleep(1)
        self.follow(self._supervise())

    async def _use_and_judge(self):
        faults, health, *loads = (kind(self) for kind in (Faults, Health, *LOADS))
        for load in (faults, *loads, health):
            await load.prepare()
        users = [self._tasks.create_task(load.use()) for load in loads]
        await faults.use()
        self.is_calm = True

        async def finish(load, user):
            await user
            await load.judge()

        await asyncio.wait([*map(self._tasks.create_task, map(finish, loads, users))])
        if self.world.seed % 8 == 7:  # it doubles the cost of a seed
            await faults.strike_for_long()
        await health.judge()

    def _judge_logs(self):
        checker = LinkChecker()
        try:
            for *_, entry in self.world.events:
                # Here peers also leave while they run, and are then rightly refused.
                if not str(entry.get("error")).startswith("PeerRefused: region_left"):
                    checker.on_log(entry)
        except Violation as violation:
            raise BrokenPromiseError("nodes log no breach", violation) from None

    async def _supervise(self):
        """As systemd would, restart a node that could not start without Kafka."""
        while True:
            await asyncio.sleep(0.05)
            for node in [node for node in self.world.lives if node.error and not node.may_fail]:
                lacks_kafka = isinstance(node.error, LogUnavailableError | OutcomeUnknownError)
                node.may_fail = lacks_kafka and node.app is None
                region = node.region
                if (
                    node.may_fail
                    and region.slots[node.slot] is node
                    and node.slot < region.node_count
                ):
                    self.note(f"{node} found no Kafka at its start, and starts again")
                    self.launch(region, node.slot)
            self.world.check()

    async def _on_call(self, node, call):
        for topic, partition in _written_by(call, node.region.kafka.broker):
            for written in self._ambushes.pop((node.region, topic), ()):
                if not written.done():
                    written.set_result((node.slot, partition))


def _written_by(call, broker):
    match call:
        case ("EndTxn", (request,), False):
            return sorted(broker._transactions[request.transactional_id].partitions)
        case ("append", (topic, partition, _), False) if topic != topics.STATE:  # only time marks
            return [(topic, partition)]
    return []


def _new_world(seed):
    dice = Random(seed)
    has_extras = seed % 4 == 0  # no load uses them, so they only have to survive the faults
    state = {"partition_count": 2, "indexes": INDEXES}
    settings = {
        "state": state | {"snapshot_interval_s": dice.choice((3, 30))},
        "gossip": {"enabled": dice.random() < 0.5},
        "forecast": {"enabled": has_extras},
        "placement": {"enabled": has_extras},
    }
    world = World(
        ["east", "west"],
        node_count=2,
        settings=settings,
        seed=seed,
        delay_ms=dice.choice((1, 15, 60)),
        rare=Timers.NONE if has_extras else Timers.CONSOLE | Timers.FAUST,
    )
    world["west"].node_count = dice.choice((1, 1, 1, 2))
    world.add_region("north").peers = ["east", "west"]
    for region in world:
        region.cluster.cluster_id = f"{region.name:0>22}"
        broker = region.kafka.use_protocol(Random(dice.random()))
        broker.skips_leaderless = dice.random() < 0.5
        mean_s = dice.choice((0.0005, 0.003))
        region.kafka.delay_s = partial(Random(dice.random()).expovariate, 1 / mean_s)
    return world


def _resolving_aliases():
    loop = asyncio.get_running_loop()
    resolve = loop.getaddrinfo

    def resolve_alias(host, port, **options):
        return resolve(host.partition(ALIAS)[0], port, **options)

    return patch.object(loop, "getaddrinfo", resolve_alias)


def run_together(seed):
    gc.collect()  # the previous world, which is too old for the collector to look at
    run = Run(seed)
    check = what = ""
    try:
        virtual_time.run(run.play())
    except Exception as failure:  # noqa: BLE001 - whatever is raised is a finding
        error = first_error(failure) if isinstance(failure, ExceptionGroup) else failure
        if isinstance(error, BrokenPromiseError):
            check, what = error.args[0], ": ".join(map(str, error.args))
        else:
            check, what = "nothing crashes", "".join(traceback.format_exception(error, limit=-4))
    return TogetherReport(seed, check, what, run.schedule, run.faults, run.judged, run.digest())
