"""When a record that the mirror topic has refused is offered again. Pure.

A change of the topic's settings is the usual cure. But a leader may apply it late, and a timestamp
may only have been too far ahead, so there are retries without one. Each fetches the record again,
which is why they become rare.
"""

from typing import Final, NamedTuple

from streams.mirror.model.retention import Settings

FOLLOW_S: Final = 10.0  # for a setting of the source to be listed and copied
FIRST_PAUSE_S: Final = 10.0
PAUSE_MAX_S: Final = 600.0


class Refusal(NamedTuple):
    """The record at source `offset` was last refused by a mirror topic with `settings`."""

    offset: int
    settings: Settings
    first_s: float
    last_s: float
    pause_s: float = FIRST_PAUSE_S

    def following(self, earlier: "Refusal | None") -> "Refusal":
        """Count it as a repeat if the partition's last refusal was of the same record."""
        if earlier is None or earlier.offset != self.offset:
            return self
        pause_s = 2 * earlier.pause_s if earlier.settings == self.settings else FIRST_PAUSE_S
        return self._replace(first_s=earlier.first_s, pause_s=min(pause_s, PAUSE_MAX_S))

    def is_due(self, settings: Settings, now_s: float) -> bool:
        """Tell whether to try again, given the mirror topic's present settings."""
        return settings != self.settings or now_s >= self.last_s + self.pause_s
