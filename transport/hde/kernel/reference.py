"""Turns a unit into columns of differences, and back. It defines the results of compiled.c.

A change's text is compared with its entity's last one, or with a template if the entity is new.
Everything else is compared with the same field of the record or change before it.
"""

from collections.abc import Sequence
from typing import Final, Generic, TypeVar

from transport.hde.kernel.cache import TEMPLATES, Cache, template_for
from transport.hde.kernel.columns import MASK, Reader, Writer
from transport.hde.kernel.edits import Script, read_edits, write_edits
from transport.hde.kernel.records import (
    BATCH,
    BATCH_WITH_SEEN,
    CHANGE,
    HEADER_BYTES,
    NAME_BYTES_MAX,
    NULL,
    OPAQUE,
    Change,
    Record,
    opaque_name,
    read_event,
    read_ranges,
)

COLUMNS: Final = 8
_NO_KEY, _ENTITY_KEY, _OTHER_KEY = range(3)
_ID, _TAIL, _KEY, _HEADERS, _PRODUCER, _NAME = range(6)
_FIELD_BYTES_MAX: Final = 1_024  # a longer one is not remembered
_PARTITION_SLOTS: Final = 256
_COUNTER_MASK: Final = 0xFFFF  # of a hybrid timestamp

_Column = TypeVar("_Column", Reader, Writer)


class _End(Generic[_Column]):
    """What an end remembers, and the columns of the unit at hand."""

    def __init__(self, event_headers: bytes) -> None:
        starts = range(0, len(event_headers), HEADER_BYTES)
        self._event_headers = [event_headers[at : at + HEADER_BYTES] for at in starts]
        self._cache = Cache()
        self._forget_last_record()

    def _forget_last_record(self) -> None:
        self._fields = [b""] * (_NAME + 1)
        self._next_offsets = [0] * _PARTITION_SLOTS
        self._time_ms = self._stamp = self._number = 0

    def size_bytes(self) -> int:
        """Return what the cache takes."""
        return self._cache.size_bytes

    def step_count(self) -> int:
        """Return how often the cache's entries have changed."""
        return self._cache.journal.step_count

    def names(self) -> list[bytes]:
        """See `Cache.names`."""
        return self._cache.names()

    def sweep(self, kept: bytes, budget_bytes: int, /) -> None:
        """See `Cache.sweep`; after a ValueError, this end is of no more use."""
        self._cache.sweep(kept, budget_bytes)
        self._forget_last_record()

    def _begin(self, columns: Sequence[_Column], budget_bytes: int) -> None:
        self._cache.limit(budget_bytes)
        structure, edits, text, times, entity_high, numbers, entity_low, hex_ = columns
        self._structure: _Column = structure
        self._times: _Column = times
        self._entity_high: _Column = entity_high
        self._entity_low: _Column = entity_low
        self._field_script: Script[_Column] = Script(structure, times, text, hex_)
        self._text_script: Script[_Column] = Script(edits, numbers, text, hex_)

    def _keep_field(self, field: int, content: bytes) -> None:
        self._fields[field] = content if len(content) <= _FIELD_BYTES_MAX else b""


class Encoder(_End[Writer]):
    """The sending end.

    Args:
        event_headers: Those of `StateChange` 1 and 2 and of `StateBatch` 1 and 2, joined.
    """

    def confirm(self, step_count: int, size_bytes_max: int, /) -> int:
        """See `Journal.trim`, and return the size of the rest. Call it after each unit."""
        self._cache.journal.trim(step_count, size_bytes_max)
        return self._cache.journal.size_bytes

    def rewind(self, step_count: int, /) -> bool:
        """See `Cache.rewind`. Both ends must then `sweep`, and keep no empty name."""
        return self._cache.rewind(step_count)

    def encode(self, raw: bytes, budget_bytes: int, /) -> tuple[bytes, ...] | None:
        """Return a unit's columns; None, with nothing changed, if it is no `LinkBatch`."""
        try:
            ranges = read_ranges(raw)
        except ValueError:
            return None
        columns = [Writer() for _ in range(COLUMNS)]
        self._begin(columns, budget_bytes)
        self._structure.number(len(ranges))
        for partition, from_offset, to_offset, records in ranges:
            slot = partition % _PARTITION_SLOTS
            self._structure.signed(partition)
            self._structure.signed(from_offset - self._next_offsets[slot])
            self._structure.number(len(records))
            self._structure.signed(to_offset - from_offset - len(records))
            self._next_offsets[slot], expected = to_offset, 0
            for record in records:
                self._structure.signed(record.offset_delta - expected)
                expected = record.offset_delta + 1
                self._record(record)
        return tuple(map(bytes, columns))

    def _record(self, record: Record) -> None:
        _, time_ms, key, value, headers = record
        self._times.signed(time_ms - self._time_ms)
        self._time_ms = time_ms
        form, producer, changes = read_event(value or b"", self._event_headers)
        name = changes[0].name if CHANGE <= form < BATCH else b""
        if value is None:
            form = NULL
        elif form == OPAQUE:
            name = opaque_name(key, value)
        key_form = _NO_KEY if key is None else _OTHER_KEY
        if name and key == Reader(name).string():
            key_form = _ENTITY_KEY
        self._structure.number(form << 2 | key_form)
        if form == OPAQUE:
            self._entity(name, value or b"")
        elif form >= BATCH:
            self._field(_PRODUCER, producer)
            self._structure.number(len(changes))
        for change in changes:
            self._change(change)
        if key_form == _OTHER_KEY:
            self._field(_KEY, key or b"")
        self._field(_HEADERS, headers)

    def _change(self, change: Change) -> None:
        self._field(_ID, change.change_id)
        self._entity(change.name, change.text)
        self._structure.number((change.base_version is not None) << 1 | (change.stamp is not None))
        if change.stamp is not None:
            self._write_stamp(change.stamp)
            self._stamp = change.stamp
        if change.base_version is not None:
            self._write_stamp(change.base_version)
        self._field(_TAIL, change.tail)

    def _write_stamp(self, stamp: int) -> None:
        elapsed_ms = (stamp >> 16) - (self._stamp >> 16)
        self._times.signed(elapsed_ms)
        self._times.number((stamp if elapsed_ms else stamp - self._stamp) & _COUNTER_MASK)

    def _entity(self, name: bytes, text: bytes) -> None:
        cache = self._cache
        number = cache.numbers.get(name)
        if number is None:
            self._entity_high.number(0)
            self._field(_NAME, name)
            template = template_for(text)
            self._structure.number(template if template in cache.templates else 0)
            old = cache.templates.get(template, b"")
        else:
            step = (number - self._number) % len(cache.entries)  # 1 if entities report in turn
            self._entity_high.number(1 + (step >> 8))
            self._entity_low.append(step & 0xFF)
            self._number, old = number, cache.text(number)
        write_edits(old, text, self._text_script)
        cache.keep(number, name, text)

    def _field(self, field: int, content: bytes) -> None:
        write_edits(self._fields[field], content, self._field_script)
        self._keep_field(field, content)


class Decoder(_End[Reader]):
    """The receiving end; see `Encoder`."""

    def decode(self, columns: tuple[bytes, ...], budget_bytes: int, raw_bytes: int) -> bytes:
        """Return a unit of `raw_bytes`; after a ValueError, this end is of no more use."""
        readers = [Reader(column) for column in columns]
        self._begin(readers, budget_bytes)
        self._raw_bytes = raw_bytes
        raw, structure = Writer(), self._structure
        range_count = structure.number(raw_bytes)
        raw.signed(range_count)
        for _ in range(range_count):
            partition = structure.signed()
            slot = partition % _PARTITION_SLOTS
            from_offset = self._next_offsets[slot] + structure.signed()
            count = structure.number(raw_bytes)
            self._next_offsets[slot] = (from_offset + count + structure.signed()) & MASK
            for number in (partition, from_offset, self._next_offsets[slot], count):
                raw.signed(number)
            offset_delta = -1
            for _ in range(count):
                offset_delta += 1 + structure.signed()
                raw.signed(offset_delta)
                self._record(raw)
            raw += b"\0" * bool(count)
        raw += b"\0" * bool(range_count)
        self._cache.journal.trim()  # only the sender goes back
        for reader in readers:
            reader.end()
        if len(raw) != raw_bytes:
            raise ValueError("it has another length")
        return bytes(raw)

    def _record(self, raw: Writer) -> None:
        self._time_ms = (self._time_ms + self._times.signed()) & MASK
        raw.signed(self._time_ms)
        form, key_form = divmod(self._structure.number(BATCH_WITH_SEEN << 2 | _OTHER_KEY), 4)
        name, value = b"", Writer(self._event_headers[form - CHANGE] if form >= CHANGE else b"")
        if form == OPAQUE:
            name, text = self._entity()
            value += text
        elif form >= BATCH:
            value.string(self._field(_PRODUCER))
            count = self._structure.number(self._raw_bytes)
            value.signed(count)
            for _ in range(count):
                self._change(value)
            value += b"\0" * bool(count)
        elif form != NULL:
            name = self._change(value)
        raw.signed(key_form != _NO_KEY)
        if key_form != _NO_KEY:
            raw.string(self._field(_KEY) if key_form == _OTHER_KEY else Reader(name).string())
        raw.signed(form != NULL)
        if form != NULL:
            raw.string(value)
        raw += self._field(_HEADERS)
        self._check_size(raw)

    def _change(self, value: Writer) -> bytes:
        value.string(self._field(_ID))
        name, text = self._entity()
        value += name
        if name.endswith(b"\2"):
            value.string(text)
            value.append(0)
        else:
            value += text
        has_base, has_stamp = divmod(self._structure.number(3), 2)
        if has_stamp:
            self._stamp = self._read_stamp()
        value.signed(has_base)
        if has_base:
            value.signed(self._read_stamp())
        value.signed(has_stamp)
        if has_stamp:
            value.signed(self._stamp)
        value += self._field(_TAIL)
        self._check_size(value)
        return name

    def _read_stamp(self) -> int:
        elapsed_ms, counter = self._times.signed(), self._times.number(_COUNTER_MASK)
        counter = (counter if elapsed_ms else counter + self._stamp) & _COUNTER_MASK
        return ((self._stamp >> 16) + elapsed_ms << 16 | counter) & MASK

    def _entity(self) -> tuple[bytes, bytes]:
        cache, count = self._cache, len(self._cache.entries)
        number = None
        if high := self._entity_high.number((count + 0xFF) >> 8):
            step = (high - 1) << 8 | self._entity_low.take(1)[0]
            number = self._number = (self._number + step) % count
            name, old = cache.entries[number].name, cache.text(number)
        else:
            name = self._field(_NAME)
            old = cache.templates.get(self._structure.number(TEMPLATES), b"")
        text = read_edits(old, self._text_script, self._raw_bytes)
        cache.keep(number, name, text)
        return name, text

    def _field(self, field: int) -> bytes:
        size_bytes_max = NAME_BYTES_MAX if field == _NAME else self._raw_bytes
        content = read_edits(self._fields[field], self._field_script, size_bytes_max)
        self._keep_field(field, content)
        return content

    def _check_size(self, content: Writer) -> None:
        if len(content) > self._raw_bytes:
            raise ValueError("it is too long")
