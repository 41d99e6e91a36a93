"""A partition in the region where producers write to it. Pure."""

from typing import NamedTuple


class Origin(NamedTuple):
    """Identifies it in all regions: its mirror partitions have other names and offsets."""

    region: str
    topic: str
    partition: int
