"""Every reader of `dwcp.mirror` finds the same positions, whether or not it was compacted."""

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from streams import topics
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import Position, is_position_key, position_record
from tests.harness.position_stores import lone_store

POSITION = Position(7, "source", "target")
A, B = (position_record("east", (topic, 0), POSITION) for topic in "ab")


@pytest.fixture
def cluster():
    cluster = MemoryCluster(lambda: 0)
    cluster.create(TopicSpec(topics.MIRROR, 1))
    return cluster


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_tombstone_deletes_a_position_before_and_after_compaction(cluster, is_compacted):
    log = MemoryLog(cluster)
    await log.append(topics.MIRROR, 0, [A, B, NewRecord(A.key, None)])
    if is_compacted:
        cluster.compact((topics.MIRROR, 0))
    store = lone_store(log, "west", "east")

    assert (await store.read()).positions == {("b", 0): POSITION}
    assert (await store.claim(0)).positions == {("b", 0): POSITION}


async def test_a_reader_follows_a_slot_and_forgets_the_records_that_it_lost(cluster):
    log = MemoryLog(cluster)
    reader = SlotReader(log, is_position_key)

    async def keys():
        return [record.key for record in await reader.read()]

    await log.append(topics.MIRROR, 0, [A, NewRecord(b'["east", "a", 0, "offsets"]', b"[]")])
    assert await keys() == [A.key]
    await log.append(topics.MIRROR, 0, [B])
    assert await keys() == [A.key, B.key]
    cluster.cut_end(topics.MIRROR, 0, 1)
    assert await keys() == [A.key]
