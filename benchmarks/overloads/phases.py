"""What the light users, the leases, the event loop and status go through during an overload."""

import asyncio
import contextlib
import http.client
import os
import statistics
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

from dwcp_client import DwcpError

from benchmarks.overloads.site import PATIENCE_S, Site, patiently
from benchmarks.overloads.users import HTTP_WRITE, LEASE_S, User
from connectors.timing import wait_for_event

LEASES: Final = 2  # in each region
_ROUND_PAUSE_S: Final = 0.5
_PROBE_PAUSE_S: Final = 0.05
_STATUS_PAUSE_S: Final = 2.0


class Phase:
    """One stretch of time. A round that has begun in it counts in full."""

    def __init__(self, site: Site, users: Mapping[str, User]) -> None:
        self._site = site
        self._users = users
        self._is_over = False
        self._waits_s: defaultdict[str, list[float]] = defaultdict(list)
        self._waits_cpu_s: defaultdict[str, list[float]] = defaultdict(list)
        self._stall_cpu_s = 0.0
        self._lost_count = 0
        self._blamed: dict[str, str] = {}  # the first cause of each kind of problem
        self.figures: dict[str, Any] = {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the users during a block, and then fill in `figures`."""
        began_s = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            try:
                tasks.create_task(asyncio.to_thread(self._probe))
                for name, user in self._users.items():
                    tasks.create_task(self._use(name, user))
                for region in self._site.clients:
                    tasks.create_task(self._read_status(region))
                    for number in range(LEASES):
                        tasks.create_task(self._hold(region, f"leader-{number}"))
                yield
                seconds = time.monotonic() - began_s
            finally:
                self._is_over = True
        self.figures |= {
            "seconds": seconds,
            "load_average": os.getloadavg()[0],
            "stall_cpu_s": self._stall_cpu_s,
            "write_cpu_s": statistics.median(self._waits_cpu_s[HTTP_WRITE]),
            "leases_lost": self._lost_count,
            "waits_s": {name: max(self._waits_s[name]) for name in self._users},
            "waits_cpu_s": {name: max(self._waits_cpu_s[name]) for name in self._users},
            "blamed": sorted(self._blamed),
            "causes": [self._blamed[kind] for kind in sorted(self._blamed)],
        }

    async def _use(self, name: str, user: User) -> None:
        while not (self._is_over and self._waits_s[name]):
            began_s, began_cpu_s = time.monotonic(), self._site.loop_cpu_s()
            await user.write()
            user.written += 1
            await patiently(lambda: user.has_arrived(user.written), name)
            self._waits_s[name].append(time.monotonic() - began_s)
            self._waits_cpu_s[name].append(self._site.loop_cpu_s() - began_cpu_s)
            await asyncio.sleep(_ROUND_PAUSE_S)

    async def _hold(self, region: str, name: str) -> None:
        while not self._is_over:
            async with self._site.clients[region].keys.lock(name, ttl_s=LEASE_S) as lock:
                while not (lock.lost.is_set() or self._is_over):
                    await wait_for_event(lock.lost, _ROUND_PAUSE_S)
                self._lost_count += lock.lost.is_set()

    async def _read_status(self, region: str) -> None:
        while not self._is_over:
            try:
                health = await self._site.clients[region].health()
                for problem in health.problems:
                    self._blamed.setdefault(problem["kind"], f"{region}: {problem['cause']}")
            except DwcpError:
                self._blamed.setdefault("(no answer)", region)
            await asyncio.sleep(_STATUS_PAUSE_S)

    def _probe(self) -> None:
        """Time `/ready` in a thread, so that our own event loop adds nothing to a stall."""
        address = self._site.regions.origin.url.removeprefix("http://")
        connection = http.client.HTTPConnection(address, timeout=PATIENCE_S)
        with contextlib.closing(connection):
            while not self._is_over:
                began_cpu_s = self._site.loop_cpu_s()
                connection.request("GET", "/ready")
                connection.getresponse().read()
                self._stall_cpu_s = max(self._stall_cpu_s, self._site.loop_cpu_s() - began_cpu_s)
                time.sleep(_PROBE_PAUSE_S)
