"""Which checkpoints a partition keeps, and when it needs another. Pure.

It keeps the last one from before the history's beginning, and all later ones. A new one shortens
the replay, and is written for one of two reasons:

- The logs have grown by three times the last one's size. So the later checkpoints together take
  about a third of the changes between them, and no replay is much longer than three recoveries.
- The logs will soon lose the changes after the last one. The partitions take turns for that, so
  only a quarter of them keep two checkpoints at a time.
"""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple, Self

from streams.lifted_retention import HOUR_MS

NOTE: Final = "#history"  # in `dwcp.snapshots`
ID_HEADER: Final = "dwcp-checkpoint"  # a replaced owner may still be writing another
LOG_BYTES_PER_BYTE: Final = 3
INTERVAL_MS_MIN: Final = HOUR_MS
TURNS: Final = 4


class KeptCheckpoint(NamedTuple):
    """A whole snapshot in `dwcp.history`.

    Attributes:
        time_ms: It has no write that had not arrived by then, according to Kafka's clock.
        start: Its first offset; `end` follows its last.
        replayed_from: By topic, where its replay begins.
    """

    id: str
    time_ms: int
    start: int
    end: int
    size_bytes: int
    replayed_from: Mapping[str, int]


class Schedule(NamedTuple):
    """The length of the history, and how long a partition may go without a new checkpoint."""

    history_ms: int
    period_ms: int

    @classmethod
    def of(cls, history_hours: int, retention_hours: int) -> Self:
        """Fit the history into half of the logs' retention, which leaves time for checkpoints."""
        retention_ms = retention_hours * HOUR_MS
        history_ms = min(history_hours * HOUR_MS, retention_ms // 2)
        return cls(history_ms, min(TURNS * history_ms, (retention_ms - history_ms) * 4 // 5))

    def turn_at(self, time_ms: int, partition: int) -> int:
        """Return a number that rises once in a period, at another moment for the next partition."""
        return (time_ms + partition * self.period_ms // TURNS) // self.period_ms


class Checkpoints(NamedTuple):
    """A partition's note about its history.

    Attributes:
        lineage: See `snapshots.lineage`.
        topic_id: Of `dwcp.history`.
        kept: The oldest first.
        log_bytes: About what the logs have grown by since the last one.
    """

    lineage: str = ""
    topic_id: str = ""
    kept: tuple[KeptCheckpoint, ...] = ()
    log_bytes: int = 0

    def encode(self) -> bytes:
        """Write it as JSON."""
        return json.dumps(self._asdict() | {"kept": [c._asdict() for c in self.kept]}).encode()

    @classmethod
    def decode(cls, text: str | None) -> Self:
        """Read what `encode` wrote, in this release or a later one."""
        if not text:
            return cls()
        note = json.loads(text)
        kept = (KeptCheckpoint(*map(fields.get, KeptCheckpoint._fields)) for fields in note["kept"])
        return cls(note["lineage"], note["topic_id"], tuple(kept), note["log_bytes"])

    def usable(
        self, lineage: str, topic_id: str, start: int, log_starts: Mapping[str, int]
    ) -> "Checkpoints":
        """Return those that Kafka still has, with all the changes that follow them."""
        if (lineage, topic_id) != (self.lineage, self.topic_id):
            return Checkpoints(lineage, topic_id)
        kept = (
            checkpoint
            for checkpoint in self.kept
            if checkpoint.start >= start
            and all(checkpoint.replayed_from[topic] >= log_starts[topic] for topic in log_starts)
        )
        return self._replace(kept=tuple(kept))

    def last_by(self, time_ms: int) -> KeptCheckpoint | None:
        """Return the one from which to rebuild a time, if any."""
        return next((c for c in reversed(self.kept) if c.time_ms <= time_ms), None)

    def needed_from(self, time_ms: int) -> "Checkpoints":
        """Return those that some time from this one on needs."""
        first = self.last_by(time_ms)
        return self._replace(kept=self.kept[self.kept.index(first) :]) if first else self

    def is_due(self, schedule: Schedule, partition: int, now_ms: int) -> bool:
        """Tell whether another should be written now."""
        if not self.kept:
            return True
        last = self.kept[-1]
        if schedule.turn_at(last.time_ms, partition) != schedule.turn_at(now_ms, partition):
            return True
        is_worth_it = self.log_bytes >= LOG_BYTES_PER_BYTE * last.size_bytes
        return is_worth_it and abs(now_ms - last.time_ms) >= INTERVAL_MS_MIN
