"""Topics that DWCP knows nothing about: written, and read again, by stock Kafka clients.

Compressed by every codec, transactional with aborts, compacted with tombstones.
"""

import contextlib
import random
import threading
from collections.abc import Callable
from typing import Final

from confluent_kafka import KafkaException, Producer

from tests.harness.stock import Content, StockKafka

CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")
COMPRESSED: Final = "stranger-compressed"  # one codec a partition
TRANSACTIONAL: Final = "stranger-transactional"
COMPACTED: Final = "stranger-compacted"
TOPICS: Final = {COMPRESSED: len(CODECS), TRANSACTIONAL: 3, COMPACTED: 2}
PATTERN: Final = "stranger-*"
_COMPACTION: Final = {
    "cleanup.policy": "compact",
    "segment.ms": "5000",
    "min.cleanable.dirty.ratio": "0.01",
    "max.compaction.lag.ms": "5000",
}
_KEYS: Final = 20
_PER_TRANSACTION: Final = 20
_ABORTED: Final = 0.3
_TIMEOUT_S: Final = 30.0


def create(bootstrap: str, replication_factor: int = 1) -> None:
    """Create the topics."""
    kafka = StockKafka(bootstrap)
    for name, count in TOPICS.items():
        kafka.create(name, count, _COMPACTION if name == COMPACTED else {}, replication_factor)


class Writer(threading.Thread):
    """Writes to one topic until it is asked to stop.

    Args:
        topic: One of `TOPICS`.
        bootstrap: Of its Kafka.
        rate_per_s: Records a second.
        seed: Of its dice.
    """

    def __init__(self, topic: str, bootstrap: str, rate_per_s: float, seed: int) -> None:
        super().__init__(name=topic, daemon=True)
        self._topic = topic
        self._settings = {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": True,
            # With more, librdkafka may store a batch twice when a leader changes (its issue 4953).
            # Once compaction has hidden that at the source, the copy would take the blame.
            "max.in.flight.requests.per.connection": 1,
            "linger.ms": 50,
            "reconnect.backoff.max.ms": 1_000,
            "log_level": 0,
        }
        self._pause_s = 1 / rate_per_s
        self._dice = random.Random(seed)
        self._number = 0
        self._stop_asked = threading.Event()

    def run(self) -> None:
        """Write, then wait until all is stored."""
        write: dict[str, Callable[[], None]] = {
            COMPRESSED: self._write_compressed,
            TRANSACTIONAL: self._write_transactions,
            COMPACTED: self._write_compacted,
        }
        write[self._topic]()

    def stop(self) -> None:
        """Ask it to stop; `join` waits for the end."""
        self._stop_asked.set()

    def _send(self, producer: Producer, partition: int, key: bytes, value: bytes | None) -> None:
        headers = [("number", b"%d" % self._number)]
        producer.produce(self._topic, value, key, partition, headers=headers)
        producer.poll(0)
        self._number += 1

    def _text(self) -> bytes:
        return b"%d " % self._number * self._dice.randrange(1, 200)

    def _write_compressed(self) -> None:
        producers = [Producer({**self._settings, "compression.type": one}) for one in CODECS]
        while not self._stop_asked.wait(self._pause_s):
            partition = self._dice.randrange(len(CODECS))
            self._send(producers[partition], partition, b"key", self._text())
        for producer in producers:
            producer.flush(_TIMEOUT_S)

    def _write_compacted(self) -> None:
        producer = Producer({**self._settings, "compression.type": "lz4"})
        while not self._stop_asked.wait(self._pause_s):
            key = self._dice.randrange(_KEYS)
            value = None if self._dice.random() < 0.2 else self._text()
            self._send(producer, key % TOPICS[COMPACTED], b"%d" % key, value)
        producer.flush(_TIMEOUT_S)

    def _write_transactions(self) -> None:
        while not self._stop_asked.is_set():
            producer = Producer({**self._settings, "transactional.id": "stranger"})
            try:
                producer.init_transactions(_TIMEOUT_S)
                while not self._stop_asked.is_set():
                    self._write_transaction(producer)
            except KafkaException:  # its broker was away for too long: begin anew
                self._stop_asked.wait(1.0)

    def _write_transaction(self, producer: Producer) -> None:
        producer.begin_transaction()
        for _ in range(_PER_TRANSACTION):
            partition = self._dice.randrange(TOPICS[TRANSACTIONAL])
            self._send(producer, partition, b"key", self._text())
            self._stop_asked.wait(self._pause_s)
        if self._dice.random() < _ABORTED:
            producer.flush(_TIMEOUT_S)  # else they would never reach the broker
            producer.abort_transaction(_TIMEOUT_S)
        else:
            producer.commit_transaction(_TIMEOUT_S)


def read(
    bootstrap: str, prefix: str = "", isolation: str = "read_committed"
) -> dict[tuple[str, int], list[Content]]:
    """Read all topics; `prefix` comes before the names of copies."""
    logs = {(topic, partition): [] for topic, count in TOPICS.items() for partition in range(count)}
    kafka = StockKafka(bootstrap)
    for topic in TOPICS:
        partitions = kafka.read(prefix + topic, committed=isolation == "read_committed")
        logs |= {(topic, p): [*records.values()] for p, records in partitions.items()}
    return logs


def count_copied(bootstrap: str, prefix: str) -> int:
    """Count what is copied, but for what may be compacted, as far as it can be read now."""
    count, kafka = 0, StockKafka(bootstrap)
    with contextlib.suppress(KafkaException, KeyError):  # no copies yet, or a broker is away
        for topic in (COMPRESSED, TRANSACTIONAL):
            count += sum(map(len, kafka.read(prefix + topic, is_live=True).values()))
    return count
