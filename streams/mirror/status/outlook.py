"""Adds to each mirror topic's status when it will catch up, and whether retention is faster."""

import asyncio
import math
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from connectors.batches.record_batch import read_header
from connectors.log import BatchReader, FetchedBatches, Log, TopicDescription
from connectors.retries import Retries
from schemas.errors import OffsetOutOfRangeError
from streams.forecast.catch_up import CatchUp, Outlook, Trend
from streams.forecast.retention import Headroom, RetentionTrend, headroom
from streams.mirror.model.copy_status import CATCHING_UP, UP, row_key
from streams.mirror.model.problems import Cause
from streams.mirror.model.topic_rows import PartitionRow, TopicRow

RETENTION_CHECK_S: Final = 10.0
_REST_FACTOR: Final = 20
_PARTITIONS_CHECKED: Final = 4  # of each topic: so many by age of the lag, so many by its size


class _Oldest(NamedTuple):
    """The first uncopied batches of a partition."""

    time_s: float
    bytes_per_offset: float


@dataclass(slots=True)
class _Backlog:
    """What is known of a topic while it is behind; `oldest` is by (partition, offset)."""

    catch_up: CatchUp | None = None
    partitions: frozenset[str] = frozenset()  # whose progress `catch_up` counts
    outlook: Outlook = Outlook(Trend.UNKNOWN)  # noqa: RUF009 - immutable
    retention: RetentionTrend = field(default_factory=RetentionTrend)
    loss_s: float | None = None
    oldest: dict[tuple[int, int], _Oldest] = field(default_factory=dict)


class MirrorOutlook:
    """Watches `rows`, which has at least the topics that are behind.

    Retention is checked for the topics whose source is our `region`.
    """

    def __init__(self, region: str, log_: Log, rows: Callable[[], Iterable[TopicRow]]) -> None:
        self._region = region
        self._log = log_
        self._rows = rows
        self._backlogs: dict[tuple[str, str, str], _Backlog] = {}
        self._retries = Retries("mirror.retention_unknown", on=Exception, is_optional=True)

    def annotated(self, row: TopicRow) -> TopicRow:
        """Return a row with the forecasts."""
        backlog = self._backlogs.get(row_key(row)) or _Backlog()
        outlook, loss_s = backlog.outlook, backlog.loss_s
        if row["lag_records"] is None:
            outlook = Outlook(Trend.UNKNOWN)
        elif row["state"] == UP or row["lag_records"] == 0:
            outlook, loss_s = Outlook(Trend.CAUGHT_UP, 0.0), math.inf
        elif row["state"] not in (UP, CATCHING_UP):
            outlook = Outlook(Trend.STALLED)
        deadline_s = math.inf if outlook.seconds is None else outlook.seconds
        return row | {
            "catch_up": outlook.trend.value,
            "catch_up_s": outlook.seconds,
            "retention_checked": loss_s is not None,
            "retention_loss_s": round(loss_s)
            if loss_s is not None and loss_s < deadline_s
            else None,
        }

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_retention())
            retries = Retries("mirror.outlook_unknown", on=Exception)
            while True:
                await retries.pause(1.0)
                with retries.attempt():
                    self.observe(asyncio.get_running_loop().time())

    def observe(self, now_s: float) -> None:
        """Note the progress of each topic that is behind, and forget the others."""
        behind = {row_key(row): row for row in self._rows() if _is_behind(row)}
        self._backlogs = {key: self._backlogs.get(key) or _Backlog() for key in behind}
        for key, row in behind.items():
            backlog, done = self._backlogs[key], row["records"]
            offsets = {
                partition: status["offset"]
                for partition, status in row["partitions"].items()
                if status["offset"] is not None
            }
            if row["from"] == self._region:
                done = sum(offsets.values())
            continues = row["state"] in (UP, CATCHING_UP) and offsets.keys() == backlog.partitions
            if backlog.catch_up is None or done < backlog.catch_up.done or not continues:
                backlog.catch_up, backlog.partitions = CatchUp(now_s, done), frozenset(offsets)
            backlog.outlook = backlog.catch_up.observe(now_s, done, row["lag_records"] or 0)

    async def check_retention(self, wall_s: Callable[[], float] = time.time) -> None:
        """Compare the backlog of each of our topics with its retention."""
        rows = {row_key(row): row for row in self._rows() if row["from"] == self._region}

        async def check(key: tuple[str, str, str]) -> None:
            if (backlog := self._backlogs.get(key)) is None:
                return
            loss_s = None
            try:
                async with asyncio.timeout(RETENTION_CHECK_S):
                    loss_s = await self._time_to_loss(rows[key], backlog, wall_s())
            except OffsetOutOfRangeError:  # deleted already
                loss_s = 0.0
            finally:
                backlog.loss_s = loss_s

        await self._retries.attempt_each("flow", rows, check)

    async def _watch_retention(self) -> None:
        loop, rest_s = asyncio.get_running_loop(), 0.0
        while True:
            await asyncio.sleep(max(RETENTION_CHECK_S, rest_s))
            began_s = loop.time()
            await self.check_retention()
            # Its fetches may share a slow link with the backlog.
            is_slow = any(row["cause"] == Cause.SLOW_LINK for row in self._rows())
            rest_s = _REST_FACTOR * min(RETENTION_CHECK_S, loop.time() - began_s) if is_slow else 0

    async def _time_to_loss(self, row: TopicRow, backlog: _Backlog, now_s: float) -> float | None:
        topic, lags = row["topic"], _worst_partitions(row["partitions"])
        description = (await self._log.inspect_topics([topic])).get(topic)
        if not lags or not isinstance(description, TopicDescription):
            return None
        settings = description.effective_settings
        if min(headroom(settings, 0, 0)) == math.inf:
            return math.inf
        backlog.oldest = {at: oldest for at, oldest in backlog.oldest.items() if at in lags}
        if unread := lags.keys() - backlog.oldest.keys():
            reader = await self._log.open_batches(is_joining=False)
            try:
                for position in unread:
                    backlog.oldest[position] = await _read_oldest(reader, topic, *position)
            finally:
                await reader.close()
        left = [
            headroom(settings, now_s - oldest.time_s, lags[position] * oldest.bytes_per_offset)
            for position, oldest in backlog.oldest.items()
        ]
        least = Headroom(*map(min, zip(*left, strict=True)))
        return backlog.retention.observe(now_s, least, settings)


async def _read_oldest(reader: BatchReader, topic: str, partition: int, offset: int) -> _Oldest:
    reader.follow(topic, partition, offset)
    while True:
        for fetched in await reader.read():
            if fetched.error is not None:
                raise fetched.error
            if fetched.batches or fetched.to_offset >= fetched.end_offset:
                reader.unfollow(topic, partition)
                return _oldest_of(fetched)


def _oldest_of(fetched: FetchedBatches) -> _Oldest:
    """Transaction markers and records without a timestamp have no age."""
    time_ms = read_header(fetched.batches[0]).first_time_ms if fetched.batches else -1
    size = sum(map(len, fetched.batches)) / max(1, fetched.to_offset - fetched.from_offset)
    return _Oldest(time_ms / 1_000 if time_ms > 0 else math.inf, size)


def _worst_partitions(partitions: Mapping[str, PartitionRow]) -> dict[tuple[int, int], int]:
    """Return lags by (partition, offset). Only a few are read: each costs a full fetch."""
    behind = [
        (status["lag_s"] or 0.0, status["lag_records"], int(partition), status["offset"])
        for partition, status in partitions.items()
        if status["lag_records"] and status["offset"] is not None
    ]
    oldest, largest = sorted(behind), sorted(behind, key=lambda entry: entry[1])
    worst = oldest[-_PARTITIONS_CHECKED:] + largest[-_PARTITIONS_CHECKED:]
    return {(partition, offset): records for _, records, partition, offset in worst}


def _is_behind(row: TopicRow) -> bool:
    return bool(row["lag_records"]) and row["state"] != UP
