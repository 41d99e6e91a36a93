"""confluent-kafka as a service would use it: at its defaults, but with Java's partitioner."""

from collections.abc import Iterable, Iterator
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, Producer, TopicPartition

from benchmarks.state_rates.fleet import Message
from streams.topics import MERGED

TIMEOUT_S = 120


def stock_producer(bootstrap: str, topic: str, compression: str = "none") -> Producer:
    """Return a producer that has found the topic."""
    settings = {"partitioner": "murmur2_random", "compression.type": compression}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    producer.list_topics(topic, timeout=TIMEOUT_S)
    return producer


def produce(producer: Producer, topic: str, messages: Iterable[Message]) -> None:
    """Write as fast as Kafka takes them, and wait for its acknowledgements."""
    for key, value, partition in messages:
        while True:
            try:
                producer.produce(topic, value, key, partition)
                break
            except BufferError:
                producer.poll(0.05)
    if left := producer.flush(TIMEOUT_S):
        raise TimeoutError(f"Kafka has not acknowledged {left:,} records of {topic}")


def merged_consumer(
    bootstrap: str, partition_count: int, *, from_start: bool, topic: str = MERGED
) -> Consumer:
    """Return a `read_committed` consumer that reports when it reaches a partition's end."""
    settings = {"group.id": "bench", "enable.auto.commit": False, "enable.partition.eof": True}
    # The default pauses for a second whenever the consumer's queue is full.
    consumer = Consumer({"bootstrap.servers": bootstrap, "fetch.queue.backoff.ms": 10, **settings})
    offset = OFFSET_BEGINNING if from_start else OFFSET_END
    consumer.assign([TopicPartition(topic, number, offset) for number in range(partition_count)])
    return consumer


def until_the_end(consumer: Consumer, partition_count: int) -> Iterator[Any]:
    """Yield a new `merged_consumer`'s records until it has been at the end of each partition."""
    unfinished = set(range(partition_count))
    while unfinished:
        record = consumer.poll(TIMEOUT_S)
        if record is None:
            raise TimeoutError(f"{MERGED} has sent nothing for {TIMEOUT_S} s")
        if record.error() is None:
            yield record
        else:
            unfinished.discard(record.partition())
