"""A region whose peer's log begins too late gets the state itself, and goes on from there."""

import asyncio
import json
from collections.abc import Mapping
from typing import Any

import pytest

from connectors.log import NewRecord
from schemas.changes import StateChange
from schemas.partitioning import partition_of
from streams import topics
from streams.federation.peers import EVICTED, Peer
from streams.state.io import transfer
from streams.state.io.replica import Replica
from streams.state.partition import BUCKET_COUNT
from tests.harness.events import delete, event, put
from tests.harness.links import PARTITION_COUNT, Region, has_all, shipping
from tests.harness.waiting import until

WAIT_S = 20.0
COUNT = 400


async def filled() -> Region:
    """Return a region that holds entities."""
    region = Region("ams")
    await region.replica.restore()
    await write(region, *(put(f"vm-{n}", json.dumps({"n": n})) for n in range(COUNT)))
    return region


async def write(region: Region, *changes: StateChange) -> None:
    """Write changes into a region's log, and fold them."""
    for one in changes:
        partition = partition_of(one["entity_id"], PARTITION_COUNT)
        value = event(one | {"origin_region": region.name})
        await region.log.append(topics.STATE, partition, [NewRecord(None, value)])
    await fold(region)


async def fold(region: Region) -> None:
    """Fold what stands in both topics, as Faust's agents do."""
    for partition in range(PARTITION_COUNT):
        for record in region.stored(topics.STATE, partition):
            await region.replica.fold_state(partition, record)
        for record in region.stored(topics.REPLICA, partition):
            await region.replica.fold_replica(partition, record)


def forget(region: Region) -> None:
    """Drop the region's whole log, as retention does."""
    for partition, (_, end) in enumerate(region.cluster.offsets(topics.STATE)):
        region.cluster.truncate(topics.STATE, partition, end)


async def restarted(region: Region) -> Region:
    """Return the region with a node that has just started."""
    again = Region(region.name)
    again.cluster, again.log = region.cluster, region.log
    again.replica = Replica(region.name, PARTITION_COUNT, region.log)
    await again.replica.restore()
    return again


def holds_the_same(one: Region, other: Region) -> bool:
    ours, theirs = one.replica.store.digest(), other.replica.store.digest()
    return len(ours.partitions) == PARTITION_COUNT and ours == theirs


def shown(region: Region, entity: str) -> Mapping[str, Any] | None:
    found = region.replica.store.get(entity)
    return None if found is None else found.materialise()


async def test_a_region_that_joins_late_gets_the_state_and_then_the_log() -> None:
    ams, iad = await filled(), Region("iad")
    forget(ams)

    async with iad.listening(), shipping(ams, "iad", iad.address, replica=ams.replica) as link:
        await until(lambda: holds_the_same(iad, ams), WAIT_S, "the state to be there")
        await write(ams, put("vm-1", '{"n": "new"}'), put("late"))
        await until(lambda: iad.count(topics.REPLICA) == 2, WAIT_S, "the log to go on")
        await fold(iad)

        assert not link.status.troubles
    assert holds_the_same(iad, ams)
    assert holds_the_same(await restarted(iad), ams)


async def test_a_long_absence_loses_nothing_and_brings_nothing_back() -> None:
    ams, iad = await filled(), Region("iad")
    async with iad.listening(), shipping(ams, "iad", iad.address):
        await until(has_all(iad, ams), WAIT_S, "the log to be there")
    await fold(iad)
    await write(iad, put("vm-3", '{"by": "iad"}'), put("own"))
    await write(ams, delete("vm-0"), put("vm-4", '{"by": "ams"}'))
    forget(ams)

    async def are_equal() -> bool:
        await fold(ams)
        await fold(iad)
        return holds_the_same(iad, ams)

    async with (
        iad.listening(),
        ams.listening(),
        shipping(ams, "iad", iad.address, replica=ams.replica),
        shipping(iad, "ams", ams.address, replica=iad.replica),
    ):
        await until(are_equal, WAIT_S, "both to hold the same")

    found = {name: shown(iad, name) for name in ("vm-0", "vm-3", "vm-4", "own")}
    assert found == {"vm-0": None, "vm-3": {"by": "iad"}, "vm-4": {"by": "ams"}, "own": {}}


async def test_a_transfer_that_was_cut_goes_on_with_what_is_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transfer, "SAVED_BYTES", 1)
    ams, iad = await filled(), Region("iad")
    forget(ams)
    take_bucket, taken = iad.replica.take_bucket, 0

    async def take_some(*bucket: Any) -> None:
        nonlocal taken
        if taken == 100:
            await asyncio.Event().wait()  # until the link is cut
        taken += 1
        await take_bucket(*bucket)

    def left(region: Region) -> int:
        replica = region.replica
        return sum(len(replica.buckets_before(p, "ams", 1)) for p in range(PARTITION_COUNT))

    monkeypatch.setattr(iad.replica, "take_bucket", take_some)
    async with iad.listening(), shipping(ams, "iad", iad.address, replica=ams.replica):
        await until(lambda: taken == 100, WAIT_S, "some buckets")
    again = await restarted(iad)
    left_before = left(again)
    async with again.listening(), shipping(ams, "iad", again.address, replica=ams.replica):
        await until(lambda: holds_the_same(again, ams), WAIT_S, "the state to be there")

    assert 0 < left_before < PARTITION_COUNT * BUCKET_COUNT


async def test_what_one_region_has_of_a_region_that_is_gone_reaches_the_others() -> None:
    ams, iad, sin = await filled(), Region("iad"), Region("sin")
    await sin.replica.restore()
    await write(sin, put("last", '{"by": "sin"}'))
    async with ams.listening(), shipping(sin, "ams", ams.address):
        await until(has_all(ams, sin), WAIT_S, "the log of sin to be there")
    await fold(ams)

    async def are_equal() -> bool:
        await fold(iad)
        return holds_the_same(iad, ams)

    async with (
        iad.listening() as listener,
        shipping(ams, "iad", iad.address, replica=ams.replica),
    ):
        await until(lambda: listener.has_session("ams"), WAIT_S, "a session")
        ams.peers.known["sin"] = Peer(state=EVICTED)  # sin goes only now
        await until(are_equal, WAIT_S, "both to hold the same")

    assert shown(iad, "last") == {"by": "sin"}


async def test_when_the_region_that_gives_goes_away_another_one_gives_the_rest() -> None:
    ams, sin, iad = await filled(), Region("sin"), Region("iad")
    async with sin.listening(), shipping(ams, "sin", sin.address):
        await until(has_all(sin, ams), WAIT_S, "the log of ams to be there")
    await write(sin, *(put(f"own-{n}") for n in range(40)))
    forget(ams)
    forget(sin)

    def left() -> int:
        replica = iad.replica
        return sum(len(replica.buckets_before(p, "ams", 1)) for p in range(PARTITION_COUNT))

    async with (
        iad.listening() as listener,
        shipping(ams, "iad", iad.address, replica=ams.replica) as first,
    ):
        await until(lambda: left() < 240, WAIT_S, "some buckets")
        async with shipping(sin, "iad", iad.address, replica=sin.replica):
            await until(lambda: listener.has_session("sin"), WAIT_S, "sin to be there")
            await first.cut()
            await until(lambda: holds_the_same(iad, sin), WAIT_S, "the state to be there")
