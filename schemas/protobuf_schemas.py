"""A Protobuf schema with the files that it imports, and the names of its messages."""

import binascii
import functools
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

_SCHEMAS_KEPT: Final = 256
_MORE: Final = 0x80  # in each byte of a number but its last
_SIZED: Final = 2  # a wire type
_NAME, _PACKAGE, _NESTED_MESSAGES, _MESSAGES = 1, 2, 3, 4  # numbers of fields in descriptor.proto
_TOKEN: Final = re.compile(
    r"""//[^\n]*|/\*.*?\*/|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[\w.]+|\S""", re.DOTALL
)


class ProtoFile(NamedTuple):
    """One file of a schema.

    Attributes:
        subject: Under which the producer's registry has it; empty for the schema itself.
        imports: The name of each, and its place among the files before this one.
    """

    text: str
    subject: str = ""
    imports: Sequence[tuple[str, int]] = ()


def joined(files: Iterable[ProtoFile]) -> str:
    """Return one text for a schema's files. Each follows its imports, so the schema is the last."""
    return json.dumps([*files], separators=(",", ":"))


def files_in(text: str) -> list[ProtoFile]:
    """Undo `joined`; raises `TypeError` or `ValueError`."""
    files = [
        ProtoFile(str(source), str(subject), [(str(name), int(place)) for name, place in imports])
        for source, subject, imports in json.loads(text)
    ]
    is_ordered = all(0 <= at < n for n, file in enumerate(files) for _, at in file.imports)
    if not files or not is_ordered:
        raise ValueError("a file of a Protobuf schema is missing")
    return files


@functools.lru_cache(maxsize=_SCHEMAS_KEPT)
def message_names(text: str) -> dict[tuple[int, ...], str]:
    """Return the full names of a `joined` schema's messages, by their message indexes.

    For example, (1, 0) is the first message within the file's second one.
    """
    source = files_in(text)[-1].text
    try:  # Confluent's client for Python registers a descriptor, which some registries return
        return _names_in_descriptor(binascii.a2b_base64(source, strict_mode=True))
    except (LookupError, RecursionError, ValueError):
        return _names_in_source(source)


def _names_in_descriptor(file: bytes) -> dict[tuple[int, ...], str]:
    """Read a `FileDescriptorProto`."""
    names = {}

    def add(holder: bytes, field: int, outer: tuple[int, ...], scope: Sequence[bytes]) -> None:
        for index, message in enumerate(_sized_fields(holder, field)):
            parts = [*scope, *_sized_fields(message, _NAME)]
            names[*outer, index] = b".".join(parts).decode()
            add(message, _NESTED_MESSAGES, (*outer, index), parts)

    add(file, _MESSAGES, (), [*filter(None, _sized_fields(file, _PACKAGE))])
    return names


def _sized_fields(message: bytes, number: int) -> Iterator[bytes]:
    """Yield the values of a field. A descriptor has only sized fields and numbers."""
    position = 0
    while position < len(message):
        tag, position = varint_at(message, position)
        size, position = varint_at(message, position)
        if tag % 8 == _SIZED:
            if tag // 8 == number:
                yield message[position : position + size]
            position += size


def varint_at(data: bytes, position: int) -> tuple[int, int]:
    """Return a number of Protobuf's wire format, and the position after it; raises `IndexError`."""
    value = 0
    for count, byte in enumerate(data[position : position + 10]):
        value |= (byte & ~_MORE) << 7 * count
        if byte < _MORE:
            return value, position + count + 1
    raise IndexError


def _names_in_source(source: str) -> dict[tuple[int, ...], str]:
    tokens = [one for one in _TOKEN.findall(source) if one[:2] not in ("//", "/*")]
    package = ""
    names: dict[tuple[int, ...], str] = {}
    counts: dict[tuple[int, ...], int] = {}
    blocks: list[tuple[int, ...] | None] = []  # those that are open; None for any but a message
    for keyword, name, mark in zip(["", "", *tokens], ["", *tokens], tokens, strict=False):
        outer = blocks[-1] if blocks else ()
        if (keyword, mark) == ("package", ";") and not blocks:
            package = f"{name}."
        elif (keyword, mark) == ("message", "{") and outer is not None:
            indexes = (*outer, counts.get(outer, 0))
            counts[outer] = indexes[-1] + 1
            names[indexes] = f"{names[outer]}.{name}" if outer else name
            blocks.append(indexes)
        elif mark == "{":
            blocks.append(None)
        elif mark == "}" and blocks:
            blocks.pop()
    return {indexes: package + name for indexes, name in names.items()}
