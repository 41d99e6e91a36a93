"""Protobuf with a registry. A message is never decoded, so all of its bytes are kept.

A key's text is its message's full name and its bytes, as in `shop.Key:0811`. Unlike its indexes and
the names of its fields, these are the same in all versions of a schema that a registry takes.
"""

import contextlib
import functools
from typing import Final, NamedTuple

from schemas.protobuf_schemas import message_names, varint_at
from schemas.writer_schemas import UnfitDataError, WriterSchema
from streams.state.tables.formats import plain
from streams.state.tables.formats.codecs import CODECS_MAX
from streams.state.tables.formats.errors import MisfitError, unreadable
from streams.state.tables.formats.shapes import Encoding, Shape

_DEPTH_MAX: Final = 100  # of messages in each other
_SHORT_MAX: Final = 127  # a size that takes one byte
_FIRST_TAG: Final = b"\x08"  # fields count from 1
_NAME_TAG: Final = 0x0A  # of the first field, if that is a string


class ProtoMessage(NamedTuple):
    """A message without its framing. Its shape has the indexes that preceded it."""

    data: bytes
    shape: Shape


def read_message(payload: bytes, writer: WriterSchema) -> ProtoMessage:
    """Split what follows a schema's id; raises `UnfitDataError`."""
    size = _type_name_size(payload) or _indexes_in(payload)[1]
    data = payload[size:]
    if b"" < data < _FIRST_TAG:
        raise UnfitDataError("it is no message of Protobuf")
    return ProtoMessage(data, _shape(writer.text, payload[:size]))


def key_text(message: ProtoMessage) -> str:
    """Return the text of a key; raises `EventError`."""
    if (label := key_label(message.shape)) is None:
        raise unreadable(
            "the key's Protobuf schema lacks the message that it names: check the producer's "
            "registry"
        )
    return label + message.data.hex()


@functools.lru_cache(maxsize=CODECS_MAX)
def key_label(shape: Shape) -> str | None:
    """Return what precedes the bytes in the texts of a shape's keys; None if it has no message."""
    indexes, names = bytes.fromhex(shape.indexes), message_names(shape.definition)
    if _type_name_size(indexes):
        ending = "." + indexes[3:].decode(errors="replace")
        name = next((one for one in names.values() if f".{one}".endswith(ending)), None)
    else:
        name = names.get(_indexes_in(indexes)[0])
    return None if name is None else f"{name}:"


def write_key(text: str, shape: Shape) -> bytes:
    """Return what follows the schema's id in a key; raises `MisfitError`."""
    name, colon, digits = text.partition(":")
    if name + colon != key_label(shape):
        raise MisfitError("is another message than the keys here")
    return bytes.fromhex(shape.indexes) + plain.write_key(digits, Shape(Encoding.BYTES))


def write_value(document: str, shape: Shape) -> bytes:
    """Return what follows the schema's id in a value; raises `MisfitError` or `ValueError`."""
    return bytes.fromhex(shape.indexes) + plain.bytes_in(document)


@functools.lru_cache(maxsize=CODECS_MAX)
def _shape(definition: str, indexes: bytes) -> Shape:
    return Shape(Encoding.PROTOBUF, definition, indexes=indexes.hex())


def _type_name_size(payload: bytes) -> int:
    """Apicurio writes no indexes, but a sized message with the type's name. 0 if there is none."""
    size = payload[0] if payload else 0
    has_name = payload[1:3] == bytes([_NAME_TAG, max(size - 2, 0)]) and payload[3:4].isalpha()
    return size + 1 if has_name and size <= min(len(payload) - 1, _SHORT_MAX) else 0


def _indexes_in(payload: bytes) -> tuple[tuple[int, ...], int]:
    """Return the message indexes, and their size. They follow their count; 0 stands for (0,)."""
    count, position = _number_at(payload, 0)
    if count > _DEPTH_MAX:
        raise UnfitDataError("it has too many message indexes")
    indexes = []
    for _ in range(count):
        index, position = _number_at(payload, position)
        indexes.append(index)
    return tuple(indexes) or (0,), position


def _number_at(data: bytes, position: int) -> tuple[int, int]:
    """Return a zigzag number that is not negative, and the position after it."""
    with contextlib.suppress(IndexError):
        zigzag, position = varint_at(data, position)
        if zigzag % 2 == 0:
            return zigzag >> 1, position
    raise UnfitDataError("it has no valid message indexes")
