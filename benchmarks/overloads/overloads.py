"""The heavy users. Each overloads one feature at the origin, in one or more phases."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final, NamedTuple

import aiohttp
import orjson
from dwcp_client import Client

from benchmarks.overloads.phases import Phase
from benchmarks.overloads.site import PATIENCE_S, Model, Site, record
from benchmarks.overloads.users import User
from benchmarks.state_rates.fleet import Fleet, Message, Shape
from benchmarks.state_rates.regions import ORIGIN

GOOD: Final = "good puts"
READERS: Final = "20 readers"
ONE_SCAN: Final = "1 scan"
SCANS: Final = "32 scans"
BURST: Final = "burst"
_SECONDS: Final = 15
_HOSTS: Final = 1_000
_SET: Final = "members"
_INSERT_MEMBERS: Final = 5_000


class Sizes(NamedTuple):
    """How many records or members each overload has."""

    good: int = 30_000
    malformed: int = 20_000
    members: int = 100_000
    scanned: int = 100_000
    burst: int = 300_000


class Run:
    """One overload on new regions.

    Attributes:
        rows: The figures of each phase, by its name.
    """

    def __init__(
        self, site: Site, users: Mapping[str, User], sizes: Sizes, progress: Callable[[str], None]
    ) -> None:
        self.site = site
        self.sizes = sizes
        self.rows: dict[str, dict[str, Any]] = {}
        self._users = users
        self._progress = progress

    @contextlib.asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[dict[str, Any]]:
        """Measure a block, which may add figures of its own."""
        self._progress(name)
        phase = Phase(self.site, self._users)
        async with phase.running():
            yield phase.figures
        self.rows[name] = phase.figures

    async def flood(self, name: str, messages: list[Message]) -> None:
        """Measure a burst of records, and what one costs the busier node."""
        async with self.phase(name) as figures:
            before = self.site.regions.cpu_s()
            await self.site.load(messages)
            used_s = max(now - before[node] for node, now in self.site.regions.cpu_s().items())
            figures["record_cpu_us"] = 1e6 * used_s / len(messages)

    async def puts(self, prefix: str, count: int) -> list[Message]:
        """Return puts of new entities. The link's proxy needs this event loop meanwhile."""
        put = self.site.model.put
        return await asyncio.to_thread(lambda: [put(f"{prefix}{n}", _vm(n)) for n in range(count)])


async def nothing(run: Run) -> None:
    """Leave the light users alone."""
    async with run.phase("no overload"):
        await asyncio.sleep(_SECONDS)


async def malformed(run: Run) -> None:
    """Flood `dwcp.state` with good puts, and then with each kind of bad record."""
    await run.flood(GOOD, await run.puts("vm-", max(run.sizes.good, run.sizes.malformed)))
    for name, spoil in _spoilers(run.site.model).items():
        messages = [spoil(f"vm-{number}", number) for number in range(run.sizes.malformed)]
        await run.flood(name, messages)


async def readers(run: Run) -> None:
    """Insert twice a second into a large set that 20 clients watch."""
    site = run.site
    members = [f"member-{number:07}" for number in range(run.sizes.members)]
    parts = (members[at : at + _INSERT_MEMBERS] for at in range(0, len(members), _INSERT_MEMBERS))
    await site.load([record(_SET, {"entity": _SET, "insert": {"/all": part}}) for part in parts])
    added = [f"new-{number:03}" for number in range(2 * _SECONDS)]
    site.model.documents[_SET] = {"all": members + added}
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(PATIENCE_S)) as session:
        url = f"{site.regions.origin.url}/watch?prefix={_SET}"
        watches = [await session.get(url, raise_for_status=True) for _ in range(20)]
        async with run.phase(READERS), asyncio.TaskGroup() as tasks:
            lines = [tasks.create_task(_line_with(added[-1], watch)) for watch in watches]
            for member in added:
                pause = tasks.create_task(asyncio.sleep(0.5))
                await site.clients[ORIGIN].insert(_SET, {"/all": [member]})
                await pause
    for line in lines:
        is_right = orjson.loads(line.result())["document"] == site.model.documents[_SET]
        assert is_right, "a reader has got another set"


async def scans(run: Run) -> None:
    """Query a field without an index: one client, and then 32."""
    await run.site.load(await run.puts("vm-", run.sizes.scanned))

    async def scan(host: int, name: str) -> None:
        expected = {f"vm-{number}" for number in range(host, run.sizes.scanned, _HOSTS)}
        while name not in ended:
            found = [vm.entity async for vm in client.query(where={"/host": f"host-{host}"})]
            assert found == sorted(expected), "a scan has found other entities"

    ended = set()
    async with Client(run.site.regions.origin.url, timeout_s=PATIENCE_S / 2) as client:
        for name, count in ((ONE_SCAN, 1), (SCANS, 32)):
            async with asyncio.TaskGroup() as tasks, run.phase(name):
                for host in range(count):
                    tasks.create_task(scan(host, name))
                await asyncio.sleep(_SECONDS)
                ended.add(name)


async def burst(run: Run) -> None:
    """Produce many puts at once."""
    await run.flood(BURST, await run.puts("vm-", run.sizes.burst))


OVERLOADS: Final = {one.__name__: one for one in (nothing, malformed, readers, scans, burst)}


def _vm(number: int) -> dict[str, Any]:
    return {"host": f"host-{number % _HOSTS}", "power": "running", "memory_mib": number % 4_096}


def _spoilers(model: Model) -> dict[str, Callable[[str, int], Message]]:
    """Return ways to write a bad record for a known VM, given its id and number."""
    fleet = Fleet(1, ORIGIN, 1)
    (avro,) = fleet.messages(Shape.PUT, fleet.ids)

    def bad(entity: str, value: bytes | Mapping[str, Any]) -> Message:
        return model.refuse(record(entity, value))

    def no_entity(entity: str, number: int) -> Message:
        return bad(entity, {"document": _vm(number)})

    def every_other(entity: str, number: int) -> Message:
        return no_entity(entity, number) if number % 2 else model.put(entity, _vm(number + 1))

    return {
        "no entity": no_entity,
        "broken JSON": lambda vm, n: bad(vm, orjson.dumps({"entity": vm, "document": _vm(n)})[:-2]),
        "broken Avro": lambda vm, _: bad(vm, avro.value[:120]),
        "no JSON Pointer": lambda vm, _: bad(vm, {"entity": vm, "patch": {"power": "off"}}),
        "every other bad": every_other,
        "add to a string": lambda vm, _: bad(vm, {"entity": vm, "add": {"/power": 1}}),
    }


async def _line_with(member: str, watch: aiohttp.ClientResponse) -> bytes:
    """Return the first line with a member. Parsing each would take the cores from the node."""
    unfinished = bytearray()
    with contextlib.closing(watch):
        async for chunk in watch.content.iter_any():
            unfinished += chunk
            if b"\n" in chunk:
                *lines, unfinished = unfinished.split(b"\n")
                if found := [line for line in lines if member.encode() in line]:
                    return bytes(found[0])
    raise AssertionError("a watch has ended before the last insert")
