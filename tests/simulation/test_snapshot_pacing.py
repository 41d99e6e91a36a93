"""Snapshots wait until they are worth their bytes, and nothing is lost meanwhile."""

import itertools
import json
import random

import pytest

from connectors.log import NewRecord
from schemas.log_trouble import LogTroubleError
from streams import topics
from tests.harness.events import APPENDED_MS, event, put
from tests.harness.memory_region import (
    MemoryRegion,
    new_cluster,
)

ENTITIES = [f"vm-{number}" for number in range(1_000)]
HOUR_S = 3_600


class Paced(MemoryRegion):
    """One state partition, and scattered writes to it."""

    def __init__(self):
        super().__init__("ams", new_cluster(1, clock=itertools.count(APPENDED_MS).__next__))
        self.random = random.Random(1)

    @property
    def state(self):
        return self.manager.view.store.partitions[0]

    def size_bytes(self, topic):
        return sum(record.size_bytes for record in self.stored(topic))

    def append(self, count):
        for name in self.random.sample(ENTITIES, count):
            document = json.dumps({"data": self.random.randbytes(500).hex()})
            self.cluster.append(topics.STATE, 0, NewRecord(None, event(put(name, document))))

    async def change(self, count):
        self.append(count)
        for record in self.stored(topics.STATE)[-count:]:
            await self.manager.apply(topics.STATE, 0, [record])

    async def writes_buckets(self, max_delay_s=HOUR_S):
        return await self.manager.get(0).snapshot(max_delay_s) > 1


@pytest.fixture
async def region():
    region = Paced()
    await region.restart()
    await region.change(len(ENTITIES))
    assert await region.writes_buckets()
    await region.change(40)
    assert not await region.writes_buckets()
    return region


@pytest.mark.long
async def test_scattered_changes_cost_at_most_twice_their_log(region):
    snapshot_count = 0
    for _ in range(60):
        await region.change(40)
        snapshot_count += await region.writes_buckets()

    assert snapshot_count > 0
    assert region.size_bytes(topics.SNAPSHOTS) <= 2 * region.size_bytes(topics.STATE)


async def test_a_restart_replays_what_was_put_off(region):
    fingerprint = region.state.fingerprint

    await region.restart()

    assert region.state.fingerprint == fingerprint


async def test_an_overdue_snapshot_is_written(region):
    assert await region.writes_buckets(max_delay_s=0)


async def test_a_repair_is_not_put_off(region):
    region.state.replace(region.state.entities["vm-1"])

    assert await region.writes_buckets()


async def test_changes_deleted_from_the_log_are_saved(region):
    region.cluster.truncate(topics.STATE, 0, len(ENTITIES) + 10)

    assert await region.writes_buckets()


async def test_a_restart_notices_truncation_of_changes_that_were_put_off(region):
    region.cluster.cut_end(topics.STATE, 0, len(ENTITIES) + 10)
    region.append(100)

    with pytest.raises(LogTroubleError):
        await region.restart()
