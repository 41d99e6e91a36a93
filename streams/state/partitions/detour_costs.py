"""What misplaced changes cost a node, for its status and for the region's HTTP writes.

Those writes wait for the detours only where that may be needed. So a node that reroutes leaves a
*notice* in `dwcp.settings`, which all nodes follow anyway. It outlasts restarts and rebalances, and
ends when the producers have been right for over a week.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from connectors.log import Log
from schemas.errors import LogError
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.settings_keys import SettingPrefix
from streams.settings_topic import save_setting
from streams.state.partitions.open_transactions import HELD_BACK_S
from streams.state.records.rerouting import Misplaced

WARNING_S: Final = 600.0  # after the last misplaced change
NOTICE_S: Final = 8 * 86_400.0  # likewise; a weekly job keeps it up
RENEWAL_S: Final = 3_600.0
_SAVING_S: Final = 1.0
_NOTICE_NAME: Final = "latest"


def has_notice(notices: Mapping[str, Any]) -> bool:
    """Tell whether the settings under `SettingPrefix.MISPLACED` have a notice that still holds."""
    match notices.get(_NOTICE_NAME):
        case {"time_ms": int(time_ms)}:
            return time.time() < time_ms / 1_000 + NOTICE_S
    return False


class Detours:
    """What the detours of a node's partitions share.

    Attributes:
        rerouted_count: Since the node started.
    """

    def __init__(self) -> None:
        self.rerouted_count = 0
        self._delay_ms = 0
        self._rerouted_s: float | None = None
        self._surplus_s: float | None = None
        self._met_s = -math.inf
        self._renewal_s = -math.inf

    @property
    def has_met_any(self) -> bool:
        """Whether this node has met one lately, even if the notice is not stored yet."""
        return time.monotonic() < self._met_s + RENEWAL_S

    def note_met(self) -> None:
        """Note that a partition has a change to reroute."""
        self._met_s = time.monotonic()

    async def give_notice(self, log_: Log) -> None:
        """Store the notice, unless this node has lately. After a failure, a later call does."""
        self.note_met()
        if time.monotonic() < self._renewal_s:
            return
        self._renewal_s = time.monotonic() + 10 * _SAVING_S
        notice = {"time_ms": time.time_ns() // 1_000_000}
        with contextlib.suppress(LogError, TimeoutError):  # the copies must not wait for it
            async with asyncio.timeout(_SAVING_S):
                await save_setting(log_, SettingPrefix.MISPLACED + _NOTICE_NAME, notice)
            self._renewal_s = time.monotonic() + RENEWAL_S

    def note_rerouted(self, changes: Sequence[Misplaced], partition_count: int) -> None:
        """Count the changes of a transaction that has just been committed."""
        if changes:
            self.rerouted_count += len(changes)
            self._delay_ms = max(0, time.time_ns() // 1_000_000 - changes[0].written_ms)
            self._rerouted_s = time.monotonic()
            if changes[0].place.partition >= partition_count:
                self._surplus_s = self._rerouted_s

    def problems(self, partition_count: int, waiting_s: Mapping[int, float]) -> Iterator[Problem]:
        """Warn while producers misplace changes; `waiting_s` has each partition's longest wait."""
        late = [number for number in waiting_s if waiting_s[number] >= HELD_BACK_S]
        if not late and not _is_recent(self._rerouted_s):
            return
        severity = Severity.WARNING
        cause = (
            f"changes arrive outside their entity's partition ({self.rerouted_count:,} so far). "
            "Each is stored, sent and read twice, HTTP writes wait for it, and it can become a "
            f"dead letter if another producer overtakes it. The last ones were "
            f"delayed by {self._delay_ms:,} ms"
        )
        if late:
            severity, latest = Severity.DEGRADED, max(late, key=waiting_s.__getitem__)
            cause = (
                f"partition {latest}: changes for other partitions' entities have waited for over "
                f"{waiting_s[latest]:.0f} s to be rerouted, so reads lack them"
            )
        remedy = (
            "key records by entity id, and partition them by murmur2 as Java does (librdkafka: "
            "partitioner=murmur2_random)"
        )
        if _is_recent(self._surplus_s) or any(number >= partition_count for number in late):
            remedy = (
                "somebody has added partitions to dwcp.state, so let producers name the "
                f"partition: murmur2(entity id) modulo {partition_count}"
            )
        yield Problem("state", ProblemKind.CHANGES_MISPLACED, severity, cause, remedy)


def _is_recent(moment_s: float | None) -> bool:
    return moment_s is not None and time.monotonic() < moment_s + WARNING_S
