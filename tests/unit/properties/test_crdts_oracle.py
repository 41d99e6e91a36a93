"""The library `crdts` as a second opinion on what our fields show.

Two rules make it reliable: one counter id a region, and a clock that gives no stamp twice.
"""

from random import Random

import crdts
from hypothesis import given
from hypothesis import strategies as st

from schemas.changes import remove_field, set_field
from schemas.clocks import pack_stamp
from schemas.field_writes import add_to_field
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from tests.harness.events import APPENDED_MS, event, patch
from tests.harness.folding import orders
from tests.harness.strategies import REGIONS

regions = st.sampled_from(REGIONS)


@given(st.lists(st.tuples(regions, st.integers(1, 9), st.booleans()), max_size=12))
def test_counters_show_what_its_counter_set_reads(written: list[tuple[str, int, bool]]) -> None:
    ours, theirs = PartitionState(0, 1), crdts.CounterSet()
    ours.apply(event(patch("e", add_to_field("/n", 0))), Position("ams", 0, APPENDED_MS))
    for offset, (region, amount, is_up) in enumerate(written, 1):
        change = patch("e", add_to_field("/n", amount if is_up else -amount), origin_region=region)
        ours.apply(event(change), Position(region, offset, APPENDED_MS))
        (theirs.increase if is_up else theirs.decrease)(region, amount)

    assert ours.entities["e"].materialise() == {"n": theirs.read()}


@given(
    st.lists(
        st.tuples(regions, st.sampled_from("abc"), st.none() | st.integers(0, 9)), max_size=12
    ),
    orders,
)
def test_registers_show_what_its_map_reads(
    written: list[tuple[str, str, int | None]], order: Random
) -> None:
    writer, reader = crdts.LWWMap(), crdts.LWWMap()
    reader.clock.uuid = writer.clock.uuid
    ours = PartitionState(0, 1)
    updates = []
    for stamp, (region, name, value) in enumerate(written, 1):
        writer.clock.counter = stamp
        theirs = writer.unset(name, region) if value is None else writer.set(name, value, region)
        delta = remove_field(f"/{name}") if value is None else set_field(f"/{name}", value)
        ours_stamp = pack_stamp(APPENDED_MS, stamp)
        updates.append((region, theirs, patch("e", delta, hybrid_timestamp=ours_stamp)))
    order.shuffle(updates)
    for offset, (region, theirs, change) in enumerate(updates):
        reader.update(theirs)
        moved = event({**change, "origin_region": region})
        ours.apply(moved, Position(region, offset, APPENDED_MS))

    shown = ours.entities["e"].materialise() if written else {}
    assert shown == {name: value for name, value in reader.read().items() if value is not None}
