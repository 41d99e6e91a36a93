"""What every region has to hold, worked out without any of our code.

The ledger keeps what was written where, as plain values. The replay sorts the writes and does them
one after the other: that is all that last-writer-wins means.
"""

import copy
import json
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

Vector = Mapping[str, int]
NEVER_PUT = object()


class Merging(NamedTuple):
    """One write of a field to which every region contributes; `value` is a number or JSON text."""

    path: tuple[str, ...]
    operation: str
    value: Any


class Write(NamedTuple):
    """One accepted change; sorts by what decides between two of them."""

    stamp: int
    region: str
    offset: int
    change_index: int
    entity: str
    type: str
    operation: Literal["put", "patch", "delete"]
    document: dict[str, Any] | None
    fields: dict[tuple[str, ...], tuple[bool, Any]]  # by path: (is it removed, value)
    merging: tuple[Merging, ...]
    seen: Vector  # what its writer had seen; without its own region: all of that

    def has_seen(self, other: "Write") -> bool:
        """Tell whether this write's writer had seen the other one."""
        if other.region == self.region and self.region not in self.seen:
            return other[2:4] < self[2:4]
        return other.offset < self.seen.get(other.region, 0)


@dataclass(slots=True)
class Entry:
    """What one committed record of an origin's log has to do.

    Attributes:
        writes: Accepted changes.
        refusals: Reason of the dead letter by index of the change; -1 is the whole record.
        time_ms: When its Kafka appended it.
        is_shipped: Links carry it; else only its own region ever sees it.
    """

    offset: int
    writes: list[Write] = field(default_factory=list)
    refusals: dict[int, str] = field(default_factory=dict)
    is_shipped: bool = True
    time_ms: int = 0


class Ledger:
    """Every committed record by (region, partition), in the order of the log.

    Args:
        regions: Names.
        partition_count: Partitions of the state topic.

    Attributes:
        shipped: Those of them that links have to carry.
        strays: Offsets of records that do not belong in a region's replica topic, by
            (region, partition).
        undecided: Offsets of records of a newer schema that no operator has skipped yet, likewise.
    """

    def __init__(self, regions: Iterable[str], partition_count: int) -> None:
        self.regions = list(regions)
        self.partition_count = partition_count
        places = [(r, p) for r in self.regions for p in range(partition_count)]
        self.entries: dict[tuple[str, int], list[Entry]] = {place: [] for place in places}
        self.shipped: dict[tuple[str, int], list[Entry]] = {place: [] for place in places}
        self.strays: dict[tuple[str, int], set[int]] = {place: set() for place in places}
        self.undecided: dict[tuple[str, int], set[int]] = {place: set() for place in places}

    def add(self, origin: str, partition: int, entry: Entry) -> None:
        """Note a record at the end of an origin's log."""
        self.entries[origin, partition].append(entry)
        if entry.is_shipped:
            self.shipped[origin, partition].append(entry)

    def has_unknown(self, region: str) -> bool:
        """Tell whether a region wrote a record of a newer schema: others may wait for its word."""
        entries = (self.entries[region, p] for p in range(self.partition_count))
        return any(one.refusals == {-1: "UnknownSchema"} for part in entries for one in part)

    def oldest_ms(self, origin: str, partition: int, offset: int) -> float:
        """Return when the first shipped record from an offset on was appended.

        Infinite when there is none, or when the clock was set back: then times say nothing.
        """
        shipped = self.shipped[origin, partition]
        times = [entry.time_ms for entry in shipped]
        later = (entry.time_ms for entry in shipped if entry.offset >= offset)
        return next(later, math.inf) if times == sorted(times) else math.inf

    def vector(self, region: str, partition: int) -> dict[str, int]:
        """Return what a region's vector has to be when everything has arrived."""
        found = {}
        for origin in self.regions:
            known = (self.entries if origin == region else self.shipped)[origin, partition]
            if known:
                found[origin] = known[-1].offset + 1
        return found

    def documents(self, partition: int, vector: Vector) -> dict[str, str]:
        """Return what readers have to see when everything below `vector` is applied."""
        writes = [
            write
            for origin in self.regions
            for entry in self.entries[origin, partition]
            if entry.offset < vector.get(origin, 0)
            for write in entry.writes
        ]
        return replay(writes)


TYPES = {"add": "counter", "insert": "set", "discard": "set", "concurrent": "concurrent"}


class _Entity:
    """A document, and the fields written over it since, by the order in which they are laid."""

    def __init__(self) -> None:
        self.type = ""
        self.document: Any = NEVER_PUT
        self.fields: dict[tuple[str, ...], tuple[int, bool, Any]] = {}
        self.merging: list[tuple[Write, int, Merging]] = []
        self.count = 0

    def do(self, write: Write) -> None:
        self.count += 1
        self.type = write.type or self.type
        self.merging += [(write, self.count, one) for one in write.merging]
        if write.operation != "patch":
            self.document = write.document
            self.fields = {}
            return
        for path, (is_removed, value) in write.fields.items():
            self.fields[path] = (self.count, is_removed, value)

    def laid(self) -> list[tuple[int, tuple[str, ...], str, bool, Any]]:
        """Return all fields: when they were written last, where, as what, and their value."""
        found = [(at, path, "register", *rest) for path, (at, *rest) in self.fields.items()]
        for path, kind in {(one.path, TYPES[one.operation]) for _, _, one in self.merging}:
            writes = [w for w in self.merging if (w[2].path, TYPES[w[2].operation]) == (path, kind)]
            found.append((max(at for _, at, _ in writes), path, kind, False, _merged(kind, writes)))
        return sorted(found, key=lambda one: one[:3])

    def show(self) -> dict[str, Any] | None:
        if self.document is None:
            return None
        document = {} if self.document is NEVER_PUT else copy.deepcopy(self.document)
        for _, (*parents, last), _, is_removed, value in self.laid():
            place: Any = document
            for name in parents:
                if not isinstance(place.get(name), dict):
                    if is_removed:
                        place = {}
                        break
                    place[name] = {}
                place = place[name]
            if is_removed:
                place.pop(last, None)
            else:
                place[last] = copy.deepcopy(value)
        return document


def _merged(kind: str, writes: list[tuple[Write, int, Merging]]) -> Any:
    """Work out a field from all that was ever written to it."""
    if kind == "counter":
        return sum(one.value for _, _, one in writes)
    standing = {
        one.value
        for number, (write, _, one) in enumerate(writes)
        if one.operation != "discard"
        and not any(
            (other.has_seen(write) or (other is write and at > number))
            and (kind == "concurrent" or (later.operation, later.value) == ("discard", one.value))
            for at, (other, _, later) in enumerate(writes)
        )
    }
    return [json.loads(text) for text in sorted(standing)]


def replay(writes: Iterable[Write]) -> dict[str, str]:
    """Do all writes in their order; the result is text by entity, as `shown` writes it."""
    entities: dict[str, _Entity] = {}
    for write in sorted(writes, key=lambda w: w[:4]):
        entities.setdefault(write.entity, _Entity()).do(write)
    return {name: shown(entity.type, entity.show()) for name, entity in entities.items()}


def shown(entity_type: str, document: dict[str, Any] | None) -> str:
    """Write what readers see as text, where 1, 1.0 and true differ."""
    return f"{entity_type} {json.dumps(document, sort_keys=True)}"
