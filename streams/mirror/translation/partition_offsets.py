"""The offsets that `dwcp mirror translate` takes, and what it answers. Pure."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from schemas.errors import InvalidChangeError

PARTITIONS_MAX: Final = 250  # of one request, whose URL must fit into 8 KB
_PAIR: Final = re.compile(r"([0-9]{1,9}):([0-9]{1,18})")


class TranslatedOffset(NamedTuple):
    """Where a reader continues on the other side.

    Attributes:
        translated: None if any offset could make the reader skip records.
        exact: Nothing is read twice either.
        reason: Why it is not exact, or not translated.
        stored_age_s: See `CopyStatus`.
    """

    translated: int | None
    exact: bool = False
    reason: str = ""
    stored_age_s: float | None = None

    def to_json(self, partition: int, offset: int) -> dict[str, Any]:
        """Return the row of a partition."""
        row = {"partition": partition, "offset": offset, **self._asdict()}
        if self.stored_age_s is None:
            del row["stored_age_s"]
        return row


def parse_offsets(text: str) -> dict[int, int]:
    """Read pairs such as `0:1200,1:950`; raises InvalidChangeError."""
    offsets: dict[int, int] = {}
    for pair in text.split(","):
        if not (match := _PAIR.fullmatch(pair.strip())):
            remedy = "give PARTITION:OFFSET, such as 0:1200, with numbers from 0 on"
            raise InvalidChangeError("offsets", pair, remedy)
        if int(match[1]) in offsets:
            raise InvalidChangeError("offsets", pair, "give each partition once")
        offsets[int(match[1])] = int(match[2])
    return offsets


def joined_translations(
    offsets: Mapping[int, int], rows: Iterable[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return a row for each offset, given those of the nodes that have answered."""
    answered = {row["partition"]: row for row in rows}
    unknown = TranslatedOffset(None, reason="the node that mirrors it does not answer: try again")
    return [
        answered.get(number) or unknown.to_json(number, offset)
        for number, offset in sorted(offsets.items())
    ]
