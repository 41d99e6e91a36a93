"""Notices when `dwcp.settings` loses records, because it was cut or made anew.

A running node goes on with most of what it has read, so nothing else shows the loss before the
next restart. The node does not write the records back: another node may have read later ones.
"""

import zlib
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import structlog

from connectors.follower import Follower, Update
from connectors.log import Log
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.topics import SETTINGS

log = structlog.get_logger(__name__)

KEYS_SHOWN: Final = 5
_NOTES: Final = (  # no command stores these: nodes write them when they start, or need them no more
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

    async def run(self) -> None:
        """Follow the topic until cancelled."""
        await Follower(self._log, SETTINGS).run(self._on_update)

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
        if update.is_caught_up and self._reading is not self._known:
            self._compare()

    def _compare(self) -> None:
        expected, stored = self._known | self._lost, self._reading
        lost = {key: last for key, last in expected.items() if last.is_lost(stored.get(key))}
        if new_keys := lost.keys() - self._lost.keys():
            log.error("settings.lost", keys=sorted(new_keys))
        self._known, self._lost = stored, lost


def _some(keys: Sequence[str]) -> str:
    # A mirror rule has three keys, of which `mirror/` says the most.
    shown = ", ".join(sorted(keys, key=lambda key: key.split("/"))[:KEYS_SHOWN])
    more_count = len(keys) - KEYS_SHOWN
    return shown if more_count <= 0 else f"{shown}, and {more_count:,} more in this node's log"
