"""A record's value as the document of its row, and back."""

from codecs import BOM_UTF8
from typing import Any, Final

from schemas.changes import DEPTH_MAX, StateChange, check_change
from schemas.errors import MalformedEventError
from schemas.framing import Headers
from schemas.input_forms import SchemasOf
from schemas.kernel.selection import kernel
from streams.state.tables.declarations import Envelope
from streams.state.tables.formats import connect, debezium, exact_json
from streams.state.tables.formats.errors import MisfitError, UnfitRowError, unreadable
from streams.state.tables.formats.exact_json import JSON_ERRORS
from streams.state.tables.formats.readings import FramedJson, Reading, read_payload, unframed
from streams.state.tables.formats.shapes import JSON, Encoding, Shape, Trait, shape_of

Row = tuple[str, Shape]

_VALUE: Final = "value"  # the member of a row whose record has no object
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


def read_value(
    data: bytes | None, headers: Headers, schemas_of: SchemasOf, envelope: Envelope
) -> Row | None:
    """Return the document of a record's row and how it was written, or None if it deletes.

    Raises:
        EventError: It cannot be read; `UnknownSchemaError` if its schema is missing.
    """
    if data is None:
        return None
    try:
        found = unframed(data, headers, schemas_of, "value")
        if isinstance(found, FramedJson):
            if found.schema and envelope is Envelope.NONE:
                return _untyped_row(found.data, shape_of(Encoding.JSON, found.schema))
            found = found.data
        if isinstance(found, bytes):
            found = found.removeprefix(BOM_UTF8)  # .NET's writers add it
        if envelope is Envelope.NONE:
            return _read_row(found)
        row = _read_avro_event(found) if isinstance(found, Reading) else _read_json_event(found)
    except RecursionError:
        raise unreadable(f"the value is nested too deep: nest at most {DEPTH_MAX} levels") from None
    except JSON_ERRORS as error:
        raise unreadable(
            "the value is neither JSON nor Avro with a registry: write one of these", error
        ) from None
    if row:
        debezium.check_whole(row[0])
    return row


def write_value(document: str, shape: Shape) -> bytes:
    """Return a row in a shape, without framing; raises `UnfitRowError`."""
    try:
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


def _read_row(found: Reading | bytes) -> Row | None:
    if isinstance(found, Reading):
        return _typed_row(found)
    message = connect.opened(found)
    if message is None:
        return _untyped_row(found, JSON)
    if message.payload is None:  # Connect hands it to sinks as a tombstone
        return None
    if message.schema == connect.NO_SCHEMA:
        payload = exact_json.member_text(found, "payload")
        return _untyped_row(payload, shape_of(Encoding.CONNECT, message.schema))
    return _typed_row(read_payload(message.schema, message.payload, "value"))


def _read_avro_event(event: Reading) -> Row | None:
    row = debezium.row_in(event.value)
    if row is None:
        return None
    return _typed_row(Reading(row, debezium.avro_row_shape(event.shape.definition)))


def _read_json_event(found: bytes) -> Row | None:
    message = connect.opened(found)
    if message and message.payload is None:
        return None
    row = debezium.row_in(message.payload if message else exact_json.load(found))
    if row is None:
        return None
    if message is None:
        return _untyped_row(exact_json.member_text(found, "after"), JSON)
    if message.schema == connect.NO_SCHEMA:
        return _untyped_row(exact_json.dump(row), shape_of(Encoding.CONNECT, message.schema))
    return _typed_row(read_payload(debezium.connect_row_schema(message.schema), row, "value"))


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
