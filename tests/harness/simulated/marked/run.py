"""Marked content under changing restrictions, on real nodes, from one seed."""

import asyncio
import gc
import json
import time
import traceback
from collections import Counter
from random import Random
from typing import NamedTuple

import aiohttp

from dwcp.config.encryption import add_master_key
from schemas.errors import first_error
from tests.harness import virtual_time
from tests.harness.oracles.marks import MarkModel
from tests.harness.oracles.service_log import BrokenPromiseError, require
from tests.harness.simulated.marked.arrivals import Arrivals
from tests.harness.simulated.marked.erasing import Erasing
from tests.harness.simulated.marked.inspection import Inspection
from tests.harness.simulated.marked.operators import Operators
from tests.harness.simulated.marked.writers import PARTITION_COUNT, Writers
from tests.harness.simulated.nodes.world import OFF, Timers, World
from tests.harness.simulated.together.load import SETTLE_S, TIMEOUT_S, eventually
from tests.harness.simulated.topology import quick_starts

RUN_S_MAX = 900
REFILL_S = 12  # before that, health would excuse nearly all that was withheld


class MarksReport(NamedTuple):
    """What came of a seed.

    Attributes:
        check: The promise that was broken, if any; `what` says how.
        schedule: What happened when.
        faults: Those events, by kind.
        judged: Writes by kind and fate, and what was searched.
    """

    seed: int
    check: str
    what: str
    schedule: list[str]
    faults: Counter
    judged: Counter

    @property
    def replay(self):
        return f'make simulate ARGS="--marks --schedules 1 --seed {self.seed}"'

    def describe(self):
        verdict = f"seed {self.seed}: {self.what or 'all promises were kept'}"
        return "\n".join([verdict, *self.schedule, f"replay: {self.replay}"])


class Answer(NamedTuple):
    status: int
    body: bytes

    @property
    def json(self):
        return json.loads(self.body)


class Run:
    """Three or four regions, of which the last may join late.

    Attributes:
        founders: Names of the regions that run from the start.
        members: The regions that have joined, and are not evicted.
        is_calm: The last change has been made.
    """

    def __init__(self, seed):
        self.dice = Random(seed)
        self.world = _new_world(seed, self.dice)
        self.model = MarkModel(sorted(self.world.regions))
        self.members = [region for region in self.world if region.peers]
        self.founders = {region.name for region in self.members}
        self.is_calm = False
        self.schedule = []
        self.faults, self.judged = Counter(), Counter()

    def note(self, text, *kinds):
        self.schedule.append(f"{time.monotonic():7.3f} s  {text}")
        self.faults.update(kinds)

    async def call(self, region, method, path, body=None):
        """Ask any of a region's nodes; the status is 0 if none answers."""
        url = self.dice.choice(region.urls) + path
        try:
            async with (
                asyncio.timeout(TIMEOUT_S),
                self.world.http.request(method, url, json=body) as response,
            ):
                answer = Answer(response.status, await response.read())
        except (aiohttp.ClientError, TimeoutError):
            return Answer(0, b"")
        require(answer.status != 500, "nothing crashes", region, path, answer.body)
        return answer

    async def persist(self, region, method, path, body=None):
        """Repeat a call until it succeeds."""
        deadline_s = time.monotonic() + SETTLE_S
        while (answer := await self.call(region, method, path, body)).status != 200:
            is_temporary = answer.status in (0, 429, 503) and time.monotonic() < deadline_s
            require(is_temporary, "a correct call succeeds", region, path, body, answer)
            await asyncio.sleep(0.5)
        return answer

    async def order(self, region, path, body):
        await self.persist(region, "POST", path, body)

    async def play(self):
        async with self.world as world, asyncio.timeout(RUN_S_MAX):
            world.enter_context(quick_starts())
            add_master_key(keys_path := world.folder / "keys.json")
            world.settings["encryption"] = {"keys": keys_path, "key_spaces": ["patients"]}
            self.inspection = Inspection(self, keys_path)
            self.writers, self.operators = Writers(self), Operators(self)
            self.erasing = Erasing(self)
            await self.operators.prepare()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.writers.use())
                await self._change()
                self.is_calm = True
            await self.operators.repair()
            await self._judge()
            self.judged.update(f"written {write.kind}" for write in self.model.writes)
            self.judged.update(f"withheld {w.kind}" for w in self.model.writes if w.withheld_from)
            if world.seed % 3 == 0:  # what was withheld then comes, but not what was erased
                await self.operators.lift_restrictions()
                await asyncio.sleep(REFILL_S)
                await self._judge()

    async def _change(self):
        for region in self.members:
            await self.writers.write_everything(region)
        await asyncio.sleep(1)
        steps = self.operators.steps()
        for erasure in (self.erasing.erase, self.erasing.erase, self.erasing.erase_behind_a_cut):
            steps.insert(self.dice.randint(0, len(steps)), erasure)
        for step in steps:
            await step()
            writer, reader = self.dice.sample(self.members, 2)
            await self.writers.write_everything(writer)
            await self.call(writer, "POST", "/baselines", {})
            await asyncio.sleep(self.dice.uniform(0, 1))
            await asyncio.gather(self.inspection.search_answers(reader), self.erasing.follow())
            self.world.check()

    async def _judge(self):
        async with asyncio.TaskGroup() as tasks:
            operator = tasks.create_task(self.operators.follow_remedies())
            await self.erasing.judge()
            await Arrivals(self).judge()
            await eventually("nothing erased comes back", self.erasing.remains)
            operator.cancel()
        await asyncio.gather(*map(self.inspection.search_answers, self.members))


def _new_world(seed, dice):
    names = "abcd"[: dice.choice((3, 4, 4))]
    founders = names[:-1] if dice.random() < 0.7 else names
    edges = {(dice.choice(founders[:at]), name) for at, name in enumerate(founders) if at}
    edges |= {tuple(sorted(dice.sample(founders, 2))) for _ in range(dice.randint(0, 1))}
    state = {"partition_count": PARTITION_COUNT, "snapshot_interval_s": 5}
    settings = {
        "state": state,
        "gossip": {"enabled": True},
        "forecast": OFF,
        "placement": OFF,
    }
    world = World(
        names,
        edges=sorted(edges),
        settings=settings,
        seed=seed,
        delay_ms=dice.choice((1, 15, 60)),
        rare=Timers.BESIDE_STATE,
    )
    for region in dice.sample(list(world), dice.choice((1, 1, 2))):
        region.node_count = 2
    for region in world:
        urls = {other.name: other.urls[0] for other in world if other is not region}
        region.configure(web={"regions": urls})
    return world


def run_marks(seed):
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
    return MarksReport(seed, check, what, run.schedule, run.faults, +run.judged)
