"""What open transactions hide of one partition of `dwcp.state`, and for how long. Pure.

State is read with `read_committed`, so one producer's open transaction also hides what all others
write after it. The age is that of the oldest hidden record, as we saw the partition grow. It needs
no clock of Kafka's, and transactions that overlap count as much as one that stays open.
"""

from collections import deque
from typing import Any, Final

from connectors.log import PartitionOffsets, TransactionalProducer, Undecided
from streams import topics

HELD_BACK_S: Final = 15.0  # stream processors commit every few seconds; Kafka waits a minute
UNKNOWN_S: Final = 10.0  # without an answer; a leader election takes less
_ENDS_MAX: Final = 1_000


class PartitionWatch:
    """The checks of one partition.

    Attributes:
        offset: Its last stable offset: nothing from there on can be read.
        hidden: How many offsets that is.
        producer: Whose transaction begins at `offset`, if known.
        undecided: A transaction that waits for an operator.
        error: Why the last check failed.
    """

    def __init__(self, partition: int, now_s: float) -> None:
        self.partition = partition
        self.offset = self.hidden = 0
        self.producer: TransactionalProducer | None = None
        self.undecided: Undecided | None = None
        self.error = ""
        self._checked_s = now_s
        self._ends: deque[tuple[int, float]] = deque()  # high watermarks, and when we saw them

    def note(self, offsets: PartitionOffsets, now_s: float) -> None:
        """Take the answer of the partition's leader."""
        stable, end = offsets.last_stable_offset, offsets.high_watermark
        if stable != self.offset:
            self.producer = self.undecided = None
        if stable < self.offset or end < self.offset + self.hidden:  # the log was cut
            self._ends.clear()
        self.offset, self.hidden, self.error, self._checked_s = stable, end - stable, "", now_s
        while self._ends and self._ends[0][0] <= stable:
            self._ends.popleft()
        if self.hidden and len(self._ends) < _ENDS_MAX:
            self._ends.append((end, now_s))

    @property
    def age_s(self) -> float:
        """For how long the oldest hidden record had been hidden at the last check, at least."""
        return self._checked_s - self._ends[0][1] if self._ends else 0.0

    def cause(self) -> str:
        """Describe the open transaction; empty if there is none."""
        if not self.hidden:
            return ""
        if self.undecided is not None:
            return str(self.undecided.error())
        owner = ""
        if self.producer is not None:
            name = self.producer.transactional_id
            owner = f" of producer {self.producer.producer_id}"
            owner += f" (transactional id {name!r:.200})" if name else ""
        return (
            f"an open transaction{owner} has held back {topics.STATE}/{self.partition} from "
            f"offset {self.offset} for {self.age_s:.0f} s: let its producer commit or abort, or "
            "wait for its transaction.timeout.ms"
        )

    def doubt(self, now_s: float) -> str:
        """Say why the partition has not been checked lately; empty if it has."""
        is_unknown = now_s - self._checked_s >= UNKNOWN_S
        return (self.error or "Kafka does not answer") if is_unknown else ""

    def to_json(self, now_s: float) -> dict[str, Any] | None:
        """Return its row of the status; None while nothing is hidden or in doubt."""
        row: dict[str, Any] = {"partition": self.partition}
        if doubt := self.doubt(now_s):
            return row | {"state": "unknown", "message": doubt}
        if not self.hidden:
            return None
        return row | {
            "state": "held_back" if self.age_s >= HELD_BACK_S else "open",
            "message": self.cause(),
            "offset": self.offset,
            "hidden_offsets": self.hidden,
            "age_s": round(self.age_s, 1),
            "producer_id": self.producer and self.producer.producer_id,
            "transactional_id": self.producer and self.producer.transactional_id,
        }
