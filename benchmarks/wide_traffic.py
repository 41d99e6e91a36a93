"""The applications of the wide benchmark: stock clients that produce, commit and verify."""

import contextlib
import hashlib
import random
import threading
import time
from collections import Counter, deque
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any, Final

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.mm2.site import TurnError

PER_TOPIC: Final = 6  # partitions
GROUPS: Final = 200
TOPICS_PER_GROUP: Final = 3
COMMIT_S: Final = 5.0  # Kafka's auto.commit.interval.ms
RATE: Final = 1_000  # records a second
RECORD_BYTES: Final = 300
SAMPLED: Final = 60  # partitions whose delay is measured
TICK_S: Final = 0.02
TIMEOUT_S: Final = 180.0
PREFIX: Final = "a."  # of mirror topics

Place = tuple[str, int]


def record_value(place: Place, number: int) -> bytes:
    """Return the record that belongs at an offset of the source."""
    noise = hashlib.shake_128(repr((place, number)).encode()).hexdigest(RECORD_BYTES // 6)
    return f"{number:010d}{noise}".encode().ljust(RECORD_BYTES, b".")


class Audit:
    """Compares mirrored records with those that were sent, by content and order."""

    def __init__(self, sent: Counter[Place]) -> None:
        self._sent = sent
        self._next = Counter[Place]()
        self._counts = {"missing": sent.total(), "repeated": 0, "altered": 0}

    def note(self, place: Place, value: bytes) -> None:
        """Take the next record of a partition."""
        number = int(value[:10]) if value[:10].isdigit() else -1
        if not 0 <= number < self._sent[place] or value != record_value(place, number):
            self._counts["altered"] += 1
        elif number < self._next[place]:
            self._counts["repeated"] += 1
        else:
            self._next[place] = number + 1
            self._counts["missing"] -= 1

    def is_at_end(self, place: Place) -> bool:
        """Tell whether a partition's last record has come."""
        return self._next[place] == self._sent[place]

    def to_json(self) -> dict[str, int]:
        """Return the counts."""
        return {"records": self._sent.total(), **self._counts}


class Traffic:
    """Topics of six partitions, a producer and the consumer groups. All methods block.

    Attributes:
        rate: Records a second, each to a random partition, during `running`.
    """

    def __init__(self, source: str, target: str, partition_count: int) -> None:
        self.topics = [f"wide-{number:04d}" for number in range(partition_count // PER_TOPIC)]
        self.rate = 0
        self._places = [(topic, number) for topic in self.topics for number in range(PER_TOPIC)]
        self._target = target
        self._admin = AdminClient({"bootstrap.servers": source})
        self._producer = Producer({"bootstrap.servers": source, "enable.idempotence": True})
        self._sent = Counter[Place]()
        self._stored = Counter[Place]()
        self._sending = threading.Lock()

    def create(self) -> None:
        """Create the topics and groups, with one record in each partition."""
        for first in range(0, len(self.topics), 50):
            topics = [NewTopic(name, PER_TOPIC, 1) for name in self.topics[first : first + 50]]
            for created in self._admin.create_topics(topics).values():
                created.result(TIMEOUT_S)
        deadline_s = time.monotonic() + TIMEOUT_S
        # The producer drops the records of a topic that the broker does not list for 30 s.
        while not self._admin.list_topics(timeout=TIMEOUT_S).topics.keys() >= {*self.topics}:
            if time.monotonic() > deadline_s:
                raise TimeoutError("the source's broker does not list the topics")
            time.sleep(0.5)
        self.mark()
        for group in range(GROUPS):
            # The admin client does not repeat a request that finds no coordinator yet.
            while error := self._commit(group).exception(TIMEOUT_S):
                if time.monotonic() > deadline_s:
                    raise error

    def mark(self) -> int:
        """Write a record to every partition; returns a time after that of all earlier records."""
        with self._sending:
            time.sleep(0.002)
            now_ms = time.time_ns() // 1_000_000
            for place in self._places:
                self._send(place)
            if self._producer.flush(TIMEOUT_S):
                raise TimeoutError("the source's broker takes no records")
            if self._stored != self._sent:
                raise TurnError("the source did not store all records, so the run is invalid")
        return now_ms

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Produce and commit in a thread during the block."""
        stop = threading.Event()
        thread = threading.Thread(target=self._run, args=(stop,))
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    @property
    def stored_count(self) -> int:
        """How many records the source has acknowledged."""
        return self._stored.total()

    def delays_ms(self, skip_s: float, seconds: float) -> list[float]:
        """Return the sorted ages of a sample of records as they become readable at the target."""
        sample = random.Random(1).sample(self._places, min(SAMPLED, len(self._places)))
        delays, begin_s = [], time.time() + skip_s
        with contextlib.closing(self._consumer(sample)) as consumer:
            while time.time() < begin_s + seconds:
                message = consumer.poll(0.1)
                if message is not None and not message.error() and time.time() > begin_s:
                    delays.append(time.time() * 1_000 - message.timestamp()[1])
        return sorted(delays)

    def verify(self) -> dict[str, int]:
        """Read every mirror partition to its last record, and count the groups there."""
        audit, unread = Audit(self._sent), {*self._places}
        deadline_s = time.monotonic() + TIMEOUT_S
        with contextlib.closing(self._consumer(self._places)) as consumer:
            while unread and time.monotonic() < deadline_s:
                for message in consumer.consume(10_000, 0.2):
                    place = ((message.topic() or "").removeprefix(PREFIX), message.partition())
                    if not message.error():
                        audit.note(place, message.value())
                    elif audit.is_at_end(place):  # the end of the log, and nothing is in flight
                        unread.discard(place)
        admin = AdminClient({"bootstrap.servers": self._target})
        groups = admin.list_consumer_groups().result(TIMEOUT_S).valid
        return audit.to_json() | {"groups": sum(g.group_id.startswith("app-") for g in groups)}

    def _consumer(self, places: list[Place]) -> Consumer:
        consumer = Consumer(
            {
                "bootstrap.servers": self._target,
                "group.id": "bench",
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "isolation.level": "read_committed",
            }
        )
        consumer.assign([TopicPartition(PREFIX + topic, number, 0) for topic, number in places])
        return consumer

    def _run(self, stop: threading.Event) -> None:
        dice, last_s = random.Random(2), time.monotonic()
        records = commits = 0.0
        groups = deque(range(GROUPS))
        while not stop.wait(TICK_S):
            elapsed_s = time.monotonic() - last_s
            last_s += elapsed_s
            due, records = divmod(records + elapsed_s * self.rate, 1)
            with self._sending:
                for place in dice.choices(self._places, k=int(due)):
                    self._send(place)
                self._producer.poll(0)
            due, commits = divmod(commits + elapsed_s * GROUPS / COMMIT_S, 1)
            for _ in range(int(due)):
                self._commit(groups[0])
                groups.rotate()

    def _send(self, place: Place) -> None:
        def on_delivery(error: object, _message: object) -> None:
            self._stored[place] += error is None

        value = record_value(place, self._sent[place])
        self._producer.produce(place[0], value, partition=place[1], on_delivery=on_delivery)
        self._sent[place] += 1

    def _commit(self, group: int) -> "Future[Any]":
        numbers = range(group * TOPICS_PER_GROUP, (group + 1) * TOPICS_PER_GROUP)
        offsets = [
            TopicPartition(topic, partition, self._stored[topic, partition])
            for topic in {self.topics[number % len(self.topics)] for number in numbers}
            for partition in range(PER_TOPIC)
        ]
        request = ConsumerGroupTopicPartitions(f"app-{group:03d}", offsets)
        commits: dict[str, Future[Any]] = self._admin.alter_consumer_group_offsets(
            [request], request_timeout=COMMIT_S
        )
        return commits[request.group_id]
