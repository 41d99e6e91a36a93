"""Ends the transactions whose outcome nothing proves; for `dwcp topics accept`."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import Final

from connectors.log import Log, LogRecord, Outcome, TopicPartition, Undecided, is_held_back
from connectors.regions import region_of
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogUnavailableError, UnknownPartitionError
from streams import topics
from streams.state.records.dead_letter_writer import DeadLetterWriter
from streams.state.records.dead_letters import Place
from streams.state.records.rerouting import RESENT_HEADER
from streams.state.snapshots.store import PROGRESS_PREFIXES

GROUP_OFFSETS: Final = "__consumer_offsets"

UndecidedRecords = Mapping[Undecided, Sequence[LogRecord]]


async def read_undecided(log_: Log, transactional_id: str) -> UndecidedRecords:
    """Return the records of an id's undecided transactions, in all their partitions."""
    return {u: await _read(log_, u) for u in await _find(log_, transactional_id)}


async def end_undecided(log_: Log, records: UndecidedRecords, outcome: Outcome) -> None:
    """Aborted records of `dwcp.state` first become dead letters, so that they can be replayed."""
    # Without its note, a detour writes its copies again.
    is_repeated = any(_is_progress_note(one, record) for one in records for record in records[one])
    letters = [
        (Place(*undecided.transaction.tp, record.offset), record, undecided.error())
        for undecided in records
        if undecided.transaction.tp[0] == topics.STATE
        for record in records[undecided]
        if not (is_repeated and RESENT_HEADER in dict(record.headers))
    ]
    if letters and outcome is Outcome.ABORT:
        await DeadLetterWriter(await region_of(log_), log_).write_all(letters)
    await log_.decide_transactions(records, outcome)


def _is_progress_note(undecided: Undecided, record: LogRecord) -> bool:
    is_snapshot = undecided.transaction.tp[0] == topics.SNAPSHOTS
    return is_snapshot and (record.key or b"").startswith(PROGRESS_PREFIXES)


async def _find(log_: Log, transactional_id: str) -> list[Undecided]:
    """Look wherever our login may read: Kafka has forgotten the transaction's partitions."""
    partitions: list[TopicPartition] = []
    for name in sorted({*await log_.list_topics(), GROUP_OFFSETS}):
        with contextlib.suppress(KafkaAccessError, UnknownPartitionError):
            partitions += ((name, number) for number in await log_.start_offsets(name))
    undecided: list[Undecided] = []
    for tp, bounds in (await log_.partition_offsets(partitions)).items():
        if is_held_back(bounds):
            with contextlib.suppress(KafkaAccessError):
                undecided += await log_.undecided_transactions([tp], transactional_id)
    return [u for u in undecided if u.transactional_id == transactional_id]


async def _read(log_: Log, undecided: Undecided) -> Sequence[LogRecord]:
    (topic, partition), producer_id, _, offset = undecided.transaction
    stored = await log_.read_transaction((topic, partition), offset)
    if stored is None or stored.producer_id != producer_id:
        raise LogUnavailableError(
            f"offset {offset} of {topic}/{partition} is gone, so its transaction cannot be saved: "
            "end it with `kafka-transactions.sh abort`"
        )
    return stored.records
