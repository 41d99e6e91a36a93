"""Dead letters: exactly the refused records, each with its reason, in every region.

A change that does not fit its entity is a dead letter only in its origin.
"""

from collections import Counter
from typing import TYPE_CHECKING, Any, NamedTuple

from connectors.log import LogRecord
from streams import topics
from streams.state.partitions.owning.manager import writer_name
from streams.state.records.dead_letters import read_dead_letter
from tests.harness.oracles.state import Ledger
from tests.harness.simulated.violation import Violation

if TYPE_CHECKING:
    from tests.harness.simulated.region import Region

CONFLICT = "Conflict"


class Letter(NamedTuple):
    """A refused record or change; the origin is empty when the record names none."""

    origin: str
    partition: int
    offset: int
    change_index: int
    reason: str


class LetterBox:
    """Reads one region's dead letters as they come.

    Args:
        region: Whose they are.
        ledger: What was written.

    Attributes:
        has_gaps: State came instead of some records: nobody here saw what was refused of them.
    """

    def __init__(self, region: "Region", ledger: Ledger) -> None:
        self.has_gaps = False
        self._region = region
        self._ledger = ledger
        self._read = 0
        self._found: Counter[Letter] = Counter()

    def check(self) -> None:
        """No dead letter without a reason, and none twice unless the partition was taken anew."""
        ((_, end),) = self._region.cluster.offsets(topics.DEADLETTER)
        fresh = self._region.cluster.read(topics.DEADLETTER, 0, self._read, end).records
        self._read = end
        expected = self._expected() if fresh else set()
        for record in fresh:
            letter = self._letter(read_dead_letter(record.value or b""))
            self._found[letter] += 1
            if letter not in expected and not self._may_conflict(letter):
                raise Violation("only refused records are dead letters", f"{self._name}: {letter}")
            writer = writer_name(self._name, letter.partition)
            if self._found[letter] > self._region.cluster._epochs[writer]:
                raise Violation("a dead letter is written once", f"{self._name}: {letter}")

    def check_end(self) -> None:
        """Nothing that was refused is missing."""
        self.check()
        missing = self._conflicts() if self.has_gaps else self._expected()
        missing |= {
            Letter(self._name, partition, *place, CONFLICT)
            for partition in range(self._ledger.partition_count)
            for place in self._ledger.undone[self._name, partition]
        }
        if missing := missing - self._found.keys():
            raise Violation("every refused record is a dead letter", f"{self._name}: {missing}")

    @property
    def _name(self) -> str:
        return self._region.name

    def _expected(self) -> set[Letter]:
        refused = {
            Letter(origin, partition, entry.offset, index, reason)
            for (origin, partition), entries in self._ledger.entries.items()
            for entry in entries
            if entry.is_shipped or origin == self._name
            for index, reason in entry.refusals.items()
        }
        return (
            refused
            | self._conflicts()
            | {
                Letter("", p, offset, -1, "MissingOrigin")
                for (name, p), offsets in self._ledger.strays.items()
                if name == self._name
                for offset in offsets
            }
        )

    def _conflicts(self) -> set[Letter]:
        return {
            Letter(self._name, partition, entry.offset, index, CONFLICT)
            for partition in range(self._ledger.partition_count)
            for entry in self._ledger.entries[self._name, partition]
            for index in entry.conflicts
        }

    def _may_conflict(self, letter: Letter) -> bool:
        """Whether a patch of a shared entity fits depends on what had arrived."""
        return (letter.origin, letter.reason) == (self._name, CONFLICT) and any(
            write[2:4] == letter[2:4]
            and write.rules == 2
            and write.entity not in self._ledger.plain
            and any(step.path for step in write.steps)
            for entry in self._ledger.entries[self._name, letter.partition]
            for write in entry.writes
        )

    def _letter(self, letter: dict[str, Any]) -> Letter:
        origin, partition, offset = self._name, letter["partition"], letter["offset"]
        if letter["topic"] == topics.REPLICA:
            cluster = self._region.cluster
            (record,) = cluster.read(topics.REPLICA, partition, offset, offset + 1).records
            is_stray = offset in self._ledger.strays[self._name, partition]
            origin, offset = ("", offset) if is_stray else origin_of(record)
        reason = letter["reason"].replace("EntityDeleted", CONFLICT)
        return Letter(origin, partition, offset, letter["change_index"], reason)


def origin_of(record: LogRecord) -> tuple[str, int]:
    """Return region and offset that a replica record names."""
    found = dict(record.headers[-3:])
    return found["dwcp-origin-region"].decode(), int(found["dwcp-origin-offset"])
