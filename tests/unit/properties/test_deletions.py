"""Deletions are forgotten one day, and whatever comes later, regions that did so hold the same."""

from random import Random
from unittest import mock

from hypothesis import given
from hypothesis import strategies as st

from schemas.changes import AGE_MS_MAX, FieldDelta, StateChange
from schemas.clocks import pack_stamp
from streams.state.crdt import agenda, partition
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState, bucket_of
from tests.harness.events import APPENDED_MS, batch, delete, patch, put
from tests.harness.folding import orders
from tests.harness.reviewed_regions import ENTITY, World
from tests.harness.strategies import REGIONS

DAY_S = 86_400
Record = tuple[int, StateChange]  # append time


def set_field(value: int) -> FieldDelta:
    return {"path": "/n", "operation": "set", "value": value}


@st.composite
def logs(draw: st.DrawFn) -> dict[str, list[Record]]:
    """Draw logs whose records are days apart, with stamps as old as they may be."""
    found: dict[str, list[Record]] = {}
    for region in REGIONS:
        time_ms, records = APPENDED_MS, []
        for number in range(draw(st.integers(0, 8))):
            time_ms += draw(st.integers(0, 2 * AGE_MS_MAX))
            age_ms = draw(st.sampled_from((0, 1, AGE_MS_MAX // 2, AGE_MS_MAX)))
            made = draw(
                st.sampled_from((put("a", f'{{"is": {number}}}'), patch("a", set_field(number))))
                | st.just(delete("a"))
            )
            stamp = pack_stamp(time_ms - age_ms)
            change = made | {"origin_region": region, "hybrid_timestamp": stamp}
            records.append((time_ms, change))
        found[region] = records
    return found


def deliver(written: dict[str, list[Record]], order: Random, *, is_forgetful: bool) -> object:
    """Fold all logs, each in order; return what readers see, and the fingerprint."""
    state, at = PartitionState(0, 1), dict.fromkeys(written, 0)
    while left := [region for region in written if at[region] < len(written[region])]:
        region = order.choice(left)
        time_ms, change = written[region][at[region]]
        outcome = state.apply(batch(change), Position(region, at[region], time_ms))
        assert not outcome.rejected
        at[region] += 1
        for bucket in range(BUCKET_COUNT) if is_forgetful else ():
            state.collect(bucket, written)
    entity = state.entities.get("a")
    return entity and entity.materialise(), state.fingerprint, state.visible_count


@given(logs(), orders)
def test_whoever_forgets_deletions_holds_the_same(
    written: dict[str, list[Record]], order: Random
) -> None:
    remembered = deliver(written, order, is_forgetful=False)

    assert deliver(written, order, is_forgetful=True) == remembered


def test_a_deletion_is_forgotten_when_all_regions_were_heard_long_after_it() -> None:
    state = PartitionState(0, 1)
    state.apply(batch(put("a")), Position("ams", 0, APPENDED_MS))
    state.apply(batch(delete("a")), Position("ams", 1, APPENDED_MS))
    bucket = state.entities["a"].bucket
    later_ms = APPENDED_MS + 2 * AGE_MS_MAX + 1
    state.apply(batch(), Position("ams", 2, later_ms))

    state.collect(bucket, ("ams", "iad"))
    assert "a" in state.entities  # iad is away

    state.apply(batch(), Position("iad", 0, later_ms))
    state.collect(bucket, ("ams", "iad"))
    assert "a" not in state.entities


def test_collection_looks_only_at_what_is_written_or_due() -> None:
    world = World("ams")
    (ams,) = world
    for day in range(10):
        for number in range(50):
            for document in ({"n": 1}, None):
                ams.write({"entity": f"job-{day}-{number}", "document": document})
            ams.write({"entity": f"vm-{day}-{number}", "document": {"n": 1}, "ttl_s": DAY_S})
        world.wait(1)
    ams.collect()
    ams.write({"entity": "job-9-0", "document": {"n": 2}})
    world.now_ms += DAY_S * 500
    world.wait(4)

    with mock.patch.object(partition, "collect", wraps=partition.collect) as collect:
        ams.collect()

    visited = {call.args[0].entity_id for call in collect.call_args_list}
    assert visited == {f"job-0-{number}" for number in range(50)}
    assert len(ams.state.entities) == sum(map(len, ams.state.buckets)) == 950
    world.wait(15)
    ams.collect()
    assert [name for name in ams.state.entities if name.startswith("job")] == ["job-9-0"]


def test_the_agenda_holds_a_renewed_entity_a_bounded_number_of_times() -> None:
    world = World("ams")
    (ams,) = world
    for _ in range(3 * agenda.SPARE_ENTRIES):
        ams.write({"document": None})
        ams.settle()
        ams.state.collect(bucket_of(ENTITY), ["ams"])

    assert len(ams.state.agenda._pages[bucket_of(ENTITY)].later) <= agenda.SPARE_ENTRIES + 2
    world.wait(15)
    ams.collect()
    assert not ams.state.entities
