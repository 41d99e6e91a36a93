"""A region whose peer's log begins too late gets the state itself, and goes on from there."""

import asyncio
import json
from typing import Any

import pytest

from streams import topics
from streams.federation.peers import EVICTED, Peer
from streams.state.crdt.partition import BUCKET_COUNT
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.repair import packing, taker
from streams.state.repair.planning import buckets_before
from tests.harness.events import delete, put
from tests.harness.links import PARTITION_COUNT, WAIT_S, Region, has_all, shipping
from tests.harness.waiting import until

COUNT = 400


async def filled() -> Region:
    """Return a region that holds entities."""
    region = Region("ams")
    await region.manager.recover_all()
    await region.write(*(put(f"vm-{n}", json.dumps({"n": n})) for n in range(COUNT)))
    return region


def holds_the_same(one: Region, other: Region) -> bool:
    """Apart from its own switch, which most of these tests do not ship."""
    ours, theirs = one.manager.view.store.digest(), other.manager.view.store.digest()
    for number, digest in ours.partitions.items():
        if digest.vector.get(one.name) == 1 and one.name not in theirs.partitions[number].vector:
            del digest.vector[one.name]
    return len(ours.partitions) == PARTITION_COUNT and ours == theirs


async def test_a_region_that_joins_late_gets_the_state_and_then_the_log() -> None:
    ams, iad = await filled(), Region("iad")
    ams.expire_log()

    async with iad.listening(), shipping(ams, "iad", iad.address, gives_snapshots=True) as link:
        await until(lambda: holds_the_same(iad, ams), WAIT_S, "the state to be there")
        await ams.write(put("vm-1", '{"n": "new"}'), put("late"))
        await until(lambda: iad.count(topics.REPLICA) == 2, WAIT_S, "the log to go on")
        await iad.fold()

        assert not link.status.troubles
    assert holds_the_same(iad, ams)
    assert holds_the_same(await iad.restarted(), ams)


async def test_a_long_absence_loses_nothing_and_brings_nothing_back() -> None:
    ams, iad = await filled(), Region("iad")
    async with iad.listening(), shipping(ams, "iad", iad.address):
        await until(has_all(iad, ams), WAIT_S, "the log to be there")
    await iad.fold()
    await iad.write(put("vm-3", '{"by": "iad"}'), put("own"))
    await ams.write(delete("vm-0"), put("vm-4", '{"by": "ams"}'))
    ams.expire_log()

    async def are_equal() -> bool:
        await ams.fold()
        await iad.fold()
        return holds_the_same(iad, ams)

    async with (
        iad.listening(),
        ams.listening(),
        shipping(ams, "iad", iad.address, gives_snapshots=True),
        shipping(iad, "ams", ams.address, gives_snapshots=True),
    ):
        await until(are_equal, WAIT_S, "both to hold the same")

    found = {name: iad.shown(name) for name in ("vm-0", "vm-3", "vm-4", "own")}
    assert found == {"vm-0": None, "vm-3": {"by": "iad"}, "vm-4": {"by": "ams"}, "own": {}}


async def test_a_transfer_that_was_cut_goes_on_with_what_is_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(taker, "SAVED_BYTES", 1)
    monkeypatch.setattr(packing, "PARCEL_BYTES", 0)
    ams, iad = await filled(), Region("iad")
    ams.expire_log()
    merge_buckets, taken = OwnedPartition.merge_buckets, 0

    async def take_some(*bucket: Any) -> None:
        nonlocal taken
        if taken == 100:
            await asyncio.Event().wait()  # until the link is cut
        taken += 1
        await merge_buckets(*bucket)

    def left(region: Region) -> int:
        states = region.manager.view.store.partitions
        return sum(len(buckets_before(states[p], "ams", 1)) for p in range(PARTITION_COUNT))

    monkeypatch.setattr(OwnedPartition, "merge_buckets", take_some)
    async with iad.listening(), shipping(ams, "iad", iad.address, gives_snapshots=True):
        await until(lambda: taken == 100, WAIT_S, "some buckets")
    monkeypatch.setattr(OwnedPartition, "merge_buckets", merge_buckets)
    again = await iad.restarted()
    left_before = left(again)
    async with again.listening(), shipping(ams, "iad", again.address, gives_snapshots=True):
        await until(lambda: holds_the_same(again, ams), WAIT_S, "the state to be there")

    assert 0 < left_before < PARTITION_COUNT * BUCKET_COUNT


async def test_what_one_region_has_of_a_region_that_is_gone_reaches_the_others() -> None:
    ams, iad, sin = await filled(), Region("iad"), Region("sin")
    await sin.manager.recover_all()
    await sin.write(put("last", '{"by": "sin"}'))
    async with ams.listening(), shipping(sin, "ams", ams.address):
        await until(has_all(ams, sin), WAIT_S, "the log of sin to be there")
    await ams.fold()

    async def are_equal() -> bool:
        await iad.fold()
        return holds_the_same(iad, ams)

    async with (
        iad.listening() as listener,
        shipping(ams, "iad", iad.address, gives_snapshots=True),
    ):
        await until(lambda: listener.has_session("ams"), WAIT_S, "a session")
        ams.peers.known["sin"] = Peer(state=EVICTED)  # sin goes only now
        await until(are_equal, WAIT_S, "both to hold the same")

    assert iad.shown("last") == {"by": "sin"}


async def test_when_the_region_that_gives_goes_away_another_one_gives_the_rest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(packing, "PARCEL_BYTES", 0)
    ams, sin, iad = await filled(), Region("sin"), Region("iad")
    async with sin.listening(), shipping(ams, "sin", sin.address):
        await until(has_all(sin, ams), WAIT_S, "the log of ams to be there")
    await sin.write(*(put(f"own-{n}") for n in range(40)))
    ams.expire_log()
    sin.expire_log()

    def left() -> int:
        states = iad.manager.view.store.partitions
        return sum(len(buckets_before(states[p], "ams", 1)) for p in range(PARTITION_COUNT))

    async with (
        iad.listening() as listener,
        shipping(ams, "iad", iad.address, gives_snapshots=True) as first,
    ):
        await until(lambda: left() < 240, WAIT_S, "some buckets")
        async with shipping(sin, "iad", iad.address, gives_snapshots=True):
            await until(lambda: listener.has_session("sin"), WAIT_S, "sin to be there")
            await first.cut()
            await until(lambda: holds_the_same(iad, sin), WAIT_S, "the state to be there")
