"""How many bytes does it take two regions to know that they hold the same, or where not?

    python -m benchmarks.verify [--entities 100000] [--rate 1000] [--json]

Two regions in this process with sockets between them and logs in memory hold the same documents of
about 200 bytes. Bytes are those of both directions, frames included, before TLS. "all documents" is
what a user would read otherwise: both dumps; "all hashes" the same with 16 bytes an entity.
"""

import argparse
import asyncio
import json
import sys
import time
from typing import Any

import structlog
from rich.console import Console
from rich.table import Table

from benchmarks.machine import machine
from schemas.partitioning import partition_of
from streams.state.crdt.outcomes import Position
from tests.harness.events import APPENDED_MS, event, put
from tests.harness.links import Region, shipping
from tests.harness.memory_region import PARTITION_COUNT
from tests.harness.waiting import until
from transport.session.events import LinkSettings

TEXT = "state of a machine that did not change since " * 4
LATE_S = 0.05  # from a write in one region to its arrival in the other


def main() -> None:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--entities", type=int, default=100_000)
    parser.add_argument("--rate", type=int, default=1_000, help="changes a second, for one row")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(30))
    rows = asyncio.run(measure(options.entities, options.rate))
    table = Table("regions", "repaired", "unsettled", "bytes", "seconds", "CPU s", box=None)
    for row in rows:
        table.add_row(*(f"{value:,}" if isinstance(value, int) else str(value) for value in row))
    Console(stderr=True).print(table)
    if options.json:
        named = [dict(zip(("name", *COLUMNS), row, strict=True)) for row in rows]
        sys.stdout.write(json.dumps({"machine": machine(), **vars(options), "rows": named}) + "\n")


COLUMNS = ("repaired", "unsettled", "bytes", "seconds", "cpu_s")


async def measure(entities: int, rate_per_s: int) -> list[tuple[Any, ...]]:
    """Return a row for each case."""
    ams, iad = Region("ams"), Region("iad")
    usual = LinkSettings()
    async with ams.listening(usual), shipping(iad, "ams", ams.address, settings=usual) as link:
        await iad.manager.recover_all()
        for number in range(entities):
            for region in (ams, iad):
                write(region, number, 0)
        await until(lambda: link.status.state == "up", 10, "the link")
        rows = [await compared("hold the same", ams)]
        entity = iad.manager.view.store.get(f"vm-{entities // 2}")
        assert entity is not None
        entity.document = (entity.document or "").replace("machine", "nachine", 1)
        rows.append(await compared("differ in one value", ams))
        writing = asyncio.ensure_future(write_on(ams, iad, entities, rate_per_s))
        await asyncio.sleep(1)
        rows.append(await compared(f"hold the same, {rate_per_s:,} changes/s", ams))
        writing.cancel()
    documents = sum(
        len(e.document or "") + len(e.entity_id) for e in ams.manager.view.store.entities()
    )
    rows.append(("all hashes", "", "", 2 * 16 * entities, "", ""))
    rows.append(("all documents", "", "", 2 * documents, "", ""))
    return rows


async def compared(name: str, region: Region) -> tuple[Any, ...]:
    """Let a region compare, and return what it took."""
    began = time.process_time()
    (found,) = await region.verifier.verify()
    cpu_s = round(time.process_time() - began, 2)
    return name, *(found[column] for column in COLUMNS[:-1]), cpu_s


def write(region: Region, number: int, version: int) -> None:
    """Apply one document as it comes from the log of `ams`."""
    name = f"vm-{number}"
    state = region.manager.view.store.partitions[partition_of(name, PARTITION_COUNT)]
    change = put(name, json.dumps({"n": number, "text": TEXT, "version": version}))
    place = Position("ams", state.vector.get("ams", 0), APPENDED_MS + version)
    state.apply(event(change), place)


async def write_on(first: Region, second: Region, entities: int, rate_per_s: int) -> None:
    """Write in one region, and a little later in the other."""
    loop = asyncio.get_running_loop()
    began, count = loop.time(), 0
    while True:
        while count < (loop.time() - began) * rate_per_s:
            count += 1
            number = count * 7_919 % entities
            write(first, number, count)
            loop.call_later(LATE_S, write, second, number, count)
        await asyncio.sleep(0.01)


if __name__ == "__main__":
    main()
