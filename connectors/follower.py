"""Follows one of DWCP's own topics of one partition, also when it loses records.

An offset means nothing after a topic was truncated or recreated, so no offset outlives an error:
the follower reads the topic again, and says so. Each reading is one `tail`, which fails if the
topic's id or its leader epochs no longer fit what it has read, even if the log has grown again.

A periodic check finds what a fetch does not show: the topic is gone, its first records were
deleted, or it has no id and a record that was read is no longer at its offset.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, NamedTuple, NoReturn

from connectors.log import Log, LogRecord
from connectors.retries import PAUSE_MAX_S, Retries
from connectors.timing import first_of
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import LogError, LogUnavailableError, OffsetOutOfRangeError

CHECK_S: Final = 5.0
CATCH_UP_S: Final = 15.0
_POLL_S: Final = 0.05


class Update(NamedTuple):
    """The next records of a topic; there may be none.

    Attributes:
        is_first: A reading begins with them. Those of earlier updates may be lost.
        is_caught_up: This reading has delivered all that the topic held when it began.
    """

    records: list[LogRecord]
    next_offset: int
    is_first: bool
    is_caught_up: bool


OnUpdate = Callable[[Update], Awaitable[None]]


@dataclass(slots=True)
class _Reading:
    """One pass over a topic, with the id and bounds that it had at the beginning.

    Attributes:
        witness: While this record is in place, all records read so far are of one topic.
    """

    topic_id: str
    start: int
    end: int
    next_offset: int = -1
    witness: LogRecord | None = None
    last: LogRecord | None = None


class Follower:
    """Delivers a topic's records in order, at least once.

    Args:
        only_new: Begin at the end. After an error, continue at the time of the last record.
        retry_s: The pause after an error that does not pass by itself, such as a denial.
        on: The errors after which a new reading begins; see `Retries`.
    """

    def __init__(
        self,
        log_: Log,
        topic: str,
        *,
        only_new: bool = False,
        retry_s: float = PAUSE_MAX_S,
        on: type[Exception] = LogError,
    ) -> None:
        self._retries = Retries("topic.not_followed", on=on, topic=topic)
        self._log = log_
        self._topic = topic
        self._only_new = only_new
        self._retry_s = retry_s
        self._since_ms: int | None = None
        self._reading: _Reading | None = None

    @property
    def trouble(self) -> str:
        """Why the topic is not followed now; empty if it is."""
        return self._retries.trouble

    async def run(self, on_update: OnUpdate) -> NoReturn:
        """Follow until cancelled. An error from `on_update` begins a new reading, too."""
        await self._retries.repeat(lambda: self._read_and_check(on_update), self._retry_s)

    async def each(self, on_record: Callable[[LogRecord], Awaitable[None]]) -> NoReturn:
        """Like `run`, for a caller to whom lost and repeated records make no difference."""

        async def on_update(update: Update) -> None:
            for record in update.records:
                await on_record(record)

        await self.run(on_update)

    async def catch_up(self) -> None:
        """Wait until `run` has delivered what the topic holds now; raises LogError."""
        try:
            async with asyncio.timeout(CATCH_UP_S):
                end = await self._end()
                while not await self._has_delivered(end):  # noqa: ASYNC110 - it also asks Kafka
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            cause = self.trouble or "it is still being read"
            raise LogUnavailableError(f"{self._topic} is not read to its end: {cause}") from None

    async def _has_delivered(self, end: int) -> bool:
        reading = self._reading
        if reading is None or reading.next_offset < max(end, reading.end):
            return False
        return reading.next_offset <= await self._end() and await self._is_intact(reading)

    async def _read_and_check(self, on_update: OnUpdate) -> None:
        reading = self._reading = _Reading(await self._id(), await self._start(), await self._end())
        try:
            await first_of(self._read(reading, on_update), self._keep_checking(reading))
        finally:
            self._reading = None

    async def _read(self, reading: _Reading, on_update: OnUpdate) -> None:
        async def deliver(records: list[LogRecord], next_offset: int) -> None:
            is_caught_up = next_offset >= reading.end
            await on_update(Update(records, next_offset, reading.next_offset < 0, is_caught_up))
            reading.next_offset = next_offset
            if records:
                self._since_ms = records[-1].record_time_ms
            if is_caught_up:
                self._retries.clear()

        first = await self._first_offset(reading)
        await deliver([], first)
        # The record before the first one is read only as a witness.
        async with aclosing(
            self._log.tail(self._topic, {0: max(reading.start, first - 1)})
        ) as tail:
            async for ranges in tail:
                records = [record for part in ranges for record in part.records]
                if records and reading.topic_id == NO_TOPIC_ID:
                    reading.witness, reading.last = reading.witness or records[-1], records[-1]
                await deliver([r for r in records if r.offset >= first], ranges[-1].to_offset)

    async def _first_offset(self, reading: _Reading) -> int:
        if not self._only_new:
            return reading.start
        if self._since_ms is None:
            self._since_ms = time.time_ns() // 1_000_000
            return reading.end
        return (await self._log.offsets_at(self._topic, {0: self._since_ms}))[0]

    async def _keep_checking(self, reading: _Reading) -> None:
        while True:
            await (self._retries.pause(CHECK_S) if self.trouble else _next_check())
            try:
                is_intact = await self._is_intact(reading)
            except LogError as error:  # an outage is no loss, and the tail outlasts it
                self._retries.note_failure(error)
                continue
            if not is_intact:
                raise OffsetOutOfRangeError("records that were read are no longer in the topic")
            if reading.next_offset >= reading.end:
                self._retries.clear()

    async def _is_intact(self, reading: _Reading) -> bool:
        if await self._id() != reading.topic_id:
            return False
        if not self._only_new and await self._start() != reading.start:
            return False
        if reading.next_offset < reading.end and await self._end() < reading.end:
            return False
        return await self._has_witness(reading)

    async def _has_witness(self, reading: _Reading) -> bool:
        witness, last = reading.witness, reading.last
        if witness is None:
            return True
        try:
            stored = await self._log.read(self._topic, 0, witness.offset, witness.offset + 1)
        except OffsetOutOfRangeError:
            return False
        if stored.records != [witness]:
            return False
        reading.witness = last  # the newest record is the last that compaction removes
        return True

    async def _id(self) -> str:
        return (await self._log.topic_ids([self._topic]))[self._topic]

    async def _start(self) -> int:
        return (await self._log.start_offsets(self._topic, [0]))[0]

    async def _end(self) -> int:
        return (await self._log.end_offsets(self._topic))[0]


async def _next_check() -> None:
    """Wait for a multiple of `CHECK_S`: followers that ask at once share a Metadata request."""
    loop, due = asyncio.get_running_loop(), asyncio.Event()
    past_checks = math.floor(loop.time() / CHECK_S + 0.001)  # a timer may fire a little early
    timer = loop.call_at((past_checks + 1) * CHECK_S, due.set)
    try:
        await due.wait()
    finally:
        timer.cancel()
