"""What a live query for each host costs a node, beside one live query."""

import asyncio
import contextlib
import enum
import time
from statistics import median
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

import aiohttp
import orjson
from rich.console import Console
from rich.table import Table

from benchmarks.state_rates.fleet import Fleet, Shape
from benchmarks.state_rates.queries import PARTITION_COUNT, Site, lone_node
from benchmarks.state_rates.regions import ORIGIN
from benchmarks.state_rates.stock import TIMEOUT_S
from streams.topics import STATE
from streams.web.server.file_limit import raise_file_limit

HOSTS: Final = 1_000
RATE_PER_S: Final = 200
WARM_UP_S: Final = 10

console = Console(stderr=True)


class Start(enum.StrEnum):
    """How the watches begin."""

    START = "from start"
    NAMING = "resumed, naming ids"  # as `follow` does
    RESUMED = "resumed"
    PLAIN = "without from"


class Row(NamedTuple):
    """`first_cores` are of the first `WARM_UP_S`; `wrong` counts hosts with a wrong table."""

    start: str
    watches: int
    caught_up_s: float
    first_cores: float
    cores: float
    memory_mb: float
    wrong: int


class _Host:
    """Follows its own VMs over plain HTTP."""

    def __init__(self, number: int) -> None:
        self.name = f"host-{number}"
        self.table: dict[str, Any] = {}
        self._position = "start"

    async def follow(
        self, session: aiohttp.ClientSession, start: Start, caught_up: asyncio.Event
    ) -> None:
        query = {"type": "vm", "where": f"/host={self.name}"}
        if start is not Start.PLAIN:
            query["from"] = "start" if start is Start.START else self._position
        held = urlencode({"count": len(self.table), "id": [*self.table]}, doseq=True)
        headers = {"Dwcp-Holds": held} if start is Start.NAMING else {}
        async with session.get("/watch", params=query, headers=headers) as response:
            if start is Start.PLAIN:
                caught_up.set()
            async for text in response.content:
                line = orjson.loads(text.strip() or b"{}")
                self._position = line.get("position", self._position)
                if line.get("caught_up"):
                    caught_up.set()
                elif line.get("document"):
                    self.table[line["entity"]] = line["document"]
                elif "entity" in line:
                    self.table.pop(line["entity"], None)
        raise ConnectionError(f"the watch of {self.name} has ended: {text!r}")


async def run(size: int, change_count: int, rounds: int) -> dict[str, Any]:
    """Measure and print. Each round has a new node, because freed memory stays resident."""
    raise_file_limit(2 * HOSTS)
    by_round = [await _round(size, change_count) for _ in range(rounds)]
    rows = [_median_of(same) for same in zip(*by_round, strict=True)]
    table = Table(*Row._fields, "CPU ratio", title=f"{size:,} VMs, {RATE_PER_S} changes a second")
    for row in rows:
        table.add_row(*map(str, row), f"{row.cores / rows[0].cores:.2f}")
    console.print(table)
    return {"fleet": size, "rows": [row._asdict() for row in rows]}


async def _round(size: int, change_count: int) -> list[Row]:
    fleet = Fleet(size, ORIGIN, PARTITION_COUNT, host_vms=size // HOSTS)
    hosts = [_Host(number) for number in range(HOSTS)]
    async with lone_node({}, None) as site:
        await site.cpu_s_of(fleet.messages(Shape.BATCH, fleet.ids), size)
        cases = [(Start.START, hosts[:1]), *((start, hosts) for start in Start)]
        return [await _measure(site, fleet, change_count, *case) for case in cases]


async def _measure(
    site: Site, fleet: Fleet, change_count: int, start: Start, hosts: list[_Host]
) -> Row:
    console.print(f"{len(hosts):,} {start}")
    session = aiohttp.ClientSession(
        site.url,
        connector=aiohttp.TCPConnector(limit=0),
        timeout=aiohttp.ClientTimeout(sock_read=TIMEOUT_S),
        raise_for_status=True,
    )
    async with session, asyncio.TaskGroup() as group, contextlib.AsyncExitStack() as stack:
        began_s = time.monotonic()
        events = {host: asyncio.Event() for host in hosts}
        for host, caught_up in events.items():
            stack.callback(group.create_task(host.follow(session, start, caught_up)).cancel)
        for caught_up in events.values():
            await caught_up.wait()
        caught_up_s = time.monotonic() - began_s
        first_cores = await _cores_while_writing(site, fleet, WARM_UP_S * RATE_PER_S)
        cores = await _cores_while_writing(site, fleet, change_count)
        memory_mb = site.process.memory_info().rss / 1e6
        await site.settle(fleet.change_count)
        await asyncio.sleep(1)
    return Row(start, len(hosts), caught_up_s, first_cores, cores, memory_mb, _wrong(fleet, hosts))


async def _cores_while_writing(site: Site, fleet: Fleet, change_count: int) -> float:
    messages = fleet.messages(Shape.PUT, fleet.at_random(change_count))
    site.process.cpu_percent()
    began_s = time.monotonic()
    for number, (key, value, _) in enumerate(messages):
        await asyncio.sleep(began_s + number / RATE_PER_S - time.monotonic())
        site.producer.produce(STATE, value, key)
        site.producer.poll(0)
    return float(site.process.cpu_percent()) / 100


def _wrong(fleet: Fleet, hosts: list[_Host]) -> int:
    tables: dict[str, dict[str, Any]] = {}
    for vm in fleet.ids:
        document = orjson.loads(fleet.text(vm))
        tables.setdefault(document["host"], {})[vm] = document
    return sum(host.table != tables[host.name] for host in hosts)


def _median_of(rows: tuple[Row, ...]) -> Row:
    figures = Row._fields[2:-1]
    medians = {name: round(median(getattr(row, name) for row in rows), 3) for name in figures}
    return rows[0]._replace(wrong=sum(row.wrong for row in rows), **medians)
