"""What a region's probes have sent to each peer today (UTC).

Each node keeps its count in `dwcp.settings`, so that neither a restart nor more nodes add to the
budget. A node records a probe's whole allowance first and reads the others' counts afterwards.
Nodes that probe at the same moment therefore see each other, and a crash only wastes an allowance.
"""

import time
from collections.abc import Callable
from typing import Any, Final

from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

PROBE_BYTES_MAX: Final = 128 << 20
_PROBE_BYTES_MIN: Final = 64 << 10
_DAY_S: Final = 86_400


class ProbeBudget:
    """The budget towards one peer. Use it for one probe at a time; it raises `LogError`."""

    def __init__(self, view: SettingsView, peer: str, node: Callable[[], str]) -> None:
        self._view = view
        self._prefix = f"{SettingPrefix.PROBES}{peer}/"
        self._node = node
        self._own_key = ""
        self._own_bytes = 0

    async def spent_bytes(self) -> int:
        """Return what all nodes have sent or reserved today."""
        return sum((await self._read(_today())).values())

    async def reserve(self, daily_bytes: int) -> int:
        """Return how much a probe may send. Unless that is 0, call `settle` afterwards."""
        day = _today()
        counts = await self._read(day)
        wanted_bytes = min(PROBE_BYTES_MAX, daily_bytes - sum(counts.values()))
        if wanted_bytes < _PROBE_BYTES_MIN:
            return 0
        self._own_key = f"{day}/{self._node()}"
        self._own_bytes = counts.get(self._own_key, 0)
        await self.settle(wanted_bytes)
        excess_bytes = sum((await self._read(day)).values()) - daily_bytes
        allowed_bytes = wanted_bytes - max(0, excess_bytes)
        if allowed_bytes < _PROBE_BYTES_MIN:
            await self.settle(0)
            return 0
        return allowed_bytes

    async def settle(self, sent_bytes: int) -> None:
        """Replace the reservation with what was sent."""
        await self._view.save({self._prefix + self._own_key: self._own_bytes + sent_bytes})

    async def _read(self, day: int) -> dict[str, int]:
        """Return a day's bytes by `DAY/NODE`, and delete the counts from before yesterday."""
        stored: dict[str, tuple[int, int]] = {}

        def learn(key: str, sent_bytes: Any) -> None:
            stored[key] = int(key.partition("/")[0]), int(sent_bytes)

        await self._view.read(self._prefix, learn)
        expired = [key for key, (its_day, _) in stored.items() if its_day < day - 1]
        await self._view.delete([self._prefix + key for key in expired])
        return {key: count for key, (its_day, count) in stored.items() if its_day == day}


def _today() -> int:
    return int(time.time() // _DAY_S)
