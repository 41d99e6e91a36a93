"""Field types for messages that list thousands of partitions; aiokafka's cost a call per number."""

import struct
from collections.abc import Sequence
from io import SEEK_CUR, BytesIO
from itertools import starmap
from operator import itemgetter
from typing import Any, Final

from aiokafka.protocol.types import Schema

REMEMBERED_BYTES_MAX: Final = 16 << 20  # for each kind of entry, as encoded
_COUNT: Final = struct.Struct(">i")
_ENTRY_BYTES: Final = 100  # counted on top, so that empty entries are bounded too


class TopicRows:
    """An array of topics, each with an array whose entries hold only numbers.

    Args:
        layout: Of an entry, as a `struct` format.
        columns: Which numbers of a row are sent, if not all.
    """

    def __init__(self, layout: str, columns: Sequence[int] = ()) -> None:
        self._row = struct.Struct(layout)
        self._sent = itemgetter(*columns) if columns else None

    def encode(self, topics: Sequence[tuple[str, Sequence[Sequence[int]]]]) -> bytes:
        """Return the array's bytes."""
        parts = [len(topics).to_bytes(4)]
        for topic, rows in topics:
            name = topic.encode()
            parts += (len(name).to_bytes(2), name, len(rows).to_bytes(4))
            parts += starmap(self._row.pack, map(self._sent, rows) if self._sent else rows)
        return b"".join(parts)

    def decode(self, data: BytesIO) -> list[tuple[str, list[tuple[int, ...]]]]:
        """Read an array."""
        topics, read, row = [], data.read, self._row
        for _ in range(*_COUNT.unpack(read(_COUNT.size))):
            size = int.from_bytes(read(2))
            head = read(size + 4)
            (count,) = _COUNT.unpack_from(head, size)
            topics.append(
                (head[:size].decode(), [*row.iter_unpack(read(max(0, count) * row.size))])
            )
        return topics

    repr = staticmethod(repr)


class UsualTail(Schema):  # type: ignore[misc] # aiokafka is untyped
    """An entry that begins with numbers, and is decoded in one step if it ends as usual.

    Args:
        layout: Of the numbers, as a `struct` format.
        tail: The fields after them.
        usual: Their values in most entries. They are shared: do not change them.
    """

    def __init__(self, layout: str, tail: Schema, usual: tuple[Any, ...]) -> None:
        super().__init__()
        self._head, self._tail, self._usual = struct.Struct(layout), tail, usual
        self._usual_bytes = tail.encode(usual)

    def decode(self, data: BytesIO) -> tuple[Any, ...]:
        """Read an entry."""
        size = self._head.size
        entry = data.read(size + len(self._usual_bytes))
        if entry[size:] == self._usual_bytes:
            return self._head.unpack_from(entry) + self._usual
        data.seek(size - len(entry), SEEK_CUR)
        return (*self._head.unpack_from(entry), *self._tail.decode(data))


class Remembered(Schema):  # type: ignore[misc] # aiokafka is untyped
    """An entry of a polled response, decoded only if its bytes have changed.

    Equal bytes decode alike, so a result is never stale. Results are shared: do not change them.

    Args:
        head: The fields that identify the entry, such as a topic's name.
        body: The fields after them.
    """

    def __init__(self, head: Schema, body: Schema) -> None:
        super().__init__(*zip(head.names + body.names, head.fields + body.fields, strict=True))
        self._head, self._body = head, body
        self._known: dict[tuple[Any, ...], tuple[bytes, tuple[Any, ...]]] = {}
        self._last: tuple[bytes, tuple[Any, ...]] | None = None  # topics are often set up alike
        self._size_bytes = 0

    def decode(self, data: BytesIO) -> tuple[Any, ...]:
        """Read an entry."""
        head = self._head.decode(data)
        start, known = data.tell(), self._known.get(head)
        if known and data.read(len(known[0])) == known[0]:
            return (*head, *known[1])
        data.seek(start)
        entry = self._last
        if not entry or data.read(len(entry[0])) != entry[0]:
            data.seek(start)
            body = self._body.decode(data)
            size = data.tell() - start
            data.seek(start)
            entry = self._last = (data.read(size), body)
        self._known[head] = entry
        self._size_bytes += len(entry[0]) + (-len(known[0]) if known else _ENTRY_BYTES)
        if self._size_bytes > REMEMBERED_BYTES_MAX:
            self._known, self._size_bytes = {}, 0
        return (*head, *entry[1])
