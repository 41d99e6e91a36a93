"""Writes what was derived from a partition's records, and a group's offset, in one transaction.

There is one transactional id for each group and source partition. Opening it fences the previous
writer and ends its transaction, so the offset read afterwards says exactly which records have had
their effect. Every failure is therefore handled alike: open again, and write what is still due.
A writer that has lost its partition can delay the new one, but cannot repeat or skip a record.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import structlog
from aiokafka import TopicPartition
from aiokafka.client import CoordinationType

from connectors.kafka.clients import Producer
from connectors.kafka.error_codes import broker_error
from connectors.kafka.errors import mapped
from connectors.kafka.group_requests import OffsetFetch
from connectors.kafka.log import REQUEST_TIMEOUT_MS, TRANSACTION_TIMEOUT_MS, KafkaLog
from connectors.kafka.producers import start_producer, stop_producer
from connectors.log import Append
from connectors.records import records_until
from schemas.errors import DwcpError, LogError

log = structlog.get_logger(__name__)

ATTEMPTS_MAX: Final = 10
ATTEMPT_S: Final = 60.0  # aiokafka itself retries indefinitely
RETRY_S: Final = 1.0
RECORD_BYTES_MAX: Final = 8 << 20


class RecordMissedError(DwcpError):
    """The reader left a source record out; the group's offset has not passed it."""


class Derived(NamedTuple):
    """What the source record at `offset` leads to; perhaps nothing."""

    offset: int
    appends: Sequence[Append]


class OffsetWriter:
    """The writer for one source partition; nobody else may commit the group's offset in it."""

    def __init__(self, client: Mapping[str, Any], group: str, topic: str, partition: int) -> None:
        self._group = group
        self._source = TopicPartition(topic, partition)
        self._client = {
            "request_timeout_ms": REQUEST_TIMEOUT_MS,
            **client,
            "transactional_id": f"{group}:{topic}:{partition}",
            "transaction_timeout_ms": TRANSACTION_TIMEOUT_MS,
            "max_request_size": RECORD_BYTES_MAX,
        }
        self._log = KafkaLog(client)
        self._producer: Producer | None = None
        self._next_offset = 0

    async def write(self, derived: Sequence[Derived]) -> None:
        """Write for those source records that have had no effect yet.

        Args:
            derived: In the order of reading, which may go back.

        Raises:
            RecordMissedError: Read again from the group's offset.
            LogError: Every attempt failed. Nothing after these records may be written.
        """
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                with mapped(f"commit the transaction {self._client['transactional_id']}"):
                    async with asyncio.timeout(ATTEMPT_S):
                        await self._write_due(derived)
            except LogError as error:
                await self._stop_producer()
                if attempt == ATTEMPTS_MAX:
                    raise
                log.warning("transaction.retried", error=str(error))
                await asyncio.sleep(RETRY_S)
            else:
                return

    async def close(self) -> None:
        """Disconnect. The next writer, or Kafka's timeout, aborts an open transaction."""
        await self._stop_producer()
        await self._log.close()

    async def _stop_producer(self) -> None:
        producer, self._producer = self._producer, None
        if producer is not None:
            with contextlib.suppress(LogError):  # it repeats why it failed
                await stop_producer(producer)

    async def _write_due(self, derived: Sequence[Derived]) -> None:
        if self._producer is None:
            self._producer = await start_producer(self._client)
            self._next_offset = await self._committed_offset(self._producer)
        producer, next_offset = self._producer, self._next_offset
        due: list[Append] = []
        offsets = set()
        for offset, appends in derived:
            if offset >= next_offset:
                due += appends
                offsets.add(offset)
                next_offset = offset + 1
        if next_offset == self._next_offset:
            return
        await self._check_complete(offsets)
        await producer.begin_transaction()
        sent = [
            await producer.send(append.topic, record.value, record.key, append.partition)
            for append in due
            for record in append.records
        ]
        await asyncio.gather(*sent)  # aiokafka would commit without a record that was refused
        await producer.send_offsets_to_transaction({self._source: next_offset}, self._group)
        await producer.commit_transaction()
        self._next_offset = next_offset

    async def _check_complete(self, offsets: set[int]) -> None:
        """Look into gaps: markers and compaction leave some, but so does a faulty reader."""
        topic, partition = self._source
        first = min(offsets) if self._next_offset < 0 else self._next_offset
        end = max(offsets) + 1
        if len(offsets) == end - first:
            return
        first = max(first, (await self._log.start_offsets(topic, [partition]))[partition])
        records = records_until(self._log, topic, {partition: first}, {partition: end})
        missed = [record.offset async for _, record in records if record.offset not in offsets]
        if missed:
            raise RecordMissedError(
                f"{topic}, partition {partition}, offset {missed[0]} was not delivered: "
                "start the worker again"
            )

    async def _committed_offset(self, producer: Producer) -> int:
        """Return -1 if there is none. The coordinator may learn late of the last commit."""
        # Only this partition: the group's others may have a commit pending all the time.
        wanted: list[Any] = [(self._source.topic, [self._source.partition], {})]
        request = OffsetFetch([(self._group, wanted, {})], True, {})  # noqa: FBT003
        coordinator = await producer.client.coordinator_lookup(CoordinationType.GROUP, self._group)
        ((_, topics, code, _),) = (await producer.client.send(coordinator, request)).groups
        if not code:
            ((_, ((_, offset, _, code, _),), _),) = topics
        if code:
            raise broker_error(code)
        return int(offset)
