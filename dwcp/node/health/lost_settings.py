"""Notices when `dwcp.settings` loses records, because it was cut or made anew.

A running node goes on with most of what it has read, so nothing else shows the loss before the
next restart. The node does not write the records back: another node may have read later ones.
"""

import asyncio
import zlib
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import structlog

from connectors.follower import Follower, Update
from connectors.log import Log
from connectors.retries import Retries
from dwcp.node.health.loss_record import LOSS_KEY, LossRecord
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.topics import SETTINGS

log = structlog.get_logger(__name__)

KEYS_SHOWN: Final = 5
_REMOVED: Final = zlib.crc32(b"null")
_NOTES: Final = (  # no command stores these: nodes write them when they start, or need them no more
    LOSS_KEY,
    "beginning/",
    "directory/",
    "mirror-mark/",
    "mirror-renamed/",
    "peer-nodes/",
    "probes/",
    "rule-first-used/",
    "same-name/",
    "selection/",
    "source-verified/",
    "surplus/",
    "topic-order/",
)


class _Version(NamedTuple):
    """The last record of a key. A tombstone has no checksum."""

    offset: int
    time_ms: int
    checksum: int | None

    def is_lost(self, stored: "_Version | None") -> bool:
        """Offsets begin anew in a new topic, and writers' clocks differ. So both must go back."""
        if stored is None:
            return self.checksum is not None
        is_earlier = stored.offset < self.offset and stored.time_ms <= self.time_ms
        return is_earlier and stored.checksum != self.checksum


class LostSettings:
    """Compares each new reading of the topic with the one before. A new record mends its key."""

    def __init__(self, log_: Log) -> None:
        self._log = log_
        self._known: dict[str, _Version] = {}
        self._reading = self._known  # another one until a new reading has reached the end
        self._lost: dict[str, _Version] = {}
        self._record = LossRecord(log_)

    async def run(self) -> None:
        """Follow the topic until cancelled."""
        await Retries("settings.not_checked", on=Exception).until_done(self._record.load)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._record.run())
            await Follower(self._log, SETTINGS, on=Exception).run(self._on_update)

    def problems(self) -> Iterator[Problem]:
        """Name the keys that are still lost."""
        if settings := [key for key in self._lost if not key.startswith(_NOTES)]:
            yield Problem(
                "kafka",
                ProblemKind.SETTINGS_LOST,
                Severity.DEGRADED,
                f"{SETTINGS} has lost settings, which a restart would forget ({_some(settings)})",
                "repeat the commands that stored them while `dwcp mirror status` and "
                "`dwcp federation list` still show them, then restart this region's nodes",
            )
        elif loss := self._record.current():
            which = _some(loss.keys) if loss.keys else "members or mirror rules; no node saw which"
            yield Problem(
                "kafka",
                ProblemKind.SETTINGS_LOST,
                Severity.DEGRADED,
                f"{SETTINGS} lost settings before this node started ({which})",
                "repeat the commands that stored them, which the audit log lists; if you no longer "
                "want them, this problem ends a day after the loss was noticed",
            )
        elif self._lost:
            cause = f"{SETTINGS} has lost notes of the nodes ({_some([*self._lost])})"
            remedy = "restart this region's nodes, one at a time"
            yield Problem("kafka", ProblemKind.SETTINGS_LOST, Severity.WARNING, cause, remedy)

    async def _on_update(self, update: Update) -> None:
        if update.is_first:
            self._reading = {}
        for record in update.records:
            key = (record.key or b"").decode(errors="replace")
            checksum = None if record.value is None else zlib.crc32(record.value)
            self._reading[key] = _Version(record.offset, record.record_time_ms, checksum)
            if self._reading is self._known:
                self._lost.pop(key, None)
        is_reread = update.is_caught_up and self._reading is not self._known
        self._record.take(update, self._compare() if is_reread else ())

    def _compare(self) -> list[str]:
        """Return the newly lost keys, except removals of which nothing is left to remove."""
        expected, stored = self._known | self._lost, self._reading
        lost = {key: last for key, last in expected.items() if last.is_lost(stored.get(key))}
        if new_keys := lost.keys() - self._lost.keys():
            log.error("settings.lost", keys=sorted(new_keys))
        self._known, self._lost = stored, lost
        return [key for key in new_keys if key in stored or lost[key].checksum != _REMOVED]


def _some(keys: Sequence[str]) -> str:
    # A mirror rule has three keys, of which `mirror/` says the most.
    shown = ", ".join(sorted(keys, key=lambda key: key.split("/"))[:KEYS_SHOWN])
    more_count = len(keys) - KEYS_SHOWN
    return (
        shown
        if more_count <= 0
        else f"{shown}, and {more_count:,} more in the log's `settings.lost`"
    )
