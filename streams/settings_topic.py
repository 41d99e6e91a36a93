"""The topic `dwcp.settings`: what commands changed of the configuration, for all nodes of a region.

It is compacted. A key is `<part>/<name>`, for example `peer/us-east`, a value JSON text.
"""

import asyncio
import json
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Any, NoReturn

import structlog

from connectors.follower import Follower, Update
from connectors.log import Log, LogRecord, NewRecord, RecordRange
from connectors.records import records_until
from connectors.retries import Retries
from schemas.errors import LogUnavailableError
from streams import topics

log = structlog.get_logger(__name__)


OnSetting = Callable[[str, Any], None]
"""Told name and value; raises TypeError or ValueError if it knows no such value."""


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
    """Tell `on_setting` what stands in the topic now, of keys that begin with `prefix`.

    Raises:
        LogError: Kafka is away.
    """
    starts = await log_.start_offsets(topics.SETTINGS)
    ends = await log_.end_offsets(topics.SETTINGS)
    async for _, record in records_until(log_, topics.SETTINGS, starts, ends):
        _tell(record, prefix, on_setting)


async def follow_settings(
    log_: Log, prefix: str, on_setting: OnSetting, on_change: Callable[[], None]
) -> NoReturn:
    """Follow the keys that begin with `prefix` in a view of their own; see `SettingsView`."""
    view = SettingsView(log_, on_change)
    view.subscribe(prefix, on_setting)
    await view.follow()


class SettingsView:
    """Reads a cluster's settings for all who subscribe, and keeps only what they keep.

    `follow` brings it up to date soon. Whoever must not miss a setting calls `catch_up`, which
    needs no follower and raises what keeps it from reading. Subscribers are told nothing until the
    end is reached, so nobody acts on a value that has since been replaced.

    Args:
        on_change: Called after the subscribers have been told a group of settings.

    Attributes:
        is_loaded: Whether the topic has been read.
    """

    def __init__(self, log_: Log, on_change: Callable[[], None] = lambda: None) -> None:
        self.is_loaded = False
        self._log = log_
        self._on_change = on_change
        self._subscribers: list[tuple[str, OnSetting, Callable[[], None]]] = []
        self._deletion_subscribers: list[tuple[bytes, Callable[[str], object]]] = []
        self._tables: dict[str, dict[str, Any]] = {}
        self._next_offset = 0
        self._is_followed = False
        self._reading = asyncio.Lock()

    def subscribe(
        self, prefix: str, on_setting: OnSetting, on_reset: Callable[[], None] = lambda: None
    ) -> None:
        """Have settings told in the log's order, named without `prefix`.

        Subscribe before the first read, or before `follow`, which begins at the start.
        `on_reset` is called before all are told again, because the topic may have lost records.
        """
        self._subscribers.append((prefix, on_setting, on_reset))

    def subscribe_deletions(self, prefix: str, on_deleted: Callable[[str], object]) -> None:
        """Have the names of deleted settings told, after `subscribe` has told them as None."""
        self._deletion_subscribers.append((prefix.encode(), on_deleted))

    def table(self, prefix: str) -> Mapping[str, Any]:
        """Subscribe once, and return the live last values, in the order of their first records."""
        if prefix not in self._tables:
            values = self._tables[prefix] = {}
            self.subscribe(prefix, values.__setitem__, values.clear)
        return self._tables[prefix]

    async def load(self) -> None:
        """Read the settings, unless that is done; waits for Kafka."""
        if not self.is_loaded:
            await Retries("settings.unknown").until_done(self.catch_up)

    async def follow(self) -> NoReturn:
        """Read for ever. After an error it begins at the start: records may have been lost."""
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

        self._is_followed = True
        try:
            await Follower(self._log, topics.SETTINGS).run(on_update)
        finally:
            self._is_followed = False

    async def catch_up(self, timeout_s: float | None = None) -> None:
        """Read all that is stored by now; raises LogError."""
        read_to = self._next_offset
        end = (await self._log.end_offsets(topics.SETTINGS))[0]
        try:
            async with asyncio.timeout(timeout_s):
                await (self._on_short_log() if end < read_to else self._read_until(end))
        except TimeoutError:
            raise LogUnavailableError(f"the end of {topics.SETTINGS} cannot be read") from None

    async def save(self, settings: Mapping[str, Any]) -> None:
        """Write settings, and read them back with all that was written before; raises LogError."""
        if settings:
            read_to = self._next_offset
            offsets = await save_settings(self._log, settings)
            is_short = offsets[0] < read_to
            await (self._on_short_log() if is_short else self._read_until(offsets[-1] + 1))

    async def delete(self, keys: Collection[str]) -> None:
        """Write tombstones, which unlike a saved None are compacted away; raises LogError."""
        if keys:
            await self._log.append(topics.SETTINGS, 0, [NewRecord(k.encode(), None) for k in keys])
            await self.catch_up()

    async def _on_short_log(self) -> None:
        """The topic has lost records, or a broker that was paused has told an old end.

        Going back to an old end could undo a promotion. A follower's fetch fails only for a loss.
        """
        if self._is_followed:
            raise LogUnavailableError(f"{topics.SETTINGS} ends before what was read of it")
        await self._read_again()

    async def _read_until(self, end: int) -> None:
        if not self.is_loaded or self._next_offset < end:
            async with self._reading:
                if not self.is_loaded or self._next_offset < end:
                    self._apply(await self._fetch(self._next_offset, end))

    async def _read_again(self, first: Sequence[RecordRange] = ()) -> None:
        """Tell all settings anew. `catch_up` may have told later ones than those in `first`."""
        async with self._reading:
            end = (await self._log.end_offsets(topics.SETTINGS))[0]
            ranges = [*first, *await self._fetch(first[-1].to_offset if first else 0, end)]
            for _, _, on_reset in self._subscribers:
                on_reset()
            self._next_offset = 0
            self._apply(ranges)

    async def _fetch(self, offset: int, end: int) -> list[RecordRange]:
        start = max(offset, (await self._log.start_offsets(topics.SETTINGS))[0])
        ranges = [RecordRange(0, offset, start, [])]
        async with aclosing(self._log.tail(topics.SETTINGS, {0: start})) as tail:
            while ranges[-1].to_offset < end:
                ranges += await anext(tail)
        return ranges

    def _apply(self, ranges: Sequence[RecordRange]) -> None:
        """The follower and `catch_up` may both have fetched a record: it is told once."""
        if self.is_loaded and ranges[-1].to_offset <= self._next_offset:
            return
        for record in (record for part in ranges for record in part.records):
            if record.offset >= self._next_offset:
                for prefix, on_setting, _ in self._subscribers:
                    _tell(record, prefix, on_setting)
                for start, on_deleted in self._deletion_subscribers:
                    if record.value is None and record.key and record.key.startswith(start):
                        on_deleted(record.key.removeprefix(start).decode(errors="replace"))
        self._next_offset, self.is_loaded = ranges[-1].to_offset, True
        self._on_change()


def _tell(record: LogRecord, prefix: str, on_setting: OnSetting) -> None:
    key = (record.key or b"").decode(errors="replace")
    if not key.startswith(prefix):
        return
    try:
        on_setting(key.removeprefix(prefix), json.loads(record.value or b"null"))
    except (TypeError, ValueError) as error:
        log.warning("settings.unreadable", key=key, error=str(error))
