"""The last-writer-wins map of the `crdts` package, as the directory of regions uses it. Pure.

The package's Lamport clock starts at 1 after a restart and lets replicas diverge on ties, so
entries carry our hybrid timestamps instead.
"""

from typing import Final

from crdts import LWWMap, ScalarClock, StateUpdate

from schemas.clocks import HybridClock

_CLOCK_ID: Final = b"dwcp.directory"


class _Clock(ScalarClock):  # type: ignore[misc]
    """Our hybrid clock behind the interface that `crdts` expects."""

    def __init__(self) -> None:
        super().__init__(uuid=_CLOCK_ID)
        self.hybrid = HybridClock()

    def read(self) -> int:
        return self.hybrid.last

    def update(self, data: int) -> int:
        self.hybrid.observe(data)
        return self.hybrid.last


class EntryMap:
    """The map keeps each region's newest entry, as text with its timestamp."""

    def __init__(self) -> None:
        self._clock = _Clock()
        self._map = LWWMap(clock=self._clock)

    def write(self, region: str, text: str, wall_ms: int) -> None:
        """Write an entry that is newer than all known ones."""
        self._clock.hybrid.tick(wall_ms)
        self._map.set(region, text, region)

    def merge(self, region: str, stamp: int, text: str) -> None:
        """Take an entry from another replica."""
        self._map.update(StateUpdate(_CLOCK_ID, stamp, ("o", region, region, text)))

    def newest(self, region: str) -> tuple[int, str]:
        """Return the timestamp and the text of a region's entry."""
        register = self._map.registers[region]
        return register.last_update, register.value
