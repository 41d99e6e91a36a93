"""What the users of each feature have in common."""

import asyncio
import time
from random import Random

from dwcp_client import DwcpError

from tests.harness.oracles.service_log import require

SETTLE_S = 90  # after the last fault
TIMEOUT_S = 10  # of a client's request
_TEMPORARY = (0, 429, 503)


class Load:
    """Uses one feature while faults happen, and has its answers judged by a model."""

    def __init__(self, run):
        self.run, self.world = run, run.world
        self.dice = Random(f"{run.world.seed}/{type(self).__name__}")

    async def prepare(self):
        """Before the first fault."""

    async def use(self):
        """Until `run.is_calm`."""

    async def judge(self):
        """After all faults have ended."""

    async def client(self, region):
        return await self.run.enter_async_context(region.client(timeout_s=TIMEOUT_S))

    async def turns(self, mean_s):
        """Yield at random times until the run is calm."""
        while not self.run.is_calm:
            yield
            await asyncio.sleep(mean_s * self.dice.uniform(0, 2))


def require_temporary(error):
    require(error.status in _TEMPORARY, "a correct call is not refused", error.reason, str(error))


async def persist(call, *arguments, **options):
    """Repeat a call of the client until it succeeds."""
    deadline_s = time.monotonic() + 2 * SETTLE_S
    while True:
        try:
            return await call(*arguments, **options)
        except DwcpError as error:
            require_temporary(error)
            require(time.monotonic() < deadline_s, "calls succeed again", call.__name__, str(error))
        await asyncio.sleep(0.5)


async def eventually(promise, find_fault):
    """Wait until a coroutine function has nothing to report."""
    deadline_s = time.monotonic() + SETTLE_S
    while fault := await find_fault():
        require(time.monotonic() < deadline_s, promise, fault)
        await asyncio.sleep(0.5)
