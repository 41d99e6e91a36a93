"""Scores the 30 s forecast of a real node while an emulated WAN replays recorded links.

    python -m benchmarks.forecast.live --input TRACES [--links 6] [--load light] [--json]

Needs root and a C compiler. The links are spread over those of at most 300 Mbit/s, by round trip.
Each load runs for `--seconds` at the recorded rates, then at a quarter of them, then at the full
rates again. Every 10 s the node is asked, and its answer is compared with the mean of the next 30
recorded seconds at the present scale. An answer that is not `measured` counts as 0.

    bursty   a mirrored topic gets 1.5 s of the link every 5 s; no probes
    light    20 state changes a second; each question begins with a probe
    full     the topic gets more than the link carries; no probes

`last_value` is the node's own goodput in the second before. `last_capacity` is what the link could
have carried in that second, which a node knows only under full load.
"""

import argparse
import enum
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import fmean, median
from typing import Final, NamedTuple

from rich.progress import track

from benchmarks.link.report import Row, console, run_module
from benchmarks.wan.emulator import EmulatedWan, LinkShape
from benchmarks.wan.regions import WanRegion, wan_regions
from benchmarks.wan.transfers import fill_topic
from dwcp.inputs.traces import read_observations

HORIZON_S: Final = 30
SCALES: Final = (1.0, 0.25, 1.0)
LINE_PER_PAYLOAD: Final = 1_500 / 1_448
_MBIT_S_MAX: Final = 300  # two nodes, two brokers and the emulator share one machine
_MBIT_S_MIN: Final = 0.1  # the emulator takes 0 for no limit
_ASK_EVERY_S: Final = 10
_BURST_EVERY_S: Final = 5
_CHANGES_PER_S: Final = 20
_TOPIC: Final = "load"


class Load(enum.StrEnum):
    """In the order in which they run, so that no probe or backlog helps an earlier one."""

    BURSTY = "bursty"
    LIGHT = "light"
    FULL = "full"


class Recorded(NamedTuple):
    """A link, and its Mbit/s in each second."""

    rtt_ms: float
    name: str
    rates: list[float]


class Answer(NamedTuple):
    """One question; rates are in Mbit/s."""

    outcome: float
    last_capacity: float
    last_value: float
    probe_s: float
    probe_bytes: int
    obstacle: str
    forecast: float = 0.0
    lower: float = 0.0
    upper: float = 0.0


def recorded_links(path: Path, count: int, seconds: int) -> list[Recorded]:
    """Return links with so many seconds, from near to far."""
    links = []
    for name, samples in read_observations(path).items():
        rates = [max(_MBIT_S_MIN, sample[1]) for sample in samples[:seconds]]
        if len(rates) == seconds and fmean(rates) <= _MBIT_S_MAX:
            links.append(Recorded(median(sample[2] for sample in samples) or 80.0, name, rates))
    links.sort()
    count = min(count, len(links))
    return [links[int((number + 0.5) * len(links) / count)] for number in range(count)]


def replay(
    wan: EmulatedWan, source: WanRegion, rates: list[float], load: Load, phase_s: int
) -> list[Answer]:
    """Run one load over one link."""
    answers, writes = [], []
    mean_bytes_s = 125_000 * fmean(rates)
    began_s = time.monotonic()
    with ThreadPoolExecutor() as threads:
        for second in range(len(SCALES) * phase_s):
            scale = SCALES[second // phase_s]
            wan.change("ab", rate_mbit_s=scale * rates[second] * LINE_PER_PAYLOAD)
            if load is not Load.LIGHT and second % _BURST_EVERY_S == 0:
                link_s = 1.5 if load is Load.BURSTY else 1.5 * _BURST_EVERY_S
                size_bytes = link_s * scale * mean_bytes_s
                writes.append(threads.submit(fill_topic, source, _TOPIC, size_bytes))
            if (second + (7 if load is Load.LIGHT else 1)) % _ASK_EVERY_S == 0:  # ends in its phase
                scaled = [scale * rate for rate in rates]
                answers.append(threads.submit(_ask, source, load, scaled, began_s))
            time.sleep(max(0.0, began_s + second + 1 - time.monotonic()))
    for write in writes:
        write.result()
    return [answer.result() for answer in answers]


def _ask(source: WanRegion, load: Load, rates: list[float], began_s: float) -> Answer:
    last_value = source.get("/links")["links"][0]["samples"][-1]["goodput_bytes_per_s"] * 8e-6
    probe = source.post("/links/probe", {"peer": "b"}) if load is Load.LIGHT else {}
    (forecast,) = source.get("/forecasts")["forecasts"]
    second = round(time.monotonic() - began_s)
    answer = Answer(
        fmean(rates[second : second + HORIZON_S]),
        rates[second - 1],
        last_value,
        probe.get("probe_s", 0.0),
        probe.get("probe_bytes", 0),
        probe.get("obstacle", ""),
    )
    if forecast["knowledge"] != "measured":
        return answer
    (horizon,) = (row for row in forecast["horizons"] if row["horizon_s"] == HORIZON_S)
    return answer._replace(
        forecast=horizon["predicted_mbit_s"],
        lower=horizon["lower_mbit_s"],
        upper=horizon["upper_mbit_s"],
    )


def _accuracy(answers: list[Answer], name: str) -> float:
    error = fmean(abs(getattr(answer, name) - answer.outcome) for answer in answers)
    return 1 - error / fmean(answer.outcome for answer in answers)


def _row(load: Load, label: str, links: list[list[Answer]]) -> Row:
    answers = [answer for link in links for answer in link]
    scores = {
        name: fmean(_accuracy(link, name) for link in links)
        for name in ("forecast", "last_value", "last_capacity")
    }
    scores["coverage"] = fmean(answer.lower <= answer.outcome <= answer.upper for answer in answers)
    scores["measured"] = fmean(answer.forecast > 0 for answer in answers)
    rounded = {name: round(score, 3) for name, score in scores.items()}
    return {"load": load, "link": label, **rounded, "answers": [row._asdict() for row in answers]}


def _run_link(link: Recorded, loads: list[Load], phase_s: int) -> Iterator[list[Answer]]:
    with (
        EmulatedWan(LinkShape(fmean(link.rates), link.rtt_ms)) as wan,
        wan_regions(wan) as (source, target),
        source.writing(_CHANGES_PER_S),
    ):
        if loads != [Load.LIGHT]:
            fill_topic(source, _TOPIC, 0)
            target.post("/mirror", {"from": "a", "topic": _TOPIC})
        source.wait_for_link()
        for load in loads:
            yield replay(wan, source, link.rates, load, phase_s)


def _measure(options: argparse.Namespace) -> list[Row]:
    phase_s = round(options.seconds)
    seconds = len(SCALES) * phase_s + HORIZON_S
    links = recorded_links(options.input, options.links, seconds) * options.repeat
    if not links:
        raise SystemExit(f"{options.input} has no link of {seconds} s and {_MBIT_S_MAX} Mbit/s")
    loads = [load for load in Load if load in (options.load or Load)]
    progress = track(links, "links", console=console, transient=True)
    runs = [list(_run_link(link, loads, phase_s)) for link in progress]
    rows = []
    for load, by_link in zip(loads, zip(*runs, strict=True), strict=True):
        for link, answers in zip(links, by_link, strict=True):
            label = f"{fmean(link.rates):.0f} Mbit/s, {link.rtt_ms:.0f} ms"
            rows.append(_row(load, label, [answers]))
        rows.append(_row(load, "all", list(by_link)))
    return rows


def _add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--input", type=Path, required=True, help="as for `dwcp forecast backtest`")
    parser.add_argument("--links", type=int, default=6)
    parser.add_argument("--load", type=Load, action="append", choices=list(Load))


if __name__ == "__main__":
    run_module(__doc__, _measure, seconds=20, add_more=_add_options)
