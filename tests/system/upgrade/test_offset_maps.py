"""Offset maps that were stored in increments, read by the previous release."""

import json
import subprocess
import sys

from connectors.batches.record_batch import rebuilt
from connectors.log import LogRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from streams import topics
from streams.mirror.positions import slot_contents
from streams.mirror.positions.records import Position
from streams.mirror.positions.slot_contents import PendingWrite
from tests.harness.position_stores import lone_store
from tests.harness.releases import SECOND, cached_release

PLACE = ("orders", 0)
READER = """
import asyncio, json, sys
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from streams.mirror.io.slots import Slot

async def read():
    log = MemoryLog(MemoryCluster(lambda: 0))
    await log.create_topics([TopicSpec("dwcp.mirror", 1)])
    records = [NewRecord(key.encode(), value.encode()) for key, value in json.load(sys.stdin)]
    await log.append("dwcp.mirror", 0, records)
    slot = Slot(log, "west", "east", 0)
    await slot.open()
    print(json.dumps([slot.positions["orders", 0].offset, slot.map(("orders", 0)).spans]))

asyncio.run(read())
"""


def read_by(release, cluster):
    records = cluster.read(topics.MIRROR, 0, *cluster.offsets(topics.MIRROR)[0]).records
    stored = json.dumps([(record.key.decode(), record.value.decode()) for record in records])
    command = [sys.executable, "-c", READER]
    offset, spans = json.loads(
        subprocess.check_output(command, input=stored.encode(), env=release.env)
    )
    return offset, [*map(tuple, spans)]


async def test_a_rollback_finds_the_whole_map_or_after_a_kill_its_beginning(monkeypatch):
    monkeypatch.setattr(slot_contents, "MAP_S", 0)
    release, cluster = cached_release(SECOND), MemoryCluster(lambda: 0)
    log = MemoryLog(cluster)
    await log.create_topics([TopicSpec(topics.MIRROR, 1), TopicSpec("copy", 1)])
    store = lone_store(log, "west", "east")
    await store.claim(0)
    for offset in range(30):
        batch = rebuilt([LogRecord(offset, 0, None, b"v", ())], offset + 1)
        await store.commit([PendingWrite(PLACE, "copy", [batch], Position(offset + 1, "", ""))])
    await store.commit(())
    spans, increments = store.offset_map(PLACE).spans, store.offset_map(PLACE).increment_count

    assert increments > 0
    assert read_by(release, cluster) == (30, spans[:-increments])
    await store.release(0)
    assert read_by(release, cluster) == (30, spans)
