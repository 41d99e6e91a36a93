"""The demo's shared table: two regions write the same keys, and every region's output is read."""

import asyncio
import contextlib
import json
import time
from collections.abc import Iterable, Mapping
from typing import Final

from connectors.kafka.log import KafkaLog
from connectors.log import Log, NewRecord, TopicSpec
from connectors.timing import wall_ms
from dwcp.client.http import post_json
from dwcp.demo.cluster import DemoCluster
from dwcp.demo.mirror import read_topic
from dwcp.demo.result import TableResult
from dwcp.demo.run import POLL_S, STALL_S
from schemas.errors import LogError
from streams.topics import TABLES

TOPIC: Final = "demo-prices"
KEY_COUNT: Final = 500

Rows = Mapping[bytes | None, object]


async def share_table(cluster: DemoCluster) -> TableResult:
    """Write each key in the first two regions, and expect its later record in all outputs."""
    regions = cluster.regions
    first, second, *_ = regions
    written = dict(zip((first, second), _records(first, second, wall_ms()), strict=True))
    in_time = sorted((*written[first], *written[second]), key=lambda one: one.record_time_ms or 0)
    expected = _rows(in_time)
    async with contextlib.AsyncExitStack() as stack:
        logs = {
            name: await stack.enter_async_context(KafkaLog({"bootstrap_servers": bootstrap}))
            for name, bootstrap in cluster.bootstraps.items()
        }
        for name, records in written.items():
            await logs[name].create_topics([TopicSpec(TOPIC, 1)])
            await logs[name].append(TOPIC, 0, records)
        for name, region in regions.items():
            table = {"topic": TOPIC, "read_only": name not in written}
            await post_json(region.url, "/tables", table)
        is_equal = {name: await _eventually_shows(log, expected) for name, log in logs.items()}
        # A later run in the same --data-dir must not find the rows in its audit.
        await logs[first].append(TOPIC, 0, [NewRecord(one.key, None) for one in written[first]])
        await _eventually_shows(logs[first], {})
    return TableResult(TOPIC, (first, second), len(expected), is_equal)


def _records(first: str, second: str, now_ms: int) -> tuple[list[NewRecord], list[NewRecord]]:
    """Return each region's records. Either is later for half of the keys, and one also deletes."""
    ours, theirs = [], []
    for number in range(KEY_COUNT):
        key = b"item-%d" % number
        ours.append(NewRecord(key, _price(number, first), (), now_ms - 2 * (number % 2)))
        value = _price(number + 1, second) if number % 5 else None
        theirs.append(NewRecord(key, value, (), now_ms - 1))
    return ours, theirs


def _price(cents: int, region: str) -> bytes:
    return json.dumps({"cents": cents, "set_in": region}).encode()


def _rows(records: Iterable[NewRecord]) -> Rows:
    last = {record.key: record.value for record in records}
    return {key: json.loads(value) for key, value in last.items() if value is not None}


async def _eventually_shows(log: Log, rows: Rows) -> bool:
    deadline_s = time.monotonic() + STALL_S
    while time.monotonic() < deadline_s:
        with contextlib.suppress(LogError):  # a new topic is listed before it has leaders
            if TABLES + TOPIC in await log.list_topics():
                contents = await read_topic(log, TABLES + TOPIC)
                if _rows(record for records in contents.values() for record in records) == rows:
                    return True
        await asyncio.sleep(POLL_S)
    return False
