"""Decides which reader serves which watch.

One live feed serves all watches that have caught up. The others catch up in groups: watches with
a similar lag wait for the running group of that lag, and then share the next. So a fleet that
starts reads the topic a few times, and a watch that has only reconnected does not wait for that.
When many filtered watches resume, their group begins with a census.

A feed waits for a slow client only while that delays nobody. Otherwise it drops the watch, which
keeps its position and catches up again when its client reads on.
"""

import asyncio
import itertools
import math
from collections.abc import AsyncGenerator, Iterable
from functools import partial
from typing import Final, NamedTuple

import structlog

from connectors.errors import CorruptBatchError
from connectors.json_lines import KEEP_ALIVE_S
from connectors.retries import Retries
from connectors.supervisor import in_module
from schemas.errors import DwcpError, EventError, NodeError
from streams.state.live.feed import Feed
from streams.state.live.source import Source
from streams.state.live.topic_census import take_census
from streams.state.live.watch import TopicWatch
from streams.state.queries.census import GUESSING_MAX, is_census_due
from streams.state.queries.watch_index import is_guessing

log = structlog.get_logger(__name__)

FEEDS_MAX: Final = 8
# Up to this many there is no census, because a program may have filled its table from a list,
# with states that never reached the topic.
UNCOUNTED_WATCHES_MAX: Final = 32
TURN_S: Final = 2.0  # before a feed of slow clients yields its place, and discards what it fetched
SILENCE_S: Final = KEEP_ALIVE_S + 5  # a feed that keeps up reports sooner
_SMALL_LAG: Final = 4_096
_CLASS_BITS: Final = 3  # lags in one class differ at most eightfold
_GATHER_S: Final = 0.25
_GATHER_ROUNDS: Final = 8


class _Class(NamedTuple):
    """Watches that take about equally long to catch up."""

    needs_census: bool
    lag_magnitude: int

    @property
    def is_costly(self) -> bool:
        return self.needs_census or self.lag_magnitude > 0


class Feeds:
    """The feeds of one node."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._tasks: dict[Feed, asyncio.Task[None]] = {}
        self._watch_count = 0
        self._live: Feed | None = None
        self._waiting: dict[TopicWatch, _Class] = {}
        self._awaited: dict[Feed, _Class] = {}  # feeds for which further watches of a class wait

    async def chunks(
        self, watch: TopicWatch, held_ids: Iterable[str]
    ) -> AsyncGenerator[bytes, None]:
        """Yield a watch's lines for ever; its client has at least `held_ids`.

        Raises:
            PositionExpiredError: Going on could miss changes.
            LogError, EventError: The topic cannot be read for now.
        """
        for entity_id in held_ids:
            watch.table.add(entity_id)
        watch.confirm(-math.inf)  # lets the client compare clocks before any backlog
        watch.queue_progress(is_caught_up=False)
        self._watch_count += 1
        joining: asyncio.Future[None] | None = None
        try:
            while True:
                if watch.has_lines:
                    for chunk in watch.take():
                        yield chunk
                elif watch.error is not None:
                    raise watch.error.with_traceback(None)
                elif watch.needs_feed:
                    watch.needs_feed = False
                    # In the background, so that lines go on while Kafka is silent.
                    joining = asyncio.create_task(self._join(watch))
                    joining.add_done_callback(partial(_fail_unless_joined, watch))
                else:
                    await watch.wait(SILENCE_S)
        finally:
            if joining is not None:
                joining.cancel()
            self._watch_count -= 1
            self._leave(watch)
            watch.close()

    async def close(self) -> None:
        """End all readers."""
        self._waiting.clear()
        for feed, task in self._tasks.items():
            feed.audience.fail(feed.audience.watches, NodeError("the node is stopping"))
            if not task.cancelling():
                task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _join(self, watch: TopicWatch) -> None:
        ends = await self._source.ends()
        bits = (ends.lag(watch.position.cursors) // _SMALL_LAG).bit_length()
        may_count = self._watch_count > UNCOUNTED_WATCHES_MAX and is_guessing(watch)
        needs_census = may_count and is_census_due(self._guessing_count() + 1, ends.size)
        lag_class = _Class(needs_census, math.ceil(bits / _CLASS_BITS))
        self._waiting[watch] = lag_class
        self._start_feed(lag_class)

    def _guessing_count(self) -> int:
        """Count as far as it matters."""
        waiting = itertools.islice(filter(is_guessing, self._waiting), GUESSING_MAX)
        return len([*waiting]) + sum(len(feed.audience.watches.guessing) for feed in self._tasks)

    def _leave(self, watch: TopicWatch) -> None:
        self._waiting.pop(watch, None)
        for feed, task in self._tasks.items():
            if watch in feed.audience.watches:
                feed.audience.remove(watch)
                if not feed.audience.watches:
                    task.cancel()

    def _start_feed(self, lag_class: _Class) -> None:
        if len(self._tasks) >= FEEDS_MAX or lag_class in self._awaited.values():
            return
        feed = Feed(self._source, self._may_wait)
        self._awaited[feed] = lag_class
        self._tasks[feed] = asyncio.create_task(self._run(feed, lag_class))
        self._tasks[feed].add_done_callback(lambda _: self._on_ended(feed))

    def _let_next_start(self, feed: Feed) -> None:
        self._awaited.pop(feed, None)
        for lag_class in dict.fromkeys(self._waiting.values()):
            self._start_feed(lag_class)

    def _may_wait(self, feed: Feed) -> bool:
        self._let_next_start(feed)
        is_place_wanted = bool(self._waiting) and len(self._tasks) >= FEEDS_MAX
        has_had_turn = asyncio.get_running_loop().time() - feed.began_s > TURN_S
        return feed is not self._live and not (is_place_wanted and has_had_turn)

    def _on_ended(self, feed: Feed) -> None:
        task = self._tasks.pop(feed)
        if self._live is feed:
            self._live = None
        if not task.cancelled() and (error := task.exception()) is not None:
            feed.audience.fail(feed.audience.watches, _for_clients(error))
        self._let_next_start(feed)

    async def _run(self, feed: Feed, lag_class: _Class) -> None:
        watches = feed.audience.watches
        try:
            await feed.begin(await self._gather(lag_class))
            if lag_class.needs_census:
                await self._take_census(feed)
            feed.report_progress()
            await self._go_live(feed)
            while watches:
                await feed.step()
                await self._go_live(feed)
        except DwcpError as error:
            feed.audience.fail(watches, error)
        finally:
            await feed.close()

    async def _gather(self, lag_class: _Class) -> list[TopicWatch]:
        """A fleet's watches arrive together, and should share the first pass."""
        for _ in range(_GATHER_ROUNDS if lag_class.is_costly else 0):
            waiting_count = len(self._waiting)
            await asyncio.sleep(_GATHER_S)
            if len(self._waiting) <= waiting_count:
                break
        watches = [watch for watch, own in self._waiting.items() if own == lag_class]
        for watch in watches:
            del self._waiting[watch]
        if lag_class.needs_census and watches and self._live is not None:
            for watch in [*self._live.audience.watches.guessing]:
                self._live.audience.remove(watch)
                watches.append(watch)
        return watches

    async def _take_census(self, feed: Feed) -> None:
        watches, cursors = feed.audience.watches, feed.audience.cursors
        if not watches.guessing:
            return
        try:
            census = await take_census(self._source, feed.ends, watches.guessing, cursors)
        except (EventError, CorruptBatchError) as error:  # the watches may be past that record
            log.warning("watches.census_failed", error=str(error))
        else:
            census.finish(watches)

    async def _go_live(self, feed: Feed) -> None:
        """Hand the watches of a feed that has caught up to the live feed, or become that."""
        while feed.has_caught_up and feed.audience.watches and feed is not self._live:
            self._let_next_start(feed)
            live = self._live
            if live is None or not live.audience.watches:  # a feed without watches is ending
                self._live = feed
            elif not live.ends.is_of_topic(feed.ends):
                return
            elif not feed.is_behind(live.audience.cursors):
                live.take_over(feed)
            elif results := live.recent.after(feed.audience.cursors):
                await feed.deliver(results)  # its own fetches might always come a moment later
            else:
                return


def _fail_unless_joined(watch: TopicWatch, joining: asyncio.Future[None]) -> None:
    if not joining.cancelled() and (error := joining.exception()) is not None:
        watch.fail(_for_clients(error))


def _for_clients(error: BaseException) -> DwcpError:
    """Return the error that ends a task's watches. Their clients resume them, with a backoff."""
    if isinstance(error, DwcpError):
        return error
    with in_module("state"):
        Retries("watches.failed").note_occasion(error)
    return NodeError(f"the watch failed: {error!r}")
