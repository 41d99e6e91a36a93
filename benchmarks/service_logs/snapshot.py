"""Does a large snapshot pass in bounded memory, while links stay up and state flows?"""

import asyncio
import hashlib
import itertools
import random
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from typing import Any, Final, NamedTuple

from benchmarks.service_logs.site import Site, memory_mb, running
from schemas.errors import NodeError

LOG: Final = "large"
INDEX: Final = 100
POLL_S: Final = 0.1
COPY_S: Final = 900.0
GROWTH_MB_MAX: Final = 300
STATE_S_MAX: Final = 5.0


class Step(NamedTuple):
    """The peaks during one step; `state_s` is from a write until the other region shows it."""

    step: str
    seconds: float
    origin_mb: int
    target_mb: int
    state_s: float
    link_cuts: int


class Journey:
    """The steps of one snapshot."""

    def __init__(self, site: Site, megabytes: int, *, is_zeros: bool) -> None:
        self._site = site
        self._megabytes = megabytes
        self._make: Callable[[int], bytes] = bytes if is_zeros else random.Random(1).randbytes
        self._digest = hashlib.sha256()
        self._copy_url = f"{site.target.url}/logs/{LOG}"

    async def begin(self) -> None:
        """Create the log in both regions."""
        await self._site.append(LOG, 1, [""], failover=True, wait="all")

    async def store(self) -> None:
        """Upload the snapshot at the origin."""

        async def pieces() -> AsyncIterator[bytes]:
            for _ in range(self._megabytes):
                piece = self._make(1_000_000)
                self._digest.update(piece)
                yield piece
                await asyncio.sleep(0)  # the link's emulation runs in this loop

        url = f"{self._site.origin.url}/logs/{LOG}/snapshot?index={INDEX}&term=1&trim=true"
        await self._site.call("PUT", url, data=pieces())

    async def copy(self) -> None:
        """Wait until the target holds it."""
        async with asyncio.timeout(COPY_S):
            while True:
                if (await self._site.call("GET", self._copy_url))["snapshot"]:
                    return
                await asyncio.sleep(1)

    async def read(self) -> None:
        """Download it at the target, and compare."""
        digest = hashlib.sha256()
        async with self._site.http.get(f"{self._copy_url}/snapshot") as response:
            async for piece in response.content.iter_any():
                digest.update(piece)
        if digest.digest() != self._digest.digest():
            raise NodeError(f"the snapshot came back changed, with status {response.status}")

    async def promote(self) -> None:
        """Make the target the origin."""
        await self._site.call("POST", f"{self._copy_url}/promote", json={})


async def measure(megabytes: int, *, is_zeros: bool) -> list[Step]:
    """Take a snapshot through all steps."""
    async with running() as site:
        trip = Journey(site, megabytes, is_zeros=is_zeros)
        steps = (trip.begin, trip.store, trip.copy, trip.read, trip.promote, trip.read)
        return [await _watch(site, step) for step in steps]


def faults(steps: Sequence[Step]) -> Iterator[str]:
    """Say which steps were not bounded or disturbed others."""
    first = steps[0]
    for step in steps[1:]:
        if max(step.origin_mb - first.origin_mb, step.target_mb - first.target_mb) > GROWTH_MB_MAX:
            yield f"{step.step}: a node grew by more than {GROWTH_MB_MAX} MB"
        if step.state_s > STATE_S_MAX:
            yield f"{step.step}: state took more than {STATE_S_MAX:g} s"
        if step.link_cuts > first.link_cuts:
            yield f"{step.step}: a link broke"


async def _watch(site: Site, step: Callable[[], Coroutine[Any, Any, None]]) -> Step:
    print(f"{step.__name__} ...", file=sys.stderr)
    began_s = time.perf_counter()
    origin_mb = 0
    target_mb = 0
    async with asyncio.TaskGroup() as tasks:
        work = tasks.create_task(step())
        state = tasks.create_task(_slowest_state_s(site, work.done))
        while not work.done():
            await asyncio.wait([work], timeout=POLL_S)
            origin_mb = max(origin_mb, memory_mb(site.origin))
            target_mb = max(target_mb, memory_mb(site.target))
        seconds = round(time.perf_counter() - began_s, 1)
    statuses = [await site.call("GET", f"{url}/status") for url in site.cluster.urls.values()]
    cuts = sum(link["cuts"] for status in statuses for link in status["links_out"])
    return Step(step.__name__, seconds, origin_mb, target_mb, round(state.result(), 2), cuts)


async def _slowest_state_s(site: Site, is_done: Callable[[], bool]) -> float:
    slowest_s = 0.0
    ways = itertools.cycle(itertools.permutations(site.cluster.urls.values()))
    while not is_done():
        writer, reader = next(ways)
        began_s = time.perf_counter()
        entity = f"probe-{time.time_ns()}"
        await site.call("POST", f"{writer}/state", json={"entity": entity, "document": {"n": 1}})
        is_shown = False
        async with asyncio.timeout(COPY_S):
            while not is_shown:
                await asyncio.sleep(POLL_S)
                async with site.http.get(f"{reader}/state/{entity}") as response:
                    is_shown = response.ok
        slowest_s = max(slowest_s, time.perf_counter() - began_s)
    return slowest_s
