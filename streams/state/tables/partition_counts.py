"""How many partitions a table's output should have, and what to say if it has others. Pure.

A region without the input goes by the regions that have it. Each of those tells its count in an
entity beside the table's shapes.
"""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from schemas.changes import dump_text
from streams.state.crdt.entity import Entity
from streams.state.tables.declarations import PARTITIONS_MAX, Table
from streams.state.tables.rows import Row

COUNT_TYPE: Final = "dwcp.partitions"
_COUNT: Final = "/partitions"


class PartitionCounts(NamedTuple):
    """What a region knows of a table's partition counts; 0 stands for none.

    Attributes:
        own: Of this region's input.
        others: Of the other regions' inputs, by region.
    """

    table: Table
    own: int
    others: Mapping[str, int]

    @property
    def wanted(self) -> int:
        """What a new output gets."""
        return self.table.partitions or self.own or max(self.others.values(), default=0)

    def advice(self, key_partitions: int, partition_count: int) -> str:
        """Say why a join with the output would miss rows; empty if no reason is known.

        Args:
            key_partitions: See `TopicLayout`.
            partition_count: Of the output.
        """
        output = self.table.output
        # A running consumer would have the broker create it again, with the broker's settings.
        rebuild = (
            f"stop the consumers of {output}, delete it, and let them start anew once it is filled"
        )
        naming = (
            "name the count of the topics that you join it with (`dwcp table add --partitions`)"
        )
        if not key_partitions:
            return f"{output} is partitioned as in 0.8.0, so a KTable join misses rows: {rebuild}"
        if partition_count > key_partitions:
            return f"partitions were added to {output}, so a KTable join misses rows: {rebuild}"
        has = f"{output} has {key_partitions} partitions"
        if not self.wanted:
            return f"{has}, because no region has told its input's count: {naming}"
        if not (self.table.partitions or self.own) and len({*self.others.values()}) > 1:
            counts = ", ".join(f"{n} in {region}" for region, n in sorted(self.others.items()))
            return f"{has}, and its inputs differ ({counts}): {naming}"
        if key_partitions != self.wanted:
            return f"{has}, but a join needs {self.wanted}: {rebuild}"
        return ""


def count_id(table: Table, region: str) -> str:
    """Return the entity by which a region tells the others of its input."""
    return f"{table.output}/{region}{_COUNT}"


def count_region(entity_id: str) -> str | None:
    """Return whose count an entity beside a table's shapes is; None if it is none."""
    name = entity_id.partition("/")[2]
    return name.removesuffix(_COUNT) if name.endswith(_COUNT) else None


def count_in(entity: Entity | None) -> int:
    """Return the count that an entity tells; 0 if it tells none."""
    document = entity.unpacked().document if entity is not None and entity.is_visible else None
    fields = json.loads(document or "{}")
    count = fields.get("count") if isinstance(fields, dict) else None
    return count if type(count) is int and 0 < count <= PARTITIONS_MAX else 0


def count_row(entity_id: str, count: int) -> Row:
    """Return what makes an entity tell a count, or none."""
    return Row(entity_id, COUNT_TYPE, dump_text({"count": count}) if count else None)
