"""Snapshots: taken in pieces, joined in any mixture, complete before they count."""

from pathlib import Path

import pytest

from schemas.amendments import SWITCH
from schemas.ids import Version
from schemas.registry import decode_event
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState, bucket_of
from streams.state.snapshots.format import (
    CHUNK_BYTES,
    MANIFEST_KEY,
    SnapshotReader,
    bucket_key,
    chunk_numbers,
    encode_bucket,
    encode_manifest,
    loading_chunk,
    take_dirty,
)
from tests.harness.events import APPENDED_MS, delete, event, patch, put

NAMES = [f"vm-{i}" for i in range(300)]


def filled() -> PartitionState:
    """Return a state with puts, patches on puts, patches alone, and tombstones."""
    state = PartitionState(0, 1)
    for offset, name in enumerate(NAMES):
        state.apply(event(put(name, '{"a":1,"é":[null]}')), Position("ams", offset, APPENDED_MS))
    for offset, name in enumerate(NAMES[:100]):
        deltas = patch(
            name,
            {"path": "/a", "operation": "set", "value": 2.5},
            {"path": "/b", "operation": "set", "value": {"json": '{"c":true}'}},
            {"path": "/x", "operation": "remove", "value": None},
            origin_region="iad",
            entity_type="patched",
        )
        state.apply(event(deltas), Position("iad", offset, APPENDED_MS + 1))
    state.apply(event(delete("vm-1")), Position("ams", 300, APPENDED_MS + 2))
    state.apply(event(put("rack", "{}", entity_type="rack")), Position("ams", 301, APPENDED_MS + 2))
    lonely = patch("lonely", {"path": "/a", "operation": "set", "value": True})
    state.apply(event(lonely), Position("ams", 302, APPENDED_MS + 2))
    return state


def records_of(state: PartitionState, replica_offset: int = 77) -> list[tuple[bytes, bytes | None]]:
    manifest = encode_manifest(state.vector, "ams", replica_offset)
    records: list[tuple[bytes, bytes | None]] = [
        (bucket_key(bucket, number), chunk)
        for bucket in take_dirty(state)
        for number, chunk in enumerate(encode_bucket(state, bucket, is_stored=True))
    ]
    return [*records, (MANIFEST_KEY, manifest)]


def restored(records: list[tuple[bytes, bytes | None]]) -> tuple[PartitionState, SnapshotReader]:
    state = PartitionState(0, 1)
    reader = SnapshotReader(state)
    for key, value in records:
        reader.feed(key, value)
    reader.finish()
    return state, reader


def shown(state: PartitionState) -> dict[str, tuple[str, Version | None, object]]:
    return {
        name: (entity.entity_type, entity.newest, entity.materialise())
        for name, entity in state.entities.items()
    }


def test_a_restored_state_is_the_same() -> None:
    state = filled()

    again, reader = restored(records_of(state))

    assert shown(again) == shown(state)
    assert again.vector == state.vector
    assert again.fingerprint == state.fingerprint
    assert again.visible_count == state.visible_count
    assert reader.replica_offset == 77


def test_plain_entities_are_stored_packed_after_a_switch_and_come_back_whole():
    state, resident = filled(), frozenset({"eu"})
    state.apply(SWITCH, Position("ams", 303, APPENDED_MS))
    for offset, name in enumerate(("eu/vm", "untyped", "untyped", "rack"), 304):
        written = put(name, '{"é":1}', entity_type="")
        state.apply(event(written), Position("ams", offset, APPENDED_MS + offset))
    state.set_resident(resident)
    records = records_of(state)
    again = PartitionState(0, 1, resident)
    reader = SnapshotReader(again)
    for key, value in records:
        reader.feed(key, value)

    assert reader.finish() == len(state.entities) == sum(map(len, again.buckets))
    chunks = [decode_event(value)[1] for _, value in records[:-1]]
    packed = {name for chunk in chunks for part in chunk["plain"] for name in part["entity_ids"]}
    assert packed == {*NAMES[100:], "eu/vm", "untyped"}
    assert (again.fingerprint, again.visible_count) == (state.fingerprint, state.visible_count)
    for name, entity in state.entities.items():
        assert entity_record(again.entities[name], {}) == entity_record(entity, {})
        assert again.entities[name].bucket == entity.bucket


def test_packed_entities_frozen_long_ago_still_load():
    state = PartitionState(0, 1)
    golden = Path(__file__).parent / "formats" / "golden" / "SnapshotBucket.4.hex"

    list(loading_chunk(state, decode_event(bytes.fromhex(golden.read_text()))[1]))

    entity = state.entities["vm-17"]
    assert (entity.version, entity.places) == (Version(7 << 16, "ams", 8, 1), (5, 6))
    assert (entity.bucket, entity.hash) == (bucket_of("vm-17"), entity.rehashed())


def test_a_restored_state_is_clean() -> None:
    again, _ = restored(records_of(filled()))

    assert again.dirty == set()


def test_a_snapshot_without_manifest_was_never_completed() -> None:
    again, reader = restored(records_of(filled())[:-1])

    assert again.entities == {}
    assert again.vector == {}
    assert reader.replica_offset == 0


def test_the_number_of_entities_is_told() -> None:
    state = PartitionState(0, 1)
    reader = SnapshotReader(state)
    for key, value in records_of(filled()):
        reader.feed(key, value)

    assert reader.finish() == len(NAMES) + 2


def test_only_buckets_that_changed_are_taken() -> None:
    state = filled()
    assert set(take_dirty(state)) == {entity.bucket for entity in state.entities.values()}
    state.apply(event(delete("vm-7")), Position("ams", 400, APPENDED_MS + 9))
    bucket = state.entities["vm-7"].bucket

    assert take_dirty(state) == [bucket]
    assert take_dirty(state) == []


def test_buckets_newer_than_the_manifest_and_a_replay_from_it_give_the_same_state() -> None:
    state = filled()
    old_manifest = records_of(state)[-1]
    changes = [event(delete("vm-5")), event(put("new")), event(put("vm-5", '{"again":1}'))]
    for offset, value in enumerate(changes, 303):
        state.apply(value, Position("ams", offset, APPENDED_MS + offset))
    state.dirty = set(range(BUCKET_COUNT))

    again, _ = restored([*records_of(state)[:-1], old_manifest])
    assert again.vector["ams"] == 303
    for offset, value in enumerate(changes, 303):
        assert not again.apply(value, Position("ams", offset, APPENDED_MS + offset)).is_duplicate

    assert shown(again) == shown(state)
    assert again.fingerprint == state.fingerprint


def test_of_two_copies_of_a_bucket_the_newer_counts() -> None:
    state = filled()
    old = records_of(state)
    for offset, name in enumerate(NAMES, 303):
        state.apply(
            event(put(name, f'{{"n":{offset}}}')), Position("ams", offset, APPENDED_MS + 10)
        )
    stale = [(key.rpartition(b"/")[0] + b"/9", value) for key, value in old[:-1]]

    again, _ = restored([*stale, *records_of(state), *stale])

    assert shown(again) == shown(state)
    assert again.fingerprint == state.fingerprint


def test_a_deleted_chunk_is_gone_and_the_reader_knows_which_stand() -> None:
    records = records_of(filled())
    bucket = int(records[0][0].split(b"/")[1])

    _, before = restored(records)
    again, after = restored([*records, (records[0][0], None)])

    assert before.standing[bucket] == {0}
    assert after.standing[bucket] == set()
    assert all(entity.bucket != bucket for entity in again.entities.values())


def test_the_manifest_says_where_a_replay_begins() -> None:
    _, manifest = decode_event(encode_manifest(filled().vector, "iad", 9))

    assert manifest == {
        "bucket_count": BUCKET_COUNT,
        "state_offset": 100,
        "replica_offset": 9,
        "origins": [{"region": "ams", "offset": 303}, {"region": "iad", "offset": 100}],
        "replaced": [],
    }


def test_a_large_bucket_becomes_several_chunks_of_whole_entities() -> None:
    document = '{"a":"' + "x" * 100_000 + '"}'
    state = PartitionState(0, 1)
    names = [f"e{i}" for i in range(7)]
    state.buckets[0] = [Entity(name, 0) for name in names]
    for entity in state.buckets[0]:
        entity.apply(put(entity.entity_id, document), Version(1, "ams", 0, 0))

    chunks = encode_bucket(state, 0)

    found = [decode_event(chunk)[1] for chunk in chunks]
    assert {len(chunk["entities"]) for chunk in found[:-1]} == {3}
    assert [e["entity_id"] for chunk in found for e in chunk["entities"]] == names
    assert [chunk["chunk"] for chunk in found] == list(range(len(chunks)))
    assert {chunk["chunk_count"] for chunk in found} == {len(chunks)}
    assert max(map(len, chunks)) < 2 * CHUNK_BYTES


@pytest.mark.parametrize(
    ("standing", "count", "numbers"),
    [
        (set(), 1, [0]),
        (set(), 3, [0, 1, 2]),
        ({0}, 1, [0]),
        ({4, 2}, 1, [2]),
        ({0, 1}, 2, [2, 3]),
        ({2, 3}, 3, [0, 1, 4]),
        ({0}, 0, []),
    ],
)
def test_no_chunk_is_written_over_while_another_could_still_be_missing(
    standing: set[int], count: int, numbers: list[int]
) -> None:
    assert chunk_numbers(standing, count) == numbers
