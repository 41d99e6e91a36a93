"""Keeps the evidence of lost members and mirror rules for nodes that start later.

A node that sees a loss stores the lost keys in `dwcp.settings`. For a loss while no node runs,
`dwcp.region` holds the offset and checksum of the last such setting. It holds no names, because
services and peers may read it.
"""

import asyncio
import contextlib
import time
import zlib
from collections.abc import Iterable
from typing import Final, NoReturn

from pydantic import BaseModel, ValidationError

from connectors.follower import Update
from connectors.log import Log, LogRecord, NewRecord
from connectors.records import records_until
from connectors.regions import region_of
from connectors.retries import Retries
from streams.settings_topic import save_setting
from streams.topics import REGION

LOSS_KEY: Final = "lost/settings"
SHOWN_MS: Final = 24 * 3_600_000  # the operator may not want a lost setting back
_WITNESS_KEY: Final = b"dwcp:settings"
_KEYS_MAX: Final = 1_000
_PAUSE_S: Final = 1.0  # between writes, while commands come in bulk
_REPEATABLE: Final = ("peer/", "group/", "mirror/", "mirror-extended/", "mirror-options/")


class _Witness(BaseModel):
    offset: int
    checksum: int


class Loss(BaseModel):
    """What was missing when the topic ended at `end`. `keys` is empty if no node knew them."""

    keys: list[str]
    end: int
    noticed_ms: int


class LossRecord:
    """Call `load`, and then `take` with each update of `dwcp.settings`, while `run` stores."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._settings: dict[str, _Witness] = {}  # of the current reading
        self._is_caught_up = False
        self._unchecked: _Witness | None = None
        self._is_overwritten = False
        self._stored_witness: _Witness | None = None
        self._loss: Loss | None = None
        self._stored_loss: Loss | None = None
        self._changed = asyncio.Event()

    async def load(self) -> None:
        """Read the witness before the settings, so that it cannot be newer than they are."""
        starts, ends = await self._log.start_offsets(REGION), await self._log.end_offsets(REGION)
        async for _, record in records_until(self._log, REGION, starts, ends):
            if record.key == _WITNESS_KEY:
                self._stored_witness = None
                with contextlib.suppress(ValidationError):
                    self._stored_witness = _Witness.model_validate_json(record.value or b"")
        self._unchecked = self._stored_witness

    async def run(self) -> NoReturn:
        """Store what has changed, until cancelled."""
        retries = Retries("settings.not_witnessed", on=Exception, is_optional=True)
        while True:
            await self._changed.wait()
            self._changed.clear()
            await retries.until_done(self._store)
            await asyncio.sleep(_PAUSE_S)

    def current(self) -> Loss | None:
        """Return the part of the last loss that no command has stored again."""
        loss = self._loss
        if loss is None or time.time() * 1_000 - loss.noticed_ms > SHOWN_MS:
            return None
        mended = {key for key, last in self._settings.items() if last.offset >= loss.end}
        keys = [key for key in loss.keys if key not in mended]
        return loss.model_copy(update={"keys": keys}) if keys or not mended else None

    def take(self, update: Update, lost_keys: Iterable[str]) -> None:
        """Take the next records, and the keys that this node has just found lost."""
        if update.is_first:
            self._loss = self.current()
            self._settings, self._stored_loss = {}, None
        for record in update.records:
            self._take_record(record)
        self._is_caught_up = update.is_caught_up
        if update.is_caught_up:
            keys = {key for key in lost_keys if key.startswith(_REPEATABLE)}
            self._note_loss(keys, update.next_offset)
            self._unchecked = None
            self._changed.set()

    def _take_record(self, record: LogRecord) -> None:
        key = (record.key or b"").decode(errors="replace")
        checksum = zlib.crc32(record.value or b"", zlib.crc32(record.key or b""))
        if self._unchecked is not None and record.offset == self._unchecked.offset:
            self._is_overwritten = checksum != self._unchecked.checksum
        if key.startswith(_REPEATABLE):
            self._settings[key] = _Witness(offset=record.offset, checksum=checksum)
        elif key == LOSS_KEY:
            with contextlib.suppress(ValidationError):
                self._loss = self._stored_loss = Loss.model_validate_json(record.value or b"")

    def _note_loss(self, keys: set[str], end: int) -> None:
        earlier = self.current()
        # A second loss may have taken the note of the first, and made its offset meaningless.
        is_unnoted = self._lacks_witness(end) if earlier is None else earlier.end > end
        if keys or is_unnoted:
            all_keys = sorted(keys.union(earlier.keys if earlier else ()))
            now_ms = time.time_ns() // 1_000_000
            self._loss = Loss(keys=all_keys[:_KEYS_MAX], end=end, noticed_ms=now_ms)

    def _lacks_witness(self, end: int) -> bool:
        """A gap at its offset is compaction, and a copy of the topic has it at another offset."""
        witness = self._unchecked
        if witness is None or (witness.offset < end and not self._is_overwritten):
            return False
        return all(last.checksum != witness.checksum for last in self._settings.values())

    async def _store(self) -> None:
        """Store the loss first: until then, the old witness is the only evidence."""
        if not self._is_caught_up:
            return
        latest = max(self._settings.values(), key=lambda last: last.offset, default=None)
        if (loss := self._loss) is not None and loss != self._stored_loss:
            await save_setting(self._log, LOSS_KEY, loss.model_dump())
        # The first record of that topic must be the region's name.
        if latest != self._stored_witness and await region_of(self._log):
            value = latest.model_dump_json().encode() if latest else None
            await self._log.append(REGION, 0, [NewRecord(_WITNESS_KEY, value)])
            self._stored_witness = latest
