"""Asks leaders which transactions are open, and coordinators what they know of them."""

import contextlib
from collections.abc import Collection
from typing import Any

from aiokafka import errors

from connectors.batches.record_batch import BatchHeader, read_header, split_batches
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import FAILURES, Address
from connectors.kafka.consumer.offsets import Leaders, all_or_raise, ask_leaders, held_back
from connectors.kafka.errors import is_transient, leader_error
from connectors.kafka.producer.outcomes import Description, OpenTransaction, TransactionState
from connectors.kafka.producer.receipts import SCAN_BYTES, read_uncommitted
from connectors.kafka.protocol.error_codes import broker_error, raise_for
from connectors.kafka.protocol.requests import (
    DescribeProducers,
    DescribeTransactions,
    ListTransactions,
    by_topic,
)
from connectors.kernel.layout import CONTROL, TRANSACTIONAL
from connectors.log import TopicPartition, TransactionalProducer
from schemas.errors import LogError


async def open_transactions(
    cluster: Cluster, partitions: Collection[TopicPartition]
) -> list[OpenTransaction]:
    """Return those of all producers; raises `LogError`. If there are any, it needs READ."""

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

    hidden = await held_back(cluster, partitions)
    by_partition: dict[TopicPartition, list[OpenTransaction]] = all_or_raise(
        await ask_leaders(cluster, hidden, ask)
    )
    return [transaction for transactions in by_partition.values() for transaction in transactions]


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
    try:
        response = await cluster.ask(coordinator, DescribeTransactions([transactional_id], {}))
        ((code, _, state, _, _, producer_id, epoch, topics, _),) = response.transactions
        raise_for(code, transactional_id)
    except errors.BrokerResponseError as error:
        if is_transient(error):
            raise
        return None
    partitions = frozenset((topic, number) for topic, numbers, _ in topics for number in numbers)
    return Description(TransactionState(state), producer_id, epoch, partitions)


async def transactional_id_of(cluster: Cluster, producer_id: int) -> str | None:
    """Return None if the id has expired, or if we may not describe it."""
    for address in [*cluster.brokers.values()]:
        response = await cluster.ask(address, ListTransactions([], [producer_id], {}))
        raise_for(response.error_code)
        for transactional_id, *_ in response.transactions:
            return str(transactional_id)
    return None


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
