"""Compares a compacted partition of two regions as tables: the last value of each key.

Compaction leaves different records in each log, so the logs themselves cannot be compared. Each
region sums up its own table, and only the sums cross the link.
"""

import asyncio
import contextlib
import hashlib
from typing import Final, NamedTuple

from connectors.batches.record_batch import read_records
from connectors.log import TopicPartition
from schemas.errors import LogUnavailableError, ResidencyError
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.model.retention import limit, limits_in_force
from streams.mirror.model.timing import wall_ms
from streams.mirror.protocol.queries import Json
from streams.mirror.registry.schema_ids import without_id

QUERY: Final = "table"
KEYS_MAX: Final = 500_000  # of one partition
COMPARE_S: Final = 15.0  # for all tables of one request
PARTITIONS_AT_ONCE: Final = 4  # each takes a round trip, and holds its keys in memory


class TableSum(NamedTuple):
    """The keys that have a value, and a checksum of both."""

    keys: int
    checksum: int


async def retained_since_ms(inspector: Inspector, other: str, topic: str) -> float:
    """Return the timestamp before which either region may drop records during a comparison."""
    since_ms = -1.0
    for region in (inspector.region, other):
        settings = (await inspector.describe(region, topic))["settings"]
        if "retention.ms" in limits_in_force(settings):
            since_ms = max(
                since_ms, wall_ms() + 1_000 * COMPARE_S - limit(settings, "retention.ms")
            )
    return since_ms


async def equal_keys(
    inspector: Inspector, other: str, tp: TopicPartition, since_ms: float
) -> int | None:
    """Return how many keys the two tables have; None if they differ. Raises LogError."""
    query = {"topic": tp[0], "partition": tp[1], "since_ms": since_ms}
    theirs = TableSum(*(await inspector.queries.ask(other, QUERY, query))["sum"])
    ours = await _sum(inspector, tp, since_ms)
    return ours.keys if ours == theirs else None


async def answer_table(inspector: Inspector, peer: str, query: Json) -> Json:
    """Answer `QUERY`."""
    topic = str(query["topic"])
    if refusal := inspector.refusal(topic, peer):
        raise ResidencyError(refusal)
    return {"sum": await _sum(inspector, (topic, int(query["partition"])), query["since_ms"])}


async def _sum(inspector: Inspector, tp: TopicPartition, since_ms: float) -> TableSum:
    hashes: dict[bytes, bytes] = {}
    whole = await inspector.existing(LogRange(*tp, 0))
    async with contextlib.aclosing(inspector.batches(whole)) as batches:
        async for batch in batches:
            for record in read_records(batch):
                if record.key is None:
                    continue
                key = _hash(without_id(record.key))  # each region may have its own schema ids
                if record.value is None or record.record_time_ms < since_ms:
                    hashes.pop(key, None)
                else:
                    hashes[key] = _hash(key + without_id(record.value))
            if len(hashes) > KEYS_MAX:
                raise LogUnavailableError(f"it has over {KEYS_MAX:,} keys")
            await asyncio.sleep(0)  # hashing must not hold up heartbeats
    return TableSum(len(hashes), sum(map(int.from_bytes, hashes.values())))


def _hash(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=8).digest()
