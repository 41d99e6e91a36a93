"""Follows a service log in an agent, through restarts, trims and takeovers.

The agent's state is that of the records which its group has handled. So after each start and
rebalance the reader takes those first, and reports only what later records change.
"""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import AsyncIterator
from typing import Any

from connectors.kafka.consumer.topic_identity import TopicIdentity
from connectors.log import Log, LogRecord
from connectors.records import records_until
from dwcp.faust.consumer import CHECK_S, Consumer
from schemas.errors import LogError, OffsetOutOfRangeError, UnknownSchemaError
from streams.service_logs.buffered_reader import BufferedReader
from streams.service_logs.epochs import Epoch
from streams.service_logs.errors import RecordsDeletedError
from streams.service_logs.reader import Accepted, LogReader, StoredSnapshot, chunk_of
from streams.service_logs.records import parse

log = logging.getLogger(__name__)


class LogFollower:
    """Reads the topics of one log. Faust gives them to one worker, as each has one partition."""

    def __init__(
        self, consumer: Consumer, kafka: Log, topics: set[str], buffer_bytes_max: int
    ) -> None:
        self._consumer = consumer
        self._kafka = kafka
        self._topics = topics
        self._buffer_bytes_max = buffer_bytes_max
        self._reader = LogReader(buffer_bytes_max=buffer_bytes_max)
        self._generation: int | None = None
        self._identities: dict[str, TopicIdentity] = {}
        self._positions: dict[str, int] = {}
        self._ends: dict[str, int] = {}  # how far an earlier worker can have got without a commit
        self._delivering: set[str] = set()
        self._reported_epoch = Epoch()

    async def changes(self, message: Any) -> AsyncIterator[Accepted]:
        """Yield what the records up to a message do to the log."""
        topic = message.topic
        if message.generation_id != self._generation or message.offset < self._position(topic):
            self._delivering.clear()
        while topic not in self._delivering:
            handled = self._consumer.handled_offsets(self._topics | {topic})
            if topic not in handled:  # a rebalance has begun, and the message will come again
                return
            try:
                if not self._delivering:
                    await self._resume(handled | {topic: message.offset})
                async for record in self._records(topic, message.offset):
                    if accepted := await self._apply(topic, record):
                        yield accepted
                self._generation = message.generation_id
                self._delivering.add(topic)
            except LogError as error:  # if this raised, Faust would skip the message
                log.warning("Waiting for the earlier records of %s: %s", topic, error)
                await asyncio.sleep(CHECK_S)
        if accepted := await self._apply(topic, message):
            yield accepted
        self._report_missing_topic()

    async def _resume(self, handled: dict[str, int]) -> None:
        present = self._consumer.identities
        if any(
            present[name] != identity or handled.get(name, 0) < self._position(name)
            for name, identity in self._identities.items()
        ):
            self._reader = LogReader(buffer_bytes_max=self._buffer_bytes_max)
            self._positions.clear()
        self._identities = {name: present[name] for name in handled}
        self._ends = {name: (await self._kafka.end_offsets(name))[0] for name in handled}
        for name, offset in handled.items():
            async for record in self._records(name, offset):
                await self._apply(name, record)

    async def _records(self, topic: str, end: int) -> AsyncIterator[LogRecord]:
        first = max(self._position(topic), (await self._kafka.start_offsets(topic))[0])
        async for _, record in records_until(self._kafka, topic, {0: first}, {0: end}):
            yield record
        self._positions[topic] = end

    async def _apply(self, topic: str, record: LogRecord) -> Accepted | None:
        unread = {name for name, end in self._ends.items() if self._position(name) < end}
        is_unsure = bool(unread - {topic})
        try:
            accepted = self._reader.apply(
                record.value, record.offset, topic, may_be_ahead=is_unsure
            )
        except UnknownSchemaError:
            # The worker ends here at every start, until a takeover has stranded the record.
            epochs = [
                await _last_whole_epoch(self._kafka, name, self._buffer_bytes_max)
                for name in self._ends
            ]
            self._reader.coming_epoch = max(epochs)
            accepted = self._reader.apply(record.value, record.offset, topic)
        self._positions[topic] = record.offset + 1
        return accepted

    def _position(self, topic: str) -> int:
        return self._positions.get(topic, 0)

    def _report_missing_topic(self) -> None:
        """A lost origin cannot say that it was taken over, so one topic alone gets a warning."""
        successor = self._reader.superseded_by
        epoch = successor or self._reader.epoch
        if epoch <= self._reported_epoch:
            return
        self._reported_epoch = epoch
        remedy = "name all its regions in service_log_topic(origins=...)"
        topics = ", ".join(sorted(self._topics))
        if successor and not any(name.startswith(f"{epoch.origin}.") for name in self._topics):
            log.error(
                "%s has taken %s over, and entries may be stranded: %s", epoch, topics, remedy
            )
        elif len(self._topics) == 1:
            log.warning("%s continues in another topic after a promotion: %s", topics, remedy)


async def _last_whole_epoch(kafka: Log, topic: str, buffer_bytes_max: int) -> Epoch:
    reader = BufferedReader(buffer_bytes_max)
    start = (await kafka.start_offsets(topic))[0]
    end = (await kafka.end_offsets(topic))[0]
    async for _, record in records_until(kafka, topic, {0: start}, {0: end}):
        reader.apply(parse(record.value), record.offset)
    return reader.rules.history.epoch


async def snapshot_chunks(kafka: Log, snapshot: StoredSnapshot) -> AsyncIterator[bytes]:
    """See `App.snapshot_chunks`."""
    offsets = set(snapshot.offsets)
    digest = hashlib.sha256()
    records = records_until(kafka, snapshot.topic, {0: min(offsets)}, {0: max(offsets) + 1})
    with contextlib.suppress(OffsetOutOfRangeError):
        async for _, record in records:
            if record.offset in offsets:
                chunk = chunk_of(record.value)
                digest.update(chunk)
                yield chunk
    if digest.hexdigest() != snapshot.sha256:
        raise RecordsDeletedError(
            f"{snapshot.topic} no longer holds the snapshot at {snapshot.index}: "
            "start the worker again, which then gets a later one"
        )
