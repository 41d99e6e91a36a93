"""A writer's schema is read by Avro's rules, unless the change would lose meaning."""

import io
import json
import uuid

import avro.io
import avro.schema
import fastavro
import pytest

from schemas.errors import EventError
from schemas.framing import IdKind, framings
from schemas.input_forms import Form, form_of, published_schemas, read_record
from schemas.registry import FOLDER, decode_event, encode_event
from schemas.writer_schemas import WriterSchema, parse
from tests.harness.events import encode_with

PREFIX = b"\0\0\0\0\7"
GUID = uuid.UUID(int=5)
ADD = {"path": "/n", "operation": "add", "value": 2}
CHANGE = {
    "change_id": "p/1",
    "entity_id": "e",
    "entity_type": "vm",
    "operation": "patch",
    "deltas": [ADD],
    "origin_region": "ams",
}
EXPECTED = decode_event(encode_event("StateChange", CHANGE))
OPTIONAL = {"type": ["null", "string"], "default": None}


def text_of(name):
    return (FOLDER / f"{name}.avsc").read_text()


def edited(*extra, record=None, delta=None, base="history/StateChange.2", **fields):
    """Return our schema with fields updated, or dropped if None."""
    schema = json.loads(text_of(base))

    def edit(found, edits):
        kept = [field for field in found["fields"] if edits.get(field["name"], {}) is not None]
        found["fields"] = [field | edits.get(field["name"], {}) for field in kept]

    edit(schema["fields"][6]["type"]["items"], delta or {})
    edit(schema, fields)
    return schema | {"fields": [*schema["fields"], *extra]} | (record or {})


def payload(schema, datum):
    return encode_with(fastavro.parse_schema(schema), datum)


def read(schema, datum=CHANGE):
    writer = WriterSchema.of(json.dumps(schema))
    return read_record(PREFIX + payload(schema, datum), schemas_of=lambda _: [writer])


def with_delta(**fields):
    return CHANGE | {"deltas": [ADD | fields]}


OPERATIONS = {"type": "enum", "name": "Operation", "symbols": ["upsert", "patch"]}
MORE_OPERATIONS = edited(operation={"type": OPERATIONS | {"default": "patch"}})
OTHER = {"type": "record", "name": "Ping", "fields": []}
COMPATIBLE = {
    "optional field": (edited({"name": "source", **OPTIONAL}), CHANGE | {"source": "x"}),
    "reordered": (edited(record={"fields": edited()["fields"][::-1]}), CHANGE),
    "dropped": (edited(seen=None, document=None, trace_id=None, key_space=None), CHANGE),
    "namespace": (edited(record={"name": "acme.StateChange"}), CHANGE),
    "record alias": (edited(record={"name": "Vm", "aliases": ["dwcp.StateChange"]}), CHANGE),
    "field alias": (
        edited(entity_id={"name": "id", "aliases": ["entity_id"]}),
        CHANGE | {"id": "e"},
    ),
    "int": (edited(delta={"value": {"type": "int", "default": 0}}), CHANGE),
    "bytes": (edited(entity_id={"type": "bytes"}), CHANGE | {"entity_id": b"e"}),
    "nullable": (edited(entity_type=OPTIONAL, key_space=OPTIONAL), CHANGE),
    "unused symbol": (MORE_OPERATIONS, CHANGE),
    "union": ([OTHER, edited()], ("dwcp.StateChange", CHANGE)),
    "similar name": (
        edited({"name": "seen_at", "type": "long"}, seen=None),
        CHANGE | {"seen_at": 1},
    ),
    "empty lifetime": (edited({"name": "ttl_s", **OPTIONAL}), CHANGE),
}


@pytest.mark.parametrize(("schema", "datum"), COMPATIBLE.values(), ids=COMPATIBLE)
def test_a_compatible_schema_gives_the_same_change(schema, datum):
    assert repr(read(schema, datum)) == repr(EXPECTED)


@pytest.mark.parametrize("case", ["optional field", "reordered", "dropped", "unused symbol"])
def test_an_independent_avro_agrees(case):
    schema, datum = COMPATIBLE[case]
    schemas = map(avro.schema.parse, (json.dumps(schema), text_of("history/StateChange.2")))
    decoder = avro.io.BinaryDecoder(io.BytesIO(payload(schema, datum)))

    assert read(schema, datum)[1] == avro.io.DatumReader(*schemas).read(decoder)


@pytest.mark.parametrize("value", [None, True, 1, 1 << 62, 1.0, "one", {"json": "[1]"}])
@pytest.mark.parametrize("base", ["history/StateChange.2", "exact/StateChange"])
def test_values_keep_their_types(value, base):
    written = {"double": value} if "exact" in base and isinstance(value, float) else value
    schema = edited({"name": "source", **OPTIONAL}, base=base)

    assert repr(read(schema, with_delta(value=written))[1]["deltas"][0]["value"]) == repr(value)


DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}
LOSSY = {
    "operation = 'upsert'": (MORE_OPERATIONS, CHANGE | {"operation": "upsert"}),
    "lacks the field entity_id": (edited(entity_id=None), CHANGE),
    "lacks the field value": (edited(delta={"value": None}), with_delta(operation="set")),
    "lacks the field document": (edited(document=None), CHANGE | {"operation": "put"}),
    "call it hybrid_timestamp": (
        edited(hybrid_timestamp={"name": "hybridTimestamp"}),
        CHANGE | {"hybridTimestamp": 5},
    ),
    "ttl_s would be ignored": (edited({"name": "ttl_s", "type": "int"}), CHANGE | {"ttl_s": 0}),
    "entity_id is written as null": (edited(entity_id=OPTIONAL), CHANGE | {"entity_id": None}),
    "entity_id is written as long": (edited(entity_id={"type": "long"}), CHANGE | {"entity_id": 1}),
    "value is a decimal": (
        edited(delta={"value": {"type": ["null", DECIMAL]}}),
        with_delta(value=b"1"),
    ),
    "no UTF-8": (edited(entity_id={"type": "bytes"}), CHANGE | {"entity_id": b"\xff"}),
    "Ping is neither StateChange": ([OTHER, edited()], ("Ping", {})),
}


@pytest.mark.parametrize("why", LOSSY)
def test_what_would_lose_meaning_is_refused(why):
    with pytest.raises(EventError, match=f"schema id 7: .*{why}"):
        read(*LOSSY[why])


def record_of(name, **fields):
    return {
        "type": "record",
        "name": name,
        "fields": [{"name": field, "type": type_} for field, type_ in fields.items()],
    }


def doubling(levels):
    inner = record_of("E0")
    for level in range(levels):
        inner = record_of(f"E{level + 1}", left=inner, right=f"E{level}")
    return inner


CHAIN = record_of("Link", next=["null", "Link"])
UNREADABLE = {
    "long chain": (CHAIN, b"\2" * 100_000 + b"\0"),
    "its own field": (record_of("Loop", again="Loop"), b""),
    "doubling": (doubling(40), b""),
    "billions of nulls": ({"type": "array", "items": "null"}, b"\xfe\xff\xff\xff\x7f\0"),
    "endless number": ("long", b"\xff" * 100_000 + b"\0"),
    "65 bits": ("long", b"\xff" * 9 + b"\2"),
    "negative branch": (["null", "int"], b"\1\2"),
    "negative length": ("string", b"\1"),
    "cut": ("double", b"\0"),
}


@pytest.mark.parametrize(("type_", "data"), UNREADABLE.values(), ids=UNREADABLE)
def test_data_that_would_end_or_stall_a_node_is_refused(type_, data):
    writer = WriterSchema.of(json.dumps(edited({"name": "extra", "type": type_})))

    with pytest.raises(EventError, match="do not decode"):
        read_record(PREFIX + payload(edited(), CHANGE) + data, schemas_of=lambda _: [writer])


@pytest.mark.parametrize("field", [{"name": 5, "type": "null"}, {"name": "a", "type": [["null"]]}])
def test_an_invalid_schema_that_a_registry_has_taken_is_refused(field):
    writer = WriterSchema.of(json.dumps(edited(field)))

    with pytest.raises(EventError, match="no valid Avro schema"):
        read_record(PREFIX + payload(edited(), CHANGE), schemas_of=lambda _: [writer])


def test_every_type_is_read_as_fastavro_reads_it():
    fields = {
        "numbers": ({"type": "array", "items": "long"}, [0, -1, 64, -(1 << 63), (1 << 63) - 1]),
        "nulls": ({"type": "array", "items": "null"}, [None] * 3),
        "map": ({"type": "map", "values": ["int", "float", "bytes"]}, {"é": 1, "b": 0.5, "": b"x"}),
        "fixed": (["null", {"type": "fixed", "name": "Two", "size": 2}], b"ab"),
        "enum": (["null", OPERATIONS], "patch"),
        "chain": (CHAIN, {"next": {"next": {"next": None}}}),
        "plain": ({"type": "array", "items": ["boolean", "double"]}, [True, False, 0.1]),
    }
    schema = record_of("All", **{name: type_ for name, (type_, _) in fields.items()})
    data = payload(schema, {name: value for name, (_, value) in fields.items()})
    expected = fastavro.schemaless_reader(io.BytesIO(data), schema, None, return_named_type=True)

    assert repr(parse(WriterSchema.of(json.dumps(schema))).read(data)) == repr(expected)


def test_an_array_may_come_in_blocks_with_their_sizes():
    numbers = parse(WriterSchema.of('{"type": "array", "items": "int"}'))

    assert numbers.read(b"\3\4\2\4" + b"\2\6" + b"\0") == [1, 2, 3]


def test_references_may_be_nested_and_shared():
    names = ["JsonValue", "FieldDelta", "OriginPosition", "JsonValue", "StateChange", "StateBatch"]
    references = [text_of(f"dwcp.{name}") for name in names]
    writer = WriterSchema.of('["dwcp.StateChange", "dwcp.StateBatch"]', references)
    batch = encode_event("StateBatch", {"producer": "p", "changes": [CHANGE]})

    assert read_record(PREFIX + b"\2" + batch[10:], schemas_of=lambda _: [writer]) == decode_event(
        batch
    )


@pytest.mark.parametrize("text", ["", "syntax = 'proto3';", "4", '{"type": "a.B"}', "[[]]", "{}"])
def test_what_is_no_schema_reads_nothing(text):
    with pytest.raises(EventError):
        read_record(PREFIX + b"\0\0", schemas_of=lambda _: [WriterSchema.of(text)])


def test_a_json_schema_s_record_is_a_change_in_json():
    value = PREFIX + b'{"entity": "e", "add": {"/n": 2}}'
    writer = WriterSchema.of("{}", schema_type="JSON")

    assert read_record(value, (), "ams", lambda _: [writer])[1]["deltas"] == [ADD]


@pytest.mark.parametrize("change_id", ["p/1", "", "{" * 16])
@pytest.mark.parametrize(
    ("prefix", "headers", "name"),
    [
        (PREFIX, [], "id 7"),
        (b"\1" + GUID.bytes, [], f"guid {GUID}"),
        (bytes(8) + b"\7", [], "globalId 7"),
        (b"", [("__value_schema_id", PREFIX)], "id 7"),
        (b"", [("__value_schema_id", b"\1" + GUID.bytes)], f"guid {GUID}"),
        (b"", [("apicurio.value.globalId", bytes(7) + b"\7")], "globalId 7"),
        (b"", [("apicurio.value.contentId", b"\0\0\0\7")], "contentId 7"),
        (PREFIX, [("__key_schema_id", b"\0\0\0\0\3")], "id 7"),
        (PREFIX, [("__value_schema_id", b"\0\0\0\0\3")], "id 7"),
    ],
)
def test_each_way_to_name_a_schema_is_found(prefix, headers, name, change_id):
    value = prefix + payload(edited(), CHANGE | {"change_id": change_id})

    def schemas_of(asked):
        return published_schemas(asked) if str(asked) == f"schema {name}" else []

    assert read_record(value, headers, "ams", schemas_of)[1]["change_id"] == change_id


@pytest.mark.parametrize("value", [encode_event("StateChange", CHANGE), b' {"entity": "e"}'])
def test_what_releases_apply_is_not_claimed_for_a_header(value):
    assert form_of(value, [("__value_schema_id", PREFIX)]) is None


def test_glue_s_format_is_recognised():
    value = b"\3\0" + GUID.bytes + b"data"

    assert (form_of(value), framings(value)[0].schema.kind) == (Form.FRAMED, IdKind.GLUE)


def test_of_several_schemas_all_that_fit_must_agree():
    value = PREFIX + payload(edited(), CHANGE)
    swapped = edited(entity_id={"name": "entity_type"}, entity_type={"name": "entity_id"})
    texts = [json.dumps(edited()), text_of("exact/StateChange"), '"string"', json.dumps(swapped)]
    writers = [*map(WriterSchema.of, texts)]

    assert read_record(value, schemas_of=lambda _: writers[:-1]) == EXPECTED
    with pytest.raises(EventError, match="several schemas"):
        read_record(value, schemas_of=lambda _: writers)
