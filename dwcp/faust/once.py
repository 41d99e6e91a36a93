"""The agent behind `App.exactly_once`.

Faust's own `exactly_once` does not serve. It picks a record's transaction by the partition that
it goes to, and an offset's by the partition that was read; and it commits on a timer, also between
an event's write and its acknowledgement. Here Faust only reads, and commits nothing: the group's
offsets are written with the changes, and Faust goes back to them at each start and rebalance.

A worker that is killed inside a transaction holds up its partitions of `dwcp.state` for up to 20 s.
If Kafka has forgotten how that transaction ended, the next start waits for all open transactions
there. With READ on that topic, it waits only for its own.
"""

import asyncio
import inspect
from collections import defaultdict
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Final, NamedTuple

from faust.types import TP

from connectors.cluster_identity import IDENTITY
from connectors.kafka.consumer.progress import Progress
from connectors.kafka.faust_transport import client_settings
from connectors.kafka.offset_writer import Derived, OffsetWriter
from connectors.log import Append
from connectors.records import appended_bytes
from dwcp.faust.models import Change, Unread, record_value
from schemas.errors import ConfigError, DwcpError

Changes = Iterable[Change] | None
Derive = Callable[[Any], Changes | Awaitable[Changes] | AsyncIterable[Change]]

EVENTS_MAX: Final = 500  # that wait for the next transaction
TRANSACTION_BYTES: Final = 1 << 20  # it takes no further event then, to end within its timeout
RELEASE_S: Final = 5.0  # for open transactions to end, at a revocation or a stop


async def _derived(derive: Derive, value: Any) -> list[Change]:
    changes = derive(value)
    if isinstance(changes, AsyncIterable):
        return [change async for change in changes]
    return list((await changes if inspect.isawaitable(changes) else changes) or ())


async def without_kafka(derive: Derive, stream: Any) -> AsyncIterator[list[Change]]:
    """Yield each event's changes, and raise what would end a worker: the agent in a unit test."""
    async for value in stream:
        changes = await _derived(derive, value)
        for change in changes:
            record_value(change)
        yield changes


class _Assigned(NamedTuple):
    """A partition until its revocation. If it returns, it has another `progress`."""

    tp: TP
    progress: Progress


class OnceAgent:
    """Derives changes from the events of `source`, and commits them while it derives more."""

    def __init__(
        self, source: Any, derive: Derive, place: Callable[[Change], Awaitable[Append]], target: str
    ) -> None:
        self._target = target
        self._app = source.app
        self._source = source
        self._derive = derive
        self._place = place
        self._pending: asyncio.Queue[tuple[_Assigned, Derived | None]] = asyncio.Queue(EVENTS_MAX)
        self._queued_until: dict[_Assigned, int] = {}
        self._writers: dict[_Assigned, OffsetWriter] = {}
        self._writes: list[asyncio.Task[None]] = []
        self._has_run = False

    async def run(self, stream: Any) -> None:
        """End the worker on any failure: Faust would restart the agent behind the event."""
        if self._has_run:
            await self._app.crash(DwcpError("an exactly_once agent was restarted"))
            return
        self._has_run = True
        self._app.on_partitions_revoked.connect(self._release)
        self._app.on_before_shutdown.connect(self._release)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._commit_all())
                tasks.create_task(self._pass_markers())
                await self._derive_all(stream)
        except Exception as error:  # noqa: BLE001 - also those of the user's function
            await self._app.crash(error)
        finally:
            await self._release()

    async def _derive_all(self, stream: Any) -> None:
        async for event in stream.events():
            message = event.message
            if (progress := self._app.consumer.open_partitions.get(message.tp)) is None:
                continue  # the partition's next owner reads it again
            # Faust counts only the messages whose offsets it commits.
            self._app.sensors.on_message_in(message.tp, message.offset, message)
            try:
                appends = [await self._place(change) for change in await self._changes(message)]
            except Exception as error:
                await self._pending.join()  # so that the group's offset is that of this event
                error.add_note(
                    f"at {message.topic}, partition {message.partition}, offset {message.offset}"
                )
                raise
            self._app.sensors.on_message_out(message.tp, message.offset, message)
            assigned = _Assigned(message.tp, progress)
            await self._pending.put((assigned, Derived(message.offset, appends)))
            self._queued_until[assigned] = message.offset + 1

    async def _pass_markers(self) -> None:
        """Commit the offsets after a partition's last record, which would show as lag.

        The writer of an idle partition gets a turn too, to look for lost markers.
        """
        while True:
            await asyncio.sleep(self._app.conf.broker_commit_interval)
            for tp, progress in self._app.consumer.open_partitions.items():
                if tp.topic not in self._source.topics or self._pending.full():
                    continue
                assigned, last = _Assigned(tp, progress), progress.last_delivered
                queued_until = self._queued_until.get(assigned, progress.committed or 0)
                if (last is None or last < queued_until) and queued_until < (
                    progress.position or 0
                ):
                    self._pending.put_nowait((assigned, Derived(progress.position - 1, ())))
                    self._queued_until[assigned] = progress.position
                else:
                    self._pending.put_nowait((assigned, None))

    async def _changes(self, message: Any) -> Iterable[Change]:
        if self._app.topics.acks_enabled_for(message.topic):
            remedy = "another agent commits its offsets: move that agent to an app of its own"
            raise ConfigError("topic", message.topic, remedy)
        event = await self._source.decode(message, propagate=True)
        return [] if isinstance(event.value, Unread) else await _derived(self._derive, event.value)

    async def _commit_all(self) -> None:
        while True:
            batches = defaultdict[_Assigned, list[Derived]](list)
            event_count = size_bytes = 0
            while not event_count or (size_bytes < TRANSACTION_BYTES and not self._pending.empty()):
                assigned, derived = await self._pending.get()
                batch = batches[assigned]
                event_count += 1
                if derived is not None:
                    batch.append(derived)
                    size_bytes += appended_bytes(derived.appends)
            owned = {} if self._app.should_stop else self._app.consumer.open_partitions
            async with asyncio.TaskGroup() as tasks:
                self._writes = [
                    tasks.create_task(self._write(assigned, batch))
                    for assigned, batch in batches.items()
                    if owned.get(assigned.tp) is assigned.progress
                ]
            for _ in range(event_count):
                self._pending.task_done()

    async def _write(self, assigned: _Assigned, batch: list[Derived]) -> None:
        await self._writer(assigned).write(batch)
        if batch:
            assigned.progress.committed = batch[-1].offset + 1
            self._app.consumer.report_offsets([assigned.tp])

    def _writer(self, assigned: _Assigned) -> OffsetWriter:
        if assigned not in self._writers:
            conf, (topic, partition) = self._app.conf, assigned.tp
            topic_id = self._app.consumer.identities[topic].topic_id
            client = client_settings(conf) | {IDENTITY: self._app.transport.identity}
            self._writers[assigned] = OffsetWriter(
                client, conf.id, topic, partition, topic_id, targets=[self._target]
            )
        return self._writers[assigned]

    async def _release(self, *_: Any, **__: Any) -> None:
        """Close the writers, which would otherwise fence those of the next owners."""
        writes, writers, self._writers = self._writes, self._writers, {}
        self._queued_until.clear()
        try:
            if writes:
                for late in (await asyncio.wait(writes, timeout=RELEASE_S))[1]:
                    late.cancel()
                await asyncio.wait(writes, timeout=RELEASE_S)
        finally:
            # aiokafka does not stop while it looks for a coordinator, so an outage would block us.
            closing = asyncio.gather(*(writer.close() for writer in writers.values()))
            await asyncio.wait([closing], timeout=RELEASE_S)
