"""What a probe finds on steady links, what it sends, and how much it delays state.

    python -m benchmarks.forecast.probe_cost [--seconds 30] [--path MBIT_S,RTT_MS,LOSS] [--json]

Needs root and a C compiler. Two real regions exchange 50 changes a second. Probes alternate with
pauses of the same length. `link_s` is a probe's bytes divided by the link's rate.
"""

import argparse
import contextlib
import time
from collections.abc import Iterator
from typing import Final

from rich.progress import track

from benchmarks.forecast.live import LINE_PER_PAYLOAD
from benchmarks.link.report import Row, console, run_module
from benchmarks.wan.emulator import EmulatedWan, LinkShape
from benchmarks.wan.regions import WanRegion, latency_counts, wan_regions
from streams.monitoring.histogram import Histogram

PATHS: Final = ("1,50,0", "40,20,0", "40,80,0", "40,80,0.01", "300,80,0.001", "100,280,0")
_CHANGES_PER_S: Final = 50
_WARM_UP_SAMPLES: Final = 15


@contextlib.contextmanager
def _counting(latencies: Histogram, target: WanRegion) -> Iterator[None]:
    before = latency_counts(target.get("/status"))
    yield
    latencies.add(latency_counts(target.get("/status")))
    latencies.add(-count for count in before)


def _probe_path(path: str, seconds: float) -> Row:
    mbit_s, rtt_ms, loss = map(float, path.split(","))
    probing = Histogram()
    pausing = Histogram()
    probes = []
    with (
        EmulatedWan(LinkShape(mbit_s * LINE_PER_PAYLOAD, rtt_ms, loss)) as wan,
        wan_regions(wan) as (source, target),
        source.writing(_CHANGES_PER_S),
    ):
        source.wait_for_link(_WARM_UP_SAMPLES)
        end_s = time.monotonic() + seconds
        while (began_s := time.monotonic()) < end_s:
            with _counting(probing, target):
                probes.append(source.post("/links/probe", {"peer": "b"}))
                time.sleep(0.2 + rtt_ms / 1_000)  # for the changes that it delayed
            with _counting(pausing, target):
                time.sleep(time.monotonic() - began_s)
    rates = [probe["probe_mbit_s"] for probe in probes if not probe["obstacle"]]
    return {
        "path": path,
        "measured": f"{len(rates)} of {len(probes)}",
        "mbit_s": f"{min(rates):.3g} to {max(rates):.3g}" if rates else None,
        "probe_s_max": max(probe["probe_s"] for probe in probes),
        "link_s_max": round(max(probe["probe_bytes"] for probe in probes) * 8e-6 / mbit_s, 2),
        "p99_ms": pausing.quantile_ms(0.99),
        "probing_p99_ms": probing.quantile_ms(0.99),
        "probes": probes,
    }


def _measure(options: argparse.Namespace) -> list[Row]:
    paths = list(options.path or PATHS) * options.repeat
    progress = track(paths, "paths", console=console, transient=True)
    return [_probe_path(path, options.seconds) for path in progress]


def _add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--path", action="append", help="such as 40,80,0.001; may be repeated")


if __name__ == "__main__":
    run_module(__doc__, _measure, seconds=30, add_more=_add_options)
