"""What does a service log cost?

    make bench-logs ARGS="[appends] [--compare COMMIT] [--seconds 6] [--partitions 3000] [--json]"
    make bench-logs ARGS="age [--entries 20000000]"
    make bench-logs ARGS="snapshot [--megabytes 1000] [--zeros]"

Two regions with one broker and one node each, default settings, and TLS over 100 Mbit/s with a
round trip of 50 ms.

`appends` writes single entries of 289 bytes over HTTP, also with the nodes of an earlier commit.
`age` writes a log with snapshots and trims. `snapshot` stores, copies, reads and promotes a large
one while state is written. These two exit with 1 if something grows or stalls.
"""

import argparse
import asyncio
import json
import sys
from collections.abc import Sequence
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from benchmarks.machine import machine
from benchmarks.service_logs import age, appends, snapshot
from connectors.embedded.jars import KAFKA_VERSION
from tests.harness.releases import FIFTH


def main() -> None:
    """Run and report."""
    options = _parser().parse_args()
    tables: dict[str, Sequence[NamedTuple]]
    faults: list[str] = []
    if options.part == "age":
        sizes = asyncio.run(age.measure(options.entries))
        tables = {"rows": sizes}
        faults += age.faults(sizes)
    elif options.part == "snapshot":
        steps = asyncio.run(snapshot.measure(options.megabytes, is_zeros=options.zeros))
        tables = {"rows": steps}
        faults += snapshot.faults(steps)
    else:
        rows = asyncio.run(appends.measure(None, options.seconds, options.partitions))
        if options.compare:
            rows += asyncio.run(
                appends.measure(options.compare, options.seconds, options.partitions)
            )
        tables = {"rows": rows, "aims": sorted(appends.judge(rows))}
    _show(tables["rows"])
    if options.json:
        report = {name: [row._asdict() for row in table] for name, table in tables.items()}
        sys.stdout.write(json.dumps({"machine": machine(kafka=KAFKA_VERSION), **report}) + "\n")
    if faults:
        sys.exit("\n".join(faults))


def _show(rows: Sequence[NamedTuple]) -> None:
    table = Table(*(name.replace("_", " ") for name in rows[0]._fields), box=None)
    for row in rows:
        table.add_row(*("" if value is None else str(value) for value in row))
    Console(stderr=True, width=160).print(table, "")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "python -m benchmarks.service_logs",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    add = parser.add_argument
    add("part", nargs="?", choices=["appends", "age", "snapshot"], default="appends")
    add("--compare", metavar="COMMIT", default=FIFTH, help=f"{FIFTH}, or '' for none")
    add("--seconds", type=float, default=6.0, help="of each case")
    add("--partitions", type=int, default=3_000, help="of other topics at the origin")
    add("--entries", type=int, default=20_000_000)
    add("--megabytes", type=int, default=1_000)
    add("--zeros", action="store_true", help="instead of random bytes")
    add("--json", action="store_true")
    return parser


if __name__ == "__main__":
    main()
