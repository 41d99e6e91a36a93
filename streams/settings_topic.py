"""The topic `dwcp.settings`: what commands changed of the configuration, for all nodes of a region.

It is compacted. A key begins with a `SettingPrefix`, as in `peer/us-east`. A value is JSON text.
"""

import asyncio
import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from functools import partial
from typing import Any, NamedTuple, NoReturn

import structlog

from connectors.follower import Follower, Update
from connectors.log import Log, LogRecord, NewRecord, RecordRange
from connectors.records import records_until
from connectors.retries import Retries
from schemas.errors import LogUnavailableError
from streams import topics
from streams.settings_keys import SettingPrefix

log = structlog.get_logger(__name__)

OnSetting = Callable[[str, Any], None]
"""Told name and value. A value that it fails to take apart is skipped, with a warning."""


async def save_setting(log_: Log, key: str, value: Any) -> None:
    """Write a setting down.

    Raises:
        LogError: Kafka did not take it.
    """
    await save_settings(log_, {key: value})


async def save_settings(log_: Log, settings: Mapping[str, Any]) -> list[int]:
    """Write settings down in this order, and return their offsets; raises LogError.

    Those that fit one record batch are stored together or not at all.
    """
    records = [NewRecord(k.encode(), json.dumps(value).encode()) for k, value in settings.items()]
    return await log_.append(topics.SETTINGS, 0, records)


async def load_settings(log_: Log, prefix: str, on_setting: OnSetting) -> None:
    """Read the whole topic for keys that begin with `prefix`, and are too large to keep in a view.

    Raises:
        LogError: Kafka is away.
    """
    starts = await log_.start_offsets(topics.SETTINGS)
    ends = await log_.end_offsets(topics.SETTINGS)
    async for _, record in records_until(log_, topics.SETTINGS, starts, ends):
        if (record.key or b"").startswith(prefix.encode()):
            _tell(prefix, on_setting, record)


class _Subscriber(NamedTuple):
    prefix: bytes
    on_record: Callable[[LogRecord], None]
    on_reset: Callable[[], None]


class SettingsView:
    """The reader of a cluster's settings that a node's modules share. It keeps what they keep.

    `follow` brings it up to date soon. Whoever must not miss a setting calls `catch_up`, which
    needs no follower and raises what keeps it from reading. Subscribers are told nothing until the
    end is reached, so nobody acts on a value that has since been replaced.

    Attributes:
        is_loaded: Whether the topic has been read.
        next_offset: Subscribers have been told all records before it.
        listeners: Called after the subscribers have been told a group of settings.
    """

    def __init__(self, log_: Log) -> None:
        self.log = log_
        self.is_loaded = False
        self.next_offset = 0
        self.listeners: list[Callable[[], None]] = []
        self._subscribers: list[_Subscriber] = []
        self._latecomers: list[_Subscriber] = []  # told nothing until they have what they missed
        self._tables: dict[str, dict[str, Any]] = {}
        self._following = asyncio.Lock()
        self._reading = asyncio.Lock()
        for prefix in SettingPrefix:
            if prefix.is_always_kept:
                self.table(prefix)

    def subscribe(
        self, prefix: str, on_setting: OnSetting, on_reset: Callable[[], None] = lambda: None
    ) -> None:
        """Have settings told in the log's order, named without `prefix`.

        After the first read, a subscription begins at the next `load` or `catch_up`, which reads
        the topic once more. `on_reset` is called before all are told again, because the topic may
        have lost records.
        """
        self.subscribe_records(prefix, partial(_tell, prefix, on_setting), on_reset)

    def subscribe_records(
        self, prefix: str, on_record: Callable[[LogRecord], None], on_reset: Callable[[], None]
    ) -> None:
        """Like `subscribe`, for the records as they are stored."""
        subscribers = self._latecomers if self.is_loaded else self._subscribers
        subscribers.append(_Subscriber(prefix.encode(), on_record, on_reset))

    def subscribe_deletions(self, prefix: str, on_deleted: Callable[[str], object]) -> None:
        """Have the names of deleted settings told, after earlier subscribers were told None."""

        def on_record(record: LogRecord) -> None:
            if record.value is None:
                on_deleted(key_of(record).removeprefix(prefix))

        self.subscribe_records(prefix, on_record, lambda: None)

    def table(self, prefix: str) -> Mapping[str, Any]:
        """Subscribe once, and return the live last values, in the order of their first records."""
        if prefix not in self._tables:
            values = self._tables[prefix] = {}
            self.subscribe(prefix, values.__setitem__, values.clear)
            self.subscribe_deletions(prefix, values.pop)
        return self._tables[prefix]

    async def read(self, prefix: str, on_setting: OnSetting) -> None:
        """Catch up, and tell the last values under an always kept prefix; raises LogError."""
        part, slash, start = prefix.partition("/")
        table = self._tables[part + slash]
        await self.catch_up()
        for name, value in table.items():
            if name.startswith(start):
                with _skipping_unreadable(part + slash + name):
                    on_setting(name.removeprefix(start), value)

    async def load(self) -> None:
        """Read the settings, unless that is done; waits for Kafka."""
        if not self.is_loaded or self._latecomers:
            await Retries("settings.unknown").until_done(self.catch_up)

    async def follow(self) -> NoReturn:
        """Read for ever. After an error it begins at the start: records may have been lost.

        Of several callers one reads, and the others stand by.
        """
        untold: list[RecordRange] = []  # of a reading that has not reached the end yet

        async def on_update(update: Update) -> None:
            part = RecordRange(0, 0, update.next_offset, update.records)
            if update.is_first:
                untold.clear()
            elif not untold:
                self._apply([part])
                return
            untold.append(part)
            if update.is_caught_up:
                await self._read_again(untold)
                untold.clear()

        async with self._following:
            await Follower(self.log, topics.SETTINGS).run(on_update)

    async def catch_up(self, timeout_s: float | None = None) -> None:
        """Read all that is stored by now; raises LogError."""
        read_to = self.next_offset
        end = (await self.log.end_offsets(topics.SETTINGS))[0]
        try:
            async with asyncio.timeout(timeout_s):
                await (self._on_short_log() if end < read_to else self._read_until(end))
        except TimeoutError:
            raise LogUnavailableError(f"the end of {topics.SETTINGS} cannot be read") from None

    async def save(self, settings: Mapping[str, Any]) -> None:
        """Write settings, and read them back with all that was written before; raises LogError."""
        if settings:
            read_to = self.next_offset
            offsets = await save_settings(self.log, settings)
            is_short = offsets[0] < read_to
            await (self._on_short_log() if is_short else self._read_until(offsets[-1] + 1))

    async def delete(self, keys: Collection[str]) -> None:
        """Write tombstones, which unlike a saved None are compacted away; raises LogError."""
        if keys:
            await self.log.append(topics.SETTINGS, 0, [NewRecord(k.encode(), None) for k in keys])
            await self.catch_up()

    async def _on_short_log(self) -> None:
        """The topic has lost records, or a broker that was paused has told an old end.

        Going back to an old end could undo a promotion. A follower's fetch fails only for a loss.
        """
        if self._following.locked():
            raise LogUnavailableError(f"{topics.SETTINGS} ends before what was read of it")
        await self._read_again()

    async def _read_until(self, end: int) -> None:
        if self.is_loaded and self.next_offset >= end and not self._latecomers:
            return
        async with self._reading:
            if not self.is_loaded or self.next_offset < end:
                self._apply(await self._fetch(self.next_offset, end))
            if self._latecomers:
                await self._tell_latecomers()

    async def _tell_latecomers(self) -> None:
        ranges = await self._fetch(0, self.next_offset)
        while ranges[-1].to_offset < self.next_offset:  # the follower has gone on meanwhile
            ranges += await self._fetch(ranges[-1].to_offset, self.next_offset)
        _deliver(ranges, range(self.next_offset), self._latecomers)
        self._admit_latecomers()

    def _admit_latecomers(self) -> None:
        self._subscribers += self._latecomers
        self._latecomers.clear()

    async def _read_again(self, first: Sequence[RecordRange] = ()) -> None:
        """Tell all settings anew. `catch_up` may have told later ones than those in `first`."""
        async with self._reading:
            end = (await self.log.end_offsets(topics.SETTINGS))[0]
            ranges = [*first, *await self._fetch(first[-1].to_offset if first else 0, end)]
            self._admit_latecomers()
            for subscriber in self._subscribers:
                subscriber.on_reset()
            self.is_loaded = False  # listeners must hear of an empty topic, too
            self.next_offset = 0
            self._apply(ranges)

    async def _fetch(self, offset: int, end: int) -> list[RecordRange]:
        start = max(offset, (await self.log.start_offsets(topics.SETTINGS))[0])
        ranges = [RecordRange(0, offset, start, [])]
        async with aclosing(self.log.tail(topics.SETTINGS, {0: start})) as tail:
            while ranges[-1].to_offset < end:
                ranges += await anext(tail)
        return ranges

    def _apply(self, ranges: Sequence[RecordRange]) -> None:
        """The follower and `catch_up` may both have fetched a record: it is told once."""
        if self.is_loaded and ranges[-1].to_offset <= self.next_offset:
            return
        end = ranges[-1].to_offset
        _deliver(ranges, range(self.next_offset, end), self._subscribers)
        self.next_offset = end
        self.is_loaded = True
        for listener in self.listeners:
            listener()


def key_of(record: LogRecord) -> str:
    """Return the key of a setting's record."""
    return (record.key or b"").decode(errors="replace")


def _deliver(
    ranges: Sequence[RecordRange], offsets: range, subscribers: Sequence[_Subscriber]
) -> None:
    for record in (record for part in ranges for record in part.records):
        if record.offset in offsets:
            key = record.key or b""
            for prefix, on_record, _ in subscribers:
                if key.startswith(prefix):
                    on_record(record)


def _tell(prefix: str, on_setting: OnSetting, record: LogRecord) -> None:
    key = key_of(record)
    with _skipping_unreadable(key):
        on_setting(key.removeprefix(prefix), json.loads(record.value or b"null"))


@contextmanager
def _skipping_unreadable(key: str) -> Iterator[None]:
    try:
        yield
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        log.warning("settings.unreadable", key=key, error=repr(error))
