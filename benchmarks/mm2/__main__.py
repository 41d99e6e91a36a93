"""What does copying a topic cost, with MirrorMaker 2 and with DWCP's mirror?

    python -m benchmarks.mm2 [shapes|wan|live|thin|copy|backlog ...] [--rows FILE] [--json]
    python -m benchmarks.mm2 wide [--help]
    python -m benchmarks.mm2 aims FILE... [--json]

They take turns in one run, from Kafka of region `a` into Kafka of region `b`. Every copy is
compared with its source. The exit code is 1 if a turn failed or a copy is wrong. Discard a turn
with a high `others_cores`, the CPU of unrelated processes. --json prints MirrorMaker's settings.

shapes: no WAN; warm replicators copy a backlog of each batch shape as fast as it goes. What counts
is the middle of the copying. Without --only, the linked nodes and MirrorMaker's exactly-once mode
copy only the shape `default`. `stored_percent` is the copy's size on disk, beside its source's.
With --only "DWCP state", linked nodes also carry 150 changes a second, whose delay is `p99_ms`.
A GB means uncompressed values. MirrorMaker has its defaults here, except for 512 KiB batches, 50 ms
of linger and the source's codec. Rates vary widely, because the kernel may flush a turn's writes.

wan: the same for the shape `default` over the emulated WAN: 100 Mbit/s, 100 ms, 0.1 % loss. What
counts is all from the first bytes on the line. It needs iproute2.

live: region `b` is behind the emulated WAN: 20 Mbit/s, 100 ms, 0.1 % loss each way. JSON documents
come at a steady rate, compressed with zstd. The delay runs from `produce()` to a consumer of
committed records at `b`. `DWCP state` gets them as changes of `dwcp.state`, and merges them, too.

thin: a TCP proxy that queues 1 MiB carries 64, 250 and 1,000 kB/s: before the source, before the
target, or between linked nodes. A backlog of random records in 24 partitions, worth --seconds, is
timed from its first write to its last read. Meanwhile another topic gets a record each second.

copy: no WAN; a replicator starts on a full topic. Once random records of 1 KB, once JSON documents
that their producer compressed with zstd. What counts is the middle of the copying.

backlog: no WAN; one partition with 30,000 batches of one 100-byte record is copied onto three
brokers, with three replicas. Timed until a consumer has read all of it, from the replicator's start
and from when the mirror topic appears.

aims: measures nothing; prints the tables of reports that --rows has written.
"""

import argparse
import asyncio
import json
import logging
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks import wide
from benchmarks.machine import machine
from benchmarks.mm2 import backlogs, full_topics, live, thin
from benchmarks.mm2.aims import has_failed, judge
from benchmarks.mm2.programs import go_programs
from benchmarks.mm2.replicators import LOOPBACK_SETTINGS, MM2_VERSION, NAMES, WAN_SETTINGS, mm2_jars
from benchmarks.mm2.shapes import SHAPES
from benchmarks.mm2.site import Row, default_congestion_control
from benchmarks.mm2.tables import table, wide_table
from benchmarks.wan.emulator import why_missing
from connectors.embedded.jars import KAFKA_VERSION, ensure_jars

PARTS: Final = {
    "shapes": backlogs.on_loopback,
    "wan": backlogs.over_wan,
    "live": live.run,
    "thin": thin.run,
    "copy": full_topics.copy,
    "backlog": full_topics.backlog,
}
_OVER_WAN: Final = {"live", "wan"}


def main(arguments: Sequence[str]) -> None:
    """Run and report."""
    if arguments[:1] == ["wide"]:
        wide.main(arguments[1:])
    elif arguments[:1] == ["aims"]:
        _show_reports(arguments[1:])
    else:
        _measure(_options(arguments))


def _options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="|".join(PARTS), help="all if none is named")
    parser.add_argument("--only", action="append", choices=NAMES, help="may be repeated")
    parser.add_argument(
        "--shapes", nargs="+", choices=SHAPES, metavar="SHAPE", help=", ".join(SHAPES)
    )
    parser.add_argument("--mb", type=int, help="of record values to copy; default: by shape")
    parser.add_argument("--seconds", type=float, default=20.0, help="that count, of each rate")
    parser.add_argument(
        "--congestion-control",
        choices=("bbr", "cubic"),
        help="of the brokers on the emulated WAN; default: the host's",
    )
    parser.add_argument("--rows", type=Path, help="add to the report in this file")
    parser.add_argument("--source", type=Path, help="folder that keeps the shapes for later runs")
    parser.add_argument("--keep", type=Path, help="new folder for replicators' logs")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    options.parts = options.parts or [*PARTS]
    if not {*options.parts} <= {*PARTS}:
        parser.error(f"{' '.join(options.parts)}: choose among {', '.join(PARTS)}")
    if options.mb is not None and options.mb <= 0:
        parser.error(f"--mb {options.mb}: give a positive number")
    if _OVER_WAN & {*options.parts} and (missing := why_missing()):
        sys.exit(missing)
    return options


def _measure(options: argparse.Namespace) -> None:
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # it polls brokers that are starting
    rows = _rows_of(options.rows) if options.rows and options.rows.exists() else []
    earlier_count = len(rows)
    host = machine(kafka=KAFKA_VERSION, mm2=MM2_VERSION)
    report = {"machine": host, "mm2": WAN_SETTINGS, "mm2_shapes": LOOPBACK_SETTINGS, "rows": rows}
    for fetch in (ensure_jars, mm2_jars, go_programs):  # the WAN's regions reach no registry
        fetch()
    try:
        asyncio.run(_run(report, options))
    finally:
        _show(report, as_json=options.json)
    if any(map(has_failed, rows[earlier_count:])):
        sys.exit(1)


async def _run(report: Row, options: argparse.Namespace) -> None:
    """Add rows to the report, and write it after each."""
    began = time.strftime("%FT%T")
    for part in options.parts:
        async for row in PARTS[part](options):
            if part in _OVER_WAN:
                row["congestion_control"] = (
                    options.congestion_control or default_congestion_control()
                )
            report["rows"].append(row | {"run": began})
            if options.rows:
                options.rows.parent.mkdir(parents=True, exist_ok=True)
                options.rows.write_text(json.dumps(report | {"aims": judge(report["rows"])}) + "\n")


def _show_reports(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description="Print the tables of saved reports.")
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE", help="written by --rows")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    _show({"rows": [row for path in options.files for row in _rows_of(path)]}, as_json=options.json)


def _rows_of(path: Path) -> list[Row]:
    try:
        return [*json.loads(path.read_text())["rows"]]
    except (OSError, ValueError, KeyError, TypeError) as error:
        sys.exit(f"{path}: {error!r}; name a file that --rows has written")


def _show(report: Row, *, as_json: bool) -> None:
    lines = [*table(report["rows"]), *wide_table(report["rows"])]
    sys.stderr.write("\n".join(lines) + "\n")
    if as_json:
        sys.stdout.write(json.dumps(report | {"aims": judge(report["rows"])}) + "\n")


if __name__ == "__main__":
    main(sys.argv[1:])
