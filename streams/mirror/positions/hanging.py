"""Ends the transactions that hang in a slot of `dwcp.mirror`.

Kafka may no longer know how such a transaction ended, but its positions say where it has copied
records to. A marker behind those records shows the outcome. If none has a marker, no consumer has
read any part of the transaction, so it can be aborted and copied again.
"""

import asyncio
import json
from collections.abc import Awaitable, Iterator, Sequence
from typing import Final, TypeVar

from connectors.log import Log, LogRecord, OpenTransaction, Outcome
from streams import topics
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import is_position_key, read_positions
from streams.security.kafka_access import group_of

HANGING_S: Final = 2.0  # between looks whether a read waits for a lost marker

_T = TypeVar("_T")


async def past_hanging(log_: Log, region: str, slot: int, read: Awaitable[_T]) -> _T:
    """Await a read up to a claim, which another writer's hanging transaction would block."""
    reading = asyncio.ensure_future(read)
    try:
        while True:
            await asyncio.wait({reading}, timeout=HANGING_S)
            if reading.done():
                return reading.result()
            await end_hanging_in_slot(log_, region, slot)
    finally:
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)


async def end_hanging_in_slot(log_: Log, region: str, slot: int) -> None:
    """Restore a slot's lost markers.

    Raises:
        UndecidedTransactionError: The mirror topics do not show an outcome either.
    """
    tp = (topics.MIRROR, slot)
    id_prefix = f"{group_of(region)}-"
    if not await log_.end_hanging_transactions({tp: None}, id_prefix):
        return
    transactions = await log_.undecided_transactions([tp], id_prefix)
    for undecided in sorted(transactions, key=lambda u: u.transaction.first_offset):
        stable_offset = (await log_.end_offsets(topics.MIRROR, [slot]))[slot]
        if stable_offset != undecided.transaction.first_offset:
            return  # the positions before it cannot be read yet, or it has just ended
        if not undecided.transactional_id.startswith(f"{id_prefix}mirror-"):
            raise undecided.error()
        outcome = await _outcome_of_copies(log_, undecided.transaction)
        if outcome is Outcome.UNKNOWN:
            raise undecided.error()
        await log_.decide_transactions([undecided], outcome)


async def _outcome_of_copies(log_: Log, transaction: OpenTransaction) -> Outcome:
    tp, producer_id, _, first_offset = transaction
    hanging = await log_.read_transaction(tp, first_offset)
    if hanging is None:
        return Outcome.UNKNOWN
    committed = await SlotReader(log_, is_position_key).read(tp[1], first_offset)
    topic_ids = await log_.topic_ids(sorted(await log_.list_topics()))
    names = {topic_id: name for name, topic_id in topic_ids.items()}
    markers: set[Outcome] = set()
    is_all_read = True
    for topic_id, number, end in sorted({*_copy_ends(hanging.records)} - {*_copy_ends(committed)}):
        copy = None
        if topic_id in names:
            copy = await log_.read_transaction((names[topic_id], number), end - 1)
        if copy is None or copy.producer_id != producer_id:
            is_all_read = False
        elif copy.outcome is not Outcome.UNKNOWN:
            markers.add(copy.outcome)
    if not markers and is_all_read:
        return Outcome.ABORT
    return markers.pop() if len(markers) == 1 else Outcome.UNKNOWN


def _copy_ends(records: Sequence[LogRecord]) -> Iterator[tuple[str, int, int]]:
    """Yield the topic id, partition and end offset of each position's transactional copy."""
    for record in records:
        if record.key and is_position_key(record.key):
            source, *_ = json.loads(record.key)
            positions, _ = read_positions(source, [record])
            for (_, number), position in positions.items():
                if position.target_end is not None and not position.is_at_least_once:
                    yield position.target_id, number, position.target_end.offset
