"""Does it help state changes if bulk data waits for idle time that a forecast promises?

    python -m benchmarks.forecast.idle_time [--input FILE] [--queue-kib N] [--json]

A link in virtual time replays recorded rates: ten minutes of every second link that has as many.
State changes take a part of its mean rate, another one each minute. Every five minutes comes a bulk
object, half of what they leave, or a baseline of 64 KiB. Each second the rule asks whether the
lower bound of the forecast for 5 s is above what state changes took in the last ten; if not, bulk
data waits. Where the interval is wider than the forecast, nothing is done.

Beside it: the same rule with the rates that really came (`hindsight`), and no rule, but a larger
share for state changes. `--queue-kib` is what waits behind all priorities, in the socket and in the
path: without bbr that is up to what the path holds. All figures are ratios to the first policy,
geometric means over links.
"""

import argparse
import math
import statistics
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.link.report import Row, machine_and_rows
from dwcp.inputs.traces import read_traces
from streams.forecast.forecaster import LinkForecaster
from transport.amst.traffic import Shares, Traffic

BASELINE_BYTES: Final = 65_536
SCENARIOS: Final = (  # state changes, as parts of the link's mean rate, a minute each; bulk objects
    ("60 %", (0.6, 0.6), None),
    ("30 and 90 %", (0.3, 0.9), None),
    ("30 and 90 %, baselines", (0.3, 0.9), BASELINE_BYTES),
)
OBJECT_EVERY_S: Final = 300
SECONDS: Final = 600
HORIZON_S: Final = 5
_DEMAND_S: Final = 10
_UNITS_PER_S: Final = 20  # of state changes
_MBIT_BYTES: Final = 125_000


class Policy(NamedTuple):
    """How bulk data, whose share is 1, is treated; `waits_by` says who knows of idle time."""

    state_share: int
    waits_by: str = ""

    def __str__(self) -> str:
        return f"{self.state_share} : 1" + (f", waits by {self.waits_by}" if self.waits_by else "")


POLICIES: Final = (
    Policy(8),
    Policy(8, "forecast"),
    Policy(64),
    Policy(64, "forecast"),
    Policy(64, "hindsight"),
)


@dataclass(slots=True)
class Frame:
    """Bytes on their way; the last ones of a unit or object end its delay."""

    traffic: Traffic
    since_s: float
    size_bytes: float
    is_last: bool


class Sender:
    """Queues by class in front of one socket.

    Args:
        shares: Who goes first.
        frame_bytes: Size of frames.
        queue_bytes: What waits behind the priorities.

    Attributes:
        delays_s: Of whole units and objects, by class.
        sent_bytes: Of all classes.
    """

    def __init__(self, shares: Shares, frame_bytes: float, queue_bytes: float) -> None:
        self._shares = shares
        self._queue_bytes = queue_bytes
        self._frame_bytes = frame_bytes
        self._queues = {traffic: deque[Frame]() for traffic in (Traffic.STATE, Traffic.BULK)}
        self._socket = deque[Frame]()
        self.delays_s: dict[Traffic, list[float]] = {traffic: [] for traffic in self._queues}
        self.sent_bytes = 0.0

    def offer(self, traffic: Traffic, since_s: float, size_bytes: float) -> None:
        """Queue a unit or an object."""
        count = math.ceil(size_bytes / self._frame_bytes)
        self._queues[traffic] += [
            Frame(traffic, since_s, size_bytes / count, number == count - 1)
            for number in range(count)
        ]

    def send(self, second: int, bytes_per_s: float, *, bulk_waits: bool) -> bool:
        """Send for a second; tell whether there was always something to send."""
        now_s, end_s, was_busy = float(second), second + 1.0, True
        while now_s < end_s:
            self._fill(now_s, bulk_waits=bulk_waits)
            if not self._socket:
                was_busy = False
                coming = self._queues[Traffic.STATE]
                now_s = coming[0].since_s if coming else end_s
                continue
            frame = self._socket[0]
            sent_bytes = min(frame.size_bytes, (end_s - now_s) * bytes_per_s)
            self.sent_bytes += sent_bytes
            if sent_bytes < frame.size_bytes:
                frame.size_bytes -= sent_bytes
                break
            now_s += sent_bytes / bytes_per_s
            self._socket.popleft()
            if frame.is_last:
                self.delays_s[frame.traffic].append(now_s - frame.since_s)
        return was_busy

    def _fill(self, now_s: float, *, bulk_waits: bool) -> None:
        while sum(frame.size_bytes for frame in self._socket) < self._queue_bytes:
            ready = [
                traffic
                for traffic, queue in self._queues.items()
                if queue
                and queue[0].since_s <= now_s
                and not (bulk_waits and traffic is Traffic.BULK)
            ]
            if not ready:
                return
            traffic = self._shares.order(ready)[0]
            self._socket.append(self._queues[traffic].popleft())
            self._shares.charge(traffic, int(self._socket[-1].size_bytes))


def replay(
    rates: Sequence[float],
    loads: tuple[float, float],
    policy: Policy,
    object_bytes: float,
    queue_bytes: float,
) -> dict[str, float]:
    """Return what became of state changes and bulk objects on one link.

    Args:
        rates: Mbit/s of each second.
        loads: Of state changes, as shares of the mean rate: a minute each.
        policy: How bulk data is treated.
        object_bytes: Size of bulk objects.
        queue_bytes: What waits behind the priorities.
    """
    mean = statistics.fmean(rates)
    shares = Shares({Traffic.STATE: policy.state_share, Traffic.BULK: 1})
    sender = Sender(shares, max(16_384, mean * _MBIT_BYTES / 100), queue_bytes)
    forecaster, demands = LinkForecaster(), deque[float](maxlen=_DEMAND_S)
    for second, rate in enumerate(rates):
        demand = loads[second // 60 % 2] * mean
        for number in range(_UNITS_PER_S):
            size_bytes = demand * _MBIT_BYTES / _UNITS_PER_S
            sender.offer(Traffic.STATE, second + number / _UNITS_PER_S, size_bytes)
        if second % OBJECT_EVERY_S == 0:
            sender.offer(Traffic.BULK, second, object_bytes)
        expected = math.inf
        if policy.waits_by == "hindsight":
            expected = statistics.fmean(rates[second : second + HORIZON_S])
        elif policy.waits_by and forecaster.sample_count:
            forecast = forecaster.predict(HORIZON_S)
            is_narrow = forecast.upper_mbit_s - forecast.lower_mbit_s <= forecast.predicted_mbit_s
            expected = forecast.lower_mbit_s if is_narrow else expected
        waits = bool(demands) and expected < statistics.fmean(demands)
        demands.append(demand)
        if sender.send(second, max(rate, 0.01) * _MBIT_BYTES, bulk_waits=waits):
            forecaster.observe(second + 1, rate)
    state, bulk = sender.delays_s[Traffic.STATE], sender.delays_s[Traffic.BULK]
    return {
        "state_mean": statistics.fmean(state),
        "state_p50": statistics.median(state),
        "state_p99": statistics.quantiles(state, n=100)[-1],
        "bulk_mean": statistics.fmean(bulk or [len(rates)]),
        "bytes": sender.sent_bytes,
    }


def measure(links: Sequence[Sequence[float]], queue_bytes: float) -> Iterator[Row]:
    """Yield a row for each scenario and policy."""
    for name, loads, fixed_bytes in SCENARIOS:
        first: list[dict[str, float]] = []
        for policy in POLICIES:
            found = []
            for rates in links:
                left = (1 - statistics.fmean(loads)) * statistics.fmean(rates) * _MBIT_BYTES
                size_bytes = fixed_bytes or left * OBJECT_EVERY_S / 2
                found.append(replay(rates, loads, policy, size_bytes, queue_bytes))
            first = first or found
            yield {"state changes take": name, "state : bulk": str(policy)} | {
                key: round(
                    statistics.geometric_mean(
                        one[key] / other[key] for one, other in zip(found, first, strict=True)
                    ),
                    3,
                )
                for key in found[0]
            }


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    cloud = Path("../shared/data/cloud-interregion-iperf")
    parser.add_argument("--input", type=Path, default=cloud, help="as of `dwcp forecast backtest`")
    parser.add_argument("--queue-kib", type=int, default=128)
    parser.add_argument("--json", action="store_true")
    chosen = parser.parse_args()
    links = [[rate for _, rate in link[:SECONDS]] for link in read_traces(chosen.input).values()]
    long = [link for link in links if len(link) == SECONDS]
    machine_and_rows(list(measure(long[::2], chosen.queue_kib << 10)), is_json=chosen.json)


if __name__ == "__main__":
    main()
