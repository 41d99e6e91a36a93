"""Keys and values as producers write them, and what a table reads of them."""

import io
import json

import fastavro

from schemas.writer_schemas import WriterSchema
from streams.state.tables.declarations import Envelope
from streams.state.tables.formats import Shape, read_key, read_value

PREFIX = b"\0\0\0\0\7"
CONNECT_DATA = "org.apache.kafka.connect.data."


def compact(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def record(name="Row", /, **types):
    """A type in a tuple has a default."""
    fields = [
        {"name": field, "type": one[0], "default": one[1]}
        if isinstance(one, tuple)
        else {"name": field, "type": one}
        for field, one in types.items()
    ]
    return {"type": "record", "name": name, "fields": fields}


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def struct(**types):
    fields = [
        ({"type": one} if isinstance(one, str) else one) | {"field": field}
        for field, one in types.items()
    ]
    return {"type": "struct", "fields": fields, "optional": False}


def connect_decimal(scale):
    return {"type": "bytes", "name": f"{CONNECT_DATA}Decimal", "parameters": {"scale": str(scale)}}


def enveloped(schema, payload):
    return compact({"schema": schema, "payload": payload})


def encoded(schema, datum):
    out = io.BytesIO()
    fastavro.schemaless_writer(out, schema, datum)
    return out.getvalue()


def registry(*schemas):
    return lambda _name: [WriterSchema.of(json.dumps(schema)) for schema in schemas]


def avro_shape(schema):
    return Shape.from_json({"format": "avro", "schema": WriterSchema.of(json.dumps(schema)).text})


def connect_shape(schema):
    return Shape.from_json({"format": "connect", "schema": compact(schema).decode()})


def key_of(data, *schemas):
    """Read a key, with its shape as another region gets it."""
    return _travelled(read_key(PREFIX + data if schemas else data, (), registry(*schemas)))


def row_of(data, *schemas, envelope=Envelope.NONE):
    """Read a value, with its shape as another region gets it."""
    row = read_value(PREFIX + data if schemas else data, (), registry(*schemas), envelope)
    return row and _travelled(row)


def _travelled(read):
    text, shape = read
    arrived = Shape.from_json(json.loads(json.dumps(shape.to_json())))
    assert (arrived, arrived.name) == (shape, shape.name)
    return text, arrived
