"""Notices when `dwcp.settings` loses records, because it was cut or made anew.

A running node goes on with most of what it has read, so nothing else shows the loss before the
next restart. The node does not write the records back: another node may have read later ones.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import structlog
from pydantic import ValidationError

from connectors.log import LogRecord
from connectors.regions import region_of
from connectors.retries import Retries
from connectors.timing import wall_ms
from dwcp.node.health.loss_record import (
    LOSS_KEY,
    Loss,
    Witness,
    checksum_of,
    load_witness,
    save_witness,
)
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.settings_keys import SettingKind, kind_of
from streams.settings_topic import SettingsView, key_of, save_setting
from streams.topics import SETTINGS

log = structlog.get_logger(__name__)

KEYS_SHOWN: Final = 5
SHOWN_MS: Final = 24 * 3_600_000  # the operator may not want a lost setting back
_KEYS_MAX: Final = 1_000
_PAUSE_S: Final = 1.0  # between writes, while commands come in bulk
_RESTART: Final = "restart this region's nodes, one at a time"


class _LossAdvice(NamedTuple):
    subject: str
    remedy: str


# The kinds of keys that neither a repeated command nor a restart is sure to bring back.
_HISTORIES: Final = {
    SettingKind.CUTOVER: _LossAdvice(
        "records of cutovers, failovers or drills",
        "do not repeat those to restore them: before you continue a cutover or fail back, check "
        f"with `dwcp mirror status` in both regions which one takes the writes; then {_RESTART}",
    ),
    SettingKind.SERVICE_LOG: _LossAdvice(
        "records of service logs",
        f"{_RESTART}; then check each log's origin with `dwcp log list`, and its copies with "
        "`dwcp mirror status` in the other regions",
    ),
    SettingKind.MIRROR_TOPIC: _LossAdvice(
        "records of the ACLs and settings that the mirror has changed",
        "the mirror can no longer undo those changes: compare these topics' ACLs with the "
        f"source's, and check their settings after a promotion; then {_RESTART}",
    ),
}


class _Version(NamedTuple):
    """The last record of a key."""

    offset: int
    time_ms: int
    checksum: int
    is_tombstone: bool
    is_null: bool

    def is_lost(self, stored: "_Version | None") -> bool:
        """Offsets begin anew in a new topic, and writers' clocks differ. So both must go back."""
        if stored is None:
            return not self.is_tombstone
        is_earlier = stored.offset < self.offset and stored.time_ms <= self.time_ms
        return is_earlier and stored.checksum != self.checksum


class LostSettings:
    """A node's detector of lost settings. A lost key is reported until it has a new record.

    It compares each new reading of the view with the one before, and the first with the witness.
    """

    def __init__(self, view: SettingsView) -> None:
        self._view = view
        self._log = view.log
        self._known: dict[str, _Version] = {}
        self._expected: dict[str, _Version] = {}  # of the reading before, while a new one is told
        self._lost: dict[str, _Version] = {}
        self._loss: Loss | None = None
        self._stored_loss: Loss | None = None
        self._stored_witness: Witness | None = None
        self._changed = asyncio.Event()
        view.subscribe_records("", self._on_record, self._on_reset)
        view.listeners.append(self._on_told)

    async def run(self) -> None:
        """Look for a loss before this node's start, and then store evidence until cancelled."""
        await Retries("settings.not_checked", on=Exception).until_done(self._check_witness)
        retries = Retries("settings.not_witnessed", on=Exception, is_optional=True)
        while await self._changed.wait():
            self._changed.clear()
            await retries.until_done(self._store)
            await asyncio.sleep(_PAUSE_S)

    def problems(self) -> Iterator[Problem]:
        """Name the keys that are still lost."""
        # A later release may have stored a key of unknown kind, also for a command.
        if settings := self._lost_keys(SettingKind.COMMAND) + self._lost_keys(None):
            yield Problem(
                "kafka",
                ProblemKind.SETTINGS_LOST,
                Severity.DEGRADED,
                f"{SETTINGS} has lost settings, which a restart would forget ({_some(settings)})",
                "repeat the commands that stored them while `dwcp mirror status` and "
                "`dwcp federation list` still show them, then restart this region's nodes",
            )
        elif loss := self._unmended():
            which = _some(loss.keys) if loss.keys else "members or mirror rules; no node saw which"
            yield Problem(
                "kafka",
                ProblemKind.SETTINGS_LOST,
                Severity.DEGRADED,
                f"{SETTINGS} lost settings before this node started ({which})",
                "repeat the commands that stored them, which the audit log lists; if you no longer "
                "want them, this problem ends a day after the loss was noticed",
            )
        elif kind := next(filter(self._lost_keys, _HISTORIES), None):
            subject, remedy = _HISTORIES[kind]
            cause = f"{SETTINGS} has lost {subject} ({_some(self._lost_keys(kind))})"
            yield Problem("kafka", ProblemKind.SETTINGS_LOST, Severity.DEGRADED, cause, remedy)
        elif self._lost:
            cause = f"{SETTINGS} has lost notes of the nodes ({_some([*self._lost])})"
            yield Problem("kafka", ProblemKind.SETTINGS_LOST, Severity.WARNING, cause, _RESTART)

    def _lost_keys(self, kind: SettingKind | None) -> list[str]:
        return [key for key in self._lost if kind_of(key) is kind]

    def _on_reset(self) -> None:
        self._loss = self._unmended()
        self._stored_loss = None
        self._expected = self._known | self._lost
        self._known = {}

    def _on_record(self, record: LogRecord) -> None:
        key = key_of(record)
        self._known[key] = _Version(
            record.offset,
            record.record_time_ms,
            checksum_of(record),
            is_tombstone=record.value is None,
            is_null=record.value == b"null",
        )
        if not self._expected:
            self._lost.pop(key, None)
        if key == LOSS_KEY:
            with contextlib.suppress(ValidationError):
                self._loss = self._stored_loss = Loss.model_validate_json(record.value or b"")

    def _on_told(self) -> None:
        lost_keys = self._compare() if self._expected else []
        keys = [key for key in lost_keys if _is_repeatable(key)]
        earlier = self._unmended()
        # A second loss may have taken the note of the first, and made its offset meaningless.
        if keys or (earlier and earlier.end > self._view.next_offset):
            self._note_loss({*keys, *(earlier.keys if earlier else ())})
        self._changed.set()

    def _compare(self) -> list[str]:
        """Return the newly lost keys, except removals of which nothing is left to remove."""
        stored = self._known
        lost = {key: last for key, last in self._expected.items() if last.is_lost(stored.get(key))}
        if new_keys := lost.keys() - self._lost.keys():
            log.error("settings.lost", keys=sorted(new_keys))
        self._expected = {}
        self._lost = lost
        return [key for key in new_keys if key in stored or not lost[key].is_null]

    async def _check_witness(self) -> None:
        # Before the settings, so that it cannot be newer than they are.
        witness = self._stored_witness = await load_witness(self._log)
        await self._view.catch_up()
        checksums = {last.checksum for last in self._repeatable().values()}
        if witness is None or witness.checksum in checksums:  # a copy has it at another offset
            return
        is_cut_off = witness.offset >= self._view.next_offset
        if (is_cut_off or await witness.is_replaced(self._log)) and not self._unmended():
            self._note_loss(())

    def _note_loss(self, keys: Iterable[str]) -> None:
        end = self._view.next_offset
        self._loss = Loss(keys=sorted(keys)[:_KEYS_MAX], end=end, noticed_ms=wall_ms())

    def _repeatable(self) -> dict[str, _Version]:
        return {key: last for key, last in self._known.items() if _is_repeatable(key)}

    def _unmended(self) -> Loss | None:
        """Return the part of the last loss that no command has stored again."""
        loss = self._loss
        if loss is None or wall_ms() - loss.noticed_ms > SHOWN_MS:
            return None
        mended = {key for key, last in self._repeatable().items() if last.offset >= loss.end}
        keys = [key for key in loss.keys if key not in mended]
        return loss.model_copy(update={"keys": keys}) if keys or not mended else None

    async def _store(self) -> None:
        """Store the loss first: until then, the old witness is the only evidence."""
        last = max(self._repeatable().values(), default=None)
        witness = Witness(offset=last.offset, checksum=last.checksum) if last else None
        if (loss := self._loss) is not None and loss != self._stored_loss:
            await save_setting(self._log, LOSS_KEY, loss.model_dump())
        # The first record of that topic must be the region's name.
        if witness != self._stored_witness and await region_of(self._log):
            await save_witness(self._log, witness)
            self._stored_witness = witness


def _is_repeatable(key: str) -> bool:
    return kind_of(key) is SettingKind.COMMAND


def _some(keys: Sequence[str]) -> str:
    # A mirror rule has three keys, of which `mirror/` says the most.
    shown = ", ".join(sorted(keys, key=lambda key: key.split("/"))[:KEYS_SHOWN])
    more_count = len(keys) - KEYS_SHOWN
    return (
        shown
        if more_count <= 0
        else f"{shown}, and {more_count:,} more in the log's `settings.lost`"
    )
