"""The types of Kafka Connect, between the payloads of its JsonConverter and rows.

A row has Connect's decimals, dates, times and timestamps as it has Avro's. The payload's own form,
such as a decimal's unscaled bytes, would change its meaning under another version of the schema.
"""

import functools
from decimal import Decimal
from typing import Any, Final, NamedTuple

from schemas.datum_reader import Conversion, Type
from streams.state.tables.formats import scalars
from streams.state.tables.formats.errors import MisfitError
from streams.state.tables.formats.exact_json import NUMBERS

_DECIMAL: Final = "org.apache.kafka.connect.data.Decimal"
_TIMES: Final = {
    ("int32", "org.apache.kafka.connect.data.Date"): ("int", "date"),
    ("int32", "org.apache.kafka.connect.data.Time"): ("int", "time-millis"),
    ("int64", "org.apache.kafka.connect.data.Timestamp"): ("long", "timestamp-millis"),
}
_INTEGERS: Final = {"int8": "int", "int16": "int", "int32": "int", "int64": "long"}


class Ways(NamedTuple):
    """From a payload to a row, and back. Both raise `MisfitError`."""

    read: Conversion
    write: Conversion


class Options(NamedTuple):
    """How a schema's values are converted.

    Attributes:
        has_numeric_decimals: They are written as with `decimal.format=NUMERIC`, not as base64.
        fills_defaults: Off within collections, where a short record could stand for gigabytes.
            Connect itself gives a missing member its default.
    """

    has_numeric_decimals: bool
    fills_defaults: bool = True


def ways_of(schema: Any, options: Options) -> Ways:
    """Return the conversions of a schema; raises one of `SCHEMA_ERRORS`."""
    read, write = ways = _required(schema, options)
    if not schema.get("optional"):
        return ways
    return Ways(
        lambda value: None if value is None else read(value),
        lambda value: None if value is None else write(value),
    )


def is_decimal(schema: Any) -> bool:
    """Tell whether a schema is Connect's own for decimals."""
    return bool(schema["type"] == "bytes" and schema.get("name") == _DECIMAL)


def is_object_map(schema: Any) -> bool:
    """Tell whether a schema is a map that is written as an object, not as pairs."""
    return bool(schema["type"] == "map" and schema["keys"]["type"] == "string")


def as_avro(schema: Any) -> Type:
    """Return the Avro type that evolves as a valid Connect schema does."""
    type_: Type
    match schema["type"]:
        case "struct":
            fields = [_avro_field(field) for field in schema["fields"]]
            type_ = {"type": "record", "name": "struct", "fields": fields}
        case "array":
            type_ = {"type": "array", "items": as_avro(schema["items"])}
        case "map" if is_object_map(schema):
            type_ = {"type": "map", "values": as_avro(schema["values"])}
        case "map":
            pair = [schema[part] | {"field": part} for part in ("keys", "values")]
            type_ = {"type": "array", "items": as_avro({"type": "struct", "fields": pair})}
        case _:
            type_ = _avro_scalar(schema)
    return ["null", type_] if schema.get("optional") else type_


def _avro_field(field: Any) -> Type:
    return {"name": field["field"], "type": as_avro(field)} | (
        {"default": None} if _has_default(field) else {}
    )


def _avro_scalar(schema: Any) -> Type:
    kind = schema["type"]
    if is_decimal(schema):
        return {"type": "bytes", "logicalType": "decimal", "precision": scalars.DIGITS_MAX}
    if time := _TIMES.get((kind, schema.get("name"))):
        return {"type": time[0], "logicalType": time[1]}
    if kind not in (*_INTEGERS, "boolean", "string", "bytes", "float", "double"):
        raise ValueError("Connect has no such type")
    return {"type": _INTEGERS.get(kind, kind)}


def _required(schema: Any, options: Options) -> Ways:
    inner = options._replace(fills_defaults=False)
    match schema["type"]:
        case "struct":
            return _struct(schema["fields"], options)
        case "array":
            return Ways(
                *(functools.partial(_array, way) for way in ways_of(schema["items"], inner))
            )
        case "map":
            convert = _object if is_object_map(schema) else _pairs
            keys, values = ways_of(schema["keys"], inner), ways_of(schema["values"], inner)
            return Ways(
                functools.partial(convert, keys.read, values.read),
                functools.partial(convert, keys.write, values.write),
            )
    if is_decimal(schema):
        return _decimal(_scale(schema), is_numeric=options.has_numeric_decimals)
    return _scalar(schema)


def _struct(fields: list[Any], options: Options) -> Ways:
    ways = {field["field"]: ways_of(field, options) for field in fields}
    if len(ways) != len(fields) or not all(type(name) is str for name in ways):
        raise ValueError("each field needs a name of its own")
    defaults = {field["field"]: field.get("default") for field in fields if _has_default(field)}
    reads = {name: way.read for name, way in ways.items()}
    writes = {name: way.write for name, way in ways.items()}

    def read_default(name: str) -> Any:
        return reads[name](defaults[name])

    fills = (read_default, defaults.get) if options.fills_defaults else (None, None)
    return Ways(
        functools.partial(_members, reads, defaults, fills[0]),
        functools.partial(_members, writes, defaults, fills[1]),
    )


def _has_default(field: Any) -> bool:
    return "default" in field or bool(field.get("optional"))


def _scale(schema: Any) -> int:
    scale = int(schema["parameters"]["scale"])
    if abs(scale) > scalars.SCALE_MAX:
        raise ValueError("the scale is too large")
    return scale


def _decimal(scale: int, *, is_numeric: bool) -> Ways:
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

    return Ways(read, write)


def _scalar(schema: Any) -> Ways:
    kind = schema["type"]
    to_json, from_json, _ = scalars.scalar_of(_avro_scalar(schema))
    if kind in ("float", "double"):
        return Ways(_floating, _floating)
    if to_json is None:
        check = scalars.integer_of(int(kind[3:])) if kind in _INTEGERS else from_json
        return Ways(check, check)

    def read(value: Any) -> Any:
        return to_json(from_json(value))

    return Ways(read, read if kind == "bytes" else from_json)


def _floating(value: Any) -> Any:
    if type(value) in NUMBERS or (type(value) is str and value in scalars.NOT_FINITE):
        return value
    raise MisfitError("is no number")


def _members(
    ways: dict[str, Conversion], defaults: dict[str, Any], fill: Conversion | None, value: Any
) -> dict[str, Any]:
    if type(value) is not dict:
        raise MisfitError("is no object")
    members = {}
    try:
        for name, convert in ways.items():
            if name in value:
                members[name] = convert(value[name])
            elif name not in defaults:
                raise MisfitError("is missing, and has no default")  # noqa: TRY301
            elif fill:
                members[name] = fill(name)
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
