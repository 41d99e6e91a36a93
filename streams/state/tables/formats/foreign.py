"""Tells what a key or value seems to be, if a table cannot read it without a named format."""

from collections.abc import Sequence
from typing import Final

from schemas.errors import EventError
from schemas.framing import PREFIX_BYTES
from schemas.protobuf_schemas import varint_at
from schemas.safe_text import safe_text
from streams.state.tables.formats.errors import WrongFormatError

_LONG_BYTES: Final = 8
_LONG: Final = "a binary number from Kafka's LongSerializer"
_BY_START: Final = {
    b"\xac\xed\0\5": "a serialized Java object",
    b"\x1f\x8b": "compressed with gzip",
    b"Obj\1": "an Avro container file",
    b"\xc3\1": "Avro in its single-object encoding",
}
_BY_LENGTH: Final = {
    2: "a binary number from Kafka's ShortSerializer",
    4: "a binary number from Kafka's IntegerSerializer or FloatSerializer",
    _LONG_BYTES: f"{_LONG} or DoubleSerializer",
}
_OTHER: Final = "binary, such as MessagePack, CBOR, or Avro without a schema id"
_FORMATS: Final = {  # any other is bytes
    _LONG: "long",
    _BY_LENGTH[_LONG_BYTES]: "long or bytes",
    _BY_LENGTH[4]: "int or bytes",
    "plain text": "string",
    "XML": "string",
}
_VARINT, _SIZED = 0, 2  # wire types of Protobuf
_FIXED_BYTES: Final = {1: 8, 5: 4}
_FIELD_NUMBER_MAX: Final = 2_047  # greater ones are legal, but hint at another format


def foreign_error(data: bytes, part: str) -> EventError:
    """Return the error for a "key" or "value" that is neither JSON nor names a schema."""
    return _error(_format_of(data), part)


def blaming_long(error: EventError, data: bytes, part: str) -> EventError:
    """Return the error for data whose schema has failed. A Long begins like a schema's id."""
    if len(data) != _LONG_BYTES or data[0] != 0:
        return error
    if data.startswith(bytes(PREFIX_BYTES)):  # registries count from 1
        return _error(_LONG, part)
    doubt = f". If the {part} is {_LONG} instead, give the table --{part}-format long"
    return type(error)(f"{error}{doubt}").logged_as(f"{safe_text(error)}{doubt}")


def may_be_long(samples: Sequence[bytes]) -> bool:
    """Tell whether keys or values may all be Longs, although some seem to name a schema."""
    has_id = any(one[:1] == b"\0" for one in samples)
    return has_id and all(len(one) == _LONG_BYTES for one in samples)


def is_bare_scalar(json_text: bytes) -> bool:
    """Tell whether JSON may as well be plain text, as `true` and `17` may."""
    return json_text.strip()[:1] in b"-0123456789tfn"


def _error(name: str, part: str) -> EventError:
    return WrongFormatError.of(
        f"the {part} seems to be {name}: if the topic has such {part}s, give the table "
        f"--{part}-format {_FORMATS.get(name, 'bytes')}"
    )


def _format_of(data: bytes) -> str:
    for start, name in _BY_START.items():
        if data.startswith(start):
            return name
    is_text = _is_text(data)
    if _is_protobuf(data) and (not is_text or data.startswith(b"\n")):
        return "Protobuf without a schema id"
    if is_text:
        return "XML" if data.lstrip().startswith(b"<") else "plain text"
    return _BY_LENGTH.get(len(data), _OTHER)


def _is_text(data: bytes) -> bool:
    try:
        return "".join(data.decode().split()).isprintable()
    except UnicodeDecodeError:
        return False


def _is_protobuf(data: bytes) -> bool:
    """Tell whether data is a sequence of fields in Protobuf's wire format."""
    position = 0
    try:
        while position < len(data):
            tag, position = varint_at(data, position)
            number, wire_type = divmod(tag, 8)
            if not 0 < number <= _FIELD_NUMBER_MAX:
                return False
            if wire_type in (_VARINT, _SIZED):
                value, position = varint_at(data, position)
                position += value if wire_type == _SIZED else 0
            else:
                position += _FIXED_BYTES[wire_type]
    except LookupError:
        return False
    return position == len(data)
