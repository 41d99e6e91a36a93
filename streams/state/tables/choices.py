"""What an operator has chosen for the old rows of one backlog. Pure."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Self

from schemas.changes import AGE_MS_MAX
from streams.state.tables.declarations import OldRows

ARRIVING_MS: Final = 86_400_000  # for the rest of a backlog that a mirror or a snapshot appends
VALID_MS: Final = AGE_MS_MAX  # a delete that follows the choice is remembered for longer


class BacklogChoice(NamedTuple):
    """An operator's choice for the records that the input had then; a later backlog asks again.

    Attributes:
        topic_id: Of the input; empty if the region lacked it.
        ends: Of the input's partitions.
        in_file: What the nodes' files said by then. A file chooses anew only when that changes.
    """

    old_rows: OldRows = OldRows.ASK
    chosen_ms: int = 0
    topic_id: str = ""
    ends: Mapping[int, int] = {}
    in_file: OldRows = OldRows.ASK

    @classmethod
    def from_setting(cls, fields: Mapping[str, Any]) -> Self:
        """Undo `_asdict`; raises `LookupError`, `TypeError` or `ValueError`."""
        ends = {int(number): int(end) for number, end in dict(fields["ends"]).items()}
        old_rows, in_file = OldRows(fields["old_rows"]), OldRows(fields["in_file"])
        return cls(old_rows, int(fields["chosen_ms"]), str(fields["topic_id"]), ends, in_file)

    def of(
        self, topic_id: str, partition: int, offset: int, now_ms: int, *, is_arriving: bool
    ) -> OldRows:
        """Return what holds for a record. It `is_arriving` from a mirror or in a snapshot."""
        age_ms = now_ms - self.chosen_ms
        was_there = topic_id == self.topic_id and offset < self.ends.get(partition, 0)
        is_covered = (was_there and age_ms < VALID_MS) or (is_arriving and age_ms < ARRIVING_MS)
        return self.old_rows if is_covered else OldRows.ASK


def choices_text(topic: str) -> str:
    """Name the commands that let a stopped table go on."""
    return (
        f"run `dwcp table add {topic} --old-rows skip` to leave such rows out, or give "
        "`--old-rows load` to load them, although deleted rows may then return"
    )
