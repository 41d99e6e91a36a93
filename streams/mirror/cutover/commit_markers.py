"""What `promote` says about commit markers, and about copies that were written without any.

A marker takes an offset, but no consumer ever receives it. A reader that waits for a record at
the last offset, instead of comparing its position with the end, therefore never finishes.
Debezium's schema history is such a reader. It skips an entry without a source and a position,
so one empty entry, written without a transaction, lets it finish. DWCP does not write that entry
itself: only the operator knows what reads a topic.

Debezium 3.2 and Kafka Streams 4.4 are tested. By their source code, Karapace before its pull
request 1355, Flink's bounded reads before FLINK-34470 and Spark's DStreams wait likewise. Streams,
Connect, Faust, Spark SQL, `kcat -e`, and Confluent's and Apicurio's registries do not.
"""

import shlex
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from connectors.log import TopicPartition
from streams.mirror.positions.records import Position
from streams.mirror.rules.rule import Rule

_MAX_NAMED_TOPICS: Final = 3


def promotion_notes(
    rules: Mapping[str, Rule],
    positions: Mapping[TopicPartition, Position],
    no_histories: Collection[str] = (),
) -> list[str]:
    """Return the notes about promoted topics, given the rule of each.

    `no_histories` are known to hold something else than a schema history.
    """
    unfenced = {name for name, rule in rules.items() if not rule.transactions}
    marked = rules.keys() - unfenced
    for (name, _), position in positions.items():
        if name in rules and position.is_at_least_once:
            unfenced.add(name)
        # A rule that has changed its mode leaves the last marker until it writes a record.
        if name in rules and (end := position.target_end) and end.offset != position.next_target:
            marked.add(name)
    note = (
        f"{_named(sorted(unfenced))}: written without transactions, so records may be there twice, "
        "and Kafka cannot fence the writer. A node that hangs, or is cut off from Kafka, may still "
        "append the records that it had in flight: stop it before you start producers"
    )
    marked -= {name for name in no_histories if not _looks_like_schema_history(name)}
    return [*marker_notes(sorted(marked)), *([note] if unfenced else ())]


def may_be_history_entry(value: bytes | None) -> bool:
    """Tell whether a record may be an entry of a schema history, which is a JSON document."""
    text = (value or b"").strip()
    return text == b"{}" or (text.startswith(b"{") and b'"position"' in text)


def marker_notes(topics: Sequence[str]) -> list[str]:
    """Return one note for all promoted `topics`; none if there are no topics.

    Any name can be a schema history, so names only decide which topics the note points at.
    """
    if not topics:
        return []
    histories = sorted({topic for topic in topics if _looks_like_schema_history(topic)})
    hint = f"{_named(histories)} may hold a Debezium schema history. " if histories else ""
    argument = shlex.quote(histories[0]) if len(histories) == 1 else "TOPIC"
    note = (
        f"{hint}Mirror topics end in a commit marker, so a reader that waits for a record at the "
        "last offset never finishes, and Debezium cannot recover its schema history. After the "
        "promotion, append an empty entry to each schema history, and to no other topic: "
        f"`echo '{{}}' | kafka-console-producer.sh --bootstrap-server HOST:PORT --topic {argument}`"
        ". A topic that is mirrored with --no-transactions needs no such entry"
    )
    return [note]


def _named(topics: Sequence[str]) -> str:
    more = len(topics) - _MAX_NAMED_TOPICS
    return ", ".join(topics[:_MAX_NAMED_TOPICS]) + (f" and {more} more" if more > 0 else "")


def _looks_like_schema_history(topic: str) -> bool:
    """Match the names in Debezium's examples, but not a topic such as `order-history`."""
    letters = "".join(filter(str.isalpha, topic.lower()))
    return any(name in letters for name in ("schemahistory", "dbhistory", "schemachanges"))
