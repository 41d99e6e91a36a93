"""The Faust driver of a user's app: no offset is committed before its tables' changes are stored.

The private names are those of the pinned faust-streaming; `tests/unit/test_private_names.py` fails
when one moves.
"""

import asyncio
from typing import Any, Final

from faust import current_event

from connectors.kafka import faust_transport
from connectors.kafka.producer.producers import STOP_S, stop_producer
from dwcp.faust.consumer import Consumer
from schemas.errors import LogError
from streams.topics import STATE

LISTED_S: Final = 60.0
STORED_S: Final = 10.0  # then the commit is left to the next one
POLL_S: Final = 0.1


class _Producer(faust_transport.Producer):
    """Tells when the tables' changes are stored, and drops unsent ones at a stop.

    Faust's `flush` gives up after 0.1 s without progress, and only logs a refused record.
    Dropping a change loses nothing: its event is not committed, and comes again. Other records
    may come from a timer or a request, so a stop waits for them. That includes a change
    without an event, which `use_partitioner` allows.
    """

    _producer: Any

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._unstored: set[asyncio.Future[Any]] = set()
        self._unsent_records: set[asyncio.Future[Any]] = set()  # that must not be dropped
        self._refusal: LogError | None = None

    async def send(self, topic: str, key: Any, value: Any, *args: Any, **options: Any) -> Any:
        if topic == STATE and value:
            await self.app._check_state_record(value)  # noqa: SLF001 - not for users
        sent = await super().send(topic, key, value, *args, **options)
        if topic not in self.app.tables.changelog_topics:
            self._track(sent)
        return sent

    def send_soon(self, sent: Any) -> None:
        is_change = sent.message.channel.get_topic_name() in self.app.tables.changelog_topics
        if is_change:
            self._unstored.add(sent)
            sent.add_done_callback(self._settle)
        if not is_change or current_event() is None:
            self._track(sent)
        super().send_soon(sent)

    def _track(self, sent: asyncio.Future[Any]) -> None:
        self._unsent_records.add(sent)
        sent.add_done_callback(self._unsent_records.discard)

    def _settle(self, sent: Any) -> None:
        self._unstored.discard(sent)
        if (error := sent.exception()) and not self._refusal and not self.should_stop:
            message = sent.message
            self._refusal = LogError(
                f"{message.channel.get_topic_name()} did not store the key {message.key!r} "
                f"({len(message.value or b''):,} bytes): {error!r}. Check the topic's "
                "max.message.bytes and permissions, and start the worker again"
            )
            self.add_future(self.app.crash(self._refusal))

    async def store_changelogs(self) -> bool:
        """Wait for the records so far, and tell whether Kafka has all of the tables' changes."""
        unsent = self._unstored | self._unsent_records
        if unsent and (await asyncio.wait(unsent, timeout=STORED_S))[1]:
            return False
        return self._refusal is None and not self.should_stop

    async def flush(self) -> None:
        """Wait until all is sent; once the app stops, only for what must not be dropped."""
        flushing = asyncio.ensure_future(super().flush())
        try:
            while not self.app.should_stop:
                await asyncio.wait({flushing}, timeout=POLL_S)
                if flushing.done():
                    flushing.result()
                    return
        finally:
            flushing.cancel()
        await self._wait_for_records()

    async def _wait_for_records(self) -> None:
        unsent = set(self._unsent_records)  # requests may go on adding more
        while unsent and not self.crashed and self.buffer.state == "running":
            _, unsent = await asyncio.wait(unsent, timeout=POLL_S)

    async def on_stop(self) -> None:
        """Drop the unsent changes of tables, for which aiokafka would wait without limit."""
        if self._producer is None or self.app.conf.producer_threaded:  # the thread has ended
            await super().on_stop()
            return
        await self._wait_for_records()
        if self._unstored and not self._unsent_records:
            self.log.warning("Stopping with %d table changes unsent", len(self._unstored))
            while not self.buffer.pending.empty():
                self.buffer.pending.get_nowait()
            await self.buffer.stop()
            await self._abandon()
        await super().on_stop()

    async def _abandon(self) -> None:
        producer, self._producer = self._producer, None
        try:
            await asyncio.wait_for(stop_producer(producer), 2 * STOP_S)
        except TimeoutError:  # a silent broker has a request, which Faust gives 20 minutes
            await producer.client.close()


class CommittedTransport(faust_transport.Transport):
    """The transport whose consumer is `read_committed`."""

    Consumer = Consumer
    Producer = _Producer

    async def _really_create_topic(
        self, owner: Any, client: Any, topic: str, *args: Any, **options: Any
    ) -> None:
        """Wait until Kafka lists it. Faust would take a new table for one without partitions."""
        await super()._really_create_topic(owner, client, topic, *args, **options)
        async with asyncio.timeout(LISTED_S):
            while not owner.should_stop:
                if topic in (await client.fetch_all_metadata()).topics():
                    return
                await asyncio.sleep(POLL_S)
