"""Copies the partitions that a task has taken, and tells how they are doing."""

import asyncio
from collections import Counter
from collections.abc import Callable, Container, Mapping
from functools import partial
from typing import Final

import structlog

from connectors.log import TopicPartition
from connectors.timing import Wakeup, now_s
from streams.mirror.model import copy_status as status
from streams.mirror.model.copy_status import CopyStatus
from streams.mirror.model.problems import Problem
from streams.mirror.protocol.messages import Listing
from streams.mirror.protocol.units import Range
from streams.mirror.target.checks import TargetChecks
from streams.mirror.target.committer import Committer
from streams.mirror.target.context import TaskContext
from streams.mirror.target.partition import Partition
from streams.mirror.target.partition_status import SlowRates, Surroundings, is_up, status_of
from streams.mirror.target.router import Router
from streams.mirror.target.start_finder import StartFinder

log = structlog.get_logger(__name__)

TICK_S: Final = 1.0
REST_S: Final = 0.000_7  # after a tick, for each partition that it has visited
REST_MAX_S: Final = 2.0  # well within `status.FRESH_S`
GATHER_S: Final = 0.1  # least time between two rounds of a loop that is woken often
LOGGED_MAX: Final = 10  # topics that are held up at once; the others are only counted


class Copier:
    """The `Receiver` of a task's upstreams. See `TargetChecks` for `check_topics`.

    Attributes:
        lagging_topics: Those with a partition that had lag and was not `up` at the last tick.
    """

    def __init__(
        self,
        source: str,
        context: TaskContext,
        take_listing: Callable[[Listing], None],
        check_topics: Callable[[], None],
    ) -> None:
        self.partitions: dict[TopicPartition, Partition] = {}
        self.router = Router(source, self.partitions)
        self.lagging_topics: set[str] = set()
        self._source, self._region = source, context.settings.region
        self._stores = context.stores
        self._take_listing = take_listing
        self._logged: set[tuple[str, str]] = set()
        self._ticking = Wakeup()
        self._finder = StartFinder(
            context,
            self.start_soon,
            lambda: any(upstream.is_alive for upstream in self.router.upstreams),
        )
        self._checks = TargetChecks(
            context.log, self._region, context.stores, self._finder, check_topics
        )
        self._committer = Committer(
            partial(context.stores.of, source),
            self._checks,
            self.router,
            context.settings.commit_s,
            context.rule_store.catch_up,
        )

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._committer.run())
            tasks.create_task(self._finder.run())
            tasks.create_task(self._checks.keep_watching(self.partitions.values()))
            rest_s = 0.0
            while True:
                await self._ticking.sleep(max(0.0, TICK_S - rest_s))
                self._tick()
                rest_s = min(max(GATHER_S, REST_S * len(self.partitions)), REST_MAX_S)
                await asyncio.sleep(rest_s)

    def add(self, partition: Partition) -> None:
        """Copy a partition; `reroute` gives it an upstream."""
        self.partitions[partition.tp] = partition
        self._committer.add(partition)

    def remove(self, partition: Partition) -> None:
        """Copy no more of a partition."""
        del self.partitions[partition.tp]
        self._committer.remove(partition)

    def start_soon(self, partition: Partition) -> None:
        """Take note that a partition may be due."""
        self._committer.start_soon(partition)

    def reroute(self) -> None:
        """Give each partition its best upstream."""
        if self.router.reroute():
            self._committer.start_soon()

    def status_of(self, tp: TopicPartition) -> CopyStatus:
        """Return the status of one of our partitions."""
        return status_of(self.partitions[tp], self._surroundings())

    def statuses(self, topics: Container[str] | None = None) -> dict[TopicPartition, CopyStatus]:
        """Return the status of our partitions, of all topics or of some."""
        around = self._surroundings()
        return {
            tp: status_of(partition, around)
            for tp, partition in self.partitions.items()
            if topics is None or tp[0] in topics
        }

    def on_listing(self) -> None:
        """See `Receiver`."""
        self.reroute()
        if (listing := self.router.listing) is not None:
            self._take_listing(listing)

    def on_reports(self) -> None:
        """See `Receiver`."""
        self._ticking.set()

    def on_range(self, partition: Partition, part: Range) -> None:
        """See `Receiver`."""
        partition.enqueue(part)
        self._committer.schedule(partition)

    def on_problem(self, partition: Partition, problem: Problem) -> None:
        """See `Receiver`."""
        partition.fail(problem, now_s())
        self._ticking.set()

    def _surroundings(self) -> Surroundings:
        time_s, committed_s = now_s(), self._committer.committed_s
        upstreams = [upstream for upstream in self.router.upstreams if upstream.is_alive]
        rates = SlowRates(
            sum(upstream.slow_bytes_per_s for upstream in upstreams),
            sum(upstream.arriving.at(time_s) or 0 for upstream in upstreams),
            (self._stores.of(self._source).slow_bytes_per_s() or 0) if self.partitions else 0,
        )
        return Surroundings(self._region, time_s, self.router.outage_at(time_s), committed_s, rates)

    def _tick(self) -> None:
        self.on_listing()
        self.router.deliver_reports()
        around, up, copies = self._surroundings(), set(), {}
        for tp, partition in self.partitions.items():
            if partition.has_writes:
                self._committer.schedule(partition)
            if is_up(partition, around):
                up.add(partition)
            else:
                copies[tp] = status_of(partition, around)
        self.router.publish(lambda tp: copies.get(tp) or status_of(self.partitions[tp], around), up)
        self.lagging_topics = {
            tp[0] for tp, copy in copies.items() if copy.lag_records and copy.state != status.UP
        }
        self._log_held_up(copies)

    def _log_held_up(self, copies: Mapping[TopicPartition, CopyStatus]) -> None:
        held_up = {
            (tp[0], copy.cause): (tp[1], copy)
            for tp, copy in copies.items()
            if copy.state in (status.STOPPED, status.WAITING)
        }
        unlogged = sorted(held_up.keys() - self._logged)
        for topic, cause in unlogged[:LOGGED_MAX]:
            number, copy = held_up[topic, cause]
            log.warning(
                "mirror.held_up", topic=topic, partition=number, state=copy.state, text=copy.reason
            )
        if more := Counter(cause for _, cause in unlogged[LOGGED_MAX:]):
            log.warning("mirror.more_held_up", source=self._source, topics_by_cause=dict(more))
        self._logged = {*held_up}
