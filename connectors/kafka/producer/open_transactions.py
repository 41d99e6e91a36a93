"""Asks leaders which transactions are open, and coordinators what they know of them."""

import asyncio
import contextlib
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from aiokafka import errors
from aiokafka.client import CoordinationType

from connectors.batches.record_batch import BatchHeader, read_header, read_records, split_batches
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import FAILURES, Address, gather_or_cancel
from connectors.kafka.consumer.offsets import (
    Leaders,
    all_or_raise,
    ask_leaders,
    held_back,
    last_stable_offsets,
)
from connectors.kafka.errors import is_transient, leader_error
from connectors.kafka.producer.claims import ABORT_KEY
from connectors.kafka.producer.outcomes import Description, Purpose, TransactionState
from connectors.kafka.producer.producer_errors import raise_for_producer
from connectors.kafka.producer.receipts import SCAN_BYTES, high_watermarks, read_uncommitted
from connectors.kafka.protocol.error_codes import broker_error, raise_for
from connectors.kafka.protocol.requests import (
    DescribeProducers,
    DescribeTransactions,
    EndTxn,
    ListTransactions,
    by_topic,
)
from connectors.kernel.layout import CONTROL, TRANSACTIONAL
from connectors.log import (
    LogRecord,
    OpenTransaction,
    Outcome,
    StoredTransaction,
    TopicPartition,
    TransactionalProducer,
)
from schemas.errors import LogError

MARKERS_S: Final = 0.002  # the markers of a transaction take about so long on a broker nearby
LATE_S: Final = 1.0  # then a marker may be lost


async def open_transactions(
    cluster: Cluster, partitions: Collection[TopicPartition]
) -> list[OpenTransaction]:
    """Return those of all producers; raises `LogError`. If there are any, it needs READ."""
    return await _open_within(cluster, await held_back(cluster, partitions))


async def has_ended(
    cluster: Cluster, producer_id: int, partitions: Collection[TopicPartition]
) -> bool:
    """Tell whether a producer holds back no reader of these partitions; raises `LogError`."""
    hidden = await held_back(cluster, partitions)
    transactions = await _open_within(cluster, hidden)
    if any(transaction.producer_id == producer_id for transaction in transactions):
        return False
    # A leader no longer lists a transaction whose marker its followers still lack.
    starts = {(transaction.tp, transaction.first_offset) for transaction in transactions}
    return all((tp, offsets.start) in starts for tp, offsets in hidden.items())


async def _open_within(
    cluster: Cluster, hidden: Mapping[TopicPartition, range]
) -> list[OpenTransaction]:
    """Return at least the open transactions that begin within these offsets."""

    async def ask(
        address: Address, leaders: Leaders
    ) -> dict[TopicPartition, list[OpenTransaction] | LogError]:
        topics: list[Any] = [(*row, {}) for row in by_topic({tp: tp[1] for tp in leaders})]
        try:
            response = await cluster.ask(address, DescribeProducers(topics, {}))
        except errors.UnsupportedVersionError:  # before Kafka 2.8
            return {tp: await _scan(cluster, tp, hidden[tp]) for tp in leaders}
        results: dict[TopicPartition, list[OpenTransaction] | LogError] = {}
        for topic, rows, _ in response.topics:
            for partition, code, _, producers, _ in rows:
                tp = (topic, partition)
                transactions = [
                    OpenTransaction(tp, producer_id, epoch, first_offset)
                    for producer_id, epoch, _, _, _, first_offset, _ in producers
                    if first_offset >= 0
                ]
                results[tp] = leader_error(tp, broker_error(code)) if code else transactions
        return results

    by_partition: dict[TopicPartition, list[OpenTransaction]] = all_or_raise(
        await ask_leaders(cluster, hidden, ask)
    )
    return [transaction for transactions in by_partition.values() for transaction in transactions]


async def missing_markers(
    cluster: Cluster, first_offsets: Mapping[TopicPartition, int]
) -> set[TopicPartition]:
    """Wait a moment for the markers of a transaction that begins at these offsets.

    Returns:
        The partitions that show none, or cannot be asked.
    """
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    unanswered: set[TopicPartition] = set()
    waiting = dict(first_offsets)
    while waiting:
        behind_others = []
        for tp, stable in (await last_stable_offsets(cluster, waiting)).items():
            if isinstance(stable, LogError):
                unanswered.add(tp)
                del waiting[tp]
            elif stable > waiting[tp]:
                del waiting[tp]
            elif stable < waiting[tp]:
                behind_others.append(tp)
        with contextlib.suppress(LogError):  # the next round asks again
            hidden = await held_back(cluster, behind_others)
            ours = {tp: range(waiting[tp], offsets.stop) for tp, offsets in hidden.items()}
            starts = {(t.tp, t.first_offset) for t in await _open_within(cluster, ours)}
            for tp in behind_others:
                if (tp, waiting[tp]) not in starts:
                    del waiting[tp]
        waited_s = loop.time() - began_s
        if not waiting or waited_s > LATE_S:
            break
        await asyncio.sleep(MARKERS_S + waited_s / 4)
    return unanswered | waiting.keys()


async def read_transaction(
    cluster: Cluster, tp: TopicPartition, offset: int
) -> StoredTransaction | None:
    """See `Log`."""
    end = (await high_watermarks(cluster, {tp: offset}, lambda: None)).get(tp, offset)
    if end <= offset:
        return None
    first = await header_at(cluster, tp, offset)
    if first.base_offset > offset or first.attributes & (TRANSACTIONAL | CONTROL) != TRANSACTIONAL:
        return None
    records: list[LogRecord] = []
    while offset < end:
        for header, batch in split_batches(await read_uncommitted(cluster, tp, offset, SCAN_BYTES)):
            offset = header.next_offset
            if header.producer_id != first.producer_id:
                continue
            if not header.attributes & CONTROL:
                records += read_records(batch) if header.record_count else ()
            elif header.record_count:
                is_abort = read_records(batch)[0].key == ABORT_KEY
                outcome = Outcome.ABORT if is_abort else Outcome.COMMIT
                return StoredTransaction(first.producer_id, records, outcome)
            else:  # compaction has emptied the marker
                return None
    return StoredTransaction(first.producer_id, records, Outcome.UNKNOWN)


async def _scan(cluster: Cluster, tp: TopicPartition, offsets: range) -> list[OpenTransaction]:
    by_producer: dict[int, OpenTransaction] = {}
    offset = offsets.start
    while offset < offsets.stop:
        for header, _ in split_batches(await read_uncommitted(cluster, tp, offset, SCAN_BYTES)):
            producer_id = header.producer_id
            if header.attributes & CONTROL:
                by_producer.pop(producer_id, None)
            elif header.attributes & TRANSACTIONAL and producer_id not in by_producer:
                by_producer[producer_id] = OpenTransaction(
                    tp, producer_id, header.producer_epoch, header.base_offset
                )
            offset = header.next_offset
    return [*by_producer.values()]


async def describe_transaction(
    cluster: Cluster, coordinator: Address, transactional_id: str
) -> Description | None:
    """Return None if the id is new or Kafka does not tell, as before 3.0; raises what may pass."""
    descriptions = await describe_transactions(cluster, coordinator, [transactional_id])
    return descriptions.get(transactional_id)


async def describe_transactions(
    cluster: Cluster, coordinator: Address, names: Sequence[str]
) -> dict[str, Description]:
    """As `describe_transaction`, for ids that probably have the coordinator of the first."""
    try:
        response = await cluster.ask(coordinator, DescribeTransactions([*names], {}))
    except errors.BrokerResponseError as error:
        if is_transient(error):
            raise
        return {}

    async def ask_elsewhere(name: str) -> dict[str, Description]:
        address = await cluster.coordinator(CoordinationType.TRANSACTION, name)
        return await describe_transactions(cluster, address, [name])

    descriptions, elsewhere = {}, []
    for row in response.transactions:
        code, name, state, timeout_ms, began_ms, producer_id, epoch, topics, _ = row
        if not code:
            tps = frozenset((topic, number) for topic, numbers, _ in topics for number in numbers)
            descriptions[name] = Description(
                TransactionState(state), producer_id, epoch, tps, Purpose.of(timeout_ms), began_ms
            )
        elif code == errors.NotCoordinatorError.errno and name != names[0]:
            elsewhere.append(name)
        elif is_transient(refusal := broker_error(code, name)):
            raise refusal
    for described in await gather_or_cancel(map(ask_elsewhere, elsewhere)):
        descriptions |= described
    return descriptions


async def transactional_id_of(cluster: Cluster, producer_id: int) -> str | None:
    """Return None if the id has expired, or if we may not describe it."""
    for address in [*cluster.brokers.values()]:
        response = await cluster.ask(address, ListTransactions([], [producer_id], {}))
        raise_for(response.error_code)
        for transactional_id, *_ in response.transactions:
            return str(transactional_id)
    return None


async def finish_restoring(
    cluster: Cluster, coordinator: Address, transactional_id: str
) -> Description | None:
    """Describe an id, after committing an empty transaction that restores a commit marker.

    Its producer may have died, and taking the id would abort the committed records with it.
    """
    description = await describe_transaction(cluster, coordinator, transactional_id)
    if description is None or not description.is_restoring_commit:
        return description
    request = EndTxn(transactional_id, description.producer_id, description.epoch, is_commit=True)
    with contextlib.suppress(errors.ProducerFenced, errors.InvalidTxnState):  # it has just ended
        raise_for_producer((await cluster.ask(coordinator, request)).error_code)
    return await describe_transaction(cluster, coordinator, transactional_id)


async def header_at(cluster: Cluster, tp: TopicPartition, offset: int) -> BatchHeader:
    """Return the header of the batch that holds an offset; raises `LogError`."""
    return read_header(await read_uncommitted(cluster, tp, offset, 1))


async def producer_at(
    cluster: Cluster, tp: TopicPartition, offset: int
) -> TransactionalProducer | None:
    """See `Log.transactional_producer`. It needs no ACL but READ on the topic."""
    producer_id = (await header_at(cluster, tp, offset)).producer_id
    if producer_id < 0:
        return None
    try:
        name = await transactional_id_of(cluster, producer_id)
        return TransactionalProducer(
            producer_id, name, await _timeout_ms(cluster, name) if name else None
        )
    except FAILURES:  # a broker is down, or refuses the question
        return TransactionalProducer(producer_id)


async def _timeout_ms(cluster: Cluster, transactional_id: str) -> int | None:
    for address in [*cluster.brokers.values()]:  # all but its coordinator answer with an error
        with contextlib.suppress(*FAILURES):
            response = await cluster.ask(address, DescribeTransactions([transactional_id], {}))
            ((code, _, _, timeout_ms, *_),) = response.transactions
            if not code:
                return int(timeout_ms)
    return None
