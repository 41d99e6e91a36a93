"""One reader of `dwcp.merged`, which turns records into the lines of its watches.

Lines without an entity tell how far a watch has got: its position would otherwise expire while
nothing that matches changes. For them the feed asks for the topic's ends, and reads up to those.

A quiet topic may also mean that its publisher has died. So a watch is confirmed as current only if,
before the ends were asked for, the owner of every partition has said how far it has published.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from connectors.json_lines import CHUNK_BYTES, KEEP_ALIVE_S, PROGRESS_S
from connectors.kafka.connections import shared_task
from connectors.log import BatchReader, FetchedBatches, LogRecord
from connectors.timing import wait_for_event
from schemas.errors import DwcpError, LogError, LogUnavailableError
from streams.state.live.audience import Audience
from streams.state.live.positions import Cursor, Position, PositionExpiredError
from streams.state.live.recent import RecentResults, size_bytes
from streams.state.live.source import (
    PublishersReport,
    Source,
    TopicEnds,
    now_s,
    read_for,
    records_in,
)
from streams.state.live.watch import TopicWatch
from streams.state.merged.records import entity_id_of
from streams.topics import MERGED

STEP_WORK: Final = 50  # records and lines in a turn of the event loop; a renewal needs dozens
_SKIP_WORK: Final = 1 / 32  # a record that no watch covers, or a backlog of them would delay all
OUTAGE_S: Final = 30.0  # without the topic's ends; a broker's restart should end no watch
CURRENT_S: Final = 5.0  # a current watch has all that the region had applied so long ago
STALL_S: Final = 5.0  # how long a reader is kept for clients that all read nothing
_ASK_AGAIN_S: Final = 2.0  # while the topic is not filled, or Kafka does not answer
_HURRY_S: Final = 0.5  # the same for an impatient watch, whose client shows nothing meanwhile
_READ_S: Final = 1.0
_LOOK_S: Final = 0.1


class _Goal(NamedTuple):
    """Reaching it makes positions as young as it is; `positions` are from before it was asked."""

    ends: TopicEnds
    is_filled: bool
    positions: dict[TopicWatch, Position]
    asked_s: float
    current_until_s: float
    report: PublishersReport


class Feed:
    """Its methods raise a DwcpError that has to end all of its watches.

    Args:
        source: The topic.
        may_wait: Asked when all clients are too slow: whether waiting for them delays nobody else.

    Attributes:
        ends: As last asked, from `begin` on.
        has_caught_up: It has reached its first goal.
    """

    ends: TopicEnds

    def __init__(self, source: Source, may_wait: Callable[["Feed"], bool]) -> None:
        self.audience = Audience()
        self.began_s = _time()
        self.has_caught_up = False
        self.recent = RecentResults()
        self._source = source
        self._may_wait = may_wait
        self._reader: BatchReader | None = None
        self._goal: _Goal | None = None
        self._asking: asyncio.Future[_Goal] | None = None
        self._ask_at_s = math.inf
        self._report_at_s = -math.inf
        self._give_up_at_s = math.inf
        self._ages_checked_s = 0
        self._work = 0.0

    async def begin(self, watches: Iterable[TopicWatch]) -> None:
        """Check each watch's position, and choose where to read from."""
        for watch in watches:
            self.audience.watches.add(watch)
        self._set_goal(await self._ask_for_goal())
        for partition, bounds in enumerate(self.ends.partitions):
            cursors = {watch: watch.position.cursors[partition] for watch in self.audience.watches}
            await self._fail_diverged(partition, cursors, bounds.leader_epoch)
        self.audience.begin()

    async def step(self) -> None:
        """Deliver one fetch, or wait a while for it."""
        if self._reader is None:
            self._reader = await self._source.open_reader(self.ends.topic_id, self.audience.cursors)
        wait_s = _LOOK_S if self._asking else min(_READ_S, self._ask_at_s - _time())
        results = await read_for(self._reader, max(_LOOK_S, wait_s))
        with self._holding_back(self._reader, results):
            await self.deliver(results)
        self._renew_goal()
        self.report_progress()

    async def deliver(self, results: list[FetchedBatches]) -> None:
        """Queue the lines of the records beyond the cursors."""
        self._check_ages()  # after the fetch: what it returned had all tombstones until then
        for fetched in results:
            is_new = fetched.to_offset > self.audience.cursors[fetched.partition].offset
            if is_new or fetched.error:
                await self._deliver_partition(fetched)

    def report_progress(self) -> None:
        """Tell the clients if it has reached its goal."""
        goal, audience = self._goal, self.audience
        if goal is None or goal.ends.lag(audience.cursors):
            return
        self._goal, self.has_caught_up = None, True
        is_report_due = goal.asked_s >= self._report_at_s
        if is_report_due:
            self._report_at_s = goal.asked_s + KEEP_ALIVE_S
        self._ask_at_s = min(self._ask_at_s, self._report_at_s)
        for watch in goal.positions:
            if watch not in audience.watches or not watch.has_room.is_set():
                continue
            outdated = goal.report.outdated_for(watch.filter)
            if goal.current_until_s > goal.asked_s and not outdated:
                watch.confirm(goal.current_until_s)
            has_news = not watch.is_filled and (goal.is_filled or not watch.is_impatient)
            if is_report_due or has_news:
                audience.update_position(watch)
                watch.position.complete_s = goal.ends.asked_s
                watch.position.retention_s = goal.ends.retention_s
                watch.is_filled |= goal.is_filled
                trouble = goal.report.trouble or outdated
                watch.queue_progress(is_caught_up=watch.is_filled, trouble=trouble)

    def is_behind(self, cursors: Iterable[Cursor]) -> bool:
        """Tell whether it has yet to reach some cursors in any partition."""
        pairs = zip(self.audience.cursors, cursors, strict=True)
        return any(own.offset < other.offset for own, other in pairs)

    def take_over(self, other: "Feed") -> None:
        """Take all watches of a feed that is not behind this one."""
        for watch in other.audience.watches:
            other.audience.remove(watch)
            self.audience.add(watch)
            if watch.is_frequent or not watch.is_filled:
                self._ask_soon([watch])

    async def close(self) -> None:
        """Release the reader."""
        if self._asking is not None:
            self._asking.cancel()
        if self._reader is not None:
            await self._reader.close()

    async def _deliver_partition(self, fetched: FetchedBatches) -> None:
        audience, partition = self.audience, fetched.partition
        if audience.ahead[partition] and fetched.leader_epoch is not None:
            # The reader checks only its own position.
            cursors = dict(audience.ahead[partition])
            await self._fail_diverged(partition, cursors, fetched.leader_epoch)
        if self.has_caught_up:
            self.recent.add(fetched)
        for record in records_in(fetched, audience.cursors[partition].offset):
            if not audience.watches:
                break
            after = Cursor(record.offset + 1, fetched.leader_epoch)
            self._work += self._deliver_record(partition, after, record)
            audience.cursors[partition] = after  # also if nobody wanted it: a newcomer may
            if audience.full:
                await self._make_room()
            if self._work >= STEP_WORK:
                self._work = 0
                await asyncio.sleep(0)
        audience.advance(partition, Cursor(fetched.to_offset, fetched.leader_epoch))

    def _deliver_record(self, partition: int, after: Cursor, record: LogRecord) -> float:
        """Queue a record's lines, and return how much of `STEP_WORK` that was."""
        audience, entity_id = self.audience, entity_id_of(record.key)
        if not audience.watches.covers(entity_id):
            return _SKIP_WORK
        try:
            if versioned := self._source.change_in(record):
                return 1 + audience.deliver(partition, after, *versioned)
        except DwcpError as error:
            for watch in audience.watches:
                is_past = watch.position.cursors[partition].offset > record.offset
                if entity_id.startswith(watch.filter.prefix) and not is_past:
                    audience.fail([watch], error)
        return 1

    async def _make_room(self) -> None:
        """Let handlers write, and drop the watches whose connections take no more."""
        audience, deadline_s = self.audience, _time() + STALL_S
        await asyncio.sleep(0)
        while slow := [watch for watch in audience.full if not watch.has_room.is_set()]:
            are_all_slow = len(slow) == len(audience.watches)
            if not (are_all_slow and _time() < deadline_s and self._may_wait(self)):
                break
            await wait_for_event(slow[0].has_room, _LOOK_S)
        for watch in slow:
            audience.remove(watch)
            watch.needs_feed = True
        audience.full.clear()

    @contextlib.contextmanager
    def _holding_back(self, reader: BatchReader, results: list[FetchedBatches]) -> Iterator[None]:
        """Fetch nothing while a backlog is written; after a small fetch the reader waits anyway."""
        is_backlog = sum(map(size_bytes, results)) > CHUNK_BYTES
        partitions = range(len(self.audience.cursors) if is_backlog else 0)
        for partition in partitions:
            reader.pause(MERGED, partition)
        yield
        for partition in partitions:
            reader.resume(MERGED, partition)

    async def _ask_for_goal(self) -> _Goal:
        watches, asked_s = [*self.audience.watches], _time()
        frequent = [watch for watch in watches if watch.is_frequent]
        self._ask_at_s = asked_s + (PROGRESS_S if frequent else KEEP_ALIVE_S)
        for watch in watches:
            self.audience.update_position(watch)
        # Copies, because the watches may pass the ends before those arrive.
        positions = {watch: replace(watch.position) for watch in watches}
        was_filled = all(watch.is_filled for watch in watches)
        report = await self._source.ask_publishers()
        lag_s = report.lag_s
        current_until_s = -math.inf if lag_s is None else asked_s - lag_s + CURRENT_S
        ends = await self._ask_for_ends(frequent)
        is_filled = was_filled or lag_s is not None
        return _Goal(ends, is_filled, positions, asked_s, current_until_s, report)

    async def _ask_for_ends(self, frequent: list[TopicWatch]) -> TopicEnds:
        """Send the `frequent` watches away meanwhile, if only this node has lost Kafka."""
        asking = shared_task(self._source.ends())
        try:
            while frequent and not asking.done():
                await asyncio.wait([asking], timeout=_READ_S)
                is_replaced = not asking.done() and await self._source.is_replaced()
                if is_replaced and not asking.done():
                    text = "this node does not reach Kafka: resume the watch at another"
                    self.audience.fail(frequent, LogUnavailableError(text))
                    break
            return await asking
        finally:
            asking.cancel()

    def _set_goal(self, goal: _Goal) -> None:
        if self.audience.cursors and not goal.ends.is_of_topic(self.ends):
            raise PositionExpiredError(f"{MERGED} was recreated or repartitioned")
        self.ends = goal.ends
        self.audience.check(goal.positions, goal.ends.check)
        self._goal = self._goal or goal  # a goal that kept moving might never be reached
        self._give_up_at_s = math.inf
        if not self._goal.is_filled:
            self._ask_soon(goal.positions)

    def _renew_goal(self) -> None:
        """Ask in the background, because a silent node or broker must delay no record."""
        if self._asking is None and _time() >= self._ask_at_s:
            self._asking = shared_task(self._ask_for_goal())
        elif self._asking is not None and self._asking.done():
            asked, self._asking = self._asking, None
            try:
                self._set_goal(asked.result())
            except LogUnavailableError:
                self._give_up_at_s = min(self._give_up_at_s, _time() + OUTAGE_S)
                if _time() >= self._give_up_at_s:
                    raise
                self._ask_soon()

    def _ask_soon(self, waiting: Iterable[TopicWatch] = ()) -> None:
        pause_s = _HURRY_S if any(watch.is_impatient for watch in waiting) else _ASK_AGAIN_S
        self._ask_at_s = min(self._ask_at_s, _time() + pause_s)

    def _check_ages(self) -> None:
        if (checked_s := now_s()) != self._ages_checked_s:
            self._ages_checked_s = checked_s
            retention_s, audience = self.ends.retention_s, self.audience
            positions = {watch: watch.position for watch in audience.watches}
            audience.check(positions, lambda at: at.check_age(checked_s, retention_s))

    async def _fail_diverged(
        self, partition: int, cursors: Mapping[TopicWatch, Cursor], leader_epoch: int
    ) -> None:
        try:
            errors = await self._source.diverged(partition, cursors.values(), leader_epoch)
        except LogError as error:
            self.audience.fail(cursors, error)
            return
        for watch, cursor in cursors.items() if errors else ():
            if cursor in errors:
                self.audience.fail([watch], PositionExpiredError(str(errors[cursor])))


def _time() -> float:
    return asyncio.get_running_loop().time()
