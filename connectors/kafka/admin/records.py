"""Deletes the oldest records of a partition."""

from connectors.kafka.admin.topic_settings import topic_error
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import Address
from connectors.kafka.consumer.offsets import Leaders, all_or_raise, ask_leaders
from connectors.kafka.protocol.requests import DeleteRecords
from connectors.log import TopicPartition
from schemas.errors import LogError, OffsetOutOfRangeError


async def delete_records(cluster: Cluster, tp: TopicPartition, before_offset: int) -> None:
    """See `Log`."""
    topic, partition = tp
    if before_offset < 0:  # Kafka would take -1 for "all records"
        raise OffsetOutOfRangeError(f"{topic}/{partition} has no offset {before_offset}")
    followers_ms = int(cluster.timeout_s * 1_000 / 2)  # so the answer comes before we give up
    request = DeleteRecords([(topic, [(partition, before_offset)])], followers_ms)

    async def ask(address: Address, _leaders: Leaders) -> dict[TopicPartition, LogError | None]:
        ((_, rows),) = (await cluster.ask(address, request)).topics
        ((_, _, code),) = rows
        return {tp: topic_error("DELETE", topic, code) if code else None}

    all_or_raise(await ask_leaders(cluster, [tp], ask, is_patient=True))
