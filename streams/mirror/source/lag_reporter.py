"""The source's evidence about the partitions of one session, and the target's word on them."""

import asyncio
from collections.abc import Mapping
from typing import Final

from connectors.log import Log, ReadStatus, TopicInfo, TopicPartition
from connectors.timing import now_s, wall_ms
from schemas.registry import Record
from streams.mirror.model import copy_status as status
from streams.mirror.model.problems import Cause, Problem, slow_link
from streams.mirror.protocol.units import NOTHING
from streams.mirror.source.lag import Lag
from streams.mirror.source.peer_lags import WATCH_S, refresh_watermarks
from streams.mirror.source.shipper import Shipper

EXAMINED_MAX: Final = 1_500  # partitions; more are examined for every second report only
LINK_BYTES: Final = 2_000  # that a slow link carries for each `MirrorLag`, which has about 40
RESTS_MAX: Final = 2


class LagReporter:
    """Keeps the lags of a session current.

    Args:
        lags: Of the target region; shared with the sessions of its other nodes.

    Attributes:
        requests: The last `MirrorPosition` of each partition that the target routes through us.
    """

    def __init__(self, log_: Log, lags: dict[TopicPartition, Lag]) -> None:
        self.requests: dict[TopicPartition, Record] = {}
        self._log = log_
        self._lags = lags
        self._states: dict[TopicPartition, Record] = {}
        self._topics: Mapping[str, TopicInfo] = {}
        self._is_listed = False
        self._rests = 0  # coming reports that examine nothing
        self._sent: dict[TopicPartition, Record] = {}
        self._unfetched: dict[TopicPartition, Lag] = {}

    def lag_of(self, tp: TopicPartition, target: str) -> Lag:
        """Return the lag of a partition that is mirrored to a topic of this name."""
        if tp not in self._lags:
            self._lags[tp] = Lag(None)
        self._lags[tp].target = target
        self._lags[tp].is_requested = True
        return self._lags[tp]

    def note_request(self, tp: TopicPartition, position: Record) -> None:
        """Take a `MirrorPosition`."""
        self.requests[tp] = position

    def note_state(self, tp: TopicPartition, state: Record) -> None:
        """Take a `MirrorState`."""
        position = self.requests.get(tp)
        is_shipped = position is not None and position["offset"] != NOTHING
        if not is_shipped and (state["state"] is None or not state["is_routed"]):
            self.requests.pop(tp, None)
        if state["state"] is None:
            self._states.pop(tp, None)
            self._drop_unlisted([tp])
            return
        lag = self.lag_of(tp, state["target"])
        self._states[tp] = lag.target_state = state
        lag.linked_ms = wall_ms()
        if state["offset"] is not None and not is_shipped:
            lag.note_durable(state["offset"])

    def keep_only(self, topics: Mapping[str, TopicInfo]) -> None:
        """Forget the lags of partitions that are gone, or that the target wants no more."""
        self._topics, self._is_listed = topics, True
        self._drop_unlisted([*self._lags])

    def _drop_unlisted(self, tps: list[TopicPartition]) -> None:
        for tp in tps:
            topic = self._topics.get(tp[0])
            is_listed = topic is not None and tp[1] < topic.partition_count
            # With a state it stays: another of our nodes may list a new topic before we do.
            if not is_listed and tp not in self._states:
                self._lags.pop(tp, None)

    async def run(self) -> None:
        """Ask for the watermarks that no fetch brings, until cancelled."""
        while True:
            await asyncio.sleep(WATCH_S / 2)
            if self._is_listed:  # saved lags may have been read after the list was made
                self._drop_unlisted([tp for tp, lag in self._lags.items() if not lag.is_requested])
            await refresh_watermarks(self._log, self._unfetched.items())

    def changes(self, shipper: Shipper | None) -> list[Record]:
        """Return a `MirrorLag` for each partition of which the target lacks the latest."""
        now_ms = wall_ms()
        for tp, state in self._states.items():
            if (lag := self._lags.get(tp)) is not None:
                lag.target_state, lag.linked_ms = state, now_ms
        if self._rests > 0:
            self._rests -= 1
            return []
        reports, changes, self._unfetched = {}, [], {}
        loop_s = now_s()
        for tp, position in self.requests.items():
            report = self._sent.get(tp)
            if not (shipper and report and _is_confirmed(report, tp, shipper, loop_s, now_ms)):
                report = self._report_on(tp, position, shipper, now_ms)
                if report is not None and report != self._sent.get(tp):
                    changes.append(report)
            if report is not None:
                reports[tp] = report
        self._sent = reports
        self._rests = int(len(self.requests) > EXAMINED_MAX)
        if shipper is not None and (rate := shipper.slow_bytes_per_s()):
            self._rests = max(self._rests, min(RESTS_MAX, len(changes) * LINK_BYTES // rate))
        return changes

    def _report_on(
        self, tp: TopicPartition, position: Record, shipper: Shipper | None, now_ms: int
    ) -> Record | None:
        """Return a partition's report; None until Kafka has answered or failed."""
        flight = None if shipper is None else shipper.flights.get(tp)
        lag = self._lags.get(tp) if flight is None else flight.lag
        if lag is None or (flight is None and position["offset"] != NOTHING):
            return None  # it is about to be read, or the target is about to hear why not
        if shipper is not None and flight is not None and flight.fetching_since_s is not None:
            reader = shipper.reader_of(flight)
            fetch = reader.status(*tp)
            rate = reader.slow_bytes_per_s()
            waited_s = now_s() - (fetch.answered_s or flight.fetching_since_s)
            if rate and fetch.error is None and waited_s > WATCH_S:
                # It waits for its turn, or for a large batch. So may a request for its end.
                if now_ms - (lag.checked_ms or 0) > WATCH_S * 1_000:
                    self._unfetched[tp] = lag
                return _report(position, lag, lag.doubt(now_ms) and slow_link(rate), now_ms)
            is_known = _note_fetch(lag, fetch, flight.fetching_since_s, now_ms)
        else:
            self._unfetched[tp] = lag
            is_known = lag.checked_ms is not None or lag.problem is not None
        return _report(position, lag, lag.doubt(now_ms), now_ms) if is_known else None


def _is_confirmed(
    report: Record, tp: TopicPartition, shipper: Shipper, loop_s: float, now_ms: int
) -> bool:
    """Renew the evidence of a report without lag, if the last fetch has found nothing new."""
    flight = shipper.flights.get(tp)
    if flight is None or flight.fetching_since_s is None or report["records"] or report["cause"]:
        return False
    lag, (end, stable, answered_s, error) = flight.lag, shipper.reader_of(flight).status(*tp)
    if error or lag.problem or answered_s is None or loop_s - answered_s > status.FRESH_S:
        return False
    is_same = (
        report["generation"] == flight.request_id
        and report["high_watermark"] == end == lag.end == lag.durable
        and report["last_stable_offset"] == stable == lag.last_stable_offset
    )
    if is_same:
        lag.checked_ms = now_ms - int((loop_s - answered_s) * 1_000)
    return bool(is_same)


def _note_fetch(lag: Lag, fetch: ReadStatus, since_s: float, now_ms: int) -> bool:
    """Take the outcome of the last fetch; returns False while the first is still to come."""
    if fetch.error is not None:
        lag.problem = Problem(fetch.error.reason, f"at the source: {fetch.error}")
    elif now_s() - max(since_s, fetch.answered_s or 0.0) > status.FRESH_S:
        lag.problem = Problem(
            Cause.NOT_CHECKED, "the partition's leader at the source does not answer"
        )
    elif (
        fetch.answered_s is None or fetch.high_watermark is None or fetch.last_stable_offset is None
    ):
        return False
    else:
        answered_ms = now_ms - round((now_s() - fetch.answered_s) * 1_000)
        lag.note_watermarks(fetch.high_watermark, fetch.last_stable_offset, answered_ms)
    return True


def _report(position: Record, lag: Lag, problem: Problem | None, now_ms: int) -> Record:
    return {
        "topic": position["topic"],
        "partition": position["partition"],
        "generation": position["generation"],
        "records": lag.records,
        "age_ms": lag.age_ms(now_ms),
        "high_watermark": lag.end,
        "last_stable_offset": lag.last_stable_offset,
        "cause": "" if problem is None else str(problem.cause),
        "text": "" if problem is None else problem.text,
    }
