"""Where a record of an unknown schema has stopped a history. Pure."""

from dataclasses import dataclass
from typing import Final

from streams.service_logs.errors import LogIncompleteError

KEPT_FOR_STRANDED: Final = (
    "a trim would delete the records that an unknown schema has stranded: save those that you "
    "need, then store a snapshot with trim=true&discard_stranded=true"
)


@dataclass(slots=True)
class Halt:
    """Neither the record at `offset` nor a later one of its epoch can be judged.

    Attributes:
        schema: The record's fingerprint, in hex.
        last_index: The highest in the batches after it.
    """

    offset: int
    schema: str
    last_index: int = 0

    def error(self, topic: str = "") -> LogIncompleteError:
        """Return the refusal of whatever needs the records from here on."""
        return LogIncompleteError(
            f"{topic or 'the log'} has the unknown schema {self.schema} at offset {self.offset}. "
            "Upgrade if a later release wrote it. Otherwise correct its producer, and run "
            "`dwcp log promote --force` at its origin to continue from the entries before it"
        )
