"""The Faust driver of a user's app: no offset is committed before its tables' changes are stored.

The private names are those of the pinned faust-streaming; `tests/unit/test_private_names.py` fails
when one moves.
"""

import asyncio
from typing import Any, Final

from connectors.kafka import faust_transport
from dwcp.faust.consumer import Consumer
from schemas.errors import LogError

LISTED_S: Final = 60.0
STORED_S: Final = 10.0  # then the commit is left to the next one
POLL_S: Final = 0.1


class _Producer(faust_transport.Producer):
    """Faust's `flush` gives up after 0.1 s without progress, and only logs a refused record."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._unstored: set[asyncio.Future[Any]] = set()
        self._refusal: LogError | None = None

    def send_soon(self, sent: Any) -> None:
        if sent.message.channel.get_topic_name() in self.app.tables.changelog_topics:
            self._unstored.add(sent)
            sent.add_done_callback(self._settle)
        super().send_soon(sent)

    def _settle(self, sent: Any) -> None:
        self._unstored.discard(sent)
        if (error := sent.exception()) and not self._refusal:
            message = sent.message
            self._refusal = LogError(
                f"{message.channel.get_topic_name()} did not store the key {message.key!r} "
                f"({len(message.value or b''):,} bytes): {error!r}. Check the topic's "
                "max.message.bytes and permissions, and start the worker again"
            )
            self.add_future(self.app.crash(self._refusal))

    async def store_changelogs(self) -> bool:
        """Wait for the tables' changes so far, and tell whether Kafka has them all."""
        if self._unstored and (await asyncio.wait(self._unstored, timeout=STORED_S))[1]:
            return False
        return self._refusal is None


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
