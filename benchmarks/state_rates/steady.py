"""A fleet that every region writes at a steady rate, and the rate from which an overhead is low."""

import asyncio
import contextlib
import itertools
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, Final

from benchmarks.state_rates.fleet import Fleet, Shape
from benchmarks.state_rates.stock import TIMEOUT_S, produce, stock_producer
from dwcp.client.http import get_json
from dwcp.demo.cluster import DemoCluster
from streams.topics import STATE

FLEET: Final = 20_000
WARM_UP_S: Final = 3
RATE_MAX: Final = 30_000
BEHIND_S_MAX: Final = 1.0


class SteadyFleet:
    """Puts of known VMs, by a stock producer in each region."""

    def __init__(self, cluster: DemoCluster, producers: Mapping[str, Any]) -> None:
        self._urls = list(cluster.urls.values())
        self._producers = producers
        self._fleet = Fleet(FLEET, "", partition_count=1)  # single records are placed by their keys

    async def fill(self) -> None:
        """Write each VM in each region, so that every link has carried it."""
        for region, producer in self._producers.items():
            self._fleet.region = region
            messages = self._fleet.messages(Shape.PUT, self._fleet.ids)
            await asyncio.to_thread(produce, producer, STATE, messages)
        await self.catch_up()

    async def catch_up(self) -> None:
        """Wait until every region has applied all changes."""
        async with asyncio.timeout(5 * TIMEOUT_S):
            while await self._least_applied() < self._fleet.change_count:  # noqa: ASYNC110 - other processes
                await asyncio.sleep(0.5)

    @contextlib.asynccontextmanager
    async def writing(self, rate_per_s: float) -> AsyncIterator[None]:
        """Write so many changes a second, all regions together."""
        task = asyncio.create_task(self._write(rate_per_s))
        try:
            yield
        finally:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task

    async def raise_rate(
        self,
        rate_per_s: float,
        percent: float,
        most: float,
        overhead: Callable[[], Awaitable[float | None]],
    ) -> dict[int, float]:
        """Return the overhead by rate, from a measured one, doubling until it is at most `most`.

        It ends earlier when the machine falls behind: a backlog fills frames, which flatters.
        """
        overheads = {round(rate_per_s): percent}
        while percent > most and (rate_per_s := 2 * rate_per_s) <= RATE_MAX:
            print(f"{rate_per_s:,.0f} changes a second ...", file=sys.stderr)
            began_s, before = time.monotonic(), self._fleet.change_count
            async with self.writing(rate_per_s):
                await asyncio.sleep(WARM_UP_S)
                measured = await overhead()
                due_count = before + rate_per_s * (time.monotonic() - began_s - BEHIND_S_MAX)
                if measured is None or await self._least_applied() < due_count:
                    break
            overheads[round(rate_per_s)] = percent = measured
        return overheads

    async def _write(self, rate_per_s: float) -> None:
        fleet, began_s = self._fleet, time.monotonic()
        for number, (region, producer) in enumerate(itertools.cycle(self._producers.items())):
            await asyncio.sleep(began_s + number / rate_per_s - time.monotonic())
            fleet.region = region
            ((key, value, _),) = fleet.messages(Shape.PUT, fleet.at_random(1))
            producer.produce(STATE, value, key)
            producer.poll(0)

    async def _least_applied(self) -> int:
        statuses = [await get_json(url, "/status") for url in self._urls]
        return min(int(sum(status["changes_folded"].values())) for status in statuses)


@contextlib.asynccontextmanager
async def steady_fleet(cluster: DemoCluster) -> AsyncIterator[SteadyFleet]:
    """Write the fleet into running regions."""
    with contextlib.ExitStack() as stack:
        producers = {
            region: stack.enter_context(stock_producer(bootstrap, STATE))
            for region, bootstrap in cluster.bootstraps.items()
        }
        print(f"writing {FLEET:,} VMs in each region ...", file=sys.stderr)
        fleet = SteadyFleet(cluster, producers)
        await fleet.fill()
        yield fleet
