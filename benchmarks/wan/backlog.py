"""The latency of state changes while a mirrored backlog fills the emulated WAN."""

import time
from statistics import median
from typing import Final, NamedTuple

from benchmarks.wan.emulator import EmulatedWan, LinkShape
from benchmarks.wan.regions import WanRegion, latency_counts, wan_regions
from benchmarks.wan.transfers import fill_topic, mirror_topic
from streams.monitoring.histogram import Histogram

REPEATS: Final = 3


class Beside(NamedTuple):
    """Median times from write to visible, beside the backlog and just before it."""

    latency_ms: float
    line_percent: float
    idle_ms: float

    def __str__(self) -> str:
        line = f"the line {self.line_percent:.0f} % full"
        return f"{self.latency_ms:g} ms with {line} ({self.idle_ms:g} ms without a backlog)"


def state_beside_backlog(
    shape: LinkShape, seconds: int, changes_per_s: float, warm_up_s: float
) -> tuple[Beside, Beside]:
    """Return the medians of alternating runs: with the default stream count, and one stream."""

    def run(topic: str, link: dict[str, int]) -> Beside:
        source.submit(source.restart_node(target, {"link": link})).result()
        count = fill_topic(source, topic, shape.rate_mbit_s * 125_000 * seconds)
        with source.writing(changes_per_s):
            time.sleep(warm_up_s / 2)
            warm = _counts(target)
            time.sleep(warm_up_s / 2)
            before = _counts(target)
            rates = mirror_topic(wan, target, topic, count)
            after = _counts(target)
        line_percent = 100 * rates.line / shape.rate_mbit_s
        return Beside(_median_ms(before, after), line_percent, _median_ms(warm, before))

    default, single = [], []
    with EmulatedWan(shape) as wan, wan_regions(wan) as (source, target):
        for repeat in range(REPEATS):
            default.append(run(f"default-{repeat}", {}))
            single.append(run(f"single-{repeat}", {"data_streams_max": 1}))
    return _medians(default), _medians(single)


def _counts(region: WanRegion) -> list[int]:
    return latency_counts(region.get("/status"))


def _median_ms(before: list[int], after: list[int]) -> float:
    latencies = Histogram()
    latencies.add(new - old for new, old in zip(after, before, strict=True))
    return latencies.quantile_ms(0.5)


def _medians(runs: list[Beside]) -> Beside:
    return Beside(*map(median, zip(*runs, strict=True)))
