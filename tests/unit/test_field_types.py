"""Counters, sets and concurrent fields: what two regions do at once is kept."""

import itertools
from typing import Any

import pytest

from schemas.changes import FieldDelta, StateChange, remove_field, set_field
from schemas.clocks import pack_stamp
from schemas.field_writes import add_to_field, discard_member, insert_member, write_concurrent
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from tests.harness.events import APPENDED_MS, delete, event, patch, put

Write = tuple[str, int, StateChange]  # region, offset in its log, change


def write(region: str, offset: int, *deltas: FieldDelta, **seen: int) -> Write:
    """Return a patch whose writer's region had seen other regions' logs so far."""
    positions = [{"region": name, "offset": at} for name, at in seen.items()]
    return region, offset, patch("e", *deltas, origin_region=region, seen=positions)


def shown(*writes: Write) -> dict[str, Any] | None:
    """Return what readers see, after checking that every order of arrival shows the same."""
    found = []
    for order in itertools.permutations(writes):
        state = PartitionState(0, 1)
        at: dict[str, int] = {}
        for region, offset, change in order:
            if offset < at.get(region, 0):
                break  # a region's log is read in order
            at[region] = offset + 1
            assert not state.apply(event(change), Position(region, offset, APPENDED_MS)).rejected
        else:
            found.append((state.fingerprint, state.entities["e"].materialise()))
    assert found
    assert all(one == found[0] for one in found)
    return found[0][1]


def stamped(time: int, one: Write) -> Write:
    region, offset, change = one
    return region, offset, {**change, "hybrid_timestamp": pack_stamp(APPENDED_MS, time)}


def test_two_regions_that_add_one_end_at_two() -> None:
    assert shown(
        write("ams", 0, add_to_field("/n", 1)), write("iad", 0, add_to_field("/n", 1))
    ) == {"n": 2}


def test_a_counter_sums_what_each_region_added() -> None:
    writes = (
        write("ams", 0, add_to_field("/n", 5), add_to_field("/n", -2)),
        write("ams", 1, add_to_field("/n", 0.5)),
        write("iad", 0, add_to_field("/n", 1 << 53)),
    )

    assert shown(*writes) == {"n": 3.5 + (1 << 53)}


def test_two_regions_that_each_insert_a_tag_keep_both() -> None:
    assert shown(
        write("ams", 0, insert_member("/tags", "a")), write("iad", 0, insert_member("/tags", "b"))
    ) == {"tags": ["a", "b"]}


def test_a_discard_removes_what_its_region_had_seen_in_whatever_order_it_arrives() -> None:
    inserted = write("ams", 3, insert_member("/tags", "a"))

    assert shown(inserted, write("iad", 0, discard_member("/tags", "a"), ams=4)) == {"tags": []}


def test_two_writers_of_one_region_conflict_as_those_of_two_do() -> None:
    first = write("ams", 0, write_concurrent("/by", "ann"), insert_member("/tags", "a"))
    other = write("ams", 1, write_concurrent("/by", "bob"), insert_member("/tags", "a"), ams=1)
    deltas = (write_concurrent("/by", "eve"), discard_member("/tags", "a"))

    assert shown(first, other, write("ams", 2, *deltas, ams=1)) == {
        "by": ["bob", "eve"],
        "tags": ["a"],
    }
    assert shown(first, other, write("ams", 2, *deltas)) == {"by": ["eve"], "tags": []}


def test_a_late_value_is_replaced_by_who_had_seen_it() -> None:
    late = (
        write("ams", 0, write_concurrent("/by", "ann")),
        write("ams", 1, write_concurrent("/by", "bob"), ams=0),
    )

    assert shown(*late, write("iad", 0, write_concurrent("/by", "eve"), ams=2)) == {"by": ["eve"]}
    assert shown(*late, write("iad", 0, write_concurrent("/by", "eve"), ams=1)) == {
        "by": ["bob", "eve"]
    }


def test_who_inserts_while_another_one_discards_wins() -> None:
    first, again = (write("ams", n, insert_member("/tags", "a")) for n in (3, 4))

    assert shown(first, again, write("iad", 0, discard_member("/tags", "a"), ams=4)) == {
        "tags": ["a"]
    }


def test_a_region_discards_all_that_stands_before_in_its_own_log() -> None:
    both = write("ams", 0, insert_member("/tags", "a"), discard_member("/tags", "a"))

    assert shown(both, write("ams", 1, insert_member("/tags", "b"))) == {"tags": ["b"]}


def test_members_are_told_apart_as_json() -> None:
    members = (1, 1.0, True, {"a": 1, "b": 2}, {"b": 2, "a": 1}, 1 << 70)

    found = shown(write("ams", 0, *(insert_member("/s", member) for member in members)))

    assert repr(found) == repr({"s": [1, 1.0, 1 << 70, True, {"a": 1, "b": 2}]})


def test_values_that_did_not_know_of_each_other_are_shown_side_by_side() -> None:
    ours = write("ams", 0, write_concurrent("/owner", "ann"))
    theirs = write("iad", 0, write_concurrent("/owner", "bob"))
    knowing = write("sin", 0, write_concurrent("/owner", "eve"), ams=1, iad=1)

    assert shown(ours, theirs) == {"owner": ["ann", "bob"]}
    assert shown(ours, theirs, knowing) == {"owner": ["eve"]}


def test_two_who_wrote_the_same_do_not_disagree() -> None:
    writes = (write(region, 0, write_concurrent("/owner", "ann")) for region in ("ams", "iad"))

    assert shown(*writes) == {"owner": ["ann"]}


def test_a_put_does_not_reset_counters_sets_and_concurrent_fields() -> None:
    fields = (add_to_field("/n", 2), insert_member("/s", 1), write_concurrent("/c", 0))
    document = put("e", '{"n":50,"x":1}', origin_region="iad")

    assert shown(write("ams", 0, *fields), ("iad", 0, document)) == {
        "n": 2,
        "x": 1,
        "s": [1],
        "c": [0],
    }


def test_a_delete_hides_them_until_somebody_puts_again() -> None:
    counted = stamped(1, write("ams", 0, add_to_field("/n", 2)))
    gone = ("iad", 0, delete("e", origin_region="iad", hybrid_timestamp=pack_stamp(APPENDED_MS, 2)))
    back = (
        "iad",
        1,
        put("e", "{}", origin_region="iad", hybrid_timestamp=pack_stamp(APPENDED_MS, 3)),
    )

    assert shown(counted, gone) is None
    assert shown(counted, gone, back) == {"n": 2}


def test_a_field_used_as_two_types_shows_the_type_written_last_and_keeps_both() -> None:
    counted = stamped(1, write("ams", 0, add_to_field("/n", 2)))
    patched = stamped(2, write("iad", 0, set_field("/n", "two")))
    removed = stamped(3, write("iad", 1, remove_field("/n")))
    again = stamped(4, write("ams", 1, add_to_field("/n", 1)))

    assert shown(counted, patched) == {"n": "two"}
    assert shown(counted, patched, removed) == {}
    assert shown(counted, patched, removed, again) == {"n": 3}


@pytest.mark.parametrize(
    "delta",
    [
        {"path": "/n", "operation": "add", "value": True},
        {"path": "/n", "operation": "add", "value": "1"},
        {"path": "/n", "operation": "add", "value": float("nan")},
        {"path": "/n", "operation": "add", "value": (1 << 53) + 1},
        {"path": "/s", "operation": "insert", "value": {"json": "{"}},
    ],
)
def test_what_no_type_takes_is_refused(delta: Any) -> None:
    state = PartitionState(0, 1)

    outcome = state.apply(event(patch("e", delta)), Position("ams", 0, APPENDED_MS))

    assert [one.error.reason for one in outcome.rejected] == ["MalformedEvent"]
