"""Reads the keys and values that have a schema, in a registry or in Connect's envelope."""

from typing import Any, NamedTuple

from schemas.errors import EventError, UnknownSchemaError
from schemas.framing import Framing, Headers, framings, indexes_in_headers
from schemas.input_forms import SchemasOf
from schemas.writer_schemas import Format, UnfitDataError, WriterSchema
from streams.state.tables.formats import exact_json
from streams.state.tables.formats.avro import avro_codec
from streams.state.tables.formats.connect import connect_codec
from streams.state.tables.formats.errors import MisfitError, unreadable
from streams.state.tables.formats.exact_json import JSON_ERRORS
from streams.state.tables.formats.protobuf import ProtoMessage, read_message
from streams.state.tables.formats.shapes import Encoding, Shape, Trait, shape_of


class Reading(NamedTuple):
    """A JSON value, and how it was written."""

    value: Any
    shape: Shape


class FramedJson(NamedTuple):
    """JSON, and the JSON Schema that its framing has named; that is empty if it cannot travel."""

    data: bytes
    schema: str


Framed = Reading | FramedJson | ProtoMessage
Unframed = Framed | bytes


def unframed(data: bytes, headers: Headers, schemas_of: SchemasOf, part: str) -> Unframed:
    """Read a "key" or "value" if it is Avro; else return it without any framing.

    Raises:
        EventError: Its schema is unknown or unusable, or the schemas that it may name disagree.
    """
    if not headers and data >= b" ":  # each framing begins with a control character
        return data
    ways = framings(data, headers, is_key=part == "key")
    if not ways or _is_json_object(data):  # a header may be left over from another record
        return data
    readings: list[Framed] = []
    misfit: EventError | None = None
    for way in ways:
        for writer in schemas_of(way.schema):
            payload = way.payload
            if writer.format is Format.PROTOBUF and len(payload) == len(data):
                payload = indexes_in_headers(headers, is_key=part == "key") + data
            try:
                readings.append(_read(payload, writer))
            except UnfitDataError as error:
                misfit = _misfit(way, writer, part, error)
    if not readings:
        raise misfit or _unknown(ways[0], part)
    if len(readings) == 1:
        return readings[0]
    if len({*map(_content, readings)}) > 1:
        raise unreadable(
            f"{ways[0].schema} stands for several schemas, which read the {part} differently: "
            "register the producer's schema under a new id, for example with another doc"
        )
    # A stored note of a JSON Schema may lack its text.
    return max(readings, key=lambda one: isinstance(one, FramedJson) and bool(one.schema))


def read_payload(schema: str, payload: Any, part: str) -> Reading:
    """Read the payload of a Connect schema; raises `EventError`."""
    codec = connect_codec(schema)
    try:
        value = codec.read(payload)
    except MisfitError as misfit:
        raise unreadable(
            f"the {part} does not fit the Connect schema beside it: correct the producer",
            misfit.describe("the payload"),
        ) from None
    traits = [Trait.NUMERIC_DECIMALS] if codec.finds_numeric_decimals(payload) else []
    return Reading(value, shape_of(Encoding.CONNECT, schema, None, *traits))


def _read(payload: bytes, writer: WriterSchema) -> Framed:
    if writer.format is Format.PROTOBUF:
        return read_message(payload, writer)
    if writer.format is Format.AVRO:
        value = avro_codec(writer.text).decode(payload)
        return Reading(value, shape_of(Encoding.AVRO, writer.text))
    if writer.format is Format.JSON and is_json(payload):
        return FramedJson(payload, writer.text)
    raise UnfitDataError


def _unknown(way: Framing, part: str) -> EventError:
    """Logs do not get the id, since it may be the beginning of a binary key or value."""
    text = (
        f"the {part} is binary, or names a schema that this region's registry does not know: "
        f"register the schema, or give the table a --{part}-format"
    )
    return UnknownSchemaError(f"{text} ({way.schema})").logged_as(text)


def _misfit(way: Framing, writer: WriterSchema, part: str, error: UnfitDataError) -> EventError:
    if writer.format is Format.OTHER:
        return unreadable(
            f"the {part}'s {way.schema} is no valid Avro, or of a kind that a table cannot read: "
            "write Avro, JSON, or Protobuf with Confluent's framing"
        )
    text = f"the {part} cannot be read with its {way.schema}: check the producer's registry"
    return unreadable(text, str(error))


def _content(reading: Framed) -> bytes | ProtoMessage:
    """Return what a reading is compared by, in which 1, 1.0 and true differ."""
    if isinstance(reading, ProtoMessage):  # any schema seems to fit it
        return reading
    return reading.data if isinstance(reading, FramedJson) else exact_json.dump(reading.value)


def _is_json_object(data: bytes) -> bool:
    return data.lstrip().startswith(b"{") and is_json(data)


def is_json(data: bytes) -> bool:
    """Tell whether data is one JSON value."""
    try:
        exact_json.load(data)
    except JSON_ERRORS:
        return False
    return True
