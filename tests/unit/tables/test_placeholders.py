"""No row keeps what Debezium writes for an unchanged large column."""

import json

import pytest

from schemas.errors import EventError
from streams.state.tables.declarations import Envelope
from streams.state.tables.formats import read_value
from streams.state.tables.formats.placeholders import check_whole, check_whole_message
from tests.harness.table_formats import CONNECT_DATA, compact, enveloped, registry, row_of, struct

TEXT = "__debezium_unavailable_value"
NUMBERS = [*TEXT.encode()]
# As Debezium 3.4 has written them for PostgreSQL 15. The BLOB follows Oracle's and MySQL's code.
COLUMNS = {
    "text": TEXT,
    "bytea": "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "a BLOB in hex": TEXT.encode().hex(),
    "hstore": compact({TEXT: TEXT}).decode(),
    "hstore as a map": {TEXT: TEXT},
    "integer[]": NUMBERS,
    "text[]": [TEXT],
    "uuid[]": ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"],
    "bytea[]": ["X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="],
}


@pytest.mark.parametrize("column", COLUMNS)
def test_each_form_is_refused_in_an_event_and_in_a_flat_row(column):
    row = {"id": 1, "big": COLUMNS[column]}
    with pytest.raises(EventError, match="REPLICA IDENTITY FULL"):
        row_of(compact({"op": "u", "after": row}), envelope=Envelope.DEBEZIUM)
    with pytest.raises(EventError, match="REPLICA IDENTITY FULL"):
        row_of(json.dumps(row).encode())


def test_an_array_of_connect_s_dates_is_refused():
    dates = {"type": "array", "items": {"type": "int32", "name": f"{CONNECT_DATA}Date"}}
    with pytest.raises(EventError, match="REPLICA IDENTITY FULL"):
        row_of(enveloped(struct(big=dates), {"big": NUMBERS}))


@pytest.mark.parametrize("value", [f"why {TEXT}?", NUMBERS[:5], [*NUMBERS, 1], "1970-04-06"])
def test_a_value_that_resembles_one_is_kept(value):
    assert json.loads(row_of(compact({"big": value}))[0]) == {"big": value}


@pytest.mark.parametrize(
    ("connector", "remedy"),
    [
        ("postgresql", "REPLICA IDENTITY FULL"),
        ("oracle", "ReselectColumnsPostProcessor"),
        ("mysql", "binlog_row_image"),
        ("mariadb", "binlog_row_image"),
    ],
)
def test_the_remedy_is_only_that_of_the_record_s_database(connector, remedy):
    header = "__debezium.context.connectorName", connector.encode()
    for row, event, headers in (
        ({}, {"source": {"connector": connector}}, ()),
        ({"__source_connector": connector}, None, ()),
        ({}, None, (header,)),
    ):
        with pytest.raises(EventError) as raised:
            check_whole(json.dumps({"big": TEXT, **row}), event, headers)
        remedies = "REPLICA IDENTITY FULL", "ReselectColumnsPostProcessor", "binlog_row_image"
        assert [one for one in remedies if one in str(raised.value)] == [remedy]


def test_an_event_of_oracle_names_its_remedy():
    change = {"op": "u", "source": {"connector": "oracle"}, "after": {"big": TEXT}}
    with pytest.raises(EventError, match=r"column: set lob\.enabled"):
        row_of(compact(change), envelope=Envelope.DEBEZIUM)


def test_a_rewritten_delete_is_not_told_to_update_its_row():
    with pytest.raises(EventError, match=r"handling\.mode=tombstone"):
        row_of(compact({"big": TEXT, "__deleted": "true"}))


def test_a_field_of_protobuf_is_refused_only_if_it_is_the_placeholder():
    def message(text):
        return b"\x08\x01\x12%c%b" % (len(text), text.encode())

    check_whole_message(message(f"why {TEXT}?"), ())
    with pytest.raises(EventError, match="REPLICA IDENTITY FULL"):
        check_whole_message(message(TEXT), ())


def test_json_s_null_deletes_a_row_only_if_debezium_has_sent_it():
    context = (("__debezium.context.connectorName", b"postgresql"),)
    assert read_value(b"null", context, registry(), Envelope.NONE) is None
    assert row_of(b"null")[0] == '{"value":null}'
