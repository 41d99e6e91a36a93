"""The encoder of `delta`, with which nodes up to 0.6.0 may send state.

It is `--codec delta` of the benchmark, and the tests' stand-in for such a node. The layout is told
in `transport.hde.delta`, which reads it.
"""

from itertools import compress, count
from operator import ne
from typing import Final

import numpy as np

from benchmarks.hde.delta_rows import Cut, cut, to_rows
from transport.hde.changes import Row
from transport.hde.controller import Mode
from transport.hde.delta import (
    COLUMN_END,
    ENTITY,
    LENGTHS,
    MOVED,
    NUMBERS,
    OTHER,
    PIECE_END,
    ROWS_MAX,
    SAME,
    SHAPE,
    STEP,
    TIME,
    Guesses,
    Head,
    Heads,
    Near,
)
from transport.hde.flow import FlowEncoder
from transport.hde.leaves import frame_of, slots_of
from transport.hde.memory import MEMORY_BYTES, Memory
from transport.hde.numbers import Integers, used_bits
from transport.hde.unit import Encoding

_TIME_MAX: Final = 1 << 58
_MOVED_MAX: Final = 64  # places; items of a list move when one is put in before them
_MOVED_BYTES_MIN: Final = 8  # shorter leaves stand everywhere


class DeltaFlowEncoder(FlowEncoder):
    """The sending end of a flow that also takes modes of `delta`."""

    def _begin(self, baseline: bytes = b"") -> None:
        super()._begin(baseline)
        self._delta: DeltaEncoder | None = None

    def _body(self, raw: bytes, mode: Mode) -> tuple[Encoding, bytes]:
        if mode.encoding is not Encoding.DELTA or not self._shrinks(raw):
            return super()._body(raw, mode)
        self._delta = self._delta or DeltaEncoder()
        parts = self._delta.encode(raw)
        if parts is None:
            return super()._body(raw, mode)
        content, beside = parts
        packed = self._window.write(content)
        sizes = len(content).to_bytes(4, "big") + len(packed).to_bytes(4, "big")
        return Encoding.DELTA, b"".join((sizes, packed, beside))


class DeltaEncoder:
    """The writing end of one epoch."""

    def __init__(self, memory_bytes: int = MEMORY_BYTES) -> None:
        self.memory = Memory(memory_bytes)

    def encode(self, raw: bytes) -> tuple[bytes, bytes] | None:
        """Return what goes through the window and what beside it; None: nothing to compare."""
        rows = to_rows(raw)
        if not rows or len(rows) > ROWS_MAX:
            return None
        cuts = [found for row in rows if (found := cut(row.text)) is not None]
        if len(cuts) < len(rows) or any(abs(row.time_ms) > _TIME_MAX for row in rows):
            return None
        content = _Writer(self.memory).write(rows, cuts)
        self.memory.end_unit()
        return content


class _Writer:
    """Writes the rows of one unit."""

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._columns: dict[tuple[bytes, int], list[tuple[int, ...]]] = {}
        self._texts: list[bytes] = []
        self._digits: list[bytes] = []

    def write(self, rows: list[Row], cuts: list[Cut]) -> tuple[bytes, bytes]:
        heads = Heads(self._memory)
        found = [self._head(heads, row, one[0]) for row, one in zip(rows, cuts, strict=True)]
        groups: dict[tuple[int, bool], list[dict[int, int]]] = {}
        for one, (_, leaves) in zip(found, cuts, strict=True):
            groups.setdefault(one.group, []).append(self._row(one, leaves))
        shapes = self._memory.shape_list
        packed = [_pack_codes(len(shapes[g[0]].contexts), codes) for g, codes in groups.items()]
        columns, bits = self._pack_columns()
        texts = b"\0".join(self._texts)
        head = LENGTHS.pack(len(columns), len(texts))
        return b"".join((head, columns, texts, *packed)), b"".join((bits, *self._digits))

    def _number(self, column: tuple[bytes, int], value: int, guesses: Guesses) -> None:
        self._columns.setdefault(column, []).append((value, *guesses))

    def _head(self, heads: Heads, row: Row, pieces: tuple[bytes, ...]) -> Head:
        memory = self._memory
        guesses = heads.entity_guesses()
        entity = memory.entities.get(row.entity)
        self._number(ENTITY, memory.next_entity if entity is None else entity.number, guesses)
        if entity is None:
            self._leaf(Near(memory, b"", b"", memory.last_name, (0, 0)), row.entity)
            entity = memory.add_entity(row.entity)
        guesses = heads.shape_guesses(entity)
        shape = memory.shapes.get(pieces)
        if shape is None:
            self._texts.append(PIECE_END.join(pieces))
            shape = memory.add_shape(pieces)
        self._number(SHAPE, shape.number, guesses)
        self._number(TIME, row.time_ms, heads.time_guesses(entity))
        return heads.head(entity, shape, row.time_ms)

    def _row(self, head: Head, leaves: list[bytes]) -> dict[int, int]:
        """Write a row's leaves; returns the codes of those that changed, by place."""
        memory = self._memory
        base = memory.base(head.entity, head.shape)
        kept, codes, step = base.copy(), dict[int, int](), 0
        for place in compress(count(), map(ne, leaves, base)):
            leaf = kept[place] = leaves[place]
            found = _step(base, place, leaf, step)
            if found:
                codes[place] = MOVED
                self._number(STEP, found, (step, 0, 0, 0))
                step = found
            else:
                codes[place] = self._leaf(head.near(memory, place, base), leaf)
        memory.keep(head.entity, head.shape, kept, head.time_ms)
        return codes

    def _leaf(self, near: Near, leaf: bytes) -> int:
        """Write a leaf that changed and return its code."""
        frame, values = frame_of(leaf)
        if frame != near.frame:
            self._known((near.context, -1), frame, near.of_frame(), self._texts)
        for slot, (value, kind) in enumerate(zip(values, slots_of(frame), strict=True)):
            column, guesses = (near.context, slot), near.of_value(slot, kind)
            if isinstance(value, bytes):
                self._known(column, value, guesses, self._digits)
            else:
                self._number(column, value, guesses)
        return NUMBERS if frame == near.frame else OTHER

    def _known(
        self, column: tuple[bytes, int], text: bytes, guesses: Guesses, new: list[bytes]
    ) -> None:
        """Write the number of a text; the next number for one that is new and comes along."""
        texts = self._memory.texts
        self._number(column, texts.get(text, len(texts)), guesses)
        if text not in texts:
            new.append(text)
            self._memory.add_text(text)

    def _pack_columns(self) -> tuple[bytes, bytes]:
        """Return the columns of numbers, each behind its best guess, and their bits."""
        columns = self._columns.values()
        starts = np.cumsum([0, *map(len, columns)])
        table = np.array([row for column in columns for row in column], np.int64)
        differences = table[:, :1] - table[:, 1:]
        costs = np.add.reduceat(sizes_of(differences) // 2, starts[:-1], axis=0)
        best = costs.argmin(axis=1)
        chosen = np.repeat(best, np.diff(starts))
        sizes, bits = pack_numbers(differences[np.arange(len(table)), chosen])
        packed = [
            bytes((guess,)) + sizes[start:end]
            for guess, start, end in zip(best.tolist(), starts[:-1], starts[1:], strict=True)
        ]
        return COLUMN_END.join(packed), bits


def _step(base: list[bytes], place: int, leaf: bytes, before: int) -> int:
    """Return how far away a leaf stood before, 0 if it was not near; `before` is tried first."""
    if len(leaf) < _MOVED_BYTES_MIN:
        return 0
    if before and 0 <= place + before < len(base) and base[place + before] == leaf:
        return before
    start = max(0, place - _MOVED_MAX)
    near = base[start : place + _MOVED_MAX]
    return start + near.index(leaf) - place if leaf in near else 0


def _pack_codes(place_count: int, rows: list[dict[int, int]]) -> bytes:
    """Return the places that changed in any row of a group, and for each the codes of all rows."""
    places = sorted(set().union(*rows))
    is_used = np.zeros(place_count, np.bool_)
    is_used[places] = True
    codes = bytes(row.get(place, SAME) for place in places for row in rows)
    return np.packbits(is_used).tobytes() + codes


def sizes_of(values: Integers) -> Integers:
    """Return twice the bit length of each number's magnitude, plus 1 if it is negative."""
    magnitudes = np.abs(values)
    lengths = np.frexp(magnitudes.astype(np.float64))[1].astype(np.int64)
    # A float has 53 bits: a number just below a power of two may have been rounded up to it.
    lengths -= (lengths > 0) & (magnitudes >> np.maximum(lengths - 1, 0) == 0)
    return 2 * lengths + (values < 0)


def pack_numbers(values: Integers) -> tuple[bytes, bytes]:
    """Return one byte for each number, and the bits below the highest of each."""
    sizes = sizes_of(values)
    is_used, shifts = used_bits(sizes)
    bits = (np.abs(values)[:, None] >> shifts) & 1
    return sizes.astype(np.uint8).tobytes(), np.packbits(bits[is_used].astype(np.uint8)).tobytes()
