"""Lets tails take the fetches of a process's main reader, instead of fetching the same again.

A tail joins when it has read at least as far as the main reader. It goes back to a reader of its
own when the main one stalls, pauses one of its partitions or seeks, and when it falls behind. So
neither waits for the other.

A tail may be ahead of the main reader, whose fetches then do not vouch for the tail's last records.
So a tail also leaves at each new leader epoch, and its own fetch finds out about a truncation.
"""

import asyncio
import math
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from connectors.batches.record_batch import read_header
from connectors.kafka.clients import FETCH_WAIT_MS
from connectors.kafka.consumer.batch_reader import KafkaBatchReader, ReaderOptions
from connectors.log import FetchedBatches, ReadStatus, TopicPartition

STALLED_S: Final = 0.2  # without a call of `read`, beyond `pause_s`; then the tails go on alone
BEHIND_BYTES_MAX: Final = 256 << 10  # that wait for one tail, compressed


class ReadPosition(NamedTuple):
    """Where a reader goes on; the id and the epoch are those of its last batch, if known."""

    offset: int
    topic_id: str = ""
    leader_epoch: int | None = None


Positions = dict[TopicPartition, ReadPosition]


class Subscription:
    """What the main reader has fetched for one tail; `positions` advance as that is taken."""

    def __init__(self, positions: Positions) -> None:
        self.has_ended = False
        self._positions = positions
        self._results: list[FetchedBatches] = []
        self._size_bytes = 0
        self._changed = asyncio.Event()

    def offer(self, results: Iterable[FetchedBatches]) -> None:
        """Keep the results of the tail's partitions, or end."""
        for result in results:
            if (position := self._positions.get(result[:2])) is None:
                continue
            self._size_bytes += sum(map(len, result.batches))
            is_same_epoch = position.leader_epoch in (None, result.leader_epoch)
            if not is_same_epoch or self._size_bytes > BEHIND_BYTES_MAX:
                self.end()
                return
            self._results.append(result)
            self._changed.set()

    def follows(self, tp: TopicPartition) -> bool:
        """Tell whether the tail reads a partition."""
        return tp in self._positions

    def end(self) -> None:
        """Take no more results."""
        self.has_ended = True
        self._changed.set()

    async def take(self) -> list[FetchedBatches]:
        """Return the next results; none once the tail has to read by itself."""
        while True:
            results, self._results, self._size_bytes = self._results, [], 0
            unread = [part for result in results if (part := self._take_unread(result))]
            if unread or self.has_ended:
                return unread
            self._changed.clear()
            await self._changed.wait()

    def _take_unread(self, result: FetchedBatches) -> FetchedBatches | None:
        offset, topic_id, _ = self._positions[result[:2]]
        if result.to_offset <= offset:
            return None
        self._positions[result[:2]] = ReadPosition(result.to_offset, topic_id, result.leader_epoch)
        if result.from_offset == offset:
            return result
        batches = [batch for batch in result.batches if read_header(batch).next_offset > offset]
        return result._replace(from_offset=offset, batches=batches)


class SharedReader:
    """The main reader. It connects when it follows its first partition.

    Attributes:
        pause_s: How long its owner means to wait between reads.
    """

    def __init__(self, client: Mapping[str, Any]) -> None:
        self.pause_s = 0.0
        self._client = client
        self._paused: set[TopicPartition] = set()
        self._reader: KafkaBatchReader | None = None
        self._offsets: dict[TopicPartition, int] = {}  # after the results that `read` has returned
        self._subscriptions: list[Subscription] = []
        self._stall: asyncio.TimerHandle | None = None
        self._is_stalled = True
        self._has_reader = asyncio.Event()

    def use_client_id(self, client_id: str) -> None:
        """Connect as the consumer that it fetches for, which quotas may name; call it first."""
        self._client = {**self._client, "client_id": client_id}

    def follow(self, tp: TopicPartition, offset: int) -> None:
        """Read a partition from an offset on, whichever topic has that name now."""
        if self._reader is None:
            options = ReaderOptions(FETCH_WAIT_MS, missing_s=math.inf, is_for_producing=False)
            self._reader = KafkaBatchReader(self._client, options)
            self._reader.start()
            self._has_reader.set()
        self._end_subscriptions()
        self._reader.follow(*tp, offset)
        self._offsets[tp] = offset
        self._paused.discard(tp)

    def pause(self, topic: str, partition: int) -> None:
        """See `BatchReader`; `follow` also ends the pause."""
        if self._reader is not None:
            self._reader.pause(topic, partition)
            self._paused.add((topic, partition))
        for subscription in self._subscriptions:
            if subscription.follows((topic, partition)):
                subscription.end()

    def resume(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        if self._reader is not None:
            self._reader.resume(topic, partition)
            self._paused.discard((topic, partition))

    def unfollow_all(self) -> None:
        """Drop all partitions, and their results that were not read."""
        self._end_subscriptions()
        while self._reader is not None and self._offsets:
            tp, _ = self._offsets.popitem()
            self._reader.unfollow(*tp)

    async def read(self) -> list[FetchedBatches]:
        """See `BatchReader`."""
        if self._stall is not None:
            self._stall.cancel()
        self._is_stalled = False
        try:
            await self._has_reader.wait()
            assert self._reader is not None, "`follow` has started it"
            results = await self._reader.read()
        finally:
            stalled_s = self.pause_s + STALLED_S
            self._stall = asyncio.get_running_loop().call_later(stalled_s, self._note_stall)
        for result in results:
            self._offsets[result[:2]] = result.to_offset
            if result.error is not None:
                del self._offsets[result[:2]]
                self._end_subscriptions()
        self._subscriptions = [one for one in self._subscriptions if not one.has_ended]
        for subscription in self._subscriptions:
            subscription.offer(results)
        return results

    def status(self, tp: TopicPartition) -> ReadStatus:
        """See `BatchReader`."""
        return ReadStatus() if self._reader is None else self._reader.status(*tp)

    def subscribe(self, positions: Positions) -> Subscription | None:
        """Return None unless all that follows these positions is still to be read here."""
        if self._reader is None or self._is_stalled or not self._paused.isdisjoint(positions):
            return None
        for tp, (offset, topic_id, _) in positions.items():
            is_same_topic = topic_id and topic_id == self._reader.topic_id(*tp)
            if not is_same_topic or offset < self._offsets.get(tp, math.inf):
                return None
        self._subscriptions.append(Subscription(positions))
        return self._subscriptions[-1]

    async def close(self) -> None:
        """Stop fetching; `follow` would begin again."""
        self.unfollow_all()
        reader, self._reader = self._reader, None
        self._has_reader.clear()
        if reader is not None:
            await reader.close()

    def _note_stall(self) -> None:
        self._is_stalled = True
        self._end_subscriptions()

    def _end_subscriptions(self) -> None:
        while self._subscriptions:
            self._subscriptions.pop().end()
