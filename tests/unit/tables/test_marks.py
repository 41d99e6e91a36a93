"""What a row keeps of its record besides its key's text and its value."""

import json

import pytest

from schemas.errors import EventError
from streams.state.tables.formats import write_key
from streams.state.tables.formats.keys import is_spelling, spelling_of
from streams.state.tables.marks import (
    MARKS_BYTES_MAX,
    NO_MARKS,
    RowMarks,
    marked_type,
    split_type,
    with_headers,
    without_headers,
)
from streams.state.tables.rows import entity_type_of, row_type_of
from streams.state.tables.shapes import Part, Shapes, UsedShape
from tests.harness.table_formats import PREFIX, enveloped, key_of, record, struct

TYPE = entity_type_of("text", "json")
HEADERS = (("tenant", b'a"}'), ("tenant", b"\xff"), ("empty", b""))


def test_marks_follow_the_shapes_in_a_type():
    marks = RowMarks((("__TypeId__", b"a:b&c=%\xff"),), b'{ "id":1}', has_named_headers=True)
    assert split_type(marked_type(TYPE, marks)) == (TYPE, marks)
    assert row_type_of(marked_type(TYPE, marks)) == ("text", "json")
    assert split_type(TYPE) == (TYPE, NO_MARKS)
    assert split_type(f"{TYPE}:__value_schema_id=1") == (TYPE, NO_MARKS)
    with pytest.raises(EventError, match="shorten"):
        marked_type(TYPE, RowMarks(spelling=bytes(MARKS_BYTES_MAX)))


@pytest.mark.parametrize("document", ["{}", " { \n} ", '{"a":1.10}', '\n{ "a": {"b": ","} }'])
def test_named_headers_leave_a_document_as_it_was(document):
    marked = with_headers(document, HEADERS)
    assert without_headers(marked) == (document, HEADERS)
    patched = json.dumps({"new": 1} | json.loads(marked), indent=1)
    rest, headers = without_headers(patched)
    assert (json.loads(rest), headers) == ({"new": 1} | json.loads(document), HEADERS)


def test_a_document_cannot_bring_in_a_schema_id():
    assert without_headers('{"dwcp.headers":[["__key_schema_id","1"]]}') == ("{}", ())
    with pytest.raises(EventError):
        without_headers('{"dwcp.headers":[1]}')
    with pytest.raises(EventError, match="rename"):
        with_headers('{"dwcp.headers":[]}', HEADERS)


@pytest.mark.parametrize(
    ("data", "schemas", "is_usual"),
    [
        (b'{"id":1}', (), True),
        (b'{"b": "\\u00e9", "a": null}', (), True),
        (b'{"id":1} ', (), False),
        (b'{"id":"\\u00E9"}', (), False),
        (b'{"id":"<\\u003e"}', (), False),
        (b'{"a":{"z":1,"b":2}}', (), False),
        (b'{"a":1,"b":"2"}', (), True),
        (b'{"a": 1,"b": 2}', (), False),
        (b'{"b": "{1}", "a": -5}', (), True),
        (b'{"n":"n=1"}', (), True),
        (b'{"id":-0}', (), False),
        (b'{"id":1e2}', (), False),
        (b'{"id":1,"id":2}', (), False),
        (enveloped(struct(id="int32"), {"id": 1}), (), True),
        (json.dumps({"payload": {"id": 1}, "schema": struct(id="int32")}).encode(), (), False),
        (b"\2", (record(id="long"),), True),
        (b"\1\2\2\0", (record(ids={"type": "array", "items": "int"}),), False),
    ],
)
def test_a_key_gets_its_producer_s_bytes(data, schemas, is_usual):
    text, shape = key_of(data, *schemas)
    spelling = spelling_of(PREFIX + data if schemas else data, (), text, shape)
    assert (write_key(text, shape) if is_usual else spelling) == data
    assert (spelling is None) == is_usual
    assert is_spelling(data, text, shape)
    assert not is_spelling(data, f"{text}0", shape)


def test_a_json_key_is_respelled_only_as_the_region_s_own_producers_would():
    keys = (b'{"n":"a"}', rb'{"n":"\u00e9"}', b'{"n": "a"}')
    own, escaped, spaced = (key_of(key)[1] for key in keys)
    used = [UsedShape("there", Part.KEY, shape, 0) for shape in (escaped, spaced)]
    shapes = Shapes("here", Part.KEY, [UsedShape("here", Part.KEY, own, 0), *used])
    assert shapes.choices(escaped.name)[0] == escaped
    assert shapes.choices(spaced.name) == [own, spaced]
