"""With the exact schemas, avro-python3 and fastavro keep every value's type, in both directions."""

import io
import itertools
import json

import avro.io
import avro.schema
import fastavro
import pytest
from avro.schemanormalization import Fingerprint, ToParsingCanonicalForm

from schemas.input_forms import Form, form_of, read_exact
from schemas.registry import FOLDER, decode_event, encode_event, event_header
from tests.harness.events import patch

VALUES = [
    *(None, True, False, "", "4", "zürich", {"json": "[1,2.0]"}),
    *(0, 1, 4, -22, 1 << 31, (1 << 53) + 1, 1798297489071000001, (1 << 63) - 1, -(1 << 63)),
    *(0.0, -0.0, 1.0, 4.0, 0.1, 1e300),
]
OPERATIONS = ["set", "remove", "add", "insert", "discard", "concurrent"]
NAMES = ["StateChange", "StateBatch"]


def schema_text(name):
    return (FOLDER / "exact" / f"{name}.avsc").read_text()


def write_python3(name, record):
    out = io.BytesIO()
    schema = avro.schema.parse(schema_text(name))
    avro.io.DatumWriter(schema).write(record, avro.io.BinaryEncoder(out))
    return out.getvalue()


def write_fastavro(name, record):
    out = io.BytesIO()
    fastavro.schemaless_writer(out, json.loads(schema_text(name)), record)
    return out.getvalue()


def read_python3(name, data):
    schema = avro.schema.parse(schema_text(name))
    return avro.io.DatumReader(schema).read(avro.io.BinaryDecoder(io.BytesIO(data)))


def read_fastavro(name, data):
    return fastavro.schemaless_reader(io.BytesIO(data), json.loads(schema_text(name)))


def record_of(name, values):
    pairs = itertools.product(OPERATIONS, values)
    deltas = [{"path": "/n", "operation": operation, "value": value} for operation, value in pairs]
    change = patch("e", *deltas, key_space="default", base_version=None, trace_id=None, seen=[])
    return change if name == "StateChange" else {"producer": "p", "changes": [change]}


def wrapped(name):
    return record_of(name, [{"double": v} if isinstance(v, float) else v for v in VALUES])


def text(record):
    """In JSON text 4, 4.0 and true differ."""
    return json.dumps(record, sort_keys=True)


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("write", [write_python3, write_fastavro])
@pytest.mark.parametrize("read", [read_python3, read_fastavro])
def test_each_library_reads_what_each_wrote(name, write, read):
    assert text(read(name, write(name, wrapped(name)))) == text(wrapped(name))


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("write", [write_python3, write_fastavro])
def test_we_read_it_under_its_own_fingerprint_and_under_that_of_version_2(name, write):
    canonical = ToParsingCanonicalForm(avro.schema.parse(schema_text(name)))
    body = write(name, wrapped(name))
    own = b"\xc3\x01" + Fingerprint(canonical, "CRC-64-AVRO") + body
    version_2 = event_header(name) + body

    assert (form_of(own), form_of(version_2)) == (Form.EXACT, None)
    assert text(read_exact(own)) == text((name, record_of(name, VALUES)))
    assert text(decode_event(version_2)) == text((name, record_of(name, VALUES)))


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("read", [read_python3, read_fastavro])
def test_each_library_reads_what_we_wrote(name, read):
    ours = encode_event(name, record_of(name, VALUES))

    assert text(read(name, ours[10:])) == text(wrapped(name))


@pytest.mark.parametrize("write", [write_python3, write_fastavro])
@pytest.mark.parametrize("value", [0.25, 4.0, 1 << 63])
def test_a_value_that_has_no_branch_is_refused_by_the_writer(write, value):
    with pytest.raises((avro.io.AvroTypeException, ValueError)):
        write("StateChange", record_of("StateChange", [value]))
