"""What users do to a Kafka cluster, through confluent-kafka. Shares no code with the product.

All calls block: run concurrent scenarios in threads.
"""

import contextlib
import os
import time
from typing import NamedTuple

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)

from tests.harness.polling import eventually, polls
from tests.harness.waiting import wait_until

TIMEOUT_S = 90
_QUERY_S = 10
_GONE = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_PARTITION, KafkaError._UNKNOWN_TOPIC)


class Content(NamedTuple):
    """Everything in a record that a mirror must preserve."""

    key: bytes | None
    value: bytes | None
    timestamp: int
    headers: tuple


class StockKafka:
    """One cluster; `config` holds more librdkafka settings."""

    def __init__(self, bootstrap, config=None):
        self.config = {
            "bootstrap.servers": bootstrap,
            "allow.auto.create.topics": False,
            "log_level": 0,
            **(config or {}),
        }
        self.admin = AdminClient(self.config)

    def topics(self):
        return {*self.admin.list_topics(timeout=TIMEOUT_S).topics}

    def partition_count(self, topic):
        """Return 0 for a topic that does not exist."""
        return len(self.admin.list_topics(topic, TIMEOUT_S).topics[topic].partitions)

    def create(self, topic, partitions=1, settings=None, replication_factor=1):
        """Create a topic; return False if it exists."""
        spec = NewTopic(topic, partitions, replication_factor, config=settings or {})
        for _ in polls(TIMEOUT_S):
            try:
                _wait(self.admin.create_topics([spec]))
                break
            except KafkaException as error:
                if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                    raise
                if self.partition_count(topic):  # else ZooKeeper is still deleting it
                    return False
        wait_until(lambda: self.partition_count(topic) >= partitions, TIMEOUT_S, topic)
        return True

    def delete(self, topic):
        _wait(self.admin.delete_topics([topic]))

    def grow(self, topic, partitions):
        _wait(self.admin.create_partitions([NewPartitions(topic, partitions)]))
        wait_until(lambda: self.partition_count(topic) >= partitions, TIMEOUT_S, topic)

    def alter(self, topic, settings):
        entries = [
            ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
            for name, value in settings.items()
        ]
        resource = ConfigResource("topic", topic, incremental_configs=entries)
        _wait(self.admin.incremental_alter_configs([resource]))

    def settings(self, topic):
        entries = _wait(self.admin.describe_configs([ConfigResource("topic", topic)]))
        return {name: entry.value for name, entry in entries.items()}

    def offsets(self, topic, spec):
        """Return each partition's offset at an `OffsetSpec`."""
        request = {TopicPartition(topic, p): spec for p in range(self.partition_count(topic))}
        futures = self.admin.list_offsets(request)
        return [futures[partition].result(TIMEOUT_S).offset for partition in request]

    def trim(self, topic, before_offset, partition=0):
        _wait(self.admin.delete_records([TopicPartition(topic, partition, before_offset)]))

    def write(self, topic, records, partition=0, config=None):
        """Write values or (key, value) pairs, by default in one batch; return their offsets."""
        producer = Producer({**self.config, "linger.ms": 1_000, **(config or {})})
        return _produce(producer, topic, records, partition)

    def write_numbered(self, topic, numbers, config=None):
        """Spread records over three partitions, in a transaction if `config` names one."""
        producer = Producer({**self.config, "linger.ms": 5, **(config or {})})
        producer.list_topics(topic, TIMEOUT_S)
        if is_transactional := "transactional.id" in (config or {}):
            producer.init_transactions(TIMEOUT_S)
            producer.begin_transaction()
        for number in numbers:
            text = b"%d" % number
            producer.produce(topic, text * 20, text, number % 3, headers=[("n", text)])
        if is_transactional:
            producer.commit_transaction(TIMEOUT_S)
        assert producer.flush(TIMEOUT_S) == 0

    @contextlib.contextmanager
    def transaction(self, topic, records, partition=0, *, commit=True):
        """Write records in a transaction that stays open during the block."""
        config = {"transactional.id": os.urandom(8).hex(), "transaction.timeout.ms": 600_000}
        producer = Producer(self.config | config)
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        try:
            yield _produce(producer, topic, records, partition)
        finally:
            (producer.commit_transaction if commit else producer.abort_transaction)(TIMEOUT_S)

    def read(self, topic, *, committed=True, is_live=False):
        """Return {partition: {offset: Content}}; empty if the topic does not exist.

        Leaders may move meanwhile. Of a topic that `is_live`, about the records that it holds now,
        as a reader seldom meets its end; such a read hardly waits for a leader.
        """
        deadline = time.monotonic() + (patience_s := _QUERY_S if is_live else TIMEOUT_S)
        isolation = "read_committed" if committed else "read_uncommitted"
        with self.consumer("oracle", {"isolation.level": isolation}) as consumer:
            ends = _end_offsets(consumer, topic, deadline)
            records, reached = {p: {} for p in sorted(ends)}, dict.fromkeys(ends, -1)
            consumer.assign([TopicPartition(topic, p, OFFSET_BEGINNING) for p in ends])
            # A new leader reports EOF too early, until its high watermark has caught up.
            while any(reached[partition] < end for partition, end in ends.items()):
                if (message := consumer.poll(1)) is None:
                    if time.monotonic() > deadline:
                        raise KafkaException(f"{topic} is read up to {reached}, not {ends}")
                    latest = _end_offsets(consumer, topic, deadline)  # it may be a new topic now
                    ends = {p: min(end, latest[p]) for p, end in ends.items() if p in latest}
                elif (error := message.error()) is None:
                    deadline = time.monotonic() + patience_s
                    headers = tuple(message.headers() or ())
                    records[message.partition()][message.offset()] = Content(
                        message.key(), message.value(), message.timestamp()[1], headers
                    )
                    if is_live:
                        reached[message.partition()] = message.offset()
                elif error.code() == KafkaError._PARTITION_EOF:
                    reached[message.partition()] = message.offset()
                elif error.code() in _GONE:
                    ends.pop(message.partition(), None)
                else:
                    raise KafkaException(error)
        return records

    def records(self, topic):
        """Return {partition: [Content]}: what a copy shares with its source."""
        return {partition: [*held.values()] for partition, held in self.read(topic).items()}

    def until_same(self, topic, target, copy):
        """Wait until `copy` in the `StockKafka` `target` is the same as `topic` is now."""
        records = self.records(topic)
        eventually(lambda: target.records(copy) == records, f"the copy of {topic}")

    def values(self, topic, partition=0):
        return [record.value for record in self.read(topic).get(partition, {}).values()]

    def commit(self, group, topic, offset, partition=0, metadata=""):
        position = TopicPartition(topic, partition, offset, metadata)

        def is_committed():
            try:
                return consumer.commit(offsets=[position], asynchronous=False)
            except KafkaException as error:  # a new broker makes its coordinator at the first call
                if "COORD" not in error.args[0].name():
                    raise
                return False

        with self.consumer(group) as consumer:
            eventually(is_committed, f"the coordinator of {group}")

    def committed(self, group, topic):
        """Return a group's commits by partition; each has `offset` and `metadata`."""
        request = [ConsumerGroupTopicPartitions(group)]
        commits = _wait(self.admin.list_consumer_group_offsets(request)).topic_partitions
        return {c.partition: c for c in commits if c.topic == topic and c.offset >= 0}

    def unread(self, group, topic):
        """Return what a group would read next with `auto.offset.reset=earliest`, like `read`."""
        offsets = {p: commit.offset for p, commit in self.committed(group, topic).items()}
        return {
            partition: {at: r for at, r in records.items() if at >= offsets.get(partition, 0)}
            for partition, records in self.read(topic).items()
        }

    def consumer(self, group, config=None):
        defaults = {
            "group.id": group,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "auto.offset.reset": "earliest",
            "check.crcs": True,
            "fetch.wait.max.ms": 20,
        }
        return contextlib.closing(Consumer(self.config | defaults | (config or {})))


@contextlib.contextmanager
def unless_deleted():
    """Ignore a missing topic. Asking first would not do: metadata lags behind a deletion."""
    try:
        yield
    except KafkaException as error:
        if error.args[0].code() not in _GONE:
            raise


def _end_offsets(consumer, topic, deadline):
    """Ask again while a leader changes: librdkafka does not retry a query of watermarks."""
    for _ in polls(deadline - time.monotonic()):
        try:
            return {
                partition: consumer.get_watermark_offsets(
                    TopicPartition(topic, partition), _QUERY_S
                )[1]
                for partition in consumer.list_topics(topic, _QUERY_S).topics[topic].partitions
            }
        except KafkaException as error:
            last_error = error
    raise last_error


def _wait(futures):
    (future,) = futures.values()
    return future.result(TIMEOUT_S)


def _produce(producer, topic, records, partition):
    reports = []
    producer.list_topics(topic, TIMEOUT_S)  # otherwise it looks for the leader a second later
    for record in records:
        key, value = record if isinstance(record, tuple) else (None, record)
        producer.produce(topic, value, key, partition, lambda *report: reports.append(report))
    assert producer.flush(TIMEOUT_S) == 0
    for error, _ in reports:
        if error is not None:
            raise KafkaException(error)
    return [message.offset() for _, message in reports]
