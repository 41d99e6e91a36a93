"""Chooses a flow's encoding and zstd level: the least CPU that fits the link. Pure.

A mode fits if its output stays under a share of the capacity and one core can produce it. The
controller moves to a stronger mode within seconds. It moves back only after the cheaper mode has
fitted with a margin for a while, and waits longer each time that turns out to be wrong.
"""

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from transport.hde.unit import Encoding

THRESHOLD: Final = 0.6
STRONG_LEVEL: Final = 9
HOLD_S: Final = 30.0
_HOLD_MAX_S: Final = 3_600.0
_SETTLE_S: Final = 5.0  # after a switch, before the next one
_REGRET_S: Final = 120.0  # a step down that is undone this soon was a mistake
_RETURN_MARGIN: Final = 1.3
_GAIN_MIN: Final = 1.1  # in throughput, to switch when no mode fits
_CORE_SHARE: Final = 0.7
_DEMAND_SAMPLES: Final = 5
_MEASURED_BYTES_MIN: Final = 4_096  # a sample; heartbeats say nothing about the data
_RAW_QUEUE_S: Final = 2.0
_RAW_QUEUE_BYTES_MIN: Final = 1 << 19
_COST_GAIN: Final = 0.2
_COST_MAX_AGE_S: Final = 600.0


class Mode(NamedTuple):
    """An encoding with its zstd level."""

    encoding: Encoding
    level: int = 0

    def __str__(self) -> str:
        name = self.encoding.name.lower()
        return f"{name}-{self.level}" if self.level else name


RAW: Final = Mode(Encoding.RAW)


class Cost(NamedTuple):
    """Output bytes and CPU nanoseconds per input byte."""

    size: float
    cpu_ns: float


def window_modes(level: int, *, adapts: bool = False) -> list[Mode]:
    """Return the `window` modes for a configured level, cheapest first."""
    levels = (level, STRONG_LEVEL) if adapts and level < STRONG_LEVEL else (level,)
    return [Mode(Encoding.WINDOW, level) for level in levels]


def _typical_cost(mode: Mode) -> Cost:
    """Return what is assumed of a mode until the flow has used it."""
    if mode.encoding is Encoding.RAW:
        return Cost(1.0, 0.5)
    window = Cost(0.5 * 0.96**mode.level, 2.0 * 1.25**mode.level)
    if mode.encoding is Encoding.KEYED:
        return Cost(0.5 * window.size, window.cpu_ns)
    return window


@dataclass(slots=True)
class _Totals:
    raw_bytes: float = 0.0
    encoded_bytes: float = 0.0
    cpu_ns: float = 0.0
    at_s: float = 0.0


class EncodingController:
    """The mode of one flow.

    Args:
        modes: What the settings allow, cheapest first. A single mode is never left.
        threshold: Share of the capacity that the flow may fill.

    Attributes:
        mode: For the next unit.
        reason: Why it was chosen.
        switches: How often it has changed.
        known_bytes_s: What the link is known to carry at least; see `note_in_flight`.
    """

    def __init__(self, modes: Sequence[Mode], threshold: float = THRESHOLD) -> None:
        self.modes = tuple(modes)
        self.mode = modes[0]
        self.reason = "the link has not been a limit" if modes[1:] else "set by the configuration"
        self.switches = 0
        self.known_bytes_s = 0.0
        self._threshold = threshold
        self._pending = _Totals()
        self._measured: dict[Mode, _Totals] = {}
        self._recent: deque[tuple[float, _Totals]] = deque(maxlen=_DEMAND_SAMPLES)
        self._now_s = 0.0
        self._switched_s = self._stepped_down_s = -math.inf
        self._needed_s = 0.0  # when a cheaper mode last did not fit
        self._hold_s = HOLD_S

    def note(self, raw_bytes: float, encoded_bytes: float, cpu_ns: float) -> None:
        """Count a unit that was encoded in the current mode.

        Give elapsed time as `cpu_ns`: a throttled or busy host has less than a core to offer.
        """
        self._pending.raw_bytes += raw_bytes
        self._pending.encoded_bytes += encoded_bytes
        self._pending.cpu_ns += cpu_ns

    def note_in_flight(self, size_bytes: int) -> None:
        """Leave `raw` at once for a burst that the link is not known to carry.

        Waiting for the next sample would queue a whole window raw: minutes, on a narrow link.
        """
        limit = max(_RAW_QUEUE_BYTES_MIN, _RAW_QUEUE_S * self.known_bytes_s)
        if self.mode == RAW and self.modes[1:] and size_bytes > limit:
            self._pending = _Totals()
            self._switch(self.modes[1], f"{size_bytes:,} bytes were in flight")

    @property
    def output_bytes_s(self) -> float:
        """What the flow gave to the link in the last seconds."""
        return self._rate(sum(totals.encoded_bytes for _, totals in self._recent))

    def decide(self, elapsed_s: float, room_bytes_s: float | None, *, is_behind: bool) -> None:
        """Choose the mode; call this about once a second.

        Args:
            elapsed_s: Since the last call.
            room_bytes_s: The capacity that this flow can count on; None if no limit is known.
            is_behind: The link is saturated, so more input may be waiting than was noted.
        """
        self._close_sample(elapsed_s)
        if not self.modes[1:] or self._now_s < self._switched_s + _SETTLE_S:
            return
        room = math.inf if room_bytes_s is None else room_bytes_s
        demand = self._rate(sum(totals.raw_bytes for _, totals in self._recent))
        needed = demand * self._cost(self.mode).size
        is_backlog = is_behind and needed > self._threshold * room
        wanted = self._cheapest(math.inf if is_backlog else demand, room)
        step = self.modes.index(wanted) - self.modes.index(self.mode)
        if step > 0:
            was_wrong = self._now_s < self._stepped_down_s + _REGRET_S
            self._hold_s = min(_HOLD_MAX_S, 4 * self._hold_s) if was_wrong else HOLD_S
            self._switch(wanted, f"{self.mode} needed {_kbit(needed)} of {_kbit(room)}")
        elif step == 0 or (is_behind and not is_backlog):  # blocked is not the same as idle
            self._needed_s = self._now_s
        elif self._now_s >= self._needed_s + self._hold_s:
            self._stepped_down_s = self._now_s
            self._switch(wanted, f"it keeps up with less CPU than {self.mode}")

    def to_json(self) -> dict[str, Any]:
        """Return the choice, for status."""
        return {
            "encoding": self.mode.encoding.name.lower(),
            "level": self.mode.level,
            "reason": self.reason,
            "switches": self.switches,
            "is_adaptive": len(self.modes) > 1,
        }

    def _cheapest(self, demand: float, room: float) -> Mode:
        """Return the cheapest mode that fits, else the one that carries the most."""
        current = self.modes.index(self.mode)
        for index, mode in enumerate(self.modes):
            margin = _RETURN_MARGIN if index < current else 1.0
            if demand * margin <= self._throughput(mode, self._threshold * room):
                return mode
        throughputs = {mode: self._throughput(mode, room) for mode in self.modes}
        throughputs[self.mode] *= _GAIN_MIN
        return max(throughputs, key=throughputs.__getitem__)

    def _throughput(self, mode: Mode, room: float) -> float:
        cost = self._cost(mode)
        # Times vary with unit size and host load, but the order of the modes does not.
        if self.modes.index(mode) < self.modes.index(self.mode):
            return room / cost.size
        cpu_ns = max(cost.cpu_ns, self._cost(self.mode).cpu_ns, 1e-3)
        return min(room / cost.size, _CORE_SHARE * 1e9 / cpu_ns)

    def _cost(self, mode: Mode) -> Cost:
        if (totals := self._measured.get(mode)) is not None:
            return Cost(totals.encoded_bytes / totals.raw_bytes, totals.cpu_ns / totals.raw_bytes)
        typical = _typical_cost(mode)
        # An untried mode is scaled by how well this data compresses in the nearest tried one.
        similar = [known for known in self._measured if known.encoding is mode.encoding]
        references = similar or [known for known in self._measured if known != RAW]
        if mode == RAW or not references:
            return typical
        tried_size = self._cost(references[0]).size
        return Cost(tried_size / _typical_cost(references[0]).size * typical.size, typical.cpu_ns)

    def _close_sample(self, elapsed_s: float) -> None:
        self._now_s += elapsed_s
        sample, self._pending = self._pending, _Totals()
        self._recent.append((elapsed_s, sample))
        if sample.raw_bytes >= _MEASURED_BYTES_MIN:
            totals = self._measured.setdefault(self.mode, _Totals())
            totals.raw_bytes += _COST_GAIN * (sample.raw_bytes - totals.raw_bytes)
            totals.encoded_bytes += _COST_GAIN * (sample.encoded_bytes - totals.encoded_bytes)
            totals.cpu_ns += _COST_GAIN * (sample.cpu_ns - totals.cpu_ns)
            totals.at_s = self._now_s
        # A stronger mode that once did not help gets another chance: the data may have changed.
        for mode in self.modes[self.modes.index(self.mode) + 1 :]:
            if mode in self._measured and self._now_s > self._measured[mode].at_s + _COST_MAX_AGE_S:
                del self._measured[mode]

    def _rate(self, total: float) -> float:
        return total / sum(elapsed_s for elapsed_s, _ in self._recent) if total else 0.0

    def _switch(self, mode: Mode, reason: str) -> None:
        self.mode, self.reason = mode, reason
        self.switches += 1
        self._switched_s = self._needed_s = self._now_s


def _kbit(bytes_s: float) -> str:
    return f"{bytes_s * 8e-3:,.0f} kbit/s"
