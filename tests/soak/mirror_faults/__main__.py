"""`make mirror-faults`: operator cases and random sequences on real Kafka with real nodes."""

import json
import shutil
import tempfile
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

import click

from tests.harness.mirror_regions import RegionPair
from tests.harness.oracles.mirror import SilentDifferenceError
from tests.harness.regions import running_regions
from tests.soak.mirror_faults.cases import CASES, make_broker
from tests.soak.mirror_faults.round_trips import (
    make_broker_with_acls,
    running_flows,
    submit_round_trips,
)
from tests.soak.mirror_faults.run import submit_all


@click.command(context_settings={"show_default": True})
@click.option("--sequences", default=200, help="Number of random sequences.")
@click.option("--seed", default=0, help="Seed of the first sequence.")
@click.option("--cases", default="*", help="Pattern of the fixed cases to run; '' for none.")
@click.option("--jobs", default=28, help="How many run at once; a node takes 32 requests.")
@click.option("--release", help="Run the nodes from this commit instead of the working tree.")
@click.option("--source-kafka", help="Run the source on this Kafka with ZooKeeper, such as 2.8.2.")
@click.option("--round-trips", is_flag=True, help="Only lose a region and fail back, with ACLs.")
@click.option("--flows", is_flag=True, help="Round trips under `mirror run`, without links.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as one JSON object.")
def main(sequences, seed, cases, jobs, as_json, **options):
    """Check that each copy equals its source, or that status says why not. Exit code 1 if not."""
    folder, began = Path(tempfile.mkdtemp(prefix="dwcp-faults-")), time.monotonic()
    case_names = [name for name in CASES if fnmatchcase(name, cases)]
    outcomes, failed = Counter(silent_differences=0), []
    click.echo(f"logs: {folder} (kept if anything fails)", err=True)
    brokers = partial(make_broker, source_version=options["source_kafka"])
    options["round_trips"] |= options["flows"]
    if options["round_trips"]:
        brokers, case_names = make_broker_with_acls, []
    release, seeds = options["release"], range(seed, seed + sequences)
    linked = running_regions(folder, node_count=2, make_broker=brokers, release=release)
    with (
        running_flows(folder) if options["flows"] else linked as cluster,
        ThreadPoolExecutor(jobs) as pool,
    ):
        regions = cluster if options["flows"] else RegionPair(cluster)
        if options["round_trips"]:
            futures = submit_round_trips(pool, regions, seeds)
        else:
            futures = submit_all(pool, regions, case_names, seeds)
        names = {future: name for name, future in futures.items()}
        for number, future in enumerate(as_completed(names), start=1):
            verdict = "ok"
            if error := future.exception():
                failed.append(names[future])
                outcomes["silent_differences"] += isinstance(error, SilentDifferenceError)
                verdict = "FAILED " + "".join(traceback.format_exception_only(error)).strip()
            else:
                outcomes.update(future.result())
            click.echo(f"[{number}/{len(names)}] {names[future]}: {verdict}", err=True)
    outcomes["repeated_commands"] = sum(
        region.repeated_commands for region in (regions.source, regions.target)
    )
    result = {"cases": len(case_names), "sequences": sequences, "failed": sorted(failed)}
    result |= dict(sorted(outcomes.items()))
    result |= {"seconds": round(time.monotonic() - began)}
    lines = (f"{name}: {value}" for name, value in result.items())
    click.echo(json.dumps(result) if as_json else "\n".join(lines))
    if failed:
        raise SystemExit(1)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
