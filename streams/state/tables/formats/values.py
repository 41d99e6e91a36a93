"""A record's value as the document of its row, and back."""

from codecs import BOM_UTF8
from typing import Any, Final, NamedTuple

from schemas.changes import DEPTH_MAX, StateChange, check_change
from schemas.errors import MalformedEventError
from schemas.framing import Headers
from schemas.input_forms import SchemasOf
from schemas.kernel.selection import kernel
from streams.state.tables.declarations import DataFormat, Envelope
from streams.state.tables.formats import connect, debezium, exact_json, plain, protobuf
from streams.state.tables.formats.errors import MisfitError, UnfitRowError, unreadable
from streams.state.tables.formats.exact_json import JSON_ERRORS
from streams.state.tables.formats.foreign import foreign_error
from streams.state.tables.formats.placeholders import check_whole, check_whole_message
from streams.state.tables.formats.readings import (
    FramedJson,
    Reading,
    Unframed,
    read_payload,
    unframed,
)
from streams.state.tables.formats.shapes import JSON, Encoding, Shape, Trait, shape_of
from streams.state.tables.formats.unwrapped import is_null_delete

Row = tuple[str, Shape]
Content = tuple[Row | None, debezium.EventSource | None]

_VALUE: Final = "value"  # the member of a row whose record has no object
_JSON_STARTS: Final = (b"{", b"[", b'"')
_PUT: Final = StateChange(
    change_id="",
    entity_id="row",
    entity_type="",
    operation="put",
    document=None,
    deltas=[],
    hybrid_timestamp=None,
    origin_region="",
)


class _Event(NamedTuple):
    """A value that should be a change event, with its schema or else its text."""

    value: Any
    encoding: Encoding
    schema: str = ""
    data: bytes = b""


def read_value(
    data: bytes | None, headers: Headers, schemas_of: SchemasOf, envelope: Envelope
) -> Row | None:
    """Return the document of a record's row and how it was written, or None if it deletes.

    Raises:
        EventError: It cannot be read; `UnknownSchemaError` if its schema is missing.
    """
    return read_content(data, headers, schemas_of, envelope)[0]


def read_content(
    data: bytes | None,
    headers: Headers,
    schemas_of: SchemasOf,
    envelope: Envelope,
    format_: DataFormat = DataFormat.AUTO,
) -> Content:
    """As `read_value`, with the source of a change event."""
    if data is None:
        return None, None
    if shape := plain.SHAPES.get(format_):
        return (plain.read_value(data, shape), shape), None
    if is_null_delete(data, headers):
        return None, None
    found: Unframed | None = None
    try:
        found = unframed(data, headers, schemas_of, "value")
        if envelope is Envelope.NONE:
            if isinstance(found, protobuf.ProtoMessage):
                check_whole_message(found.data, headers)
                return (plain.bytes_document(found.data), found.shape), None
            event, row = None, _read_row(found)
        else:
            event = _opened_event(found)
            row = None if event is None else _row_in(event)
    except RecursionError:
        raise unreadable(f"the value is nested too deep: nest at most {DEPTH_MAX} levels") from None
    except JSON_ERRORS as error:
        if isinstance(found, bytes) and not _json_in(found).lstrip().startswith(_JSON_STARTS):
            raise foreign_error(data, "value") from None
        raise unreadable(
            "the value is neither JSON nor Avro with a registry: write one of these", error
        ) from None
    if row:
        check_whole(row[0], event and event.value, headers)  # also after ExtractNewRecordState
    return row, None if event is None else debezium.source_of(event.value)


def read_source(
    data: bytes, headers: Headers, schemas_of: SchemasOf
) -> debezium.EventSource | None:
    """Return the source of a change event, even if it has no row; raises as `read_value`."""
    try:
        event = _opened_event(unframed(data, headers, schemas_of, "value"))
    except JSON_ERRORS:
        return None
    return None if event is None else debezium.source_of(event.value)


def is_event_row(document: str) -> bool:
    """Tell whether a row that was read without an envelope is a whole change event."""
    return debezium.is_event(exact_json.load(document.encode()))


def write_value(document: str, shape: Shape) -> bytes:
    """Return a row in a shape, without framing; raises `UnfitRowError`."""
    try:
        if shape.encoding in plain.ENCODINGS:
            return plain.write_value(document, shape)
        if shape.encoding is Encoding.PROTOBUF:
            return protobuf.write_value(document, shape)
        data = document.encode()
        if codec := shape.codec:
            row = exact_json.load(data)
            return codec.encode(row if codec.outline.is_object else _unwrapped(row))
        if Trait.WRAPPED in shape.traits:
            _unwrapped(exact_json.load(data))
            data = exact_json.member_text(data, _VALUE)
        is_enveloped = shape.encoding is Encoding.CONNECT
        return connect.enveloped(connect.NO_SCHEMA.encode(), data) if is_enveloped else data
    except MisfitError as misfit:
        fault = misfit.describe("the row")
    except JSON_ERRORS:
        fault = "the row is no valid JSON, or it or its defaults are nested too deep"
    raise UnfitRowError(f"{fault}: correct the row, or write one here with a schema that takes it")


def _read_row(found: Reading | FramedJson | bytes) -> Row | None:
    if isinstance(found, Reading):
        return _typed_row(found)
    if isinstance(found, FramedJson) and found.schema:
        return _untyped_row(found.data, shape_of(Encoding.JSON, found.schema))
    data = _json_in(found)
    message = connect.opened(data)
    if message is None:
        return _untyped_row(data, JSON)
    if message.payload is None:  # Connect hands it to sinks as a tombstone
        return None
    if message.schema == connect.NO_SCHEMA:
        payload = exact_json.member_text(data, "payload")
        return _untyped_row(payload, shape_of(Encoding.CONNECT, message.schema))
    return _typed_row(read_payload(message.schema, message.payload, "value"))


def _json_in(found: FramedJson | bytes) -> bytes:
    data = found if isinstance(found, bytes) else found.data
    return data.removeprefix(BOM_UTF8)  # .NET's writers add it


def _opened_event(found: Unframed) -> _Event | None:
    """Return None for Connect's form of a tombstone."""
    if isinstance(found, protobuf.ProtoMessage):
        raise unreadable(
            "a change event in Protobuf cannot be opened: have the connector write Avro or JSON"
        )
    if isinstance(found, Reading):
        return _Event(found.value, Encoding.AVRO, found.shape.definition)
    data = _json_in(found)
    if (message := connect.opened(data)) is None:
        return _Event(exact_json.load(data), Encoding.JSON, data=data)
    if message.payload is None:
        return None
    return _Event(message.payload, Encoding.CONNECT, message.schema)


def _row_in(event: _Event) -> Row | None:
    row = debezium.row_in(event.value)
    if row is None:
        return None
    if event.encoding is Encoding.AVRO:
        return _typed_row(Reading(row, debezium.avro_row_shape(event.schema)))
    if event.encoding is Encoding.JSON:
        return _untyped_row(exact_json.text_in(event.data, "after", row), JSON)
    if event.schema == connect.NO_SCHEMA:
        return _untyped_row(exact_json.dump(row), shape_of(Encoding.CONNECT, event.schema))
    return _typed_row(read_payload(debezium.connect_row_schema(event.schema), row, "value"))


def _typed_row(reading: Reading) -> Row | None:
    value, shape = reading
    assert shape.codec
    if not shape.codec.outline.is_object:
        value = {_VALUE: value}
    return None if value is None else (_document(exact_json.dump(value)), shape)


def _untyped_row(data: bytes, shape: Shape) -> Row:
    if data.lstrip().startswith(b"{"):
        return _document(data), shape
    exact_json.load(data)  # on its own, or it could add members to the row
    wrapped = shape_of(shape.encoding, shape.definition, None, Trait.WRAPPED)
    return _document(b'{"%b":%b}' % (_VALUE.encode(), data.strip())), wrapped


def _document(data: bytes) -> str:
    document = data.decode()
    if kernel.is_plain_object(data):
        return document
    try:
        check_change({**_PUT, "document": document}, 0)
    except MalformedEventError as fault:
        raise unreadable(
            f"the value is no JSON that a row can hold: write valid JSON of at most {DEPTH_MAX} "
            "levels, with numbers below 1.79e308",
            fault,
        ) from None
    return document


def _unwrapped(row: Any) -> Any:
    if type(row) is not dict or _VALUE not in row:
        raise MisfitError("is missing, and the values here are no objects").within(_VALUE)
    if len(row) > 1:
        raise MisfitError("is not in the values here").within(min(row.keys() - {_VALUE}))
    return row[_VALUE]
