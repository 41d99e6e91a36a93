"""Other regions' changes wait for our own log, but not for a request to Kafka per partition."""

import asyncio
import time
from functools import partial

import pytest

from connectors.log import NewRecord, RecordRange
from schemas.errors import NoLeaderError
from schemas.partitioning import partition_of
from schemas.registry import encode_event
from streams.state.partitions.log_ends import SEPARATE_S
from streams.topics import REPLICA, STATE
from tests.harness.memory_region import MemoryRegion, new_cluster
from tests.harness.reviewed_regions import avro_change
from tests.harness.waiting import pause_s

PARTITION_COUNT = 12
ROUND_TRIP_S = 0.005
VMS = {partition_of(f"vm-{n}", PARTITION_COUNT): f"vm-{n}" for n in range(200)}


@pytest.fixture
async def regions():
    regions = [MemoryRegion(name, new_cluster(PARTITION_COUNT)) for name in ("ams", "iad")]
    for region in regions:
        await region.restart()
        await region.fold()
    yield regions
    for region in regions:
        for number in VMS:
            await region.manager.release(number)


def slow_down(log, leaderless=None):
    async def slowly(ask, topic, partitions):
        await asyncio.sleep(10 if leaderless in partitions else ROUND_TRIP_S)
        if leaderless in partitions:
            raise NoLeaderError(f"{topic}/{leaderless}")
        return await ask(topic, partitions)

    log.end_offsets = partial(slowly, log.end_offsets)
    log.high_watermarks = partial(slowly, log.high_watermarks)


async def produce(region, number, **change):
    value = encode_event("StateChange", avro_change(region.name, {"entity": VMS[number], **change}))
    await region.log.append(STATE, number, [NewRecord(None, value)])


async def add_one(origin, peer, numbers):
    """Deliver an add for each partition in one fetch, and return how long applying them takes."""
    for number in numbers:
        await produce(origin, number, add={"/n": 1})
        records = origin.stored(STATE, number)
        shipped = RecordRange(number, 0, records[-1].offset + 1, records)
        await peer.manager.get(number).replicas.append(origin.name, shipped)
    fetched_s = time.monotonic()
    await asyncio.sleep(0.001)
    for number in numbers:
        await peer.manager.apply(REPLICA, number, peer.stored(REPLICA, number), fetched_s)
    return time.monotonic() - fetched_s


async def test_a_fetch_of_many_partitions_waits_for_one_round_trip(regions):
    ams, iad = regions
    slow_down(iad.log)

    assert await add_one(ams, iad, VMS) < 2 * ROUND_TRIP_S
    assert [iad.shown(vm) for vm in VMS.values()] == [{"n": 1}] * PARTITION_COUNT


@pytest.mark.parametrize("leaderless", [None, 5])
async def test_a_write_between_two_fetches_does_not_reset_the_later_add(regions, leaderless):
    ams, iad = regions
    slow_down(iad.log, leaderless)
    await add_one(ams, iad, [0])
    await produce(iad, 1, patch={"/n": 100})

    assert await add_one(ams, iad, [1]) < 0.1

    partition = iad.manager.get(1)
    await partition.catch_up()
    await partition.amender.amend()
    await partition.catch_up()
    assert iad.shown(VMS[1]) == {"n": 101}


async def test_a_partition_without_a_leader_delays_the_others_only_once(regions):
    ams, iad = regions
    slow_down(iad.log, leaderless=5)
    others = sorted(VMS.keys() - {5})
    await add_one(ams, iad, others)
    await pause_s(SEPARATE_S + 1)

    assert await add_one(ams, iad, others) < 2 * ROUND_TRIP_S


async def test_that_delay_is_short_where_kafka_usually_answers_quickly(regions):
    ams, iad = regions
    for _ in range(20):
        await add_one(ams, iad, [0])
    slow_down(iad.log, leaderless=5)

    assert await add_one(ams, iad, [0]) < 0.3
