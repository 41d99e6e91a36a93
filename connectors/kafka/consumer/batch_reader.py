"""Follows partitions of Kafka and hands over their record batches unopened.

One fetch per connection is in flight at a time; `rounds` plans them. After a small response from
nearby, the next one is sent when that has been read: what comes meanwhile arrives together. A
partition is left out while two results of it wait to be read: that bounds memory.

A fetch costs the broker time for each partition, even in a session. So unless records are waiting,
fetches of many partitions are sent less often.

Each fetch names the topic's id and the leader epoch of the last batch read, so the broker never
returns records of a recreated topic, or of a log that was truncated and has grown again.
Older brokers check neither. There a new leader has to confirm the position before the first fetch,
and the id is looked up after each response. A topic without an id cannot be confirmed here: it ends
whenever it may have been replaced, so that the caller compares its records.

With a rack, a leader may send us to a follower (KIP-392). That is read while it stays in sync, and
whatever it refuses is asked of the leader.
"""

import asyncio
import itertools
import math
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from aiokafka import errors

from connectors.batches.old_formats import is_old
from connectors.batches.record_batch import JOINED_BYTES, first_batch_bytes, scan_fetch
from connectors.errors import (
    CorruptBatchError,
    LogDivergedError,
)
from connectors.kafka.cluster import Cluster, ClusterPool
from connectors.kafka.connections import FAILURES, Address
from connectors.kafka.consumer.backlog import BatchSizes
from connectors.kafka.consumer.by_name import ids_at, is_by_name
from connectors.kafka.consumer.fetch_session import SESSION_ERRORS, FetchSession
from connectors.kafka.consumer.followed import Followed, FollowedPartitions
from connectors.kafka.consumer.leader_finder import LeaderFinder
from connectors.kafka.consumer.rounds import Channel, Fetches, Round, Rounds
from connectors.kafka.consumer.session_closing import close_sessions
from connectors.kafka.errors import leader_error
from connectors.kafka.protocol.error_codes import broker_error, raise_for
from connectors.kafka.protocol.fetch import (
    NO_REPLICA,
    PartitionData,
    PartitionFetch,
)
from connectors.kernel.selection import KERNEL_NAME, KernelName
from connectors.log import FetchedBatches, ReadStatus, TopicPartition
from connectors.stalls import PROGRESS, ProgressListener, ignore_progress
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import LogError, LogUnavailableError

SMALL_BYTES: Final = 256 << 10  # after a larger response, the next fetch is sent before it is read
FETCH_BYTES: Final = 1 << 20  # of one partition; one larger batch still passes
# Two joined batches, whose records grow a little. A rest would take a Produce request of its own.
JOINING_FETCH_BYTES: Final = int(2 * 0.98 * JOINED_BYTES)
# A response is scanned at once; in Python, 16 MiB of tiny batches would hold the loop for seconds.
RESPONSE_BYTES: Final = (16 if KERNEL_NAME is KernelName.COMPILED else 4) << 20
WAITING_BYTES_MAX: Final = 32 << 20  # of all results that wait to be read
PACE_S: Final = 0.000_3  # between two fetches from a broker, for each partition in them
PACE_MAX_S: Final = 0.5
WAIT_MAX_MS: Final = 2_000  # an idle fetch is held for a millisecond for each partition
SETTLED_S: Final = 10.0  # but only if no partition was added for so long


class ReaderOptions(NamedTuple):
    """How a reader fetches.

    Attributes:
        wait_ms: How long the broker holds a fetch; a newly followed partition waits for that.
        partition_bytes: Of one partition in a response, if not the usual size.
        missing_s: After how long a partition that Kafka does not know counts as deleted.
        is_for_producing: Whether to rebuild the batches that Kafka would not accept as they are.
        joined_bytes: Up to which size small batches are then joined.
    """

    wait_ms: int = 500
    partition_bytes: int | None = None
    missing_s: float = 3.0
    is_for_producing: bool = True
    joined_bytes: int = JOINED_BYTES

    @property
    def fetch_bytes(self) -> int:
        """The most of one partition in a response."""
        is_joining = self.is_for_producing and self.joined_bytes > 0
        return self.partition_bytes or (JOINING_FETCH_BYTES if is_joining else FETCH_BYTES)


class KafkaBatchReader:
    """See `BatchReader`.

    Args:
        client: aiokafka's connection settings.
        options: How it fetches.
        pool: Lends it connections; otherwise it opens its own.
    """

    def __init__(
        self,
        client: Mapping[str, Any],
        options: ReaderOptions | None = None,
        pool: ClusterPool | None = None,
    ) -> None:
        self._pool = pool
        self._cluster = pool.take() if pool else Cluster(client)
        self._sessions: dict[Channel, FetchSession] = {}
        self._added_s = 0.0
        self._options = options or ReaderOptions()
        self._rack: str = client.get("client_rack", "") if self._options.is_for_producing else ""
        self._followed = FollowedPartitions()
        self._rounds = Rounds(
            self._cluster,
            self._followed,
            self._options.fetch_bytes,
            RESPONSE_BYTES,
            is_copying=self._options.is_for_producing,
        )
        self._numbers = itertools.count()
        self._on_progress: ProgressListener = ignore_progress  # of whoever last called `read`
        self._is_behind = self._is_closed = False
        self._changes = 0
        self._changed = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Begin to fetch in the background."""
        finder = LeaderFinder(
            self._cluster, self._followed, self._options.missing_s, self._on_leader
        )
        self._tasks = [
            asyncio.create_task(self._fetch_all()),
            asyncio.create_task(finder.find_leaders()),
        ]
        if self._rack:
            self._tasks.append(asyncio.create_task(finder.watch_replicas()))
        for task in self._tasks:
            task.add_done_callback(lambda _: self._followed.came.set())  # `read` raises its error

    def follow(
        self,
        topic: str,
        partition: int,
        offset: int,
        *,
        topic_id: str = "",
        leader_epoch: int | None = None,
    ) -> None:
        """See `BatchReader`."""
        self.unfollow(topic, partition)
        ends_on_error = topic_id == NO_TOPIC_ID
        self._followed[topic, partition] = Followed(
            offset, topic_id, leader_epoch, ends_on_error, next(self._numbers)
        )
        self._followed.needs_leaders.set()

    def unfollow(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        self._followed.pop((topic, partition), None)
        self._followed.unread.pop((topic, partition), None)
        self._changes += 1

    def status(self, topic: str, partition: int) -> ReadStatus:
        """See `BatchReader`."""
        followed = self._followed.get((topic, partition))
        if followed is None:
            return ReadStatus()
        watermarks = followed.high_watermark, followed.last_stable_offset
        return ReadStatus(*watermarks, followed.answered_s, followed.error)

    def topic_id(self, topic: str, partition: int) -> str:
        """Return the id of the topic that a partition is read from; empty until it is known."""
        followed = self._followed.get((topic, partition))
        return followed.topic_id if followed else ""

    def slow_bytes_per_s(self) -> int | None:
        """See `BatchReader`."""
        return self._rounds.slow_rate.at(asyncio.get_running_loop().time())

    def gathering_s(self) -> float:
        """See `BatchReader`."""
        return self._cluster.connections.tcp_round_trip_s if self._rounds.spread > 1 else 0.0

    def pause(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        if followed := self._followed.get((topic, partition)):
            followed.is_paused = True
            self._changes += 1

    def resume(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        if followed := self._followed.get((topic, partition)):
            followed.is_paused = False
            self._followed.came.set()
            self._changed.set()

    async def read(self) -> list[FetchedBatches]:
        """See `BatchReader`."""
        self._on_progress = PROGRESS.get()
        while True:
            self._changed.set()
            results: list[FetchedBatches] = []
            for tp in [
                tp for tp, followed in self._followed.unread.items() if not followed.is_paused
            ]:
                followed = self._followed.unread.pop(tp)
                results += (result for result, _ in followed.results)
                followed.results.clear()
                if followed.has_ended:
                    del self._followed[tp]
            if results:
                return results
            for task in self._tasks:
                if task.done():
                    cause = None if task.cancelled() else task.exception()
                    raise LogUnavailableError(f"the fetcher has ended: {cause!r}") from cause
            self._followed.is_wanted = True
            self._followed.came.clear()
            await self._followed.came.wait()

    async def close(self) -> None:
        """See `BatchReader`."""
        if self._is_closed:  # its connections may be another reader's by now
            return
        self._is_closed = True
        for task in self._tasks:
            task.cancel()
        try:
            await asyncio.gather(*self._tasks, return_exceptions=True)
            sessions = [(address, session) for (address, _), session in self._sessions.items()]
            await close_sessions(self._cluster.connections, sessions)
        finally:
            await (self._pool.give_back(self._cluster) if self._pool else self._cluster.close())

    def _on_leader(self) -> None:
        self._added_s = asyncio.get_running_loop().time()
        self._rounds.channels.clear()
        self._changed.set()

    async def _fetch_all(self) -> None:
        """Keep one fetch in flight on every channel with a partition that we can take more of."""
        in_flight: dict[Channel, asyncio.Task[None]] = {}
        rounds = self._rounds
        try:
            while True:
                await self._changed.wait()
                self._changed.clear()
                self._changes += 1
                for channel in [channel for channel, task in in_flight.items() if task.done()]:
                    if not (ended := in_flight.pop(channel)).cancelled():
                        ended.result()
                    rounds.channels.clear()
                is_due = self._followed.is_wanted or self._is_behind or rounds.spread > 1
                if is_due and not (rounds.channels and in_flight.keys() >= rounds.channels):
                    self._make_room()
                    for channel, round_ in rounds.plan(in_flight, self._wait_ms()).items():
                        task = in_flight[channel] = asyncio.create_task(
                            self._run(channel, round_, self._changes)
                        )
                        task.add_done_callback(lambda _: self._changed.set())
        finally:
            for task in in_flight.values():
                task.cancel()
            await asyncio.gather(*in_flight.values(), return_exceptions=True)

    def _wait_ms(self) -> int:
        """Return how long a broker may wait for records."""
        wait_ms = self._options.wait_ms
        if asyncio.get_running_loop().time() > self._added_s + SETTLED_S:
            wait_ms = max(wait_ms, min(len(self._followed), WAIT_MAX_MS))
        return min(wait_ms, int(self._cluster.timeout_s * 500))

    def _make_room(self) -> None:
        """Drop the results of paused partitions if too much waits; they are fetched again."""
        results = (
            result for followed in self._followed.unread.values() for result, _ in followed.results
        )
        if sum(sum(map(len, result.batches)) for result in results) <= WAITING_BYTES_MAX:
            return
        for tp, followed in [*self._followed.unread.items()]:
            if followed.is_paused and not followed.has_ended:
                oldest, followed.leader_epoch = followed.results[0]
                followed.offset, followed.fetch = oldest.from_offset, None
                followed.results.clear()
                del self._followed.unread[tp]

    async def _run(self, channel: Channel, round_: Round, changes: int) -> None:
        task = asyncio.current_task()
        assert task is not None, "each round has its own"

        def on_progress(bytes_per_s: float) -> None:
            self._rounds.note_progress(channel)
            self._on_progress(bytes_per_s)
            if self._rounds.gives_up(channel, round_, bytes_per_s):
                task.cancel()  # which closes the connection

        PROGRESS.set(on_progress)
        for followed, _ in round_.fetches.values():
            followed.is_asked = True
        is_idle = False
        try:
            while is_idle := await self._fetch(channel, round_, was_idle=is_idle):
                if changes != self._changes or round_.wait_ms != self._wait_ms() or self._rack:
                    break  # otherwise a new plan would be the same
        finally:
            for followed, _ in round_.fetches.values():
                followed.is_asked = False

    async def _fetch(self, channel: Channel, round_: Round, *, was_idle: bool) -> bool:
        """Fetch once; returns whether a session has said that nothing has changed."""
        (address, lane), fetches, wait_ms = channel, round_.fetches, round_.wait_ms
        loop, rounds = asyncio.get_running_loop(), self._rounds
        session = self._sessions.setdefault(channel, FetchSession(is_wanted=not round_.is_backlog))
        began_s = loop.time()
        due_s = began_s + min(PACE_MAX_S, PACE_S * len(fetches) * rounds.spread)
        ordered = [fetch for _, fetch in fetches.values()]
        unusual = [f for f, _ in fetches.values() if f.large_bytes or f.wait_ms]
        if has_large := any(followed.large_bytes for followed in unusual):
            # Only the first batch may exceed the limits.
            ordered.sort(key=lambda fetch: -fetches[fetch[:2]][0].large_bytes)
        wait_ms = max([wait_ms, *(followed.wait_ms for followed in unusual)])
        rack = self._rack if began_s >= self._followed.leaders_until_s else ""
        request = session.request(ordered, wait_ms, round_.bytes_max, in_order=has_large, rack=rack)
        try:
            on_bytes = partial(rounds.note_bytes, channel)
            response = await self._cluster.connections.send(address, request, lane, on_bytes)
            arriving_s = rounds.note_response(channel, round_, response)
            if response.error_code in SESSION_ERRORS and session.is_incremental:
                return False  # the next fetch is a full one
            raise_for(response.error_code)
            if has_names := is_by_name(self._cluster, session.topic_ids):
                await self._confirm_topics(
                    address, fetches, response.partitions, wait_ms / 1_000 + arriving_s
                )
        except FAILURES as error:
            rounds.note_failure(channel)
            for tp, (followed, _) in fetches.items():
                self._followed.retry(tp, followed, leader_error(tp, error))
            return False
        partitions, has_more = session.complete(response), False
        has_news = response.partitions or response.throttle_time_ms or has_names
        is_idle = session.is_incremental and not has_news and len(partitions) == len(fetches)
        if is_idle and was_idle:
            answered_s = loop.time()
            for followed, _ in fetches.values():
                followed.answered_s = answered_s
        else:
            has_more = await self._take_all(round_, partitions, ordered[0])
        if not has_more and due_s > loop.time():
            await asyncio.sleep(due_s - loop.time())
        return is_idle and not has_more

    async def _confirm_topics(
        self,
        address: Address,
        fetches: Fetches,
        partitions: Mapping[TopicPartition, PartitionData],
        took_s: float,
    ) -> None:
        """Fail the partitions that were fetched by name, and may have come from another topic."""
        since_s = asyncio.get_running_loop().time() - took_s - self._cluster.timeout_s
        answered = set()
        for tp, (followed, _) in fetches.items():
            data = partitions.get(tp)
            if followed.ends_on_error and (followed.answered_s or math.inf) < since_s:
                text = f"{tp[0]}/{tp[1]} was not fetched for a while, and has to be confirmed"
                self._followed.retry(tp, followed, LogUnavailableError(text))
            elif followed.topic_id != NO_TOPIC_ID and data and (data.records or data.error_code):
                answered.add(tp[0])
        ids = await ids_at(self._cluster, address, answered)
        for (topic, _), (followed, _) in fetches.items() if answered else ():
            if topic in answered and ids.get(topic) != followed.topic_id:
                self._followed.look_up(followed)

    async def _take_all(
        self,
        round_: Round,
        partitions: Mapping[TopicPartition, PartitionData],
        first: PartitionFetch,
    ) -> bool:
        """Take a response; returns whether the broker has more records than it has sent."""
        answered_s = asyncio.get_running_loop().time()
        size, has_more, starved = 0, False, []
        for tp, (followed, fetch) in round_.fetches.items():
            data = partitions.get(tp)
            if not data or followed.offset != fetch.offset or followed.leader is None:
                continue
            if data.preferred_replica != NO_REPLICA and not data.error_code:
                self._prefer(followed, data.preferred_replica)
            elif not (data.records or data.error_code or data.diverging):
                followed.note_answer(data, answered_s)
                if followed.offset < data.last_stable_offset:
                    starved.append(followed)
            elif self._followed.get(tp) is followed:
                size += len(data.records)
                self._take(tp, followed, data, answered_s, is_first=fetch is first)
                if is_old(data.records):  # converting many would hold the loop for seconds
                    await asyncio.sleep(0)
            has_more |= followed.offset < data.last_stable_offset
        self._is_behind = size > min(SMALL_BYTES, 0 if round_.is_backlog else round_.bytes_max // 2)
        for followed in () if self._is_behind else starved:  # else the response may have been full
            followed.wait_longer(int(self._cluster.timeout_s * 500))
        return has_more

    def _prefer(self, followed: Followed, replica_id: int) -> None:
        if address := self._cluster.brokers.get(replica_id):
            followed.replica = (replica_id, address)
        else:
            self._followed.look_up(followed)

    def _take(
        self,
        tp: TopicPartition,
        followed: Followed,
        data: PartitionData,
        answered_s: float,
        *,
        is_first: bool,
    ) -> None:
        """Queue what came of a partition."""
        at, followed.fetch = followed.offset, None
        if followed.replica and (data.error_code or data.diverging):
            self._followed.retry(
                tp, followed, LogUnavailableError(f"a follower refuses {tp[0]}/{tp[1]}")
            )
            return
        is_by_id = not is_by_name(self._cluster, (followed.topic_id,))
        is_refused = data.error_code == errors.OffsetOutOfRangeError.errno
        if is_by_id and is_refused and followed.leader_epoch is not None:
            followed.leader_epoch = None  # a log in an old format refuses every epoch that way
            return
        if error := _fetch_error(tp, at, data):
            self._followed.fail(tp, followed, error)
            return
        if data.diverging:  # right at our offset: nothing had been written in our epoch
            followed.leader_epoch = data.diverging.leader_epoch
        stable, high_watermark = data.last_stable_offset, data.high_watermark
        followed.note_answer(data, answered_s)
        if not data.records:
            return
        self._followed[tp] = self._followed.pop(tp)  # the others come first in the next fetch
        scan = scan_fetch(
            data.records,
            at,
            data.aborted,
            is_for_producing=self._options.is_for_producing,
            joined_bytes=self._options.joined_bytes,
        )
        error = scan.error
        if scan.next_offset > at:
            # The broker notes its offsets before it reads, so the records may reach further.
            stable, high_watermark = (
                max(end, scan.next_offset) for end in (stable, high_watermark)
            )
            result = FetchedBatches(
                *tp,
                at,
                scan.next_offset,
                stable,
                scan.batches,
                None,
                high_watermark,
                scan.leader_epoch,
            )
            self._followed.queue(tp, followed, result)
            followed.offset, followed.leader_epoch = scan.next_offset, scan.leader_epoch
            followed.large_bytes = 0
            fetched = data.records if followed.offsets_behind else b""
            followed.sizes = BatchSizes.of(fetched, scan.next_offset - at)
        elif is_first and followed.large_bytes:
            error = error or CorruptBatchError(at, at + 1, "the broker returns only a part of it")
        else:
            followed.large_bytes = min(first_batch_bytes(data.records), (1 << 31) - 1)
        if error:
            self._followed.end(tp, followed, error)


def _fetch_error(tp: TopicPartition, offset: int, data: PartitionData) -> LogError | None:
    if data.error_code == errors.CorruptRecordException.errno:
        return CorruptBatchError(offset, offset + 1, "the broker cannot read it (CORRUPT_MESSAGE)")
    if data.error_code:
        return leader_error(tp, broker_error(data.error_code, f"fetch from offset {offset}"))
    if data.diverging and data.diverging.offset != offset:
        return LogDivergedError(*tp, offset, min(data.diverging.offset, offset))
    return None
