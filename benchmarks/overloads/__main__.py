"""Does one heavy user harm the others?

    make bench-overloads ARGS="readers burst --rounds 3 --json"
    make bench-overloads ARGS="--release 357f6fb9 --malformed 2000"

Two regions, each with a Kafka and one node with default settings, serve light users of all
features. Each overload gets new regions, and hits the first of them:

    nothing     only the light users
    malformed   30,000 good puts, and then floods of bad records of six kinds
    readers     20 watchers of a set of 100,000 members, which gets two inserts a second
    scans       queries without an index over 100,000 entities: one at a time, and then 32
    burst       300,000 puts at once

A wait lasts from a user's write until its readers have it. Its CPU time is what the overloaded
node's event loop has used meanwhile, which depends little on the machine's load, and needs Linux.
A stall is the longest such wait for `/ready`, so it can span several turns of the loop.

It exits with 1 if anything differs from a model of what was written.
"""

import argparse
import asyncio
import contextlib
import json
import statistics
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks.machine import machine
from benchmarks.overloads.overloads import (
    BURST,
    GOOD,
    ONE_SCAN,
    OVERLOADS,
    READERS,
    SCANS,
    Run,
    Sizes,
)
from benchmarks.overloads.site import running_site
from benchmarks.overloads.users import TableWriters, connect_users
from connectors.embedded.jars import KAFKA_VERSION

Row = dict[str, Any]


def main() -> None:
    """Run and report."""
    parser = _parser()
    options = parser.parse_args()
    if unknown := set(options.overloads) - set(OVERLOADS):
        parser.error(f"{min(unknown)!r}: choose of {', '.join(OVERLOADS)}")
    if min(options.rounds, options.malformed) < 1:
        parser.error("--rounds and --malformed: give a whole number from 1")
    sizes = Sizes(malformed=options.malformed)
    plan = [*(options.overloads or OVERLOADS)] * options.rounds
    runs = []
    with Console(stderr=True).status("") as status:
        for number, overload in enumerate(plan, 1):

            def progress(step: str, run: str = f"{number} of {len(plan)}, {overload}") -> None:
                status.update(f"{run}: {step}")

            runs.append(asyncio.run(measure(overload, sizes, options.release, progress)))
    report = {"machine": machine(kafka=KAFKA_VERSION), "release": options.release}
    report |= {"sizes": sizes._asdict(), **summary(runs)}
    if options.json:
        print(json.dumps(report))
    else:
        show(report)
    sys.exit(any(run["wrong"] for run in runs))


async def measure(
    overload: str, sizes: Sizes, commit: str | None, progress: Callable[[str], None]
) -> Row:
    """Run one overload on new regions, and compare them with the model."""
    progress("starting two regions")
    async with running_site(commit) as site, contextlib.AsyncExitStack() as stack:
        users = await connect_users(site, stack)
        async with Run(site, users, sizes, progress).phase("warming up"):
            await site.load()
            await asyncio.sleep(2)
        run = Run(site, users, sizes, progress)
        await OVERLOADS[overload](run)
        progress("comparing with the model")
        wrong = await site.wrong_counts()
        for user in users.values():
            if isinstance(user, TableWriters):
                await asyncio.to_thread(user.check_outputs)
    return {"overload": overload, "phases": run.rows, "wrong": wrong}


def summary(runs: Sequence[Row]) -> Row:
    """Return the runs, each phase's medians, and the aims that those can be held against."""
    rounds: dict[str, list[Row]] = {}
    for run in runs:
        for name, figures in run["phases"].items():
            rounds.setdefault(name, []).append(figures)
    phases = {name: _median(rows) for name, rows in rounds.items()}
    aims = []

    def aim(what: str, measured: float, limit: float) -> None:
        aims.append({"what": what, "measured": measured, "aim": limit, "is_met": measured <= limit})

    if GOOD in phases:
        costs = {name: row.get("record_cpu_us", 0) for name, row in phases.items() if name != BURST}
        good_us = costs.pop(GOOD)
        aim("CPU of the dearest bad record, in good ones", max(costs.values()) / good_us, 2)
    if READERS in phases:
        aim("Longest stall with 20 readers, CPU s", phases[READERS]["stall_cpu_s"], 0.2)
    if SCANS in phases:
        ratio = phases[SCANS]["write_cpu_s"] / phases[ONE_SCAN]["write_cpu_s"]
        aim("A write's wait in CPU time: beside 32 scans, against one", ratio, 2)
    if BURST in phases:
        aim("Leases that the burst costs", phases[BURST]["leases_lost"], 0)
    return {"runs": runs, "phases": phases, "aims": aims}


def show(report: Mapping[str, Any]) -> None:
    """Print the waits, the costs, the aims and the check."""
    phases = report["phases"]
    waits = Table("longest wait: s / CPU s", *next(iter(phases.values()))["waits_s"], box=None)
    costs = Table(
        *("", "seconds", "load", "record, CPU µs", "stall, CPU s", "write, CPU ms"),
        *("leases lost", "status blamed"),
        box=None,
    )
    for name, row in phases.items():
        both_s = zip(row["waits_s"].values(), row["waits_cpu_s"].values(), strict=True)
        waits.add_row(name, *(f"{wall_s:.1f} / {cpu_s:.2f}" for wall_s, cpu_s in both_s))
        costs.add_row(
            *(name, f"{row['seconds']:.0f}", f"{row['load_average']:.1f}"),
            f"{row['record_cpu_us']:,.0f}" if "record_cpu_us" in row else "",
            *(f"{row['stall_cpu_s']:.2f}", f"{1_000 * row['write_cpu_s']:,.0f}"),
            *(f"{row['leases_lost']:g}", ", ".join(row["blamed"])),
        )
    aims = Table("", "measured", "aim", "", box=None)
    for aim in report["aims"]:
        verdict = "met" if aim["is_met"] else "MISSED"
        aims.add_row(aim["what"], f"{aim['measured']:.3g}", f"{aim['aim']:g}", verdict)
    wrong = [f"WRONG after {r['overload']}: {r['wrong']}" for r in report["runs"] if r["wrong"]]
    console = Console(width=160, highlight=False, markup=False)
    console.print(waits, "", costs, "", aims, "")
    console.print("\n".join(wrong) or "Both regions and their outputs hold what was written.")


def _median(values: Sequence[Any]) -> Any:
    """Return the median of numbers, the union of lists, and each member's of dictionaries."""
    if isinstance(values[0], dict):
        return {name: _median([value[name] for value in values]) for name in values[0]}
    if isinstance(values[0], list):
        return sorted(set().union(*values))
    return statistics.median(values)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "python -m benchmarks.overloads",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    add = parser.add_argument
    add("overloads", nargs="*", metavar="OVERLOAD", help="default: all")
    add("--rounds", type=int, default=1, help="the tables have their medians")
    add("--malformed", type=int, default=Sizes().malformed, help="records of each bad kind")
    add("--release", metavar="COMMIT", help="run that commit's nodes instead")
    add("--json", action="store_true")
    return parser


if __name__ == "__main__":
    main()
