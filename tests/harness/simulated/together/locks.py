"""Users of a region's consensus: rivals for one lock, and writers of one key."""

import asyncio
import json
import time

from dwcp_client import DwcpError

from streams.consensus.machine import Answer, Command
from tests.harness.oracles import consensus_model
from tests.harness.oracles.linearizability import NEVER, Operation
from tests.harness.oracles.service_log import require
from tests.harness.simulated.together.load import Load, persist, require_temporary

KEY = "jobs/next"


class Locks(Load):
    async def prepare(self):
        self._clients = [(await self.client(self.world["east"])).keys for _ in range(2)]
        self._history = []
        self._held = []
        self._fence = 0

    async def use(self):
        async with asyncio.TaskGroup() as tasks:
            for keys in self._clients:
                tasks.create_task(self._repeat(self._hold, keys))
                tasks.create_task(self._repeat(self._use_key, keys))

    async def judge(self):
        await persist(self._hold, self._clients[0])
        await persist(self._ask, Command("get", KEY), self._clients[0])
        require(not consensus_model.judge(self._history), "keys are linearizable", self._history)
        self.run.judged["key operations"] += len(self._history)

    async def _repeat(self, step, keys):
        async for _ in self.turns(1.5):
            try:
                await step(keys)
            except DwcpError as error:
                require_temporary(error)

    async def _hold(self, keys):
        async with keys.lock("scheduler", ttl_s=6) as lock:
            rivals = [other for other in self._held if not other.lost.is_set()]
            require(not rivals, "a lock has one holder", lock, rivals)
            require(lock.fence > self._fence, "fences grow", lock, self._fence)
            self._fence = lock.fence
            self._held.append(lock)
            await asyncio.sleep(self.dice.uniform(0, 8) if not self.run.is_calm else 0)
            self._held.remove(lock)
        self.run.judged["locks"] += 1

    async def _use_key(self, keys):
        if self.dice.random() < 0.5:
            await self._ask(Command("add", KEY, str(self.dice.randint(1, 99))), keys)
        else:
            read = await self._ask(Command("get", KEY), keys)
            await asyncio.sleep(self.dice.random())
            await self._ask(
                Command("put", KEY, str(1_000 * len(self._history)), read.version), keys
            )

    async def _ask(self, command, keys):
        called_s = time.monotonic()
        try:
            value, version = await _call(command, keys)
            answer = Answer("", version, json.dumps(value) if version else None)
        except DwcpError as error:
            if error.is_outcome_unknown:
                self._history.append(Operation(called_s, NEVER, command, None))
            if error.reason != "Conflict":
                raise
            answer = Answer(error.reason, error.details["version"])
        self._history.append(Operation(called_s, time.monotonic(), command, answer))
        return answer


def _call(command, keys):
    match command.operation:
        case "add":
            return keys.add(KEY, int(command.value))
        case "put":
            return keys.put(KEY, int(command.value), expected=command.expected)
    return keys.get(KEY)
