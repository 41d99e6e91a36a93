"""The envelope {"schema": …, "payload": …} of Kafka Connect's JsonConverter.

A row has Connect's decimals, dates, times and timestamps as it has Avro's. The payload's own form,
such as a decimal's unscaled bytes, would change its meaning under another version of the schema.
"""

import functools
from decimal import Decimal
from typing import Any, Final, NamedTuple

from schemas.datum_reader import Conversion, Type
from streams.state.tables.formats import exact_json, scalars
from streams.state.tables.formats.codecs import CODECS_MAX, SCHEMA_ERRORS, Outline
from streams.state.tables.formats.errors import MisfitError
from streams.state.tables.formats.exact_json import JSON_ERRORS, NUMBERS

NO_SCHEMA: Final = "null"
_START, _MIDDLE = b'{"schema":', b',"payload":'
_DECIMAL: Final = "org.apache.kafka.connect.data.Decimal"
_TIMES: Final = {
    ("int32", "org.apache.kafka.connect.data.Date"): ("int", "date"),
    ("int32", "org.apache.kafka.connect.data.Time"): ("int", "time-millis"),
    ("int64", "org.apache.kafka.connect.data.Timestamp"): ("long", "timestamp-millis"),
}
_INTEGERS: Final = {"int8": "int", "int16": "int", "int32": "int", "int64": "long"}


class Message(NamedTuple):
    """An envelope that was opened.

    Attributes:
        schema: Compact JSON, or `NO_SCHEMA`.
    """

    schema: str
    payload: Any


class _Ways(NamedTuple):
    """From a payload to a row, and back. Both raise `MisfitError`."""

    read: Conversion
    write: Conversion


def opened(data: bytes) -> Message | None:
    """Return what is in an envelope; None for any other data."""
    if b'"payload"' not in data or b'"schema"' not in data:
        return None
    head, _, rest = data.partition(_MIDDLE)
    try:
        # Most of each record is its schema, which is thus parsed only once.
        if head.startswith(_START) and rest.endswith(b"}") and (schema := _schema_text(head)):
            return Message(schema, exact_json.load(rest[:-1]))
    except JSON_ERRORS:
        pass
    try:
        whole = exact_json.load(data)
        if type(whole) is not dict or whole.keys() != {"schema", "payload"}:
            return None
        schema = _schema_text(_START + exact_json.dump(whole["schema"]))
    except JSON_ERRORS:
        return None
    return Message(schema, whole["payload"]) if schema else None


def enveloped(schema: bytes, payload: bytes) -> bytes:
    """Put JSON into an envelope."""
    return b"".join((_START, schema, _MIDDLE, payload, b"}"))


class ConnectCodec:
    """The `Codec` of a Connect schema.

    Args:
        text: The schema.
        has_numeric_decimals: It writes them as with `decimal.format=NUMERIC`, not as base64.
    """

    def __init__(self, text: str, *, has_numeric_decimals: bool) -> None:
        self._text = text.encode()
        self._schema = exact_json.load(self._text)
        self._has_numeric_decimals = has_numeric_decimals
        self.read, self._write = self._compiled(self._schema)
        is_struct = self._schema["type"] == "struct"
        self._fields = {one["field"]: one for one in self._schema["fields"]} if is_struct else {}
        self._decimals = [name for name, field in self._fields.items() if _is_decimal(field)]
        required = [name for name, field in self._fields.items() if not field.get("optional")]
        self.outline = Outline(
            is_object=is_struct or _is_object_map(self._schema),
            fields=tuple(self._fields) if is_struct else None,
            required=tuple(required),
        )

    def decode(self, data: bytes, /) -> Any:
        """Read what `encode` wrote."""
        message = opened(data)
        assert message
        return self.read(message.payload)

    def encode(self, value: Any, /) -> bytes:
        """Write a value in its envelope; raises `MisfitError`."""
        return enveloped(self._text, exact_json.dump(self._write(value)))

    def finds_numeric_decimals(self, payload: Any) -> bool:
        """Tell whether a payload that `read` took has a column of decimals as a JSON number."""
        if type(payload) is not dict:
            return type(payload) in NUMBERS and _is_decimal(self._schema)
        return any(type(payload.get(name)) in NUMBERS for name in self._decimals)

    def struct_in(self, name: str) -> str | None:
        """Return the schema of a field, as one that is not optional, if it is a struct."""
        field = self._fields.get(name)
        if field is None or field["type"] != "struct":
            return None
        schema = {key: one for key, one in field.items() if key not in ("field", "default")}
        return exact_json.Style().dump(schema | {"optional": False})

    def _compiled(self, schema: Any) -> _Ways:
        ways = self._required(schema)
        if not schema.get("optional"):
            return ways
        read, write = ways
        return _Ways(
            lambda value: None if value is None else read(value),
            lambda value: None if value is None else write(value),
        )

    def _required(self, schema: Any) -> _Ways:
        match schema["type"]:
            case "struct":
                return self._struct(schema["fields"])
            case "array":
                items = self._compiled(schema["items"])
                return _Ways(*(functools.partial(_array, way) for way in items))
            case "map":
                convert = _object if _is_object_map(schema) else _pairs
                keys, values = self._compiled(schema["keys"]), self._compiled(schema["values"])
                return _Ways(
                    *(functools.partial(convert, *p) for p in zip(keys, values, strict=True))
                )
        if _is_decimal(schema):
            return _decimal(_scale(schema), is_numeric=self._has_numeric_decimals)
        return _scalar(schema)

    def _struct(self, fields: list[Any]) -> _Ways:
        ways = {field["field"]: self._compiled(field) for field in fields}
        if len(ways) != len(fields) or not all(type(name) is str for name in ways):
            raise ValueError("each field needs a name of its own")
        # Connect gives a missing member its default, which the schema has in the payload's form.
        defaults = {
            field["field"]: field.get("default")
            for field in fields
            if "default" in field or field.get("optional")
        }
        reads = {name: way.read for name, way in ways.items()}
        writes = {name: way.write for name, way in ways.items()}
        return _Ways(
            functools.partial(_members, reads, defaults, lambda name: reads[name](defaults[name])),
            functools.partial(_members, writes, defaults, defaults.get),
        )


@functools.lru_cache(maxsize=CODECS_MAX)
def connect_codec(text: str, *, has_numeric_decimals: bool = False) -> ConnectCodec:
    """Return the codec of a schema; raises one of `SCHEMA_ERRORS`."""
    return ConnectCodec(text, has_numeric_decimals=has_numeric_decimals)


def as_avro(schema: Any) -> Type:
    """Return the Avro type that evolves as a valid Connect schema does."""
    type_: Type
    match schema["type"]:
        case "struct":
            fields = [_avro_field(field) for field in schema["fields"]]
            type_ = {"type": "record", "name": "struct", "fields": fields}
        case "array":
            type_ = {"type": "array", "items": as_avro(schema["items"])}
        case "map" if _is_object_map(schema):
            type_ = {"type": "map", "values": as_avro(schema["values"])}
        case "map":
            pair = [schema[part] | {"field": part} for part in ("keys", "values")]
            type_ = {"type": "array", "items": as_avro({"type": "struct", "fields": pair})}
        case _:
            type_ = _avro_scalar(schema)
    return ["null", type_] if schema.get("optional") else type_


def _avro_field(field: Any) -> Type:
    has_default = "default" in field or field.get("optional")
    return {"name": field["field"], "type": as_avro(field)} | (
        {"default": None} if has_default else {}
    )


def _avro_scalar(schema: Any) -> Type:
    kind = schema["type"]
    if _is_decimal(schema):
        return {"type": "bytes", "logicalType": "decimal", "precision": scalars.DIGITS_MAX}
    if time := _TIMES.get((kind, schema.get("name"))):
        return {"type": time[0], "logicalType": time[1]}
    if kind not in (*_INTEGERS, "boolean", "string", "bytes", "float", "double"):
        raise ValueError("Connect has no such type")
    return {"type": _INTEGERS.get(kind, kind)}


@functools.lru_cache(maxsize=CODECS_MAX)
def _schema_text(head: bytes) -> str | None:
    """Return the schema with which an envelope begins; None if it is none of Connect's."""
    try:
        text = exact_json.Style().dump(exact_json.load(head.removeprefix(_START)))
        if text != NO_SCHEMA:
            connect_codec(text)
    except SCHEMA_ERRORS:
        return None
    return text


def _is_decimal(schema: Any) -> bool:
    return bool(schema["type"] == "bytes" and schema.get("name") == _DECIMAL)


def _is_object_map(schema: Any) -> bool:
    return bool(schema["type"] == "map" and schema["keys"]["type"] == "string")


def _scale(schema: Any) -> int:
    scale = int(schema["parameters"]["scale"])
    if abs(scale) > scalars.SCALE_MAX:
        raise ValueError("the scale is too large")
    return scale


def _decimal(scale: int, *, is_numeric: bool) -> _Ways:
    to_bytes = functools.partial(scalars.decimal_bytes, scalars.DIGITS_MAX, scale, None)

    def read(value: Any) -> str:
        data = scalars.base64_bytes(None, value) if type(value) is str else to_bytes(value)
        try:
            return scalars.decimal_text(scale, data)
        except ValueError:
            raise MisfitError("has too many digits") from None

    def write(value: Any) -> Decimal | str:
        data = to_bytes(value)
        return (
            Decimal(scalars.decimal_text(scale, data)) if is_numeric else scalars.base64_text(data)
        )

    return _Ways(read, write)


def _scalar(schema: Any) -> _Ways:
    kind = schema["type"]
    to_json, from_json, _ = scalars.scalar_of(_avro_scalar(schema))
    if kind in ("float", "double"):
        return _Ways(_floating, _floating)
    if to_json is None:
        check = scalars.integer_of(int(kind[3:])) if kind in _INTEGERS else from_json
        return _Ways(check, check)

    def read(value: Any) -> Any:
        return to_json(from_json(value))

    return _Ways(read, read if kind == "bytes" else from_json)


def _floating(value: Any) -> Any:
    if type(value) in NUMBERS or (type(value) is str and value in scalars.NOT_FINITE):
        return value
    raise MisfitError("is no number")


def _members(
    ways: dict[str, Conversion], defaults: dict[str, Any], fill: Conversion, value: Any
) -> Any:
    if type(value) is not dict:
        raise MisfitError("is no object")
    members = {}
    try:
        for name, convert in ways.items():
            if name in value:
                members[name] = convert(value[name])
            elif name in defaults:
                members[name] = fill(name)
            else:
                raise MisfitError("is missing, and has no default")  # noqa: TRY301
    except MisfitError as misfit:
        misfit.within(name)
        raise
    if not value.keys() <= ways.keys():
        raise MisfitError("is not in the schema").within(min(value.keys() - ways.keys()))
    return members


def _array(convert: Conversion, value: Any) -> list[Any]:
    if type(value) is not list:
        raise MisfitError("is no array")
    return [convert(item) for item in value]


def _object(_key: Conversion, convert: Conversion, value: Any) -> dict[str, Any]:
    if type(value) is not dict:
        raise MisfitError("is no object")
    return {name: convert(member) for name, member in value.items()}


def _pairs(key: Conversion, convert: Conversion, value: Any) -> list[Any]:
    """Convert a map whose keys are no strings."""

    def pair(item: Any) -> list[Any]:
        match item:
            case [name, member]:
                return [key(name), convert(member)]
        raise MisfitError("is no array of pairs")

    return _array(pair, value)
