"""The records of the parts `copy` and `live`: VM documents of 3 kB, and random bytes."""

import itertools
import json
import os
from collections.abc import Sequence
from typing import Final

from confluent_kafka import Producer

from benchmarks.mm2.site import Site
from dwcp.demo.generator import generate

Pool = Sequence[tuple[bytes | None, bytes]]

PARTITIONS: Final = 4
# Different ones: more than fits into a window of the link. An odd number, so that a partition does
# not get the same ones again.
RECORDS: Final = 19_917
RANDOM_PRODUCER: Final = {"batch.size": 128 << 10, "linger.ms": 50}
JSON_PRODUCER: Final = {"batch.size": 512 << 10, "linger.ms": 50, "compression.type": "zstd"}


def documents() -> Pool:
    """Return keys and JSON documents."""
    changes = generate("documents", 2 * RECORDS, ["a"], seed=1)
    return [
        (change.entity.encode(), json.dumps(change.document, separators=(",", ":")).encode())
        for change in itertools.islice((change for change in changes if change.document), RECORDS)
    ]


def random_records() -> Pool:
    """Return values of 1 KiB without keys."""
    return [(None, os.urandom(1_024)) for _ in range(RECORDS)]


def producer_of(site: Site, topic: str) -> Producer:
    """Return a producer at the source, which compresses all but the topic `random`."""
    settings = RANDOM_PRODUCER if topic == "random" else JSON_PRODUCER
    with site.inside("a"):
        return Producer({"bootstrap.servers": site.source.bootstrap, **settings})
