"""What does a change of state cost?

    make bench-state ARGS="--shapes put --fleets 20000 --rivals floor,zstd --json"
    make bench-state ARGS="--shapes= --delays 0 --rates 20,200 --writers 32 --partitions 4"
    python -m benchmarks.state_rates [--changes 30000] [--rounds 3] [--delays 200] [--json]

`fleet`, which `make bench-state` runs, is the whole path through two regions: default settings,
TLS over 100 Mbit/s and 25 ms each way, and confluent-kafka as the writer. It measures bursts of
each shape, steady rates, writers over HTTP, and shared tables.
It exits with 1 if a region or its merged topic differs from what was written.

`kinds` is one node without peers, with and without the merged topic, written by `StateProducer`.

`queries` is a lone node with two indexes beside one without, and beside that of `--release`.

`live` is a lone node with a live query for each of 1,000 hosts, beside the same node with one.

`producers` is the CPU that `StateProducer` takes for a put, beside librdkafka's.

`sizing` is the memory, CPU and disk that those two regions need for a fleet, by `--nodes`.
"""

import argparse
import asyncio
import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from benchmarks.machine import machine
from benchmarks.state_rates import kinds, live_queries, producers, queries, sizing
from benchmarks.state_rates.aims import judge, judge_everyday, judge_tables
from benchmarks.state_rates.everyday import Load
from benchmarks.state_rates.fleet import Shape
from benchmarks.state_rates.rivals import Rival
from benchmarks.state_rates.runs import Plan, run_plan
from benchmarks.state_rates.tables import show
from connectors.embedded.jars import KAFKA_VERSION

DEFAULTS: dict[str, dict[str, Any]] = {
    "kinds": {"changes": 30_000, "rounds": 3, "delays": 200},
    "fleet": {"changes": 60_000, "rounds": 1, "delays": 6_000},  # a whole snapshot interval
    "queries": {"changes": 20_000, "rounds": 3, "fleets": [1_000_000]},
    "live": {"changes": 3_000, "rounds": 3, "fleets": [20_000]},
    "producers": {"changes": 40_000, "rounds": 3, "fleets": [20_000]},
    "sizing": {"fleets": [200_000], "partitions": [12]},
}


def main() -> None:
    """Run and report."""
    parser = _parser()
    parser.set_defaults(**DEFAULTS[parser.parse_args().part])
    options = parser.parse_args()
    report = _measure(parser, options)
    if options.json:
        sys.stdout.write(json.dumps(report) + "\n")
    checked = (
        *report["rows"],
        *report.get("one_node_rows", ()),
        *report.get("everyday_checks", ()),
        *report.get("table_costs", ()),
        *report.get("table_loads", ()),
    )
    if any(row.get("wrong") for row in checked):
        sys.exit(1)


def _measure(parser: argparse.ArgumentParser, options: argparse.Namespace) -> dict[str, Any]:
    report = {"machine": machine(kafka=KAFKA_VERSION), "changes": options.changes}
    if options.part == "kinds":
        report |= kinds.run(options.changes, options.rounds, options.delays)
    elif options.part == "queries":
        if (size := options.fleets[-1]) <= queries.HOST_VMS:
            parser.error(f"--fleets {size}: give more than {queries.HOST_VMS}")
        report |= asyncio.run(queries.run(size, options.changes, options.rounds, options.release))
    elif options.part == "live":
        if (size := options.fleets[-1]) < live_queries.HOSTS:
            parser.error(f"--fleets {size}: give at least {live_queries.HOSTS}")
        report |= asyncio.run(live_queries.run(size, options.changes, options.rounds))
    elif options.part == "producers":
        report |= asyncio.run(producers.run(options.fleets[-1], options.changes, options.rounds))
    elif options.nodes > options.partitions[0]:
        parser.error(f"--nodes {options.nodes}: give each a partition, with --partitions")
    elif options.part == "sizing":
        counts = options.fleets[-1], options.nodes, options.partitions[0]
        report |= asyncio.run(sizing.run(*counts, has_patches=Shape.PATCH in options.shapes))
    else:
        options.everyday_partitions = options.partitions
        options.partitions = options.partitions[0]
        options.everyday = Load(options.rates, options.writers, options.seconds, options.medians_of)
        plan = Plan(**{name: getattr(options, name) for name in Plan._fields})
        report |= asyncio.run(run_plan(plan))
        report["aims"] = judge(report["rows"], report["delays"], report["one_node_rows"])
        report["aims"] += judge_everyday(report["steady"], report["writers"])
        report["aims"] += judge_tables(report["table_costs"], report["table_loads"])
        show(report)
    return report


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "python -m benchmarks.state_rates",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    parser.add_argument("part", nargs="?", choices=DEFAULTS, default="kinds")
    parser.add_argument("--changes", type=_count, help="of each shape or kind")
    parser.add_argument("--rounds", type=_count, help="the table has their medians")
    parser.add_argument("--delays", type=int, help="changes to time; 0: none")
    parser.add_argument("--json", action="store_true")
    add = parser.add_argument_group("fleet").add_argument
    add("--shapes", type=_some_of(list(Shape)), default=list(Shape), help=",".join(Shape))
    add("--fleets", type=_counts, default=[20_000, 200_000], help="20000,200000")
    rivals = f"{','.join(Rival)}, or ''; `release` is 0.5.0, and runs no bursts"
    add("--rivals", type=_some_of(list(Rival)), default=list(Rival), help=rivals)
    add("--nodes", type=_count, default=1, help="in each region; beside one, if more")
    add("--partitions", type=_counts, default=[4, 12], help="4,12; bursts use the lowest")
    add("--rates", type=_numbers, default=[0, 20, 200, 1_000], help="0,20,200,1000 a second, or ''")
    add("--writers", type=_some_counts, default=[1, 32], help="over HTTP: 1,32, or ''")
    add("--seconds", type=_count, default=5, help="of a rate; writers get half")
    add("--medians-of", type=_count, default=3, help="rounds of rates and writers")
    backlogs = "backlogs of a shared table: 100000,1000000, or '' for no tables"
    add("--table-rows", type=_some_counts, default=[100_000, 1_000_000], help=backlogs)
    add("--release", metavar="COMMIT", help="run that commit's nodes instead, such as 4d0c8a2")
    add("--profile", type=Path, metavar="FOLDER", help="sample the nodes' stacks; needs ptrace")
    return parser


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r}: give a whole number from 1")
    return int(text)


def _counts(text: str) -> list[int]:
    return sorted({_count(word) for word in text.split(",")})


def _some_counts(text: str) -> list[int]:
    return _counts(text) if text else []


def _numbers(text: str) -> list[int]:
    return sorted({0 if word == "0" else _count(word) for word in text.split(",") if word})


def _some_of(choices: Sequence[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        words = set(text.split(",")) - {""}
        if unknown := words.difference(choices):
            raise argparse.ArgumentTypeError(f"{min(unknown)!r}: choose of {','.join(choices)}")
        return [choice for choice in choices if choice in words]

    return parse


if __name__ == "__main__":
    main()
