"""Replays recorded link rates in virtual time: `auto` beside each fixed encoding.

    python -m benchmarks.forecast.replay --input TRACES [--json]

The product's estimator, forecaster and controller steer a queue that drains at the recorded rates,
scaled to a mean of 400 kbit/s. Sizes and CPU per byte are measured first, with the real encoder on
the demo's documents. The cost of refilling the window after a change of level is not modelled.
`load` is what the cheapest mode needs, as a share of the mean rate. `last value` is the same
controller with the last saturated second as its forecast.

The best fixed mode of a trace is the cheapest whose mean lag is within 10 % (or 0.1 s) of the
lowest. `lag_ok` and `cpu_ok` count traces on which a policy is as close to that mode.

The second table is the error of the time to catch up, asked a quarter of the way through.
"""

import argparse
import json
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean, median
from typing import Final, NamedTuple

from rich.progress import track

from benchmarks.hde.bench import changes_of, unit_of
from benchmarks.link.report import Row, console, machine_and_rows
from benchmarks.machine import machine
from dwcp.demo.generator import generate
from dwcp.inputs.traces import read_traces
from streams.forecast.catch_up import CatchUp
from streams.forecast.forecaster import LinkForecaster
from streams.forecast.models import load_river
from streams.links.control import STATE, LinkControl
from transport.amst.capacity import Capacity
from transport.amst.samples import SAMPLE_NS, LinkSampler, StreamReading
from transport.hde.controller import Cost, Mode
from transport.hde.flow import FlowDecoder, FlowEncoder, FlowSettings

MEAN_BYTES_S: Final = 50_000
LOADS: Final = (0.25, 0.75, 1.5)
SAMPLES_MIN: Final = 120
TOLERANCE: Final = 1.1
CATCH_UP_AIM: Final = 0.25
_CREDIT_BYTES: Final = 8 << 20


class Replay(NamedTuple):
    """The lag and mode after each second, the share of a core, and the number of switches."""

    lags_s: list[float]
    modes: list[Mode]
    cpu: float
    switches: int


class _Queue:
    """Encoded data that waits for the link, as (raw bytes, encoded size per raw byte)."""

    def __init__(self) -> None:
        self.parts: deque[tuple[float, float]] = deque()

    @property
    def raw_bytes(self) -> float:
        return sum(raw for raw, _ in self.parts)

    def send(self, rate: float) -> float:
        """Drain for a second; return the bytes sent."""
        room = rate
        while self.parts:
            raw, size = self.parts.popleft()
            if raw * size > room:
                self.parts.appendleft((raw - room / size, size))
                return rate
            room -= raw * size
        return rate - room


def replay(
    rates: Sequence[float],
    demand: float,
    costs: Mapping[Mode, Cost],
    forecaster: LinkForecaster | None = None,
) -> Replay:
    """Send `demand` raw bytes a second over `rates`; without a forecaster, use the last value."""
    control, sampler, queue = LinkControl(), LinkSampler(0), _Queue()
    controller = control.controller(STATE, list(costs))
    lags_s, modes, forecast = [], [], None
    unread = cpu_ns = acked = 0.0
    for second, rate in enumerate(rates, 1):
        cost = costs[controller.mode]
        raw = min(unread + demand, _CREDIT_BYTES - queue.raw_bytes, 1e9 / cost.cpu_ns)
        unread += demand - raw
        cpu_ns += raw * cost.cpu_ns
        controller.note(raw, raw * cost.size, raw * cost.cpu_ns)
        queue.parts.append((raw, cost.size))
        acked += queue.send(rate)
        readings = {0: StreamReading(acked_bytes=round(acked))}
        sample = sampler.sample(second * SAMPLE_NS, readings, queue_bytes=len(queue.parts))
        if sample.is_saturated and rate:
            forecast = Capacity(rate, rate)
            if forecaster is not None:
                forecaster.observe(second, rate)
                _, predicted, lower, _ = forecaster.predict(30)
                forecast = Capacity(predicted, lower)
        control.observe(sample, forecast)
        lags_s.append((unread + queue.raw_bytes) / demand)
        modes.append(controller.mode)
    return Replay(lags_s, modes, cpu_ns / 1e9 / len(rates), controller.switches)


def measure_costs() -> dict[Mode, Cost]:
    """Return each default mode's cost, on the second half of the demo's documents."""
    changes = list(changes_of(generate("documents", 4_000, ["a"], 1)))
    units = [unit_of(changes[start : start + 5], start) for start in range(0, len(changes), 5)]
    warm_up, measured = units[: len(units) // 2], units[len(units) // 2 :]
    settings, costs, raw_bytes = FlowSettings(adapts_level=True), {}, sum(map(len, measured))
    for mode in settings.keyed_modes:
        encoder = FlowEncoder(settings)
        encoder.granted_bytes = FlowDecoder(raw_bytes).grant()
        for unit in warm_up:
            encoder.encode(unit, mode=mode)
        began_ns = time.thread_time_ns()
        size = sum(len(encoder.encode(unit, mode=mode)) for unit in measured)
        costs[mode] = Cost(size / raw_bytes, (time.thread_time_ns() - began_ns) / raw_bytes)
    return costs


def compare(
    traces: Sequence[Sequence[float]], costs: Mapping[Mode, Cost], load: float
) -> Iterator[Row]:
    """Yield a row for each policy: means over the traces."""
    demand = load * MEAN_BYTES_S / next(iter(costs.values())).size
    results: dict[str, list[tuple[Replay, bool, bool]]] = {}
    for rates in track(traces, f"load {load}", console=console, transient=True):
        runs = {str(mode): replay(rates, demand, {mode: cost}) for mode, cost in costs.items()}
        promptest = min(runs.values(), key=lambda run: fmean(run.lags_s))
        best = next(run for run in runs.values() if _keeps_up(run, promptest))
        forecaster = LinkForecaster()
        forecaster.add_expert(load_river()())
        runs["auto"] = replay(rates, demand, costs, forecaster)
        runs["last value"] = replay(rates, demand, costs)
        for policy, run in runs.items():
            verdicts = _keeps_up(run, best), run.cpu <= TOLERANCE * best.cpu
            results.setdefault(policy, []).append((run, *verdicts))
    for policy, outcomes in results.items():
        yield {
            "load": load,
            "policy": policy,
            "lag_s": round(fmean(fmean(run.lags_s) for run, _, _ in outcomes), 2),
            "cpu_percent": round(100 * fmean(run.cpu for run, _, _ in outcomes), 2),
            "switches": round(fmean(run.switches for run, _, _ in outcomes), 1),
            "lag_ok": sum(lag_ok for _, lag_ok, _ in outcomes),
            "cpu_ok": sum(cpu_ok for _, _, cpu_ok in outcomes),
            "both_ok": sum(lag_ok and cpu_ok for _, lag_ok, cpu_ok in outcomes),
            "traces": len(outcomes),
        }


def _keeps_up(run: Replay, rival: Replay) -> bool:
    return fmean(run.lags_s) <= max(TOLERANCE * fmean(rival.lags_s), fmean(rival.lags_s) + 0.1)


def catch_up_errors(traces: Sequence[Sequence[float]]) -> Iterator[Row]:
    """Drain a backlog in two minutes, while producers use 30 % of the link."""
    errors: dict[str, list[float]] = {"forecast": [], "last value": []}
    asked_s = SAMPLES_MIN // 4
    for rates in (trace[:SAMPLES_MIN] for trace in traces):
        inflow, catch_up = 0.3 * fmean(rates), CatchUp(0, 0)
        for second in range(1, asked_s + 1):
            remaining = sum(rate - inflow for rate in rates[second:])
            outlook = catch_up.observe(second, sum(rates[:second]), remaining)
        drain = rates[asked_s - 1] - inflow
        estimates = outlook.seconds, remaining / drain if drain > 0 else None
        for name, seconds in zip(errors, estimates, strict=True):  # no answer: 100 % off
            errors[name].append(abs((seconds or 0) / (SAMPLES_MIN - asked_s) - 1))
    for name, values in errors.items():
        yield {
            "estimate": name,
            "median_error": round(median(values), 3),
            "within_25_percent": sum(error <= CATCH_UP_AIM for error in values),
            "traces": len(values),
        }


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--input", type=Path, required=True, help="as for `dwcp forecast backtest`")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    traces = [
        [rate / mean * MEAN_BYTES_S for _, rate in samples]
        for samples in read_traces(options.input).values()
        if len(samples) >= SAMPLES_MIN and (mean := fmean(rate for _, rate in samples))
    ]
    if not traces:
        parser.error(f"no link in {options.input} has {SAMPLES_MIN} samples")
    costs = measure_costs()
    rows = [row for load in LOADS for row in compare(traces, costs, load)]
    catch_up = list(catch_up_errors(traces))
    for table in (rows, catch_up):
        machine_and_rows(table, is_json=False)
    if options.json:
        by_mode = {str(mode): cost._asdict() for mode, cost in costs.items()}
        print(
            json.dumps({"machine": machine(), "costs": by_mode, "rows": rows, "catch_up": catch_up})
        )


if __name__ == "__main__":
    main()
