"""Steady state changes through two real nodes, over a link that is too narrow for plain zstd.

    python -m benchmarks.forecast.narrow_link [--seconds 300] [--kbit 424] [--preset NAME] [--json]

Needs root and a C compiler. Staleness is read at the receiver once a second. It counts from the
first reading below 2 s after the first switch; a later relapse counts in full.
"""

import argparse
import time
from typing import Any, Final

import numpy as np
from rich.progress import track

from benchmarks.link.report import Row, console, run_module
from benchmarks.wan.emulator import EmulatedWan, LinkShape
from benchmarks.wan.regions import WanRegion, wan_regions

KBIT_S: Final = 424
RTT_MS: Final = 50
CHANGES_PER_S: Final = 250
_CAUGHT_UP_S: Final = 2.0


def watch(source: WanRegion, target: WanRegion, seconds: float) -> Row:
    """Write into the source, and report how its link coped."""
    readings: list[Row] = []
    began_s = time.monotonic()
    with source.writing(CHANGES_PER_S):
        for second in track(range(round(seconds)), "writing", console=console, transient=True):
            time.sleep(max(0.0, began_s + second + 1 - time.monotonic()))
            sent, received = source.get("/status"), target.get("/status")
            link = sent["links_out"][0]
            if "state" in link["control"] and source.name in received["staleness_s"]:
                readings.append(
                    {
                        "at_s": time.monotonic() - began_s,
                        "staleness_s": received["staleness_s"][source.name],
                        "cpu_s": encoding_cpu_s([link, *received["links_in"]]),
                        "utilisation": link["utilisation"],
                        "capacity_bytes_s": link["capacity_bytes_s"],
                        **link["control"]["state"],
                    }
                )
    return _summary(readings)


def encoding_cpu_s(links: list[dict[str, Any]]) -> float:
    """Return the CPU time that links of a node's status have spent encoding or decoding."""
    flows = [flow for link in links for flow in link["flows"].values()]
    return float(sum(used["cpu_s"] for flow in flows for used in flow["encodings"].values()))


def _summary(readings: list[Row]) -> Row:
    middle, last = readings[len(readings) // 2], readings[-1]
    fresh = (
        index
        for index, reading in enumerate(readings)
        if reading["staleness_s"] < _CAUGHT_UP_S and reading["switches"] >= min(1, last["switches"])
    )
    settled = readings[next(fresh, len(readings)) :]
    staleness_s = [reading["staleness_s"] for reading in settled]
    cores = (last["cpu_s"] - middle["cpu_s"]) / (last["at_s"] - middle["at_s"])
    return {
        "mode": f"{last['encoding']}-{last['level']}",
        "switches": last["switches"],
        "staleness_max_s": max(reading["staleness_s"] for reading in readings),
        "caught_up_at_s": round(settled[0]["at_s"]) if settled else None,
        "staleness_p99_s": round(float(np.quantile(staleness_s, 0.99)), 2) if settled else None,
        "utilisation": last["utilisation"],
        "cpu_percent": round(100 * cores, 2),
        "readings": readings,
    }


def _measure(options: argparse.Namespace) -> list[Row]:
    rows = []
    for _ in range(options.repeat):
        with (
            EmulatedWan(LinkShape(options.kbit / 1_000, RTT_MS)) as wan,
            wan_regions(wan, {"preset": options.preset}) as regions,
        ):
            rows.append(watch(*regions, options.seconds))
    return rows


def _add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kbit", type=float, default=KBIT_S)
    parser.add_argument("--preset", choices=("default", "production", "multi-region"))


if __name__ == "__main__":
    run_module(__doc__, _measure, seconds=300, add_more=_add_options)
