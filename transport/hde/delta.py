"""Reads the encoding `delta`: typed differences to what both ends remember. Pure.

Only nodes up to 0.6.0 send it. Their encoder is in `benchmarks/hde/delta.py`.

Every row of a unit (see `changes`) is cut into pieces and leaves (see `leaves`) and compared, leaf
by leaf, with the last text of the same entity; at first sight with the last text that had the same
pieces, its *shape*. What a leaf needs is one of four codes:

====  ======================================================================================
code  what travels
====  ======================================================================================
0     nothing: it is the same
1     the numbers in it, for the text around them is the same
2     the number of the text around them, or that text where it is new, and the numbers in it
3     how far away it stood before; nothing where that is as far as for the leaf before it
====  ======================================================================================

A number travels as the difference to a guess: for each field the one of four that costs fewest bits
in this unit, which is named, so that both ends need not keep statistics.
"""

import struct
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Final, NamedTuple

import numpy as np

from schemas.errors import BadUnitError, EventError
from schemas.registry import DECODE_ERRORS
from transport.hde.changes import Row, to_raw
from transport.hde.leaves import Value, fill, frame_of, join, slots_of
from transport.hde.memory import MEMORY_BYTES, Entity, Memory, Shape
from transport.hde.numbers import unpack_numbers

ROWS_MAX: Final = 32_768
_ROW_BYTES: Final = 1_024  # what a row's text may have that its Avro has not
LENGTHS: Final = struct.Struct("!II")  # of columns and texts
COLUMN_END: Final = b"\xff"  # no number has so many bits
PIECE_END: Final = b"\2"
SAME, NUMBERS, OTHER, MOVED = range(4)


class DeltaDecoder:
    """The reading end of one epoch."""

    def __init__(self, memory_bytes: int = MEMORY_BYTES) -> None:
        self.memory = Memory(memory_bytes)

    def decode(self, content: bytes, beside: bytes, raw_bytes: int) -> bytes:
        """Return the unit that a content from the window and the bytes beside it stand for.

        Raises:
            BadUnitError: It is malformed, or gives far more than `raw_bytes`.
        """
        try:
            raw = to_raw(_Reader(self.memory, content, beside).read(raw_bytes))
            self.memory.end_unit()
        except (*DECODE_ERRORS, AttributeError, EventError, MemoryError, struct.error) as error:
            raise BadUnitError(f"malformed delta unit: {error!r}") from error
        return raw


# What a number may be close to: this field of this entity before, this field of whichever entity
# came last, when the change was made, when the entity's change before it was made.
Guesses = tuple[int, int, int, int]
ENTITY, SHAPE, TIME, STEP = ((b"", slot) for slot in (-5, -4, -3, -2))  # of no leaf


class Head(NamedTuple):
    """What both ends know of a row before they look at its leaves."""

    entity: Entity
    shape: Shape
    time_ms: int
    group: tuple[int, bool]  # rows whose leaves change at about the same places

    def near(self, memory: Memory, place: int, base: list[bytes]) -> "Near":
        """Return what is known of a leaf."""
        shape, times = self.shape, (self.time_ms, self.entity.time_ms)
        return Near(memory, shape.contexts[place][0], base[place], shape.last[place], times)


class Heads:
    """Puts heads together, in the same way on both ends."""

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._entity = self._shape = 0

    def entity_guesses(self) -> Guesses:
        """Return what the number of the next row's entity may be close to."""
        return self._memory.next_entity, self._entity, 0, 0

    def shape_guesses(self, entity: Entity) -> Guesses:
        """Return what the number of the row's shape may be close to."""
        return entity.shape_number, self._shape, len(self._memory.shape_list), 0

    def time_guesses(self, entity: Entity) -> Guesses:
        """Return what the row's time may be close to."""
        return self._memory.time_ms, entity.time_ms, 0, 0

    def head(self, entity: Entity, shape: Shape, time_ms: int) -> Head:
        """Return the head of a row, and remember it for the next guesses."""
        self._entity, self._shape, self._memory.time_ms = entity.number, shape.number, time_ms
        is_same = entity.shape_number == shape.number
        entity.shape_number = shape.number
        return Head(entity, shape, time_ms, (shape.number, is_same))


class Near:
    """What is known of a leaf before it is: what stood there, and when that was."""

    __slots__ = ("_last", "_last_frame", "_memory", "_own", "_times", "context", "frame")

    def __init__(
        self, memory: Memory, context: bytes, own: bytes, last: bytes, times: tuple[int, int]
    ) -> None:
        self._memory = memory
        self.context = context
        self.frame, self._own = frame_of(own)
        self._last_frame, self._last = frame_of(last)
        self._times = times

    def of_frame(self) -> Guesses:
        """Return what the number of the frame may be close to."""
        texts = self._memory.texts
        return len(texts), texts.get(self._last_frame, 0), 0, 0

    def of_value(self, slot: int, kind: int) -> Guesses:
        """Return what a value, or the number of one that is hex digits, may be close to."""
        own = self._own[slot] if slot < len(self._own) else 0
        last = self._last[slot] if slot < len(self._last) else 0
        if kind > 0:
            texts = self._memory.texts
            own, last = (texts.get(one, 0) if isinstance(one, bytes) else 0 for one in (own, last))
            return len(texts), own, last, 0
        unit = 1_000 if kind < 0 else 1  # times in texts are seconds
        clock, before = self._times
        own, last = (0 if isinstance(one, bytes) else one for one in (own, last))
        return own, last, clock // unit, before // unit


class _Reader:
    """Reads the rows of one unit."""

    def __init__(self, memory: Memory, content: bytes, beside: bytes) -> None:
        self._memory = memory
        columns_bytes, texts_bytes = LENGTHS.unpack_from(content)
        start = LENGTHS.size + columns_bytes
        self._codes_at = start + texts_bytes
        self._content = content
        self._texts = iter(content[start : self._codes_at].split(b"\0"))
        packed = content[LENGTHS.size : start].split(COLUMN_END)
        numbers, self._digits_at = unpack_numbers(b"".join(one[1:] for one in packed), beside)
        self._beside = beside
        ends = [*accumulate(len(one) - 1 for one in packed)]
        values = numbers.tolist()
        self._unread = iter(
            [
                (one[0], iter(values[end - len(one) + 1 : end]))
                for one, end in zip(packed, ends, strict=True)
            ]
        )
        self._columns: dict[tuple[bytes, int], tuple[int, Iterator[int]]] = {}
        self._row_count = len(packed[0]) - 1

    def read(self, raw_bytes: int) -> list[Row]:
        """Return the rows.

        Raises:
            BadUnitError: They are far more than was announced.
        """
        if self._row_count > ROWS_MAX:
            raise BadUnitError(f"a delta unit of {self._row_count:,} rows")
        heads = Heads(self._memory)
        found = [self._head(heads) for _ in range(self._row_count)]
        codes = {
            group: self._unpack_codes(group[0], size)
            for group, size in Counter(head.group for head in found).items()
        }
        rows, left_bytes = [], 2 * raw_bytes + _ROW_BYTES * len(found)
        for head in found:
            left_bytes -= len(head.shape.contexts)  # each leaf has a byte at least
            if left_bytes < 0:
                raise BadUnitError(f"a delta unit gives far more than {raw_bytes:,} bytes")
            text = join(head.shape.pieces, self._row(head, next(codes[head.group])))
            rows.append(Row(head.entity.name, head.time_ms, text))
            left_bytes -= len(text) - len(head.shape.contexts)
        return rows

    def _number(self, column: tuple[bytes, int], guesses: Guesses) -> int:
        found = self._columns.get(column)
        if found is None:
            found = self._columns[column] = next(self._unread)
        guess, differences = found
        return guesses[guess] + next(differences)

    def _head(self, heads: Heads) -> Head:
        memory = self._memory
        number = self._number(ENTITY, heads.entity_guesses())
        if number == memory.next_entity:
            name = self._leaf(Near(memory, b"", b"", memory.last_name, (0, 0)), OTHER)
            entity = memory.add_entity(name)
        else:
            entity = memory.by_number[number]
        number = self._number(SHAPE, heads.shape_guesses(entity))
        if number == len(memory.shape_list):
            shape = memory.add_shape(tuple(next(self._texts).split(PIECE_END)))
        else:
            shape = memory.shape_list[number]
        return heads.head(entity, shape, self._number(TIME, heads.time_guesses(entity)))

    def _row(self, head: Head, codes: Iterable[tuple[int, int]]) -> list[bytes]:
        memory = self._memory
        base = memory.base(head.entity, head.shape)
        leaves, step = base.copy(), 0
        for place, code in codes:
            if code == MOVED:
                step = self._number(STEP, (step, 0, 0, 0))
                leaves[place] = base[place + step]
            else:
                leaves[place] = self._leaf(head.near(memory, place, base), code)
        memory.keep(head.entity, head.shape, leaves, head.time_ms)
        return leaves

    def _leaf(self, near: Near, code: int) -> bytes:
        frame = near.frame
        if code == OTHER:
            frame = self._known((near.context, -1), near.of_frame(), 0)
        values: list[Value] = []
        for slot, kind in enumerate(slots_of(frame)):
            column, guesses = (near.context, slot), near.of_value(slot, kind)
            read = self._known(column, guesses, kind) if kind > 0 else self._number(column, guesses)
            values.append(read)
        return fill(frame, tuple(values))

    def _known(self, column: tuple[bytes, int], guesses: Guesses, digits_bytes: int) -> bytes:
        """Read a text, or so many bytes of hex digits, that may be new."""
        texts = self._memory.text_list
        number = self._number(column, guesses)
        if number != len(texts):
            return texts[number]
        if digits_bytes:
            start, self._digits_at = self._digits_at, self._digits_at + digits_bytes
            text = self._beside[start : self._digits_at]
        else:
            text = next(self._texts)
        self._memory.add_text(text)
        return text

    def _unpack_codes(self, shape_number: int, row_count: int) -> Iterator[list[tuple[int, int]]]:
        """Yield for each row of a group the places that changed, and their codes."""
        place_count = len(self._memory.shape_list[shape_number].contexts)
        start, end = self._codes_at, self._codes_at + (place_count + 7) // 8
        bits = np.frombuffer(self._content[start:end], np.uint8)
        places = np.flatnonzero(np.unpackbits(bits, count=place_count)).tolist()
        self._codes_at = end + len(places) * row_count
        codes = self._content[end : self._codes_at]
        return iter(
            [
                [one for one in zip(places, codes[row::row_count], strict=True) if one[1]]
                for row in range(row_count)
            ]
        )
