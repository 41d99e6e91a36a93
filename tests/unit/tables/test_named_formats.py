"""Keys and values of Kafka's own serializers, and of Protobuf with a registry."""

import base64
import json

import pytest
from google.protobuf import descriptor_pb2

from schemas.errors import EventError
from schemas.protobuf_schemas import ProtoFile, joined, message_names
from schemas.writer_schemas import Format, WriterSchema
from streams.state.tables.declarations import DataFormat, Envelope
from streams.state.tables.formats import (
    Shape,
    UnfitRowError,
    plain,
    read_content,
    read_key,
    write_key,
    write_value,
)
from streams.state.tables.naming import has_same_ids
from tests.harness.table_formats import PREFIX, key_of

BYTES, STRING, INT, LONG = plain.SHAPES
PROTO = """// message Commented {
syntax = "proto3";
package shop.v1;
option (note) = { message: "message Quoted {" };
enum Kind { A = 0; }
message Key { /* } */ int64 id = 1; oneof way { string message = 2; } }
message Order { enum State { B = 0; } message Line {} message Note { message Text {} } }
"""
SCHEMA = WriterSchema(joined([ProtoFile(PROTO)]), Format.PROTOBUF)


def no_registry(_name):
    raise AssertionError("plain data was inspected")


def travelled(shape):
    return Shape.from_json(json.loads(json.dumps(shape.to_json())))


@pytest.mark.parametrize(
    ("format_", "data", "text", "value"),
    [
        (LONG, b"\0\0\0\0\1\0\0\0", "16777216", 16777216),
        (LONG, b"\x80" + bytes(7), "-9223372036854775808", -(1 << 63)),
        (INT, b"\xff\xff\xff\xfe", "-2", -2),
        (STRING, '{"id": "é"} '.encode(), '{"id": "é"} ', '{"id": "é"} '),
        (STRING, b"\0\0\0\0\7a", "\0\0\0\0\7a", "\0\0\0\0\7a"),
        (STRING, b"", "", ""),
        (BYTES, b"\0\0\0\0\7\xff", "0000000007ff", "AAAAAAf/"),
        (BYTES, b"", "", ""),
    ],
)
def test_plain_data_is_written_as_it_was_read(format_, data, text, value):
    key_text, key_shape = read_key(data, (), no_registry, format_)
    (document, shape), _ = read_content(data, (), no_registry, Envelope.NONE, format_)
    assert (key_text, json.loads(document)) == (text, {"value": value})
    assert write_key(text, travelled(key_shape)) == write_value(document, travelled(shape)) == data


@pytest.mark.parametrize(
    ("format_", "text"),
    [(LONG, "017"), (LONG, "1_0"), (LONG, "a"), (INT, str(1 << 31)), (BYTES, "AB"), (BYTES, "a")],
)
def test_no_two_ids_share_a_key(format_, text):
    with pytest.raises(UnfitRowError):
        write_key(text, plain.SHAPES[format_])


@pytest.mark.parametrize("format_", plain.SHAPES)
@pytest.mark.parametrize("document", ["{}", '{"value":"AA==","more":"x"}', '{"value":true}'])
def test_a_row_that_was_changed_over_http_may_not_fit(format_, document):
    with pytest.raises(UnfitRowError):
        write_value(document, plain.SHAPES[format_])


def test_a_string_has_a_shape_of_its_own_only_where_its_id_would_differ():
    usual, special = (read_key(key, (), no_registry, STRING)[1] for key in (b"a", b'{"id":1}'))
    in_json, number = key_of(b'{"id":1}')[1], plain.SHAPES[LONG]
    assert has_same_ids(usual.name, in_json.name)
    assert has_same_ids(usual.name, special.name)
    assert has_same_ids(number.name, in_json.name)
    assert not has_same_ids(special.name, in_json.name)
    assert not has_same_ids(usual.name, plain.SHAPES[BYTES].name)


def test_messages_are_found_by_their_indexes():
    assert message_names(SCHEMA.text) == {
        (0,): "shop.v1.Key",
        (1,): "shop.v1.Order",
        (1, 0): "shop.v1.Order.Line",
        (1, 1): "shop.v1.Order.Note",
        (1, 1, 0): "shop.v1.Order.Note.Text",
    }


def test_messages_are_found_in_a_descriptor():
    file = descriptor_pb2.DESCRIPTOR
    names = message_names(joined([ProtoFile(base64.b64encode(file.serialized_pb).decode())]))
    outer = [*file.message_types_by_name.values()]
    assert [name for at, name in names.items() if len(at) == 1] == [one.full_name for one in outer]
    assert names[2, 1] == outer[2].nested_types[1].full_name


@pytest.mark.parametrize("is_in_header", [False, True])
@pytest.mark.parametrize(
    ("indexes", "name"),
    [(b"\0", "Key"), (b"\2\0", "Key"), (b"\4\2\0", "Order.Line"), (b"\7\n\5Order", "Order")],
)
def test_protobuf_keeps_its_indexes(indexes, name, is_in_header):
    message = b"\x08\x11"
    data = message if is_in_header else PREFIX + indexes + message
    headers = [(f"__{part}_schema_id", PREFIX + indexes) for part in ("key", "value")]
    arguments = data, headers if is_in_header else (), lambda _name: [SCHEMA]
    text, key_shape = read_key(*arguments)
    (document, shape), _ = read_content(*arguments, Envelope.NONE, DataFormat.PROTOBUF)
    assert (text, document) == (f"shop.v1.{name}:0811", '{"value":"CBE="}')
    assert write_key(text, travelled(key_shape)) == indexes + message
    assert write_value(document, travelled(shape)) == indexes + message


@pytest.mark.parametrize("payload", [b"", b"\1", b"\4\2", b"\0\0", b"\2\x10", b"\xfe\x7f"])
def test_a_broken_protobuf_key_is_an_error_of_its_record(payload):
    with pytest.raises(EventError):
        read_key(PREFIX + payload, (), lambda _name: [SCHEMA])


def test_an_id_with_two_protobuf_schemas_is_not_guessed():
    other = WriterSchema(joined([ProtoFile("message Other {}")]), Format.PROTOBUF)
    with pytest.raises(EventError, match="several schemas"):
        read_content(PREFIX + b"\0", (), lambda _name: [SCHEMA, other], Envelope.NONE)
