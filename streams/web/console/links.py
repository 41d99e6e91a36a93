"""One link's figures and state for each second, and an event for each change of state. Pure.

All numbers are differences of counters that `/status` has anyway.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from streams.web.console.series import Series, thinned
from streams.web.console.timeline import Level, TimelineEvent

BEHIND_S: Final = 5.0  # a link that is up is behind from here on
CAUGHT_UP_S: Final = 2.0  # until here: what is under way, and the second between two looks
MISSED_SECONDS: Final = 2  # a session that starts over is no link that is down
SETTLING_SECONDS: Final = 10  # for a first session, and for the next one after a rebalance
_RATE_SECONDS: Final = 5
_SPARKLINE_POINTS: Final = 90
# A node closes a session with this text at a rebalance, and sends no code for it.
_REBALANCE: Final = "partitions moved"

Json = dict[str, Any]
Behind = tuple[int, float]
"""How many records are lacking, and the age of the oldest in seconds."""


class _LinkEnd:
    """What either end knows of a link, which it first saw at `now_ms`."""

    def __init__(self, origin: str, target: str, now_ms: int, state: str) -> None:
        self._ends = (origin, target)
        self._state = state
        self._reason = ""
        self._since_ms = now_ms
        self._behind: Behind = (0, 0.0)
        self._last: Mapping[str, float] = {}

    def _state_json(self) -> Json:
        return {
            "from": self._ends[0],
            "to": self._ends[1],
            "state": self._state,
            "reason": self._reason,
            "since_ms": self._since_ms,
            "behind_records": self._behind[0],
        }

    def _rates(self, counters: Mapping[str, float], seconds: float) -> dict[str, float | None]:
        """Return growth a second; a counter that fell began anew."""
        last = self._last or counters
        self._last = counters
        return {
            name: round(max(0.0, value - last.get(name, 0.0)) / seconds, 1)
            for name, value in counters.items()
        }


class OutgoingLink(_LinkEnd):
    """A link that carries our log to a peer."""

    def __init__(self, origin: str, target: str, now_ms: int) -> None:
        self.series = Series(
            {
                "sent_bytes_s": False,
                "raw_bytes_s": False,
                "payload_sent_bytes_s": False,
                "behind_s": True,
                "behind_records": True,
                "rtt_ms": False,
                "streams": True,
                "repeated_share": False,
            }
        )
        super().__init__(origin, target, now_ms, "connecting")
        self._missed = 0
        self._encoding = ""
        self._cuts: list[tuple[int, str]] = []  # count and last error of each address
        self._untold_cut = ""

    def observe(
        self, now_ms: int, seconds: float, links: Sequence[Json], sample: Json, behind: Behind
    ) -> TimelineEvent | None:
        """Take one second; return an event if the state has changed, or a session has broken.

        Args:
            now_ms: Unix milliseconds.
            seconds: Since the last time.
            links: The status of each address of the peer.
            sample: What the kernel said of the data streams.
            behind: What the peer lacks.
        """
        self._behind = behind
        is_up = any(link["state"] in ("up", "path") for link in links)
        self._encoding = ", ".join(sorted({link.get("encoding", "") for link in links} - {""}))
        rtts_ms = [link["rtt_ms"] for link in links if link["rtt_ms"] is not None]
        counters = {
            "sent_bytes_s": float(sum(link["wire_bytes"] for link in links)),
            "payload_sent_bytes_s": float(sum(link["payload_wire_bytes"] for link in links)),
            "raw_bytes_s": float(
                sum(link["raw_bytes"] + link.get("copied_bytes", 0) for link in links)
            ),
        }
        row = self._rates(counters, seconds)
        row |= {"behind_s": round(behind[1], 1), "behind_records": behind[0], "streams": 0}
        if is_up:
            row["rtt_ms"] = round(min(rtts_ms), 1) if rtts_ms else None
            row["streams"] = sample.get("stream_count", 0)
            row["repeated_share"] = round(sample.get("repeated_share", 0.0), 4)
        self.series.add(now_ms // 1_000, row)
        self._missed = 0 if is_up else self._missed + 1
        is_restarting = 0 < self._missed < MISSED_SECONDS and self._state != "connecting"
        change = self._change_state(now_ms, _reason(links), is_up=is_up or is_restarting)
        self._note_cuts(links)
        if change is None and is_up and self._untold_cut:
            text, self._untold_cut = self._untold_cut, ""
            return TimelineEvent(now_ms, "warning", "was interrupted", text, *self._ends)
        return change

    def to_json(self) -> Json:
        """Return state and totals of the last quarter of an hour."""
        sent = [value or 0.0 for value in self.series.column("sent_bytes_s")]
        raw = [value or 0.0 for value in self.series.column("raw_bytes_s")]
        for_payload = [value or 0.0 for value in self.series.column("payload_sent_bytes_s")]
        last = sent[-_RATE_SECONDS:]
        return self._state_json() | {
            "behind_s": round(self._behind[1], 1),
            "done_s": self._done_s(),
            "sent_bytes_s": round(sum(last) / max(1, len(last)), 1),
            "sent_bytes": round(sum(sent)),
            "payload_sent_bytes": round(sum(for_payload)),
            "raw_bytes": round(sum(raw)),
            "rtt_ms": (self.series.column("rtt_ms", 1) or [None])[-1],
            "encoding": self._encoding,
            "picture": thinned(sent, _SPARKLINE_POINTS),
        }

    def _note_cuts(self, links: Sequence[Json]) -> None:
        """Only the counters tell of a session that broke and was replaced between two samples."""
        before, self._cuts = self._cuts, [(link["cuts"], link["cut_error"]) for link in links]
        if self._state == "down":
            self._untold_cut = ""
        elif sum(count for count, _ in self._cuts) > sum(count for count, _ in before):
            _, error = max(Counter(self._cuts) - Counter(before))
            self._untold_cut = _sentence(error)

    def _done_s(self) -> float | None:
        """Return when it will have caught up at the speed of the last seconds."""
        behind = [value or 0.0 for value in self.series.column("behind_records", _RATE_SECONDS + 1)]
        if self._state != "catching up" or behind[-1] >= behind[0]:
            return None
        return round(behind[-1] * (len(behind) - 1) / (behind[0] - behind[-1]), 1)

    def _change_state(self, now_ms: int, reason: str, *, is_up: bool) -> TimelineEvent | None:
        previous = self._state
        self._state = self._state_when_up() if is_up else self._state_when_down(reason)
        self._reason = reason if self._state == "down" else ""
        if self._state == previous:
            return None
        description = self._describe_change(previous, (now_ms - self._since_ms) / 1_000)
        self._since_ms = now_ms
        return None if description is None else TimelineEvent(now_ms, *description, *self._ends)

    def _state_when_up(self) -> str:
        _, lag_s = self._behind
        limit_s = BEHIND_S if self._state == "up" else CAUGHT_UP_S
        return "catching up" if lag_s >= limit_s else "up"

    def _state_when_down(self, reason: str) -> str:
        """A start and a rebalance raise an alarm only if they last."""
        is_early = self._missed < SETTLING_SECONDS
        if self._state == "connecting" and (is_early or not reason):
            return "connecting"
        if self._state != "down" and is_early and _REBALANCE in reason.lower():
            return "connecting"
        return "down"

    def _describe_change(self, previous: str, seconds: float) -> tuple[Level, str, str] | None:
        """Return level, title and text of a change; None for a routine one."""
        records, oldest_s = self._behind
        match previous, self._state:
            case _, "down":
                return "alarm", "went down", self._reason
            case "down", "catching up":
                text = f"It was down for {seconds:.0f} s; the lag is {records:,} records."
                return "info", "is back and catching up", text
            case "down", "up":
                return "info", "is back", f"It was down for {seconds:.0f} s."
            case "catching up", "up":
                return "info", "has caught up", f"That took {seconds:.0f} s."
            case "up", "catching up":
                text = f"The lag is {records:,} records, or {oldest_s:.0f} s."
                return "warning", "fell behind", text
        return None


class IncomingLink(_LinkEnd):
    """A link that brings a peer's log to us: the end that knows the delay."""

    def __init__(self, origin: str, target: str, now_ms: int) -> None:
        self.series = Series({"records_s": False, "delay_p50_ms": False, "delay_p99_ms": True})
        super().__init__(origin, target, now_ms, "up")

    def observe(
        self,
        now_ms: int,
        seconds: float,
        links: Sequence[Json],
        delays_ms: Sequence[float],
        behind: Behind,
    ) -> None:
        """Take one second; `delays_ms` are from produce to visible here, since the last time."""
        self._behind = behind
        row = self._rates({"records_s": float(sum(o["records"] for o in links))}, seconds)
        if delays_ms:
            delays = sorted(delays_ms)
            row["delay_p50_ms"] = round(delays[len(delays) // 2], 1)
            row["delay_p99_ms"] = round(delays[len(delays) * 99 // 100], 1)
        self.series.add(now_ms // 1_000, row)
        state = "up" if any(link["state"] == "up" for link in links) else "down"
        self._reason = _reason(links) if state == "down" else ""
        if state != self._state:
            self._state = state
            self._since_ms = now_ms

    def to_json(self, now_ms: int) -> Json:
        """Return what this end knows; the other one knows more."""
        down_s = (now_ms - self._since_ms) / 1_000 if self._state == "down" else 0.0
        return self._state_json() | {
            "behind_s": round(max(down_s, self._behind[1]), 1),
            "delay_ms": self._delay_ms(),
        }

    def _delay_ms(self) -> float | None:
        """Return how late changes were to be seen here in the last seconds."""
        known = [
            value
            for value in self.series.column("delay_p50_ms", _RATE_SECONDS)
            if value is not None
        ]
        return known[-1] if known else None


def _reason(links: Sequence[Json]) -> str:
    """Return why one of a peer's addresses fails."""
    return _sentence(next((link["error"] for link in links if link["error"]), ""))


def _sentence(error: str) -> str:
    """Leave out the error's kind."""
    message = error.partition(": ")[2] or error
    return f"{message[:1].upper()}{message[1:]}." if message else ""
