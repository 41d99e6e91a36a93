"""Command: `python -m tests.soak.consensus`, as `make consensus` calls it."""

import os
import sys
import time
from functools import partial

import click

from dwcp.cli.output import console, emit_json, json_option
from tests.harness.simulated.consensus import RULES, run_schedule
from tests.soak.simulation.__main__ import tracked


@click.command()
@click.option("--schedules", type=click.IntRange(1), default=1_000, help="Schedules.")
@click.option("--seed", type=click.IntRange(0), default=1, help="Of the first; the rest follow.")
@click.option("--jobs", type=click.IntRange(1), default=os.cpu_count() or 1, help="Processes.")
@click.option("--rules", is_flag=True, help="Then leave out one rule after the other.")
@json_option
def main(*, schedules: int, seed: int, jobs: int, rules: bool, as_json: bool) -> None:
    """Run clients on a simulated group under faults, and check that they saw one order."""
    began_s = time.monotonic()
    seeds = range(seed, seed + schedules)
    reports = tracked("schedules", run_schedule, seeds, jobs)
    failures = sorted((r.seed, r.violations) for r in reports if r.violations)
    verdict = {
        "schedules": schedules,
        "steps": sum(report.operations for report in reports),
        "violations": len(failures),
        "failures": failures[:10],
        "without": {
            rule: sum(
                bool(report.violations)
                for report in tracked(rule, partial(run_schedule, without=rule), seeds, jobs)
            )
            for rule in (RULES if rules else ())
        },
        "seconds": round(time.monotonic() - began_s, 1),
    }
    for name, value in verdict.items():
        console.print(f"{name}: {value}", markup=False)
    if as_json:
        emit_json(verdict)
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
