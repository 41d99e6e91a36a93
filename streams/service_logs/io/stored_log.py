"""One topic of a service log in this region's Kafka: the original, or a mirror topic.

A standing reader follows the topic while it is in use. A writer learns the verdict on its record
from that reader, so an append costs one produce and one fetch request.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from connectors.errors import LogDivergedError, TopicIdChangedError
from connectors.log import LogRecord, NewRecord
from connectors.timing import now_s
from schemas.errors import (
    DwcpError,
    LogError,
    LogUnavailableError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
)
from streams.mirror.inspection.purges import trim
from streams.service_logs.epochs import LINEAGE_MAX, Succession
from streams.service_logs.errors import RecordsDeletedError
from streams.service_logs.history import Cut, History, Remnant
from streams.service_logs.io.changes import Changes
from streams.service_logs.io.remnants import Remnants
from streams.service_logs.records import Body, Open, Stamp, encode, parse
from streams.service_logs.topic_reader import Gap, TopicReader
from streams.settings_topic import SettingsView

IDLE_S: Final = 60.0
STALL_S: Final = 20.0
RETRY_S: Final = 0.1
RECENT_RECORDS: Final = 16
RECENT_BYTES_MAX: Final = 16_384  # of each

Send = Callable[[Sequence[NewRecord]], Awaitable[list[int]]]
"""Stores records in place of a plain append, and returns their offsets."""

SaveTails = Callable[["StoredLog"], Awaitable[None]]
"""Copies the stranded entries of a topic's earlier histories elsewhere; raises DwcpError."""


class StoredLog:
    """Indexes a topic once it is woken, and keeps the index while it is idle.

    Attributes:
        writing: Held from a writer's check until its verdict.
        error: Why the reader has stopped.
        recent: The last small values by offset, for those who follow the log over HTTP.
        takeovers: The last ones whose records it has read.
        lacks_start: The topic has lost records that this log needs.
        trim_error: Why the last trim failed.
    """

    start_offset: int
    _topic_id: str | None
    _trimmed: Cut | None

    def __init__(
        self,
        view: SettingsView,
        topic: str,
        origin: str,
        name: str,
        changes: Changes,
        save_tails: SaveTails | None = None,
    ) -> None:
        self.log = view.log
        self.topic = topic
        self.origin = origin
        self.name = name
        self.changes = changes
        self.writing = asyncio.Lock()
        self.error: BaseException | None = None
        self.is_following = False
        self.is_loaded = False
        self.trim_error = ""
        self.last_record_s = 0.0
        self._view = view
        self._save_tails = save_tails
        self._saving = asyncio.Lock()
        self._remnants = Remnants(view)
        self._task: asyncio.Task[None] | None = None
        self._used_s = 0.0
        self._refusals: dict[int, DwcpError] | None = None  # by offset, while a writer waits
        self._trimming = asyncio.Lock()
        self._reset(None, 0)

    @property
    def history(self) -> History:
        """The newest whole history, as far as the topic has been read."""
        return self.reader.history

    @property
    def topic_id(self) -> str | None:
        """Kafka's id of the topic that was read; None while it has to be checked."""
        return self._topic_id

    @property
    def is_trim_due(self) -> bool:
        """Whether the service has asked for a trim that is not done."""
        return self.history.trim not in (None, self._trimmed)

    def wake(self) -> None:
        """Follow the topic for `IDLE_S` from now."""
        self._used_s = now_s()
        if self._task is None:
            self._task = asyncio.create_task(self._follow())
            self._task.add_done_callback(self._on_stopped)

    async def stop_if_idle(self) -> None:
        """Give up the reader's connection if nobody has needed it lately."""
        if now_s() - self._used_s > IDLE_S:
            await self.stop()

    async def stop(self) -> None:
        """Stop following until the next `wake`."""
        if self._task is not None:
            self.is_following = False
            self._task.cancel()
            await asyncio.wait([self._task])

    async def refresh(self) -> None:
        """Index all records that are committed now; raises LogError."""
        read_to = self.reader.next_offset
        end = (await self.log.end_offsets(self.topic, [0]))[0]
        if end < read_to:
            await self.stop()  # so that the topic is checked again
        await self._read_until(end)

    def check_whole(self) -> None:
        """Raise RecordsDeletedError if the records at the topic's end cannot be judged."""
        if isinstance(self.reader.latest, Gap):
            raise self.records_deleted()

    def check_complete(self) -> None:
        """Raise LogIncompleteError if a record of an unknown schema has halted the history."""
        if (halt := self.history.halt) is not None:
            raise halt.error(self.topic)

    def records_deleted(self) -> RecordsDeletedError:
        """Return the error for a topic that has lost records."""
        return RecordsDeletedError(
            f"{self.topic} has lost records that no snapshot replaces. Delete a mirror topic to "
            "have it copied again. At the origin, promote a log with failover to restore it from "
            "a copy, or else continue under a new name"
        )

    async def write(
        self, history: History | None, bodies: Sequence[Body], send: Send | None = None
    ) -> list[int]:
        """As `write_values`, for records of a history; a `Begin` or `Fence` needs none."""
        if history not in (None, self.history, self.reader.latest):
            raise LogUnavailableError(f"{self.topic} has changed meanwhile: try again")
        epoch, position = history.stamp if history else Stamp(0, 0)
        values = [encode(body, Stamp(epoch, at)) for at, body in enumerate(bodies, position)]
        return await self.write_values(values, send)

    async def write_values(self, values: Sequence[bytes], send: Send | None = None) -> list[int]:
        """Append records, wait for their verdicts and return their offsets. Hold `writing`.

        Raises:
            AppendRefusedError: All readers ignore one of them.
            LogError: They may or may not be stored.
        """
        await self._check_readable()
        reader = self.reader
        read_to = reader.next_offset
        refusals = self._refusals = {}
        try:
            records = [NewRecord(self.name.encode(), value) for value in values]
            offsets = await (send(records) if send else self.log.append(self.topic, 0, records))
            try:
                await self._read_until(offsets[-1] + 1)
            except LogError as error:
                self._unread_end = offsets[-1] + 1
                raise OutcomeUnknownError(f"written, but not read back: {error}") from error
        finally:
            self._refusals = None
        if reader is not self.reader or offsets[0] < read_to or isinstance(reader.latest, Gap):
            raise OutcomeUnknownError(f"{self.topic} has lost records meanwhile: send it again")
        if refused_offsets := refusals.keys() & offsets:
            raise refusals[min(refused_offsets)]
        return offsets

    async def _save_stranded(self) -> bool:
        """Save the stranded entries that any trim would delete, or set `trim_error`."""
        if self._save_tails is None or not self.reader.earlier:
            return True
        try:
            async with self._saving:
                await self._save_tails(self)
        except DwcpError as error:
            if not self.reader.earlier:  # another node has saved them, and trimmed
                return True
            text = f"{self.topic} is not trimmed until its stranded entries are saved"
            self.trim_error = f"{text}: {error}"
            return False
        return True

    async def trim(self) -> None:
        """Delete what the service has asked to delete, or set `trim_error`."""
        async with self._trimming:
            history = self.history
            if (cut := history.trim) is None or self._topic_id is None or not self.is_trim_due:
                return
            if await self._delete_before(cut.offset, self._topic_id):
                self._trimmed = cut
                self.reader.drop_earlier(cut.offset)
                history.forget(cut)

    async def trim_behind(self, present: "StoredLog") -> None:
        """Delete what the trim of a later epoch has replaced, or set `trim_error`."""
        successor = present.history
        remnant = None if self.reader.keeps_halted else self.history.remnant(successor)
        topic_id = self._topic_id
        if remnant is None or remnant.offset <= self.start_offset:
            if not self.is_trim_due:
                self.trim_error = ""  # another node has done it, or a failback came first
            return
        if topic_id is None:
            return
        await present.refresh()
        await present.check_start()
        if present.history is not successor:  # its topic may have lost the snapshot
            return
        await self._remnants.save(self.topic, topic_id, self.start_offset, remnant)
        if await self._delete_before(remnant.offset, topic_id):
            await self.note_start(remnant.offset)

    async def check_start(self) -> None:
        """Ask Kafka where the topic starts; see `note_start`."""
        await self.note_start((await self.log.start_offsets(self.topic, [0]))[0])

    async def note_start(self, start_offset: int) -> None:
        """Follow a deletion of records, by a trim or by anybody else."""
        if start_offset <= self.start_offset:
            return
        remnant = await self._remnant_at(self._topic_id, start_offset)
        await self.refresh()
        if start_offset <= self.start_offset:
            return
        self.start_offset = start_offset
        if remnant is not None:
            self.reader.retire(remnant)
        history = self.history
        self.reader.drop_earlier(start_offset)
        if start_offset > history.first_needed_offset:
            self.lacks_start = True
            if history.epoch:  # it must neither confirm nor offer what it no longer holds
                self._topic_id = None
                await self.stop()
                await self.refresh()
            return
        for cut in filter(None, (history.trim, history.cut)):
            if history.index.first_written_from(start_offset) != history.index.first_index:
                history.forget(cut)

    async def _delete_before(self, offset: int, topic_id: str) -> bool:
        if not await self._save_stranded():
            return False
        try:
            await trim(self._view, self.topic, offset, topic_id=topic_id)
        except LogError as error:
            self.trim_error = f"{self.topic} is not trimmed: {error}"
            return False
        self.trim_error = ""
        return True

    async def _remnant_at(self, topic_id: str | None, start_offset: int) -> Remnant | None:
        if not start_offset:
            return None
        return await self._remnants.find(self.topic, topic_id, start_offset)

    async def _check_readable(self) -> None:
        """Behind an open transaction, each queued writer would wait `STALL_S` for its verdict."""
        if self.reader.next_offset < self._unread_end:
            bounds = (await self.log.partition_offsets([(self.topic, 0)]))[self.topic, 0]
            if isinstance(bounds, LogError):
                raise bounds
            if bounds.last_stable_offset < bounds.high_watermark:
                raise LogUnavailableError(f"a transaction is open in {self.topic}: try again")

    async def _read_until(self, end: int) -> None:
        while not self.is_following or self.reader.next_offset < end:
            self.wake()
            if not await self._has_advanced():
                raise LogUnavailableError(
                    f"{self.topic} cannot be read beyond offset {self.reader.next_offset}: "
                    "Kafka does not answer, or a transaction is open there"
                )
            if self._task is None and self.error is not None:
                raise self.error
        self.wake()

    async def _has_advanced(self) -> bool:
        def state() -> tuple[object, ...]:
            return self._task, self.is_following, self.reader.next_offset

        before = state()
        return await self.changes.wait_until(lambda: state() != before, STALL_S)

    async def _follow(self) -> None:
        while True:
            end = await self._check_topic()
            self.is_following = True
            self._note_progress(end)
            try:
                await self._tail(end)
            except (OffsetOutOfRangeError, LogDivergedError, TopicIdChangedError):
                self.is_following = False
                self._topic_id = None
                await asyncio.sleep(RETRY_S)

    async def _check_topic(self) -> int:
        """Begin again unless the topic continues what was read; returns its end offset."""
        topic_id = (await self.log.topic_ids([self.topic]))[self.topic]
        start = (await self.log.start_offsets(self.topic, [0]))[0]
        end = (await self.log.end_offsets(self.topic, [0]))[0]
        if topic_id != self._topic_id or not start <= self.reader.next_offset <= end:
            self._reset(topic_id, start, await self._remnant_at(topic_id, start))
        return end

    async def _tail(self, loaded_offset: int) -> None:
        """Read until the reader wants earlier records again."""
        reader = self.reader
        async with contextlib.aclosing(self.log.tail(self.topic, {0: reader.next_offset})) as tail:
            async for ranges in tail:
                for record in (record for part in ranges for record in part.records):
                    self._take(record)
                    if reader.next_offset <= record.offset:
                        return
                reader.next_offset = ranges[-1].to_offset
                self._used_s = self.last_record_s = now_s()
                self._note_progress(loaded_offset)
                await asyncio.sleep(0)  # a long topic must not hold up the node

    def _take(self, record: LogRecord) -> None:
        parsed, history_before = parse(record.value), self.history
        self.reader.apply(parsed, record.offset)
        if isinstance(parsed.body, Open) and self.history is not history_before:
            self._note_takeover(record.record_time_ms)
        if self.reader.refusal is not None and self._refusals is not None:
            self._refusals[record.offset] = self.reader.refusal
        if record.value and len(record.value) <= RECENT_BYTES_MAX:
            self.recent[record.offset] = record.value
            if len(self.recent) > RECENT_RECORDS:
                del self.recent[next(iter(self.recent))]

    def _note_takeover(self, at_ms: int) -> None:
        if ancestors := self.history.lineage.ancestors:
            self.takeovers.append(Succession(at_ms, self.name, self.history.epoch, ancestors[-1]))

    def _note_progress(self, loaded_offset: int) -> None:
        if self.reader.next_offset >= loaded_offset:
            self.is_loaded = True
            self.error = None
        self.changes.notify()

    def _on_stopped(self, task: asyncio.Task[None]) -> None:
        self._task = None
        self.is_following = False
        self.error = None if task.cancelled() else task.exception()
        self.changes.notify()

    def _reset(
        self, topic_id: str | None, start_offset: int, remnant: Remnant | None = None
    ) -> None:
        self.reader = TopicReader(start_offset, remnant)
        self.start_offset = start_offset
        self.recent: dict[int, bytes] = {}
        self.takeovers: deque[Succession] = deque(maxlen=LINEAGE_MAX)
        self.is_loaded = False
        self.lacks_start = False
        self._unread_end = 0  # of the last write that could not be read back
        self._topic_id = topic_id
        self._trimmed = None
