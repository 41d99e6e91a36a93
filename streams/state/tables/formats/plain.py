"""Keys and values that do not say what they are, so that an operator has to name their format.

They are what Kafka's own serializers write. A key's text is its decimal number, its string, or its
bytes in hex. A value is the member `value` of its row, with bytes in base64.
"""

import binascii
from typing import Any, Final

import orjson

from streams.state.tables.declarations import DataFormat
from streams.state.tables.formats.errors import MisfitError, WrongFormatError
from streams.state.tables.formats.shapes import TEXT, Encoding, Shape

SHAPES: Final = {
    DataFormat.BYTES: Shape(Encoding.BYTES),
    DataFormat.STRING: Shape(Encoding.STRING),
    DataFormat.INT: Shape(Encoding.INT),
    DataFormat.LONG: Shape(Encoding.LONG),
}
ENCODINGS: Final = frozenset(shape.encoding for shape in SHAPES.values())

_NUMBER_BYTES: Final = {Encoding.INT: 4, Encoding.LONG: 8}
_START, _END = '{"value":"', '"}'


def read_key(data: bytes, shape: Shape) -> tuple[str, Shape]:
    """Return the text of a key, and its shape; raises `WrongFormatError`."""
    if len(data) == _NUMBER_BYTES.get(shape.encoding):
        return str(int.from_bytes(data, signed=True)), shape
    if shape.encoding is Encoding.BYTES:
        return data.hex(), shape
    text = str(_read(data, shape, "key"))
    # Most strings have the same text without a named format, so such regions can share the table.
    is_usual = text >= " " and text[0] != "{"
    return text, TEXT if is_usual else shape


def write_key(text: str, shape: Shape) -> bytes:
    """Return the key with exactly this text; raises `MisfitError`."""
    try:
        if size := _NUMBER_BYTES.get(shape.encoding):
            if str(number := int(text)) == text:  # else "017" would share the key of "17"
                return number.to_bytes(size, signed=True)
        elif shape.encoding is Encoding.STRING:
            return text.encode()
        elif (data := bytes.fromhex(text)).hex() == text:
            return data
    except (OverflowError, ValueError):
        pass
    raise _misfit(shape)


def read_value(data: bytes, shape: Shape) -> str:
    """Return the document of a value's row; raises `WrongFormatError`."""
    if shape.encoding is Encoding.BYTES:
        return bytes_document(data)
    return orjson.dumps({"value": _read(data, shape, "value")}).decode()


def write_value(document: str, shape: Shape) -> bytes:
    """Undo `read_value`; raises `MisfitError` or `ValueError`."""
    if shape.encoding is Encoding.BYTES:
        return bytes_in(document)
    return _write(_only_value(document), shape)


def bytes_document(data: bytes) -> str:
    """Return the document of a row that is only bytes."""
    return f"{_START}{binascii.b2a_base64(data, newline=False).decode()}{_END}"


def bytes_in(document: str) -> bytes:
    """Undo `bytes_document`; raises `MisfitError` or `ValueError`."""
    is_as_read = document.startswith(_START) and document.endswith(_END) and "\\" not in document
    text = document[len(_START) : -len(_END)] if is_as_read else _only_value(document)
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except (TypeError, ValueError):
        raise MisfitError("is not only a value in base64") from None


def _read(data: bytes, shape: Shape, part: str) -> int | str:
    remedy = f"correct the producer, or the table's --{part}-format {shape.encoding}"
    if size := _NUMBER_BYTES.get(shape.encoding):
        if len(data) != size:
            raise WrongFormatError.of(f"the {part} has {len(data):,} bytes, not {size}: {remedy}")
        return int.from_bytes(data, signed=True)
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise WrongFormatError.of(f"the {part} is no text in UTF-8: {remedy}") from None


def _write(value: Any, shape: Shape) -> bytes:
    size = _NUMBER_BYTES.get(shape.encoding)
    if size is None and type(value) is str:
        return value.encode()
    if size and type(value) is int and -(limit := 1 << (8 * size - 1)) <= value < limit:
        return value.to_bytes(size, signed=True)
    raise _misfit(shape)


def _only_value(document: str) -> Any:
    row = orjson.loads(document)
    if type(row) is not dict or row.keys() != {"value"}:
        raise MisfitError("has other members than `value`")
    return row["value"]


def _misfit(shape: Shape) -> MisfitError:
    return MisfitError(f"is not of the format {shape.encoding}")
