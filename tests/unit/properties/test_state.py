"""Any order, any repetition, any mixture of snapshots: the same writes give the same state."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from schemas.changes import StateChange, check_change
from schemas.ids import Version
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState
from streams.state.snapshots.format import (
    MANIFEST_KEY,
    SnapshotReader,
    bucket_key,
    encode_bucket,
    encode_manifest,
    take_dirty,
)
from tests.harness.events import APPENDED_MS
from tests.harness.folding import Log, deliver, logs, orders, registers, seen
from tests.harness.strategies import REGIONS, changes


@st.composite
def writes(draw: st.DrawFn) -> list[tuple[Version, StateChange]]:
    """Draw writes of one entity with versions as a fold would give them."""
    drawn = draw(st.lists(st.sampled_from(REGIONS).flatmap(lambda r: changes(r, "e")), max_size=8))
    return [
        (Version(check_change(one, APPENDED_MS), one["origin_region"], offset, 0), one)
        for offset, one in enumerate(drawn)
    ]


def applied(done: list[tuple[Version, StateChange]]) -> tuple[Entity, int]:
    entity, total = Entity("e", 0), 0
    for version, change in done:
        total += entity.apply(change, version) or 0
    return entity, total


@given(writes(), orders)
def test_writes_of_an_entity_in_any_order_and_number_give_the_same_registers(
    done: list[tuple[Version, StateChange]], order: Random
) -> None:
    entity, total = applied(done)
    again = done + [order.choice(done) for _ in range(3) if done]
    order.shuffle(again)

    other, other_total = applied(again)

    assert registers(other) == registers(entity)
    assert repr(other.materialise()) == repr(entity.materialise())
    assert other_total == total == entity.hash + sum(f.hash for f in entity.fields.values())


@given(logs, orders, orders)
def test_regions_that_saw_the_same_writes_hold_the_same(
    written: dict[str, Log], one: Random, other: Random
) -> None:
    ours, theirs = PartitionState(0, 1), PartitionState(0, 1)
    deliver(ours, written, one)
    deliver(theirs, written, other)

    assert ours.vector == theirs.vector
    assert ours.fingerprint == theirs.fingerprint
    assert ours.visible_count == theirs.visible_count
    assert seen(ours) == seen(theirs)


def snapshot(state: PartitionState) -> list[tuple[bytes, bytes]]:
    return [
        (bucket_key(bucket, number), chunk)
        for bucket in take_dirty(state)
        for number, chunk in enumerate(encode_bucket(state, bucket))
    ]


def restored(records: list[tuple[bytes, bytes]]) -> PartitionState:
    state = PartitionState(0, 1)
    reader = SnapshotReader(state)
    for key, value in records:
        reader.feed(key, value)
    reader.finish()
    return state


@given(logs, orders)
def test_a_snapshot_holds_everything(written: dict[str, Log], order: Random) -> None:
    state = PartitionState(0, 1)
    deliver(state, written, order)

    again = restored([*snapshot(state), (MANIFEST_KEY, encode_manifest(state.vector, "ams", 0))])

    assert again.vector == state.vector
    assert again.fingerprint == state.fingerprint
    assert again.visible_count == state.visible_count
    assert seen(again) == seen(state)


@given(logs, logs, orders)
def test_chunks_newer_or_older_than_the_manifest_and_a_replay_hold_everything(
    early: dict[str, Log], late: dict[str, Log], order: Random
) -> None:
    state, records = PartitionState(0, 1), []
    deliver(state, early, order)
    manifest = (MANIFEST_KEY, encode_manifest(state.vector, "ams", 0))
    records = [*snapshot(state), manifest]
    everything = {region: early[region] + late[region] for region in REGIONS}
    deliver(state, everything, order)
    newer = snapshot(state)
    records += newer[: order.randint(0, len(newer))]

    again = restored(records)
    deliver(again, everything, order)

    assert again.vector == state.vector
    assert again.fingerprint == state.fingerprint
    assert seen(again) == seen(state)
