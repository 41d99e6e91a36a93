"""The ledger: what was written where, as plain values, and what every region has to hold."""

import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from tests.harness.oracles.merging import Vector, Write, replay


@dataclass(slots=True)
class Entry:
    """What one committed record of an origin's log has to do.

    Attributes:
        writes: Its changes that are applied, or its amendment.
        refusals: Reason of the dead letter by index of the change; -1 is the whole record.
        conflicts: Indexes of the changes that do not fit their `plain` document.
        time_ms: When its Kafka appended it.
        is_shipped: Links carry it; else only its own region ever sees it.
    """

    offset: int
    writes: list[Write] = field(default_factory=list)
    refusals: dict[int, str] = field(default_factory=dict)
    conflicts: set[int] = field(default_factory=set)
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
        undone: Offset and index of the changes that an amendment undoes, likewise.
        switched: The logs that have a switch to merge rules 2, likewise.
        plain: For each entity that only one region writes: that region, and the offset of each
            write with the plain JSON document after it.
    """

    def __init__(self, regions: Iterable[str], partition_count: int) -> None:
        self.regions = list(regions)
        self.partition_count = partition_count
        places = [(r, p) for r in self.regions for p in range(partition_count)]
        self.entries: dict[tuple[str, int], list[Entry]] = {place: [] for place in places}
        self.shipped: dict[tuple[str, int], list[Entry]] = {place: [] for place in places}
        self.strays: dict[tuple[str, int], set[int]] = {place: set() for place in places}
        self.undecided: dict[tuple[str, int], set[int]] = {place: set() for place in places}
        self.undone: dict[tuple[str, int], set[tuple[int, int]]] = {p: set() for p in places}
        self.switched: set[tuple[str, int]] = set()
        self.plain: dict[str, tuple[str, list[tuple[int, Any]]]] = {}
        self._replayed: dict[tuple[int, ...], dict[str, str]] = {}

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
        by_entity = defaultdict(list)
        for origin in self.regions:
            for entry in self.entries[origin, partition]:
                for write in entry.writes if entry.offset < vector.get(origin, 0) else ():
                    by_entity[write.entity].append(write)
        documents = {}
        for writes in by_entity.values():
            key = tuple(map(id, writes))
            if key not in self._replayed:
                self._replayed[key] = replay(writes)
            documents |= self._replayed[key]
        return documents

    def plain_document(self, entity: str, vector: Vector) -> Any:
        """Return what readers of an entity in `plain` have to see, whatever is still to amend."""
        region, documents = self.plain[entity]
        end = vector.get(region, 0)
        return next((document for offset, document in documents[::-1] if offset < end), None)
