"""What Hypothesis draws: changes, chunkings, damage."""

import itertools
from typing import Any

from hypothesis import strategies as st

from schemas.changes import StateChange, dump_document, remove_field, set_field
from schemas.field_writes import add_to_field, discard_member, insert_member, write_concurrent
from tests.harness.events import APPENDED_MS, delete, patch, put

ENTITIES = ("e", "f", "é")
REGIONS = ("ams", "iad", "sin")

text = st.text(st.characters(codec="utf-8"), max_size=8)
scalars: st.SearchStrategy[Any] = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(1 << 70), 1 << 70),
    st.floats(allow_nan=False, allow_infinity=False),
    text,
)
json_values: st.SearchStrategy[Any] = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(text, inner, max_size=3),
    max_leaves=3,
)
paths = st.sampled_from(("/a", "/b", "/a/x", "/a/x/y", "/~1", "/"))
documents = st.dictionaries(st.sampled_from(("a", "b", "x", "/", "")), json_values, max_size=3)
deltas = st.builds(remove_field, paths) | st.builds(set_field, paths, json_values)
members = st.sampled_from((1, 1.0, "x", True, None, [1], {"b": 1, "a": 2}))
merging = st.one_of(
    st.builds(add_to_field, paths, st.integers(-9, 9)),
    st.builds(insert_member, paths, members),
    st.builds(discard_member, paths, members),
    st.builds(write_concurrent, paths, members),
)


_ENTITIES = st.sampled_from(ENTITIES)
_TYPES = st.sampled_from(("vm", "rack", ""))
_STAMPS = st.none() | st.integers(APPENDED_MS, APPENDED_MS + 3).map(lambda wall_ms: wall_ms << 16)
_KINDS = st.sampled_from(("put", "patch", "patch", "delete"))
_DELTAS = st.lists(deltas, min_size=1, max_size=3)
_MERGING = st.lists(merging, min_size=1, max_size=3)
_SEEN = st.dictionaries(st.sampled_from(REGIONS), st.integers(0, 4))


@st.composite
def changes(
    draw: st.DrawFn, region: str, entity: str | None = None, *, are_merging: bool = False
) -> StateChange:
    """Draw a good change; equal stamps are frequent."""
    name = entity if entity is not None else draw(_ENTITIES)
    fields: dict[str, Any] = {
        "origin_region": region,
        "entity_type": draw(_TYPES),
        "hybrid_timestamp": draw(_STAMPS),
    }
    kind = draw(_KINDS)
    if kind == "put":
        return put(name, dump_document(draw(documents)), **fields)
    if kind == "patch":
        drawn = draw(_MERGING if are_merging else _DELTAS)
        if are_merging:  # whatever a region had seen, also what is still on its way to others
            fields["seen"] = [{"region": r, "offset": o} for r, o in draw(_SEEN).items()]
        return patch(name, *drawn, **fields)
    return delete(name, **fields)


def chunked(data: bytes, cuts: list[int]) -> list[bytes]:
    """Cut bytes at some places."""
    edges = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    return [data[start:end] for start, end in itertools.pairwise(edges)]
