"""Appends records that a node has made, although the topic may refuse one for its size.

The amender, the converter and the detour turn a user's record into another, which can be larger.
If that outgrows the topic's `max.message.bytes`, no writer is left to tell, and trying again would
stop the partition for ever. So it gets a dead letter, and the others go on without it.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from connectors.kafka.producer.batches import batch_bytes
from connectors.log import NewRecord
from schemas.errors import RecordTooLargeError

Source = TypeVar("Source")
"""What a record was made from. Its dead letter tells of that."""


async def append_or_dead_letter(
    outgoing: Sequence[tuple[Source, NewRecord]],
    append: Callable[[Sequence[tuple[Source, NewRecord]]], Awaitable[None]],
    write_letter: Callable[[Source, RecordTooLargeError], Awaitable[None]],
) -> None:
    """Append the records that fit in one transaction, and write a dead letter for each other.

    Kafka's limit holds for each record, so a refusal is always due to the largest. For example,
    of 1 kB, 3 MB and 2 kB the second gets a letter, and then the first and third are appended.
    The letter is durable first, so a crash in between loses nothing.

    Args:
        outgoing: The records in their order, each with its source.
        append: Appends all that it is given, or nothing. It is called even if no record is left,
            because its transaction may also store the writer's progress.
        write_letter: Returns when a source's dead letter is durable.

    Raises:
        RecordTooLargeError: The transaction is refused even without any of these records.
    """
    remaining = list(outgoing)
    while True:
        try:
            await append(remaining)
        except RecordTooLargeError as error:
            if not remaining:
                raise
            sizes = [batch_bytes(record) for _, record in remaining]
            source, _ = remaining.pop(sizes.index(max(sizes)))
            await write_letter(source, error)
        else:
            return
