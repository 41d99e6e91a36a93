"""The envelope {"schema": …, "payload": …} of Kafka Connect's JsonConverter."""

import functools
from typing import Any, Final, NamedTuple

from streams.state.tables.formats import exact_json
from streams.state.tables.formats.codecs import CODECS_MAX, SCHEMA_ERRORS, Outline
from streams.state.tables.formats.connect_types import Options, is_decimal, is_object_map, ways_of
from streams.state.tables.formats.exact_json import JSON_ERRORS, NUMBERS

NO_SCHEMA: Final = "null"
_START, _MIDDLE = b'{"schema":', b',"payload":'


class Message(NamedTuple):
    """An envelope that was opened.

    Attributes:
        schema: Compact JSON, or `NO_SCHEMA`.
    """

    schema: str
    payload: Any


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
        self.read, self._write = ways_of(self._schema, Options(has_numeric_decimals))
        is_struct = self._schema["type"] == "struct"
        self._fields = {one["field"]: one for one in self._schema["fields"]} if is_struct else {}
        self._decimals = [name for name, field in self._fields.items() if is_decimal(field)]
        required = [name for name, field in self._fields.items() if not field.get("optional")]
        self.outline = Outline(
            is_object=is_struct or is_object_map(self._schema),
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
            return type(payload) in NUMBERS and is_decimal(self._schema)
        return any(type(payload.get(name)) in NUMBERS for name in self._decimals)

    def struct_in(self, name: str) -> str | None:
        """Return the schema of a field, as one that is not optional, if it is a struct."""
        field = self._fields.get(name)
        if field is None or field["type"] != "struct":
            return None
        schema = {key: one for key, one in field.items() if key not in ("field", "default")}
        return exact_json.Style().dump(schema | {"optional": False})


@functools.lru_cache(maxsize=CODECS_MAX)
def connect_codec(text: str, *, has_numeric_decimals: bool = False) -> ConnectCodec:
    """Return the codec of a schema; raises one of `SCHEMA_ERRORS`."""
    return ConnectCodec(text, has_numeric_decimals=has_numeric_decimals)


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
