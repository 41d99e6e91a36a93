"""Is a region that can only dial out a full member?

    make bench-edge ARGS="faults --json"
    make bench-edge ARGS="backlog --release 357f6fb9"

The edge is behind a router with nftables' NAT and firewall, at the end of a WAN of 100 Mbit/s and
100 ms. All of that is in network namespaces, so it needs root, `ip`, `nft` and a C compiler.

    faults    Two regions and the edge serve the light users of `make bench-overloads`. The hub and
              the edge have two nodes each, and the edge reaches the hub only through a balancer.
              A recovery lasts from a fault until a change that each region then writes to each
              partition shows in all regions.
    backlog   A topic is mirrored to the edge: while it dials in, and with its port opened.

It exits with 1 if anything differs from a model of what was written, if a node is not healthy at
the end, or if anybody has tried to dial the edge.
"""

import argparse
import asyncio
import json
import statistics
import sys
from collections.abc import Mapping
from typing import Any, Final

from rich.console import Console
from rich.table import Table

from benchmarks.edge.backlog import ORDINARY, backlog_rates
from benchmarks.edge.faults import run_faults
from benchmarks.edge.network import edge_network
from benchmarks.machine import machine
from benchmarks.wan.emulator import LinkShape, why_missing
from connectors.embedded.jars import KAFKA_VERSION
from schemas.addresses import DIALS_IN

SHAPE: Final = LinkShape(rate_mbit_s=100, rtt_ms=100)
PARTS: Final = ("faults", "backlog")
SHARE_AIM: Final = 0.9


def main() -> None:
    """Run and report."""
    parser = _parser()
    options = parser.parse_args()
    parts = options.parts or PARTS
    if unknown := set(parts) - set(PARTS):
        parser.error(f"{min(unknown)!r}: choose of {', '.join(PARTS)}")
    if min(options.rounds, options.backlog_mb) < 1:
        parser.error("--rounds and --backlog-mb: give a whole number from 1")
    if options.release and "faults" in parts:
        parser.error("--release: only for backlog")
    if missing := why_missing():
        parser.error(missing)
    report: dict[str, Any] = {"machine": machine(kafka=KAFKA_VERSION), "release": options.release}
    with Console(stderr=True).status("") as status:
        if "faults" in parts:
            with edge_network(SHAPE) as network:
                report |= asyncio.run(run_faults(network, status.update))
        if "backlog" in parts:
            with edge_network(SHAPE) as network:
                report["backlog_mbit_s"] = backlog_rates(
                    network,
                    options.backlog_mb * 1e6,
                    options.rounds,
                    options.release,
                    status.update,
                )
    if options.json:
        print(json.dumps(report))
    else:
        show(report)
    sys.exit(bool(report.get("wrong")))


def show(report: Mapping[str, Any]) -> None:
    """Print the recoveries, the users' longest waits, the check and the rates."""
    console = Console(width=200, highlight=False, markup=False)
    if faults := report.get("faults"):
        users = next(iter(faults.values()))["waits_s"]
        table = Table("fault", "recovery, s", *users, "load", "status blamed", box=None)
        for name, row in faults.items():
            figures = (row["recovery_s"], *row["waits_s"].values(), row["load_average"])
            table.add_row(name, *(f"{figure:.1f}" for figure in figures), ", ".join(row["blamed"]))
        fine = "All regions hold what was written, and all nodes are healthy."
        console.print(table, f"WRONG: {report['wrong']}" if report["wrong"] else fine)
    rates = report.get("backlog_mbit_s", {})
    for kind, runs in rates.items():
        each = ", ".join(f"{rate:.1f}" for rate in runs)
        console.print(f"backlog, {kind}: {statistics.median(runs):.1f} Mbit/s (median of {each})")
    if DIALS_IN in rates:
        share = statistics.median(rates[DIALS_IN]) / statistics.median(rates[ORDINARY])
        verdict = "met" if share >= SHARE_AIM else "MISSED"
        console.print(f"{share:.0%} of an ordinary link's rate; aim {SHARE_AIM:.0%}: {verdict}")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "python -m benchmarks.edge",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help="default: both")
    add("--rounds", type=int, default=3, help="backlogs of each kind")
    add("--backlog-mb", type=int, default=200)
    add("--release", metavar="COMMIT", help="run that commit's nodes, on an ordinary link")
    add("--json", action="store_true")
    return parser


if __name__ == "__main__":
    main()
