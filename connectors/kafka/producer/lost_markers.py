"""Writes a marker that Kafka has lost.

An unclean leader election can lose one, and so can a broker that stops while it writes them.
The coordinator counts the transaction as complete, so it stays open in that partition for ever.
A marker ends whatever its producer id has open there, so an empty transaction supplies it.
"""

import asyncio
import contextlib
from collections.abc import Collection, Iterable
from typing import Final

from aiokafka import errors
from aiokafka.client import CoordinationType

from connectors.batches.record_batch import read_header
from connectors.kafka.cluster import RETRY_S, Cluster
from connectors.kafka.connections import FAILURES
from connectors.kafka.consumer.offsets import all_or_raise, partition_offsets
from connectors.kafka.errors import is_transient
from connectors.kafka.producer.receipts import read_uncommitted
from connectors.kafka.producer.transactions import Transactions
from connectors.kafka.producer.writer import KafkaWriter
from connectors.kafka.protocol.error_codes import raise_for
from connectors.kafka.protocol.requests import DescribeTransactions, ListTransactions
from connectors.log import TopicPartition, TransactionalProducer

ONGOING_S: Final = 0.5  # for an open transaction to end by itself: it may supply markers too
_ID_NOT_FOUND: Final = 105
_IS_COMMITTED: Final = {"CompleteCommit": True, "CompleteAbort": False}


async def repeat_last_markers(
    producer: Transactions, name: str, partitions: Collection[TopicPartition], group: str = ""
) -> None:
    """End the last transaction of an id again, as its coordinator says that it ended.

    Call it before the id is taken, which makes the coordinator forget the outcome. It fences the
    id's owner, and does nothing before Kafka 3.0.

    Args:
        producer: Not started yet.
        name: The transactional id.
        partitions: Those that may lack the marker.
        group: Its offsets get one too.
    """
    connections = producer.cluster.connections
    state, epoch = await _last_state(producer.cluster, name)
    if state not in _IS_COMMITTED:
        return
    break_count = connections.break_count
    await producer.start([name])
    if producer.epoch != epoch + 1 and connections.break_count != break_count:
        return  # a later transaction was aborted, and may have lost its markers instead
    await producer.begin(partitions, is_patient=True)
    if group:
        await producer.add_group(group)
    await producer.end(commit=_IS_COMMITTED[state])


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


async def _last_state(cluster: Cluster, name: str) -> tuple[str, int]:
    """Return an id's state and producer epoch, once its coordinator writes no more markers."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + ONGOING_S
    with contextlib.suppress(errors.UnsupportedVersionError):
        while True:
            try:
                coordinator = await cluster.coordinator(CoordinationType.TRANSACTION, name)
                response = await cluster.ask(coordinator, DescribeTransactions([name], {}))
                ((code, _, state, _, _, _, epoch, _, _),) = response.transactions
                if code == _ID_NOT_FOUND:
                    break
                raise_for(code, name)
            except FAILURES as error:
                if not is_transient(error):
                    raise
            else:
                is_ending = state == "Ongoing" and loop.time() < deadline_s
                if not is_ending and not state.startswith("Prepare"):
                    return state, epoch
            await asyncio.sleep(RETRY_S)
    return "", -1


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
