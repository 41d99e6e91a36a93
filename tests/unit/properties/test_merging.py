"""Buckets of another region join ours as if we had applied its writes ourselves."""

from random import Random

from hypothesis import given

from schemas.registry import decode_event
from streams.state.crdt.entity_records import vector_of
from streams.state.crdt.merging import merge_bucket
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.snapshots.format import encode_bucket
from tests.harness.folding import Log, deliver, logs, orders, seen


def prefixes(written: dict[str, Log], order: Random) -> dict[str, Log]:
    return {region: log[: order.randint(0, len(log))] for region, log in written.items()}


def take_over(ours: PartitionState, theirs: PartitionState) -> None:
    for bucket in range(BUCKET_COUNT):
        chunks = [decode_event(chunk)[1] for chunk in encode_bucket(theirs, bucket)]
        entities = [entity for chunk in chunks for entity in chunk["entities"]]
        merge_bucket(ours, bucket, entities, vector_of(chunks[0]["vector"]))
    ours.reach(ours.floor())


@given(logs, orders)
def test_two_regions_joined_hold_what_the_writes_of_both_make(
    written: dict[str, Log], order: Random
) -> None:
    ours, theirs, both = (PartitionState(0, 1) for _ in range(3))
    here, there = prefixes(written, order), prefixes(written, order)
    deliver(ours, here, order)
    deliver(theirs, there, order)
    deliver(both, {r: max(here[r], there[r], key=len) for r in written}, order)

    take_over(ours, theirs)

    assert ours.vector == both.vector
    assert ours.fingerprint == both.fingerprint
    assert ours.visible_count == both.visible_count
    assert seen(ours) == seen(both)
    assert not ours.buckets_ahead

    deliver(ours, written, order)
    deliver(both, written, order)
    assert ours.fingerprint == both.fingerprint
    assert seen(ours) == seen(both)
