"""The batches that producers write: each shape, its records, and what lies in a log."""

import functools
import random
import struct
import subprocess
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from confluent_kafka import Producer

from benchmarks.mm2.programs import go_programs
from benchmarks.mm2.site import Row, Site, TurnError

PARTITIONS: Final = 6
# Different values of 1 kB: more than a window of the link holds. A prime, so that a partition does
# not get the same ones again.
POOL: Final = 60_013
FLUSH_MAX_S: Final = 120.0
CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")  # by their numbers in a batch
_BATCH_HEADER: Final = struct.Struct(">8xi9xh34xi")  # length, attributes, record count
_LENGTH_END: Final = 12
_NUMBERED: Final = b'{"n":"%09d",%b'
_WORDS: Final = (
    "order account payment invoice shipment customer basket refund created updated pending "
    "approved declined express standard north south east west mobile desktop store partner "
    "premium basic trial monthly yearly credit debit voucher pickup"
)


@dataclass(frozen=True, slots=True)
class Shape:
    """How a producer writes.

    Attributes:
        codec: Its compression.
        batch_bytes: Its `batch.size`, before compression; 0 for one record in each batch.
        record_bytes: Of a value, about.
        mb: How much of it is copied: seconds for a fast replicator, under 20 for a slow one.
    """

    codec: str
    batch_bytes: int
    record_bytes: int
    mb: int


SHAPES: Final = {
    "default": Shape("none", 16 << 10, 1_000, 1_000),
    "lz4": Shape("lz4", 16 << 10, 1_000, 1_000),
    "single": Shape("none", 0, 1_000, 500),
    "zstd": Shape("zstd", 512 << 10, 1_000, 1_200),
    "snappy": Shape("snappy", 16 << 10, 1_000, 600),
    "gzip": Shape("gzip", 16 << 10, 1_000, 250),
    "default-100": Shape("none", 16 << 10, 100, 150),
    "lz4-100": Shape("lz4", 16 << 10, 100, 150),
    "single-100": Shape("none", 0, 100, 50),
    "zstd-100": Shape("zstd", 512 << 10, 100, 200),
}


@functools.cache
def _pool(record_bytes: int) -> list[tuple[bytes, bytes]]:
    """Return keys, and JSON objects without their beginning, which numbers them."""
    dice, words = random.Random(1), _WORDS.encode().split()
    items = [_item(dice, words) for _ in range(POOL)]
    item_count = (record_bytes - 100) // 90  # bytes of the other fields, and of an item
    pool = []
    for _ in range(POOL):
        key = b"user-%07d" % dice.getrandbits(23)
        fields = (key, dice.getrandbits(64), dice.choice(words))
        value = b'"user":"%b","trace":"%016x","event":"%b","items":[%b]}'
        pool.append((key, value % (*fields, b",".join(dice.choices(items, k=item_count)))))
    return pool


def _item(dice: random.Random, words: list[bytes]) -> bytes:
    names = b'"kind":"%b","state":"%b","channel":"%b"' % tuple(dice.choices(words, k=3))
    amounts = b'"count":%d,"cents":%d' % (dice.randrange(9), dice.randrange(9_999))
    return b'{"sku":"%06x",%b,%b}' % (dice.getrandbits(24), names, amounts)


def records(shape: Shape, count: int, first: int = 0) -> Iterator[tuple[bytes, bytes]]:
    """Yield keys and JSON values, no two of which are equal."""
    pool = _pool(shape.record_bytes)
    for number in range(first, first + count):
        key, rest = pool[number % POOL]
        yield key, _NUMBERED % (number, rest)


def write(site: Site, topic: str, shape: Shape, pairs: Iterable[tuple[bytes, bytes]]) -> int:
    """Write keys and values with idempotent producers; returns the bytes of the values."""
    if not shape.batch_bytes:
        return _write_singly(site, topic, pairs)
    settings = {
        "bootstrap.servers": site.source.bootstrap,
        "batch.size": shape.batch_bytes,
        "compression.type": shape.codec,
        "linger.ms": 1_000,  # so that the batches are full
        "enable.idempotence": True,
    }
    with site.inside("a"):
        producer = Producer(settings)
    producer.list_topics(topic, FLUSH_MAX_S)  # else it asks for the topic a second later
    return fill(producer, topic, PARTITIONS, pairs)


def _write_singly(site: Site, topic: str, pairs: Iterable[tuple[bytes, bytes]]) -> int:
    command = [str(go_programs() / "singles"), site.source.bootstrap, topic, str(PARTITIONS)]
    value_bytes = 0
    with (
        site.inside("a"),
        subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=1 << 16) as writer,
    ):
        assert writer.stdin is not None
        for key, value in pairs:
            value_bytes += len(value)
            writer.stdin.write(b"%b %b\n" % (key, value))
    if writer.returncode:
        raise TurnError(f"the source's broker does not take the records of {topic}")
    return value_bytes


def fill(
    producer: Producer,
    topic: str,
    partition_count: int,
    pairs: Iterable[tuple[bytes | None, bytes]],
) -> int:
    """Write keys and values to the partitions in turn; returns the bytes of the values."""
    value_bytes = 0
    for number, (key, value) in enumerate(pairs):
        value_bytes += len(value)
        while True:
            try:
                producer.produce(topic, value, key, number % partition_count)
            except BufferError:
                producer.poll(0.05)
            else:
                break
    if producer.flush(FLUSH_MAX_S):
        raise TurnError(f"the source's broker does not take the records of {topic}")
    return value_bytes


def stored_batches(segments: Iterable[Path]) -> Row:
    """Return the codecs and the mean size of the batches in a broker's log segments."""
    batch_count = record_count = size_bytes = 0
    codecs = set()
    for path in segments:
        with path.open("rb") as segment:
            while header := segment.read(_BATCH_HEADER.size):
                length, attributes, count = _BATCH_HEADER.unpack(header)
                segment.seek(_LENGTH_END + length - len(header), 1)
                batch_count += 1
                record_count += count
                size_bytes += _LENGTH_END + length
                codecs.add(CODECS[attributes & 7])
    return {
        "codec": "+".join(sorted(codecs)),
        "batch_bytes": round(size_bytes / batch_count),
        "batch_records": round(record_count / batch_count, 1),
    }
