"""Command: `python -m tests.soak.simulation`, as `make simulate` and `make mutants` call it."""

import gc
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from functools import partial
from multiprocessing import get_context
from typing import Any, TypeVar

import click
from rich.progress import Progress, TextColumn, TimeRemainingColumn
from rich.table import Table
from rich.text import Text

from dwcp.cli.output import console, emit_json, json_option
from tests.harness.mutants.guard_mutants import GuardReport
from tests.harness.mutants.mutants import (
    MUTANTS,
    AnyReport,
    Control,
    Verdict,
    control_of,
    hunt,
    record_seeds,
)
from tests.harness.simulated.federation import run_schedule
from tests.harness.simulated.flows import FlowReport
from tests.harness.simulated.lost_region import run_round_trips
from tests.harness.simulated.marked.run import MarksReport, run_marks
from tests.harness.simulated.mirror_schedule import MirrorReport, run_mirror
from tests.harness.simulated.together.run import TogetherReport, run_together

T = TypeVar("T")
R = TypeVar("R")


@click.command()
@click.option("--schedules", type=click.IntRange(1), default=200, help="Schedules, or per mutant.")
@click.option("--seed", type=click.IntRange(0), default=1, help="Of the first; the rest follow.")
@click.option("--jobs", type=click.IntRange(1), default=os.cpu_count() or 1, help="Processes.")
@click.option("--mutants", is_flag=True, help="Break the cores; every mutant has to be noticed.")
@click.option("--record", is_flag=True, help="With --mutants: keep the seeds, to be tried first.")
@click.option("--mirror", is_flag=True, help="Copies of topics instead.")
@click.option("--round-trips", is_flag=True, help="Lose a region and fail back instead.")
@click.option("--together", is_flag=True, help="Use every feature at once instead.")
@click.option("--marks", is_flag=True, help="Restrict and erase marked content instead.")
@json_option
def main(  # noqa: PLR0913 - one a command-line option
    *,
    schedules: int,
    seed: int,
    jobs: int,
    mutants: bool,
    record: bool,
    mirror: bool,
    round_trips: bool,
    together: bool,
    marks: bool,
    as_json: bool,
) -> None:
    """Run federations of three or five regions on a virtual network, each from one seed."""
    seeds = range(seed, seed + schedules)
    check = check_round_trips if round_trips else check_mirror if mirror else check_schedules
    check = check_together if together else check_marks if marks else check
    verdict = check_mutants(seeds, jobs, record=record) if mutants else check(seeds, jobs)
    if as_json:
        emit_json(verdict)
    sys.exit(1 if verdict["violations"] or verdict.get("survived") else 0)


def check_schedules(seeds: range, jobs: int) -> dict[str, Any]:
    """Run schedules with the cores as they are, and report."""
    began = time.monotonic()
    reports = sorted(tracked("schedules", run_schedule, seeds, jobs), key=lambda r: r.seed)
    seconds = time.monotonic() - began
    faults = Counter(fault for report in reports for fault in report.faults)
    steps = sum(report.steps for report in reports)
    console.print(
        f"{len(seeds):,} schedules, {steps:,} steps, {sum(r.records for r in reports):,} records, "
        f"{faults.total():,} faults in {seconds:.1f} s: {len(seeds) / seconds:.1f} schedules/s"
    )
    failures = [failure(report) for report in reports if report.check]
    _print_failures(failures)
    if len(reports) == 1:
        console.print(f"faults: {', '.join(reports[0].faults)}")
    return {
        "schedules": len(seeds),
        "steps": steps,
        "violations": len(failures),
        "seconds": round(seconds, 3),
        "schedules_per_s": round(len(seeds) / seconds, 1),
        "records": sum(report.records for report in reports),
        "faults": dict(sorted(faults.items())),
        "failures": failures,
    }


def check_mirror(seeds: range, jobs: int) -> dict[str, Any]:
    """Copy topics while links, nodes and Kafka fail, and report."""
    began = time.monotonic()
    reports = sorted(tracked("mirror", run_mirror, seeds, jobs))
    seconds = time.monotonic() - began
    failures = [failure(report) for report in reports if report.check]
    found = {
        "schedules": len(seeds),
        "violations": len(failures),
        "seconds": round(seconds, 3),
        "records": sum(report.records for report in reports),
        "failed_sessions": sum(report.failed_sessions for report in reports),
        "overruns": sum(report.overruns for report in reports),
    }
    console.print(", ".join(f"{name} {value:,}" for name, value in found.items()))
    _print_failures(failures)
    return found | {"failures": failures}


def check_round_trips(seeds: range, jobs: int) -> dict[str, Any]:
    """Lose a region and fail back, twice for each seed, and report."""
    results = tracked("round trips", run_round_trips, seeds, jobs)
    failures = sorted(text for _, text in results if text)
    totals = {"schedules": len(seeds), "violations": len(failures)}
    totals |= sorted(sum((outcomes for outcomes, _ in results), Counter()).items())
    console.print(", ".join(f"{name} {value:,}" for name, value in totals.items()))
    for text in failures:
        console.print(text, markup=False, style="red")
    return totals | {"failures": failures}


def check_together(seeds: range, jobs: int) -> dict[str, Any]:
    """Use every feature under faults, and report."""
    return _summary(sorted(tracked("together", run_together, seeds, jobs)))


def check_marks(seeds: range, jobs: int) -> dict[str, Any]:
    """Search for marked content where restrictions and erasures forbid it, and report."""
    return _summary(sorted(tracked("marks", run_marks, seeds, jobs)))


def _summary(reports: Sequence[TogetherReport | MarksReport]) -> dict[str, Any]:
    failures = [report for report in reports if report.check]
    for report in reports if len(reports) == 1 else failures:
        console.print(report.describe(), markup=False, soft_wrap=True)
    counts = {
        "faults": sum((report.faults for report in reports), Counter()),
        "judged": sum((report.judged for report in reports), Counter()),
    }
    for title, counted in counts.items():
        console.print(
            f"{title}:", ", ".join(f"{n:,} {name}" for name, n in sorted(counted.items()))
        )
    console.print(f"{len(reports):,} schedules, {len(failures):,} violations")
    totals = {"schedules": len(reports), "violations": len(failures)}
    return totals | counts | {"failures": [report._asdict() for report in failures]}


def check_mutants(seeds: range, jobs: int, *, record: bool) -> dict[str, Any]:
    """Run every mutant until it is killed, then the clean cores on the seeds that killed."""
    began = time.monotonic()
    hunted = tracked("mutants", partial(hunt, seeds=seeds), MUTANTS, jobs)
    verdicts = sorted(hunted, key=lambda verdict: MUTANTS.index(verdict.mutant))
    if record:
        record_seeds(verdicts)
    controls = {control_of(verdict) for verdict in verdicts if verdict.killed_by}
    clean = tracked("clean cores, same seeds", Control.run, controls, jobs)
    survived = [verdict.mutant.name for verdict in verdicts if not verdict.killed_by]
    failures = [failure(report) for report in clean if report.check]
    console.print(_table(verdicts))
    console.print(
        f"{len(verdicts) - len(survived)} of {len(verdicts)} mutants killed; the clean cores "
        f"run the {len(clean)} schedules that killed them with {len(failures)} failures"
    )
    _print_failures(failures)
    return {
        "mutants": len(verdicts),
        "survived": survived,
        "clean_schedules": len(clean),
        "violations": len(failures),
        "seconds": round(time.monotonic() - began, 3),
        "rows": [
            {
                "mutant": verdict.mutant.name,
                "target": verdict.mutant.target,
                "killed_by": verdict.killed_by,
                "seed": verdict.seed,
                "seeds_needed": verdict.seeds_needed,
            }
            for verdict in verdicts
        ],
        "failures": failures,
    }


def failure(report: AnyReport) -> dict[str, Any]:
    """Return what a machine has to know of a broken promise."""
    replay = f'make simulate ARGS="--schedules 1 --seed {report.seed}"'
    if isinstance(report, MirrorReport):
        replay = f'make simulate ARGS="--mirror --schedules 1 --seed {report.seed}"'
    if isinstance(report, FlowReport):
        replay = f"tests.harness.simulated.flows.run_flow({report.seed})"
    if isinstance(report, MarksReport):
        replay = report.replay
    if isinstance(report, GuardReport):
        replay = f"pytest {report.test_id}"
    return {"seed": report.seed, "what": report.what, "replay": replay}


def _print_failures(failures: Iterable[dict[str, Any]]) -> None:
    for broken in failures:
        console.print(f"seed {broken['seed']}: {broken['what']}", markup=False, style="red")
        console.print(f"  replay: {broken['replay']}", markup=False)


def tracked(title: str, work: Callable[[T], R], items: Iterable[T], jobs: int) -> list[R]:
    """Do work on all items in some processes, and show how far it is."""
    items = list(items)
    columns = (
        *Progress.get_default_columns()[:3],
        TimeRemainingColumn(),
        TextColumn("{task.completed}"),
    )
    with Progress(*columns, console=console, transient=True) as progress:
        task = progress.add_task(title, total=len(items))
        results = []
        for result in _spread(work, items, jobs):
            results.append(result)
            progress.advance(task)
    return results


def _spread(work: Callable[[T], R], items: list[T], jobs: int) -> Iterator[R]:
    if jobs == 1 or len(items) < 10:
        yield from map(work, items)
        return
    # A schedule is over before its garbage matters, and looking for it often takes a tenth of it.
    method = get_context("spawn")
    with ProcessPoolExecutor(jobs, method, gc.set_threshold, (100_000,)) as pool:
        for future in as_completed([pool.submit(work, item) for item in items]):
            yield future.result()


def _table(verdicts: list[Verdict]) -> Table:
    table = Table("mutant", "killed by the check", "seed", "tries", box=None)
    for verdict in verdicts:
        killed_by = verdict.killed_by or Text("survived", "bold red")
        table.add_row(verdict.mutant.name, killed_by, str(verdict.seed), str(verdict.seeds_needed))
    return table


if __name__ == "__main__":
    main()
