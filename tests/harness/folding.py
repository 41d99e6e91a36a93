"""Logs of several origins, folded into a partition in any order."""

from random import Random

from hypothesis import strategies as st

from schemas.changes import StateChange
from streams.state.crdt.entity import Entity
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from tests.harness.events import APPENDED_MS, batch
from tests.harness.strategies import REGIONS, changes

Log = list[list[StateChange]]  # records of one origin
logs = st.fixed_dictionaries(
    {
        r: st.lists(
            st.lists(changes(r) | changes(r, are_merging=True), min_size=1, max_size=2), max_size=4
        )
        for r in REGIONS
    }
)
orders = st.integers(0, 1 << 32).map(Random)


def registers(entity: Entity) -> object:
    fields = {key: (f.version, f.is_removed, repr(f.read())) for key, f in entity.fields.items()}
    return entity.version, entity.document, fields, entity.newest, entity.entity_type


def deliver(state: PartitionState, written: dict[str, Log], order: Random) -> None:
    """Fold all origins' records, each origin in order, mixed and some twice."""
    at = dict.fromkeys(written, 0)
    while left := [region for region in written if at[region] < len(written[region])]:
        region = order.choice(left)
        offset = order.randint(0, at[region])
        state.apply(batch(*written[region][offset]), Position(region, offset, APPENDED_MS))
        at[region] += offset == at[region]


def seen(state: PartitionState) -> object:
    return {name: (registers(e), e.materialise()) for name, e in state.entities.items()}
