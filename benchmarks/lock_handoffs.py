"""A contended lock beside etcd's: who gets how many turns, and how long a handoff takes.

Two nodes on three brokers, and three members of etcd with its default settings. Each worker has a
client of its own in this process, and workers are spread over the nodes or members. etcd is called
through its JSON gateway. A handoff lasts from the start of a release to the next holder's entry.
"""

import asyncio
import base64
import contextlib
import functools
import itertools
import shutil
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypedDict

import aiohttp

from connectors.embedded.host import LOOPBACK, free_port
from dwcp.client.http import NodeAccess, NodeClient
from dwcp.client.shared import KeyCommands, Locks
from schemas.errors import ConfigError
from tests.harness.regions import running_regions
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import until

WAITER_COUNTS: Final = (2, 64)
WORK_S: Final = 0.01
LEASE_S: Final = 600
ROUNDS: Final = 3  # the systems alternate, so that a busy minute of the machine hits both
WARM_UP_S: Final = 10.0

Locking = Callable[[], contextlib.AbstractAsyncContextManager[object]]
Connecting = Callable[[str], contextlib.AbstractAsyncContextManager[Locking]]


class LockRow(TypedDict):
    """One system with one number of waiters; the turns are those of the least equal round."""

    system: str
    waiters: int
    handoffs: int
    turns_min: int
    turns_max: int
    p50_ms: float
    p99_ms: float


@dataclass(slots=True)
class _Round:
    """What the workers of one round note, from the time at which each has held the lock once."""

    worker_count: int
    seconds: float
    turns: Counter[int] = field(default_factory=Counter)
    handoffs_ms: list[float] = field(default_factory=list)
    _seen: set[int] = field(default_factory=set)
    _released_s: float | None = 0.0
    _end_s: float = float("inf")

    async def work(self, worker: int, locked: Locking) -> None:
        while time.perf_counter() < self._end_s:
            async with locked():
                self._enter(worker)
                await asyncio.sleep(WORK_S)
                self._released_s = time.perf_counter()

    @property
    def turn_range(self) -> tuple[int, int]:
        counts = [self.turns[worker] for worker in range(self.worker_count)]
        return min(counts), max(counts)

    def _enter(self, worker: int) -> None:
        now_s = time.perf_counter()
        assert self._released_s is not None, "two workers hold the lock"
        if len(self._seen) < self.worker_count:
            self._seen.add(worker)
            self._end_s = now_s + self.seconds
        elif now_s < self._end_s:
            self.turns[worker] += 1
            self.handoffs_ms.append((now_s - self._released_s) * 1_000)
        self._released_s = None


async def measure_locks(folder: Path, seconds: float) -> list[LockRow]:
    """Measure on new clusters, for so long with each system and number of waiters."""
    with (
        _etcd_cluster(folder / "etcd") as members,
        running_regions(
            folder,
            ("eu",),
            make_broker=lambda region: ThreeBrokers(region.folder / "kafka"),
            node_count=2,
            is_plain=True,
        ) as cluster,
    ):
        await until(functools.partial(_is_healthy, members[0]), 60, "etcd's leader")
        nodes = [node.url for node in cluster.regions["eu"].nodes]
        systems: dict[str, tuple[Connecting, Sequence[str]]] = {
            "DWCP": (_dwcp_client, nodes),
            "etcd": (_etcd_client, members),
        }
        for system in systems.values():
            await _contend(*system, _Round(3, min(seconds, WARM_UP_S)))
        rows: list[LockRow] = []
        for waiters in WAITER_COUNTS:
            rounds: dict[str, list[_Round]] = {name: [] for name in systems}
            for _, name in itertools.product(range(ROUNDS), systems):
                rounds[name].append(_Round(waiters + 1, seconds / ROUNDS))
                await _contend(*systems[name], rounds[name][-1])
            rows += (_row(name, waiters, each) for name, each in rounds.items())
        return rows


async def _contend(connect: Connecting, urls: Sequence[str], noted: _Round) -> None:
    async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        for worker in range(noted.worker_count):
            locked = await stack.enter_async_context(connect(urls[worker % len(urls)]))
            tasks.create_task(noted.work(worker, locked))


def _row(system: str, waiters: int, rounds: Sequence[_Round]) -> LockRow:
    handoffs_ms = [each for noted in rounds for each in noted.handoffs_ms]
    ranges = (noted.turn_range for noted in rounds)
    turns_min, turns_max = max(ranges, key=lambda turns: turns[1] - turns[0])
    percentiles_ms = statistics.quantiles(handoffs_ms, n=100, method="inclusive")
    return LockRow(
        system=system,
        waiters=waiters,
        handoffs=len(handoffs_ms),
        turns_min=turns_min,
        turns_max=turns_max,
        p50_ms=round(percentiles_ms[49], 2),
        p99_ms=round(percentiles_ms[98], 2),
    )


@contextlib.asynccontextmanager
async def _dwcp_client(url: str) -> AsyncIterator[Locking]:
    """Lock as `dwcp_client` does, which need not be installed."""
    nodes = NodeClient([url], NodeAccess(), timeout_s=30, retry_s=60)
    nodes.open()
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(nodes.close)
        yield functools.partial(Locks(KeyCommands(nodes)).hold, "locks/bench", "", LEASE_S, None)


@contextlib.asynccontextmanager
async def _etcd_client(url: str) -> AsyncIterator[Locking]:
    async with aiohttp.ClientSession(url, raise_for_status=True) as session:

        async def post(path: str, **body: object) -> Any:
            async with session.post(path, json=body) as response:
                return await response.json()

        lease = (await post("/v3/lease/grant", TTL=LEASE_S))["ID"]

        @contextlib.asynccontextmanager
        async def locked() -> AsyncIterator[None]:
            held = await post(
                "/v3/lock/lock", name=base64.b64encode(b"bench").decode(), lease=lease
            )
            yield
            await post("/v3/lock/unlock", key=held["key"])

        yield locked


@contextlib.contextmanager
def _etcd_cluster(folder: Path) -> Iterator[list[str]]:
    """Run three members on loopback, and yield their addresses."""
    if (program := shutil.which("etcd")) is None:
        raise ConfigError("PATH", "etcd", "install it, as .ci/install-tools does")
    peers = {name: f"http://{LOOPBACK}:{free_port()}" for name in "abc"}
    urls = {name: f"http://{LOOPBACK}:{free_port()}" for name in peers}
    members = ",".join(f"{name}={url}" for name, url in peers.items())
    with contextlib.ExitStack() as stack:
        for name, peer_url in peers.items():
            command = [program, f"--name={name}", f"--data-dir={folder / name}"]
            command += [f"--listen-peer-urls={peer_url}", f"--listen-client-urls={urls[name]}"]
            command += [f"--initial-advertise-peer-urls={peer_url}"]
            command += [f"--advertise-client-urls={urls[name]}", f"--initial-cluster={members}"]
            process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
        yield list(urls.values())


async def _is_healthy(url: str) -> bool:
    try:
        async with aiohttp.request("GET", f"{url}/health") as response:
            return response.ok
    except aiohttp.ClientError:
        return False
