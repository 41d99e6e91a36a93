"""Tells the offsets that Kafka's cleaner has emptied from those that consumers merely pass over."""

from typing import Final

from connectors.batches.record_batch import split_batches
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import Address
from connectors.kafka.consumer.offsets import Leaders, ask_leaders
from connectors.kafka.errors import leader_error
from connectors.kafka.protocol.error_codes import broker_error, raise_for
from connectors.kafka.protocol.fetch import Fetch, PartitionFetch
from connectors.log import TopicPartition
from schemas.errors import LogError, LogUnavailableError

FETCH_BYTES: Final = 1 << 20


async def stored_until(cluster: Cluster, tp: TopicPartition, offset: int) -> int:
    """See `Log.stored_until`."""

    async def ask(address: Address, leaders: Leaders) -> dict[TopicPartition, int | LogError]:
        leader = leaders[tp]
        fetch = PartitionFetch(*tp, leader.topic_id, leader.epoch, offset, None, FETCH_BYTES)
        response = await cluster.ask(address, Fetch([fetch], 0, FETCH_BYTES))
        raise_for(response.error_code)
        if (data := response.partitions.get(tp)) is None:  # throttled
            return {tp: LogUnavailableError("the leader of {}/{} returns nothing".format(*tp))}
        if data.error_code:
            return {tp: leader_error(tp, broker_error(data.error_code))}
        end = offset
        for header, _ in split_batches(data.records):
            is_whole = header.record_count == header.next_offset - header.base_offset
            if header.base_offset > end or not is_whole:
                break
            end = header.next_offset
        return {tp: end}

    result: int | LogError = (await ask_leaders(cluster, [tp], ask, is_patient=True))[tp]
    if isinstance(result, LogError):
        raise result
    return result
