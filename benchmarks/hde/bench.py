"""Runs one input through all codecs, compares every byte, and counts.

A unit is the Avro `LinkBatch` that a sender would make of one record: a `StateBatch` of so many
changes. Every codec gets the same bytes; only its own CPU is counted.
"""

import statistics
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import zstandard

from benchmarks.machine import machine
from connectors.log import LogRecord, RecordRange
from dwcp.config.region import HdeConfig
from dwcp.inputs.documents import EntityDocument
from schemas.changes import StateChange, dump_document
from schemas.errors import BadUnitError, ConfigError
from schemas.registry import encode_event
from streams.state.records.replication import encode_batch
from transport.hde.flow import FlowDecoder, FlowEncoder, FlowSettings, NodeMemory

LIBRARIES: Final = ("zstandard", "numpy", "fastavro", "xxhash")  # their versions matter
_UNIT_BYTES_MAX: Final = 1 << 30
BY_SIZE: Final = "512 KiB"
_BY_SIZE_BYTES: Final = 512 << 10

Batch = int | str  # a number of events, or BY_SIZE
Event = StateChange | LogRecord
Turn = Callable[[bytes], bytes]


def window() -> tuple[Turn, Turn]:
    """Return both ends of a flow with a peer that does not read `keyed`."""
    return FlowEncoder().encode, FlowDecoder(_UNIT_BYTES_MAX).decode


def keyed() -> tuple[Turn, Turn]:
    """Return both ends of a flow between two nodes with default settings."""
    sender, receiver = (FlowSettings(memory=NodeMemory(HdeConfig().memory_mib << 20)) for _ in "ab")
    encoder, decoder = FlowEncoder(sender), FlowDecoder(_UNIT_BYTES_MAX, receiver)

    def encode(raw: bytes) -> bytes:
        encoder.granted_bytes = decoder.grant()
        return encoder.encode(raw)

    return encode, decoder.decode


def kafka(level: int) -> tuple[Turn, Turn]:
    """Return zstd of each batch alone, as Kafka's producers compress them."""
    packer = zstandard.ZstdCompressor(level=level)
    return packer.compress, zstandard.ZstdDecompressor().decompress


CODECS: Final[dict[str, Callable[[], tuple[Turn, Turn]]]] = {
    "window": window,
    "keyed": keyed,
    "zstd-1": lambda: kafka(1),
    "zstd-3": lambda: kafka(3),
    "zstd-6": lambda: kafka(6),
}
_RIVALS: Final = "zstd"


@dataclass
class Tally:
    """What one codec did with units of one batch size."""

    encode: Turn
    decode: Turn
    events: int = 0
    raw_bytes: int = 0
    encoded_bytes: int = 0
    encode_s: float = 0.0
    decode_s: float = 0.0
    known: list[int] = field(default_factory=lambda: [0, 0])  # events and bytes after first sights

    def take(self, raw: bytes, events: int, firsts: int) -> None:
        """Encode a unit, decode it and compare.

        Raises:
            BadUnitError: It did not come back as it was.
        """
        began = time.thread_time()
        unit = self.encode(raw)
        encoded = time.thread_time()
        back = self.decode(unit)
        ended = time.thread_time()
        if back != raw:
            raise BadUnitError("a codec gave other bytes back than it was given")
        self.events += events
        self.raw_bytes += len(raw)
        self.encoded_bytes += len(unit)
        self.encode_s += encoded - began
        self.decode_s += ended - encoded
        if 2 * firsts < events:
            self.known[0] += events
            self.known[1] += len(unit)


def run_bench(
    read: Callable[[], Iterable[Event]],
    batches: Sequence[Batch],
    repeats: int = 1,
    codecs: Sequence[str] = (),
) -> dict[str, Any]:
    """Measure one input.

    Args:
        read: Returns its changes; called `repeats` times.
        batches: Changes of a unit.
        repeats: Passes; sizes are equal in all, speeds are their median.
        codecs: Names in `CODECS`; all if there is none.

    Raises:
        ConfigError: There is not a single event.
    """
    passes = [_pass(read(), batches, codecs or [*CODECS]) for _ in range(repeats)]
    if not next(iter(passes[0].values())).events:
        raise ConfigError("input", "", "it holds no event: give at least one")
    rows = [_row(level, batch, [one[level, batch] for one in passes]) for level, batch in passes[0]]
    return {
        "machine": machine(*LIBRARIES),
        "repeats": repeats,
        "events": rows[0]["events"],
        "rows": rows,
    }


@dataclass
class _Batcher:
    """Gathers events into units of one batch size, and gives each unit to every codec."""

    batch: Batch
    tallies: dict[str, Tally]
    events: list[Event] = field(default_factory=list)
    size_bytes: int = 0
    firsts: int = 0
    offset: int = 0

    def add(self, event: Event, *, is_first: bool) -> None:
        self.events.append(event)
        self.firsts += is_first
        if self.batch == BY_SIZE:
            self.size_bytes += _records_of([event])[0].size_bytes
        if len(self.events) == self.batch or self.size_bytes >= _BY_SIZE_BYTES:
            self.flush()

    def flush(self) -> None:
        if not self.events:
            return
        raw = unit_of(self.events, self.offset)
        for tally in self.tallies.values():
            tally.take(raw, len(self.events), self.firsts)
        self.offset += 1
        self.events, self.size_bytes, self.firsts = [], 0, 0


def _pass(
    events: Iterable[Event], batches: Sequence[Batch], codecs: Sequence[str]
) -> dict[tuple[str, Batch], Tally]:
    batchers = [
        _Batcher(batch, {level: Tally(*CODECS[level]()) for level in codecs})
        for batch in dict.fromkeys(batches)
    ]
    seen: set[str | bytes | None] = set()
    for event in events:
        key = event.key if isinstance(event, LogRecord) else event["entity_id"]
        for batcher in batchers:
            batcher.add(event, is_first=key not in seen)
        seen.add(key)
    for batcher in batchers:
        batcher.flush()
    return {
        (level, batcher.batch): tally
        for batcher in batchers
        for level, tally in batcher.tallies.items()
    }


def changes_of(items: Iterable[EntityDocument]) -> Iterator[StateChange]:
    """Yield documents as a `StateProducer` writes them; its clock is the documents'."""
    stamp = 0
    for number, item in enumerate(items, 1):
        stamp = max(stamp + 1, item.time_ms << 16)
        yield {
            "change_id": f"bench/{number}",
            "entity_id": item.entity,
            "entity_type": item.entity_type,
            "operation": "delete" if item.document is None else "put",
            "document": None if item.document is None else dump_document(item.document),
            "deltas": [],
            "hybrid_timestamp": stamp,
            "origin_region": "eu-west",
        }


def unit_of(changes: Sequence[Event], offset: int) -> bytes:
    """Return the raw bytes that a link would encode for one batch of a producer."""
    records = [
        record._replace(offset=position)
        for position, record in enumerate(_records_of(changes), offset)
    ]
    return encode_batch([RecordRange(0, offset, offset + len(records), records)], _UNIT_BYTES_MAX)


def _records_of(events: Sequence[Event]) -> list[LogRecord]:
    """Pack state changes into one record; other records stay as they are."""
    records = [event for event in events if isinstance(event, LogRecord)]
    if changes := [event for event in events if not isinstance(event, LogRecord)]:
        value = encode_event("StateBatch", {"producer": "bench", "changes": changes})
        records.append(LogRecord(0, (changes[-1]["hybrid_timestamp"] or 0) >> 16, None, value, ()))
    return records


def _row(level: str, batch: Batch, runs: Sequence[Tally]) -> dict[str, Any]:
    one = runs[0]
    row = {
        "level": level,
        "rival": level.startswith(_RIVALS),
        "batch": batch,
        "events": one.events,
        "raw_bytes": one.raw_bytes,
        "encoded_bytes": one.encoded_bytes,
        "bytes_per_event": round(one.encoded_bytes / one.events, 2),
        "known_bytes_per_event": round(one.known[1] / one.known[0], 2) if one.known[0] else None,
        "ratio": round(one.raw_bytes / one.encoded_bytes, 3),
    }
    for way in ("encode", "decode"):
        seconds = [getattr(run, f"{way}_s") for run in runs]
        median_s = statistics.median(seconds)
        row[f"{way}_events_per_s"] = round(one.events / median_s)
        row[f"{way}_mb_s"] = round(one.raw_bytes / median_s / 1e6, 2)
        row[f"{way}_s_range"] = [round(min(seconds), 3), round(max(seconds), 3)]
    return row
