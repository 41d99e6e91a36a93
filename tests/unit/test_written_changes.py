"""Services without Avro write changes as JSON, in the words of `POST /state`."""

import json

import pytest

from schemas.errors import MalformedEventError
from schemas.written_changes import read_written
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState


def applied(*values: object) -> PartitionState:
    state = PartitionState(0, 1)
    for offset, value in enumerate(values):
        outcome = state.apply(json.dumps(value).encode(), Position("eu", offset, 1_000 + offset))
        assert outcome.rejected == []
    return state


def test_json_changes_are_applied_like_any_other() -> None:
    state = applied(
        {"entity": "vm-1", "type": "vm", "document": {"power": "on"}},
        {"entity": "vm-1", "add": {"/starts": 1}, "insert": {"/tags": ["a"]}},
        {"entity": "vm-1", "add": {"/starts": 1}, "patch": {"/power": "off"}},
    )
    entity = state.entities["vm-1"]
    assert entity.materialise() == {"power": "off", "starts": 2, "tags": ["a"]}
    assert (
        not applied({"entity": "a", "document": {}}, {"entity": "a", "document": None})
        .entities["a"]
        .is_visible
    )


@pytest.mark.parametrize(
    ("value", "said"),
    [
        (b"{", "Expecting"),
        (b"{}", "name the entity"),
        (b'{"entity": "a"}', "send either document"),
        (b'{"entity": "a", "document": {"x": 1}, "add": {"/n": 1}}', "document = {'x': 1}"),
        (b'{"entity": "a", "color": 1}', "known are"),
        (b'{"entity": "a", "discard": {"/t": [1]}}', "over HTTP"),
    ],
)
def test_what_is_no_change_says_why(value: bytes, said: str) -> None:
    with pytest.raises(MalformedEventError, match=said):
        read_written(value, "eu")
