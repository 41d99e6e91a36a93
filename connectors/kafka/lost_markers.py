"""Writes a commit marker that Kafka has lost.

An unclean leader election can lose one, and so can a broker that is killed while it writes them.
The coordinator counts the transaction as complete, so it stays open in that partition for ever.
A marker ends whatever its producer id has open there, so an empty transaction supplies it.
"""

from collections.abc import Iterable

from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import FAILURES
from connectors.kafka.error_codes import raise_for
from connectors.kafka.offsets import all_or_raise, partition_offsets
from connectors.kafka.protocol import ListTransactions
from connectors.kafka.receipts import read_uncommitted
from connectors.kafka.transactions import Transactions
from connectors.kafka.writer import KafkaWriter
from connectors.log import TopicPartition, TransactionalProducer
from connectors.record_batch import read_header


async def restore_commit(
    producer: Transactions,
    writers: Iterable[KafkaWriter],
    tp: TopicPartition,
    end: int,
    id_prefix: str,
) -> bool:
    """See `Log`; `producer` is not started yet, and `writers` are those of this process."""
    cluster = producer.cluster
    if not await _is_open_up_to(cluster, tp, end):
        return False
    producer_id = read_header(await read_uncommitted(cluster, tp, end - 1, 1)).producer_id
    for writer in [*writers]:
        # Fencing it would abort its open transaction, and with it others that lack their marker.
        if writer.is_open_as(producer_id, id_prefix):
            await writer.commit_nothing(tp)
            return True
    transactional_id = await _transactional_id(cluster, producer_id)
    if transactional_id is None or not transactional_id.startswith(id_prefix):
        return False
    await producer.start([transactional_id])
    # Only now is its last owner fenced, and unable to add records that we would commit as well.
    if producer.producer_id != producer_id or not await _is_open_up_to(cluster, tp, end):
        return False
    await producer.begin([tp], is_patient=True)
    await producer.end(commit=True)
    return True


async def producer_at(
    cluster: Cluster, tp: TopicPartition, offset: int
) -> TransactionalProducer | None:
    """See `Log.transactional_producer`. It needs no ACL but READ on the topic."""
    producer_id = read_header(await read_uncommitted(cluster, tp, offset, 1)).producer_id
    if producer_id < 0:
        return None
    try:
        return TransactionalProducer(producer_id, await _transactional_id(cluster, producer_id))
    except FAILURES:  # a broker is down, or refuses the question
        return TransactionalProducer(producer_id)


async def _is_open_up_to(cluster: Cluster, tp: TopicPartition, end: int) -> bool:
    offsets = all_or_raise(await partition_offsets(cluster, [tp]))[tp]
    return offsets.last_stable_offset < offsets.high_watermark == end


async def _transactional_id(cluster: Cluster, producer_id: int) -> str | None:
    for address in [*cluster.brokers.values()]:
        response = await cluster.ask(address, ListTransactions([], [producer_id], {}))
        raise_for(response.error_code)
        for transactional_id, _, state, _ in response.transactions:
            # Otherwise the coordinator may still be writing the marker itself.
            return None if state.startswith("Prepare") else str(transactional_id)
    return None
