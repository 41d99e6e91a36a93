"""The demo's second part: mirror a topic, then read both clusters and compare every record."""

import asyncio
import contextlib
import json
import time
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from typing import Final

from connectors.kafka.log import KafkaLog
from connectors.log import Log, NewRecord, TopicSpec
from connectors.records import records_until
from dwcp.client.http import post_json
from dwcp.demo.cluster import DemoRegion
from dwcp.demo.result import MirrorResult
from dwcp.demo.run import POLL_S, STALL_S
from schemas.errors import LogError

TOPIC: Final = "orders"
PARTITION_COUNT: Final = 3
RECORD_COUNT: Final = 3_000

Contents = Mapping[int, Sequence[NewRecord]]
"""A topic's records by partition, without offsets: a mirror topic has its own."""


async def mirror_topic(source: DemoRegion, target: DemoRegion) -> MirrorResult:
    """Mirror a topic that gets half of its records before the mirror is added, and half after."""
    mirror_name = f"{source.name}.{TOPIC}"
    async with (
        KafkaLog({"bootstrap_servers": source.broker.bootstrap}) as source_log,
        KafkaLog({"bootstrap_servers": target.broker.bootstrap}) as target_log,
    ):
        await source_log.create_topics([TopicSpec(TOPIC, PARTITION_COUNT)])
        await _produce(source_log, range(RECORD_COUNT // 2))
        await post_json(target.url, "/mirror", {"from": source.name, "topic": TOPIC})
        await _produce(source_log, range(RECORD_COUNT // 2, RECORD_COUNT))
        written = await read_topic(source_log, TOPIC)
        mirrored = await _read_when_complete(target_log, mirror_name, _count(written))
    return MirrorResult(
        source=source.name,
        target=target.name,
        topic=TOPIC,
        records=_count(written),
        differences=count_differences(written, mirrored),
    )


def count_differences(source: Contents, mirror: Contents) -> int:
    """Count the positions where a record is missing, extra or different."""
    return sum(
        original != copy
        for partition in {*source, *mirror}
        for original, copy in zip_longest(source.get(partition, ()), mirror.get(partition, ()))
    )


async def _produce(log: Log, numbers: range) -> None:
    records = [
        NewRecord(b"order-%d" % number, json.dumps({"order": number}).encode(), (("app", b"demo"),))
        for number in numbers
    ]
    for partition in range(PARTITION_COUNT):
        await log.append(TOPIC, partition, records[partition::PARTITION_COUNT])


async def read_topic(log: Log, topic: str) -> Contents:
    """Return all that a topic holds now."""
    starts, ends = await log.start_offsets(topic), await log.end_offsets(topic)
    contents: dict[int, list[NewRecord]] = {partition: [] for partition in ends}
    async for partition, record in records_until(log, topic, starts, ends):
        contents[partition].append(
            NewRecord(record.key, record.value, record.headers, record.record_time_ms)
        )
    return contents


async def _read_when_complete(log: Log, topic: str, expected_count: int) -> Contents:
    """Return a topic once it has enough records, or as it is when time runs out."""
    deadline_s = time.monotonic() + STALL_S
    contents: Contents = {}
    while _count(contents) < expected_count and time.monotonic() < deadline_s:
        await asyncio.sleep(POLL_S)
        with contextlib.suppress(LogError):  # a new topic is listed before it has leaders
            if topic in await log.list_topics():
                contents = await read_topic(log, topic)
    return contents


def _count(contents: Contents) -> int:
    return sum(map(len, contents.values()))
