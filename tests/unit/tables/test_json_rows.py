"""Values in JSON, in Connect's envelope and in Debezium's events, and the shapes that travel."""

import json

import pytest

from schemas.errors import EventError, MalformedEventError
from streams.state.tables.declarations import Envelope
from streams.state.tables.formats import (
    JSON,
    TEXT,
    Shape,
    UnfitRowError,
    is_compatible,
    write_value,
)
from tests.harness.table_formats import (
    CONNECT_DATA,
    avro_shape,
    compact,
    connect_decimal,
    connect_shape,
    encoded,
    enveloped,
    logical,
    record,
    row_of,
    struct,
)

EXACT = b'{ "price": 0.10000000000000000000010, "n": 123456789012345678901234567890 }'
COLUMNS = struct(
    price=connect_decimal(2),
    at={"type": "int64", "name": f"{CONNECT_DATA}Timestamp"},
    ratio="double",
    photo="bytes",
    note={"type": "string", "optional": True},
    sizes={"type": "map", "keys": {"type": "int8"}, "values": connect_decimal(-1)},
)
PAYLOAD = {"price": "BNI=", "at": 1, "ratio": "NaN", "photo": "/w==", "note": None}
PAYLOAD |= {"sizes": [[1, "Ag=="]]}


def change(data, *schemas):
    return row_of(data, *schemas, envelope=Envelope.DEBEZIUM)


@pytest.mark.parametrize(
    "data",
    [
        EXACT,
        b"{}\r\n",
        b'{"schema":"v1","payload":{}}',
        b'{"schema":{"type":"object"},"payload":{}}',
        b'{"schema":null,"payload":{},"more":1}',
        b'{"op":"d","before":null,"after":null,"source":{}}',
    ],
)
def test_an_object_is_its_own_document(data):
    assert row_of(data) == row_of(b"\xef\xbb\xbf" + data) == (data.decode(), JSON)
    assert write_value(data.decode(), JSON) == data


@pytest.mark.parametrize("data", [b"[1.10, 2]", b'"a"', b"null", b"1e4"])
def test_other_json_is_wrapped(data):
    document, shape = row_of(data)
    assert document == f'{{"value":{data.decode()}}}'
    assert write_value(document, shape) == data
    assert not is_compatible(shape, JSON)
    with pytest.raises(UnfitRowError, match="field more of"):
        write_value('{"value":1,"more":2}', shape)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"secret",
        b"\xffsecret",
        b'{"secret":NaN}',
        b'{"secret":1e999}',
        b'{"secret":"\\ud800"}',
        b'1,"secret":2',
        b"[" * 100 + b"]" * 100,
        b"[" * 100_000,
        enveloped(struct(n="int8"), {"n": 128}),
        enveloped(struct(n="int8"), {"n": 1, "secret": 1}),
    ],
    ids=range(11),
)
def test_an_unreadable_value_is_refused_and_not_logged(data):
    with pytest.raises(MalformedEventError, match="the value") as refusal:
        row_of(data)
    assert refusal.value.text_without_values.startswith("the value")
    assert "secret" not in refusal.value.text_without_values


def test_connect_has_the_json_of_avro_and_gets_its_own_back():
    data = enveloped(COLUMNS, PAYLOAD)
    document, shape = row_of(data)
    converted = {"price": "12.34", "at": "1970-01-01T00:00:00.001000Z", "sizes": [[1, "20"]]}
    assert json.loads(document) == PAYLOAD | converted
    assert (write_value(document, shape), shape.schema) == (data, None)
    assert row_of(json.dumps({"payload": PAYLOAD, "schema": COLUMNS}, indent=1).encode()) == (
        document,
        shape,
    )


def test_connect_keeps_a_decimal_under_another_scale_and_as_a_number():
    document, _ = row_of(enveloped(struct(n=connect_decimal(2)), {"n": "BNI="}))
    wider = struct(n=connect_decimal(3), m={"type": "int32", "default": 5})
    assert write_value(document, connect_shape(wider)) == enveloped(wider, {"n": "MDQ=", "m": 5})
    with pytest.raises(UnfitRowError, match="field n of"):
        write_value(document, connect_shape(struct(n=connect_decimal(1))))
    digits = b"12345678901234567890.10"
    numeric = enveloped(struct(n=connect_decimal(2)), {"n": 777}).replace(b"777", digits)
    assert json.loads(row_of(numeric)[0]) == {"n": digits.decode()}
    assert write_value(*row_of(numeric)) == numeric


@pytest.mark.parametrize(
    ("data", "document"),
    [
        (b'{"schema":null,"payload":%b}' % EXACT, EXACT.decode()),
        (enveloped(None, [1]), '{"value":[1]}'),
        (enveloped({"type": "string"}, "a"), '{"value":"a"}'),
    ],
)
def test_connect_without_a_struct(data, document):
    assert row_of(data)[0] == document
    assert write_value(*row_of(data)) == data


def test_connect_fills_defaults_only_outside_collections():
    inner = struct(n={"type": "int32", "default": 5})
    schema = struct(one=inner, many={"type": "array", "items": inner})
    document, shape = row_of(enveloped(schema, {"one": {}, "many": [{}]}))
    assert document == '{"one":{"n":5},"many":[{}]}'
    assert write_value(document, shape) == enveloped(schema, json.loads(document))


def test_connect_schemas_evolve_as_avro_does():
    first = connect_shape(struct(a="int16", b="string"))
    optional = {"type": "string", "optional": True}
    assert is_compatible(first, connect_shape(struct(a="int64", c=optional)))
    assert not is_compatible(first, connect_shape(struct(a="int16", c="string")))
    assert not is_compatible(first, row_of(enveloped(None, {}))[1])


def test_debezium_rows_have_the_flat_schema():
    row = struct(id="int32", price=connect_decimal(2)) | {"name": "shop.Value"}
    optional = row | {"optional": True}
    event = struct(before=optional, after=optional, op="string")
    after = {"id": 1, "price": "BNI="}
    read = change(enveloped(event, {"before": {"id": 1, "price": None}, "after": after, "op": "u"}))
    assert read == row_of(enveloped(row, after))
    assert change(b'{"after" : %b, "op":"r"}' % EXACT) == (EXACT.decode(), JSON)

    row = record("shop.Value", price=logical("bytes", "decimal", precision=9, scale=2))
    event = record("shop.Envelope", before=["null", row], after=["null", "Value"], op="string")
    assert change(b"\0\2\4\4\xd2\2c", event) == row_of(b"\4\4\xd2", row)
    assert change(encoded(event, {"before": None, "after": None, "op": "d"}), event) is None


@pytest.mark.parametrize("data", [None, enveloped(None, None), b'{"op":"d","before":{}}'])
def test_debezium_deletes(data):
    assert change(data) is None


@pytest.mark.parametrize(
    ("event", "fault"),
    [
        ({"op": "t", "source": {}}, "truncated"),
        ({"op": "m", "message": {}}, "logical decoding message"),
        ({"op": "u", "after": "{}"}, "MongoDB"),
        ({"op": "u", "after": {"body": "__debezium_unavailable_value"}}, "REPLICA IDENTITY"),
        ({"op": "d"}, "no change event"),
        ({"id": 1}, "no change event"),
        ([], "no change event"),
    ],
)
def test_debezium_events_without_a_whole_row_are_refused(event, fault):
    with pytest.raises(MalformedEventError, match=fault):
        change(compact(event))


def test_names_of_shapes_never_change():
    shapes = [TEXT, JSON, avro_shape(record(n="int")), row_of(b"1")[1], connect_shape(COLUMNS)]
    names = ["text", "json", "701030d0e476", "aa34cd9441a3", "b621993940ef"]
    assert [shape.name for shape in shapes] == names


@pytest.mark.parametrize(
    "described",
    [
        None,
        [],
        {},
        {"format": "xml"},
        {"format": "avro"},
        {"format": "avro", "schema": "{"},
        {"format": "avro", "schema": ["null"]},
        {"format": "avro", "schema": '{"type":"fixed","name":"F","size":"1"}'},
        {"format": "connect", "schema": '{"type":"object"}'},
        {"format": "json", "schema": 1},
        {"format": "json", "members": [1]},
        {"format": "json", "members": ["\ud800"]},
        {"format": "json", "traits": ["later"]},
        {"format": "json", "later": 1},
    ],
)
def test_only_a_valid_shape_is_taken_from_a_peer(described):
    with pytest.raises(EventError):
        Shape.from_json(described)
