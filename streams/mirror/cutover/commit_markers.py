"""What `promote` says about the commit marker at the end of each mirror partition.

A marker takes an offset, but no consumer ever receives it. A reader that waits for a record at
the last offset, instead of comparing its position with the end, therefore never finishes.
Debezium's schema history is such a reader. It skips an entry without a source and a position,
so one empty entry, written without a transaction, lets it finish. DWCP does not write that entry
itself: only the operator knows what reads a topic.
"""

import shlex
from collections.abc import Sequence
from typing import Final

_MAX_NAMED_TOPICS: Final = 3


def marker_notes(topics: Sequence[str]) -> list[str]:
    """Return one note for all promoted `topics`; none if there are no topics.

    Any name can be a schema history, so names only decide which topics the note points at.
    """
    if not topics:
        return []
    histories = sorted({topic for topic in topics if _looks_like_schema_history(topic)})
    suspects = ", ".join(histories[:_MAX_NAMED_TOPICS])
    if len(histories) > _MAX_NAMED_TOPICS:
        suspects += f" and {len(histories) - _MAX_NAMED_TOPICS} more"
    hint = f"{suspects} may hold a Debezium schema history. " if histories else ""
    argument = shlex.quote(histories[0]) if len(histories) == 1 else "TOPIC"
    note = (
        f"{hint}Mirror topics end in a commit marker, so a reader that waits for a record at the "
        "last offset never finishes, and Debezium cannot recover its schema history. After the "
        "promotion, append an empty entry to each schema history, and to no other topic: "
        f"`echo '{{}}' | kafka-console-producer.sh --bootstrap-server HOST:PORT --topic {argument}`"
    )
    return [note]


def _looks_like_schema_history(topic: str) -> bool:
    """Match the names in Debezium's examples, but not a topic such as `order-history`."""
    letters = "".join(filter(str.isalpha, topic.lower()))
    return any(name in letters for name in ("schemahistory", "dbhistory", "schemachanges"))
