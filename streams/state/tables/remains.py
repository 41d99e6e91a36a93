"""What is left of a removed table in each region, and the next step of its drop. Pure."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from typing_extensions import TypedDict

from schemas.changes import AGE_MS_MAX
from streams.state.tables.drops import Drop, DropStage

# The merge rules refuse a delete that is stamped over a week ago. So a drop's stamp begins well
# within that, and an attempt that was interrupted for days is given up for a new one.
FIRST_AGE_MS_MAX: Final = AGE_MS_MAX // 2
LAST_AGE_MS_MAX: Final = AGE_MS_MAX - 86_400_000


class PartitionRemains(TypedDict):
    """What a state partition has of a table.

    Attributes:
        vector: The next offset to apply, by region.
        unreceived: The regions whose logs do not come here.
        left: The rows, and what else a drop has yet to delete.
        writers: The regions that wrote the rows.
        time_ms: The least stamp of a drop that covers all of the table's writes and tombstones.
    """

    number: int
    vector: dict[str, int]
    unreceived: list[str]
    rows: int
    left: int
    writers: list[str]
    time_ms: int


class NodeRemains(TypedDict):
    """What a node has of a table, once it has read the settings to their end."""

    is_running: bool
    partitions: list[PartitionRemains]


class RegionRemains(NodeRemains):
    """The same of all nodes of a region, with each partition once and in order.

    Attributes:
        drop: The fields of the last one there.
        has_output: The region has the table's output.
    """

    is_declared: bool
    is_in_file: bool
    drop: dict[str, object]
    has_output: bool


class Remains(NamedTuple):
    """What all regions have told of a table."""

    topic: str
    regions: Mapping[str, RegionRemains]

    @property
    def drops(self) -> dict[str, Drop]:
        """The last drop, by region."""
        return {name: Drop.from_json(one["drop"]) for name, one in self.regions.items()}

    @property
    def rows(self) -> dict[str, int]:
        """How many are left, by region."""
        regions = self.regions.items()
        return {name: sum(part["rows"] for part in one["partitions"]) for name, one in regions}

    @property
    def is_unknown(self) -> bool:
        """Whether no region has a trace of such a table."""
        has_traces = any(part["left"] or part["time_ms"] for part in self._partitions)
        return not has_traces and max(self.drops.values()) == Drop()

    @property
    def _partitions(self) -> list[PartitionRemains]:
        return [part for one in self.regions.values() for part in one["partitions"]]

    @property
    def _time_ms(self) -> int:
        drops_ms = [drop.time_ms for drop in self.drops.values()]
        return max(*drops_ms, *(part["time_ms"] for part in self._partitions))

    def unremoved(self) -> Iterator[str]:
        """Name the regions that still have the table, each with its remedy."""
        for name, one in self.regions.items():
            if one["is_in_file"]:
                yield f"a node's file in {name} declares it: take it out of state.tables"
            elif one["is_declared"]:
                yield f"{name} still has it: run `dwcp table remove {self.topic} --region {name}`"

    def running(self) -> Iterator[str]:
        """Name the regions in which a node could still write rows."""
        for name, one in self.regions.items():
            if one["is_running"]:
                yield f"a node of {name} has not stopped it yet"

    def in_flight(self, earlier: "Remains") -> Iterator[str]:
        """Name the regions that lack changes which another had written at an earlier look."""
        for name, one in self.regions.items():
            for origin, sent in earlier.regions.items():
                pairs = zip(one["partitions"], sent["partitions"], strict=False)
                if any(_lacks(ours, theirs, origin) for ours, theirs in pairs):
                    yield f"{name} has yet to receive changes of {origin}: see `dwcp status`"

    def uncleared(self) -> Iterator[str]:
        """Name the regions that have more to delete."""
        for name, one in self.regions.items():
            if any(part["left"] for part in one["partitions"]):
                yield f"{name} is still deleting"

    def half_done(self) -> Drop | None:
        """Return a drop that was interrupted after it was done in some regions."""
        drops = {*self.drops.values()}
        last = max(drops)
        return last if last.is_done and last._replace(stage=DropStage.DELETING) in drops else None

    def resumable(self, now_ms: int) -> Drop | None:
        """Return a drop that is deleting everywhere, with a stamp that is still good."""
        drop, *others = {*self.drops.values()}
        is_good = self._time_ms == drop.time_ms > now_ms - LAST_AGE_MS_MAX
        return drop if drop.stage is DropStage.DELETING and is_good and not others else None

    def closed(self, region: str) -> Drop:
        """Return the drop that a region begins. Its heir is the only writer, or that region."""
        last = max(self.drops.values())
        writers = {name for part in self._partitions for name in part["writers"]}
        writers &= self.regions.keys()
        heir = writers.pop() if len(writers) == 1 else region
        heir = heir if last.is_done else last.heir  # the rows that would tell may be deleted
        return Drop(last.attempt + 1, region, DropStage.CLOSED, last.time_ms, heir)

    def deleting(self, closed: Drop, now_ms: int) -> Drop:
        """Return the next stage of a drop, once nobody writes rows and all have arrived."""
        time_ms = max(self._time_ms, now_ms - FIRST_AGE_MS_MAX)
        return closed._replace(stage=DropStage.DELETING, time_ms=time_ms)


def _lacks(ours: PartitionRemains, theirs: PartitionRemains, origin: str) -> bool:
    is_behind = ours["vector"].get(origin, 0) < theirs["vector"].get(origin, 0)
    return is_behind and origin not in ours["unreceived"]
