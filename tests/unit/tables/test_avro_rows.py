"""Avro values become plain JSON, and are written again exactly or not at all."""

import contextlib
import datetime as dt
import io
import json
import random
import uuid
from decimal import Decimal

import avro.io
import avro.schema
import fastavro
import pytest

from dwcp.faust.avro_values import json_change
from schemas.errors import EventError, MalformedEventError, UnknownSchemaError
from schemas.writer_schemas import WriterSchema
from streams.state.tables.declarations import Envelope
from streams.state.tables.formats import (
    JSON,
    UnfitRowError,
    check_same_records,
    is_compatible,
    read_value,
    write_value,
)
from tests.harness.avro_samples import Sample
from tests.harness.table_formats import (
    PREFIX,
    avro_shape,
    encoded,
    logical,
    record,
    registry,
    row_of,
)

MONEY = logical("bytes", "decimal", precision=5, scale=2)
MILLIS = logical("long", "timestamp-millis")
COLOUR = {"type": "enum", "name": "Colour", "symbols": ["RED"]}
LIST = record("Node", next=["null", "Node"])


def fixed(size, name, **more):
    return logical("fixed", name, size=size, **more) | {"name": "F"}


def test_random_data_comes_back_byte_for_byte():
    for seed in range(200):
        sample = Sample(random.Random(seed))
        for data in {sample.data() for _ in range(4)}:
            if row := row_of(data, sample.schema):
                assert write_value(*row) == data, (seed, row)


def test_rows_equal_those_of_faust_apps_and_avro_python3_reads_them():
    columns = {
        "price": (MONEY, Decimal("-0.50")),
        "large": (fixed(16, "decimal", precision=38, scale=0), Decimal(10**37)),
        "day": (logical("int", "date"), dt.date(987, 2, 28)),
        "opens": (logical("int", "time-millis"), dt.time(8, 30, 0, 5_000)),
        "at": (MILLIS, dt.datetime(1969, 12, 31, 23, 59, 59, 999_000, dt.UTC)),
        "noon": (logical("long", "timestamp-micros"), dt.datetime(2024, 1, 1, 12, tzinfo=dt.UTC)),
        "token": (logical("string", "uuid"), uuid.UUID(int=5)),
        "photo": (["null", "bytes"], b"\xff\0"),
        "ratio": ("double", float("-inf")),
        "visits": ("long", 2**63 - 1),
    }
    schema = record(**{name: type_ for name, (type_, _) in columns.items()})
    datum = {name: value for name, (_, value) in columns.items()}
    document, shape = row_of(encoded(schema, datum), schema)
    assert json.loads(document) == json_change({"document": datum})["document"]
    data = write_value(document, shape)
    assert fastavro.schemaless_reader(io.BytesIO(data), json.loads(shape.schema.text)) == datum
    reader = avro.io.DatumReader(avro.schema.parse(shape.schema.text))
    assert reader.read(avro.io.BinaryDecoder(io.BytesIO(data)))["visits"] == 2**63 - 1


@pytest.mark.parametrize(
    ("type_", "bare", "datum", "expected"),
    [
        (MILLIS, "long", 2**63 - 1, "+292278994-08-17T07:12:55.807000Z"),
        (logical("long", "timestamp-nanos"), "long", -1, "1969-12-31T23:59:59.999999999Z"),
        (logical("long", "local-timestamp-micros"), "long", 1, "1970-01-01T00:00:00.000001"),
        (logical("int", "date"), "int", -719_163, "0000-12-31"),
        (logical("long", "time-micros"), "long", 86_400 * 10**6, "24:00:00"),
        (logical("string", "date"), "string", "soon", "soon"),
        (logical("bytes", "decimal", precision=1, scale=2), "bytes", b"\1", "AQ=="),
        (fixed(16, "uuid"), fixed(16, ""), bytes(16), str(uuid.UUID(int=0))),
        (fixed(12, "duration"), fixed(12, ""), b"\1\0\0\0\2\0\0\0\xac\r\0\0", "P1M2DT3.5S"),
        (["null", "int", "string"], None, "1", "1"),
        (["int", "long"], None, ("long", 1), {"long": 1}),
        (["int", "long"], None, 2**40, 2**40),
        (["string", "double"], None, float("nan"), {"double": "NaN"}),
        ([record("A", a="int"), record("B", b="int")], None, ("B", {"b": 1}), {"b": 1}),
        ([record("A", a="int"), record("B", a="int")], None, ("B", {"a": 1}), {"B": {"a": 1}}),
        (["int", {"type": "map", "values": "int"}], None, {"int": 1}, {"map": {"int": 1}}),
    ],
)
def test_json_of_a_type(type_, bare, datum, expected):
    document, _ = row_of(encoded(record(n=bare or type_), {"n": datum}), record(n=type_))
    assert json.loads(document) == {"n": expected}


def test_a_value_that_is_no_record_is_wrapped_and_a_null_record_deletes():
    assert row_of(b"\2a", "string")[0] == '{"value":"a"}'
    assert row_of(b"\2\4", ["null", record(n="int")])[0] == '{"n":2}'
    assert row_of(b"\0", ["null", record(n="int")]) is None


@pytest.mark.parametrize(
    ("type_", "text", "datum"),
    [
        (MONEY, "1.5", Decimal("1.50")),
        (MONEY, '"-999.9900"', Decimal("-999.99")),
        (logical("bytes", "decimal", precision=30, scale=20), "0.1" + "0" * 18 + "1", None),
        (MILLIS, '"1970-01-01T01:00:00.5+01:00"', 500),
        (MILLIS, "500", 500),
        ("long", "1e3", 1_000),
        ("long", "9007199254740993.0", 2**53 + 1),
        ("double", "7", 7.0),
        ("double", "0.10000000000000001", 0.1),
        ("float", "1.1", 1.1),
        (["long", "double"], "1.0", ("double", 1.0)),
    ],
)
def test_json_of_another_region_is_written_in_the_type(type_, text, datum):
    data = encoded(record(n=type_), {"n": datum or Decimal(text)})
    assert write_value(f'{{"n":{text}}}', avro_shape(record(n=type_))) == data


def test_a_decimal_s_precision_counts_no_trailing_zeros():
    """Such values may come from another region, because fastavro 1.13 writes them."""
    data = encoded(record(n=MONEY | {"precision": 7}), {"n": Decimal(12_345)})
    assert write_value('{"n":"12345.00"}', avro_shape(record(n=MONEY))) == data


@pytest.mark.parametrize(
    ("type_", "text"),
    [
        (MONEY, '"7.771"'),
        (MONEY, "7777.77"),
        (fixed(1, "decimal", precision=2), "7700"),
        (MONEY, "7e999999999"),
        (MILLIS, '"1977-01-01T00:00:00.0001Z"'),
        (MILLIS, '"1977-01-01T00:00:00"'),
        (MILLIS, '"1977-02-30T00:00:00Z"'),
        ("int", "7777777777"),
        ("int", "7.7"),
        ("int", "true"),
        ("int", "null"),
        ("double", "9007199254740993"),
        ("double", "0.77777777777777777777777"),
        ("float", "0.7777777777"),
        ("float", "7e77"),
        ("string", "77"),
        ("bytes", '"77!"'),
        (fixed(2, ""), '"7777"'),
        (COLOUR | {"default": "RED"}, '"77"'),
        (["int", "boolean"], '"77"'),
        ({"type": "map", "values": "int"}, '{"77":"77"}'),
    ],
)
def test_nothing_is_rounded_and_the_refusal_names_only_the_field(type_, text):
    shape = avro_shape(record(outer=record("Inner", n=type_)))
    with pytest.raises(UnfitRowError, match=r"field outer\.n of the row") as refusal:
        write_value(f'{{"outer":{{"n":{text}}}}}', shape)
    assert "77" not in str(refusal.value)


def test_missing_members_get_their_defaults_and_renamed_ones_their_field():
    schema = record(
        new="int",
        price=(MONEY, "\u00ff"),
        at=(MILLIS, 5),
        either=(["bytes", "string"], "\u00fe"),
        inner=(record("Inner", a="bytes", b=("int", 3)), {"a": "\u00fd"}),
        note=["string", "null"],
    )
    schema["fields"][0]["aliases"] = ["old"]
    assert write_value('{"old":1}', avro_shape(schema)) == b"\2\2\xff\n\0\2\xfe\2\xfd\6\2"


@pytest.mark.parametrize(
    ("document", "fault"),
    [("{}", "field n of the row is missing"), ('{"n":1,"m":null}', "field m of the row is not in")],
)
def test_no_member_is_dropped_or_invented(document, fault):
    with pytest.raises(UnfitRowError, match=fault):
        write_value(document, avro_shape(record(n="int")))


def test_defaults_without_end_are_refused():
    doubling = record("R0", a=("string", "x"))
    for level in range(1, 40):
        doubling = record(f"R{level}", a=(doubling, {}), b=(f"R{level - 1}", {}))
    for schema in (doubling, record("Loop", a=("Loop", {}))):
        with pytest.raises(UnfitRowError):
            write_value("{}", avro_shape(schema))


@pytest.mark.parametrize(
    ("schema", "data"),
    [
        (LIST, b"\2" * 150 + b"\0"),
        (LIST, b"\2" * 100_000 + b"\0"),
        ({"type": "array", "items": "null"}, b"\xfe" * 8 + b"\1\0"),
        ({"type": "array", "items": record(**{"n" * 9_000: "null"})}, b"\xfe\x7f\0"),
        (record(n=MONEY), encoded("bytes", b"\1" * 5_000)),
        (record(n="string"), b"\x08abc"),
        (record(n="string"), b"\1"),
        (record(n="int"), b"\0\0"),
        (record(n="long"), b"\xff" * 9 + b"\2"),
    ],
    ids=range(9),
)
def test_data_beyond_the_limits_is_refused(schema, data):
    with pytest.raises(MalformedEventError):
        row_of(data, schema)


def test_damaged_data_raises_only_event_errors():
    refusals = 0
    for seed in range(80):
        rng = random.Random(seed)
        sample = Sample(rng)
        data = bytearray(sample.data() + b"\0")
        data[rng.randrange(len(data))] = rng.randrange(256)
        try:
            row = row_of(bytes(data[:-1]), sample.schema)
            write_value(row[0] if row else "{}", avro_shape(Sample(rng).schema))
        except EventError:
            refusals += 1
    assert refusals > 40


def test_an_id_with_several_meanings_is_read_only_if_they_agree():
    assert row_of(b"\2", record(n="string"), record(n="int"), record(n="long"))[0] == '{"n":1}'
    with pytest.raises(MalformedEventError, match="several schemas"):
        row_of(b"\2", record(n="int"), record(m="int"))
    with pytest.raises(UnknownSchemaError, match="schema id 7"):
        read_value(PREFIX + b"\2", (), registry(), Envelope.NONE)


def test_an_id_in_a_header_counts_unless_the_value_is_json():
    headers, schemas_of = [("__value_schema_id", PREFIX)], registry(record(n="int"))
    assert read_value(b"{", headers, schemas_of, Envelope.NONE)[0] == '{"n":-62}'
    assert read_value(b"{}", headers, schemas_of, Envelope.NONE) == ("{}", JSON)


def test_json_schema_is_read_as_json_and_protobuf_is_refused():
    def read(schema_type):
        writer = WriterSchema.of("", schema_type=schema_type)
        return read_value(PREFIX + b'{"n":1}', (), lambda _: [writer], Envelope.NONE)

    assert read("JSON") == ('{"n":1}', JSON)
    with pytest.raises(MalformedEventError, match="Protobuf"):
        read("PROTOBUF")


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        (record(a="long"), record(a="int", b="string"), True),
        (record(a="int"), record(a="long", b="string"), False),
        (record(a="int", b="int"), record(a="int", c="int"), False),
        (record(a="int", b="int"), record(a="int", c=("int", 0)), True),
        (record(a="int"), record(a="string"), False),
        (record(a="bytes"), record(a=["null", "string"]), True),
        (record(a=["int", "null"]), record(a=["int", "string"]), False),
        (record("A", a="int"), record("B", a="int"), False),
        (record("x.A", a="int"), record("B", a="int") | {"aliases": ["A"]}, True),
        (COLOUR, COLOUR | {"symbols": ["BLUE"]}, False),
        (COLOUR, COLOUR | {"symbols": ["BLUE"], "default": "BLUE"}, True),
        (fixed(1, ""), fixed(2, ""), False),
        (LIST, record("Node", next=["null", "Node"], n="int"), True),
        (MILLIS, "long", True),
        (MILLIS, logical("long", "timestamp-micros"), False),
        (MONEY, MONEY | {"precision": 9}, True),
        (MONEY, MONEY | {"scale": 3}, False),
    ],
)
def test_compatibility(one, other, expected):
    one, other = avro_shape(one), avro_shape(other)
    assert is_compatible(one, other) == is_compatible(other, one) == expected
    assert not is_compatible(one, JSON)


CARD, IBAN = record("Card", digits="int"), record("Iban", digits="int")


@pytest.mark.parametrize(
    ("written", "wanted", "row", "is_same"),
    [
        (record("Closed", id="int"), record("Customer", id="int"), {"id": 1}, False),
        (record("crm.User", id="int"), record("bank.User", id="long"), {"id": 1}, False),
        (
            [record("Closed", id="int"), CARD],
            [record("Customer", id="int"), "int"],
            {"value": {"id": 1}},
            False,
        ),
        (record(pay=["null", CARD]), record(pay=IBAN), {"pay": {"digits": 1}}, False),
        (record(pay=["int", CARD]), record(pay=["long", IBAN]), {"pay": {"digits": 1}}, False),
        (record(pay=["int", CARD]), record(pay=["long", IBAN]), {"pay": 1}, True),
        (
            record(all={"type": "array", "items": CARD}),
            record(all={"type": "array", "items": IBAN}),
            {"all": [{"digits": 1}]},
            False,
        ),
        (CARD, IBAN | {"aliases": ["Card"]}, {"digits": 1}, True),
        (record(a="int", b="long"), record(a="long", b="int"), {"a": 1, "b": 2}, True),
    ],
)
def test_a_conversion_keeps_the_names_of_records(written, wanted, row, is_same):
    refusal = pytest.raises(UnfitRowError, match="would become")
    with contextlib.nullcontext() if is_same else refusal:
        check_same_records(json.dumps(row), avro_shape(written), avro_shape(wanted))
