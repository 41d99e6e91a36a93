"""Who uses which counts of a hybrid timestamp. Pure.

A stamp is a millisecond and a 16-bit count: `schemas.clocks`. The merge rules only compare stamps.
So a feature can mark its writes by their count, and a node that lacks the feature still orders
them as all others do. These numbers are stored, and must never change.

================  ==========================  ==================================================
counts            used by                     the count says
================  ==========================  ==================================================
0                 a change without a stamp    nothing: the stamp is Kafka's append time
0 to 7,812        `schemas.event_times`       the fraction of the event's millisecond
8,192 to 16,383   `streams.state.tables`      the lane of a row: its input's partition and reading
24,576 to 32,767  `streams.state.tables`      likewise, for a row that is too old for its own time
32,768 to 65,532  `streams.erasure`           when a rescued write was first made
65,533            `streams.erasure`           that the write is a scrub, which removes older ones
================  ==========================  ==================================================

Other writers have no range, but count from a stamp that they are given:

- A producer's `HybridClock` adds 1 for each change within a millisecond.
- An amendment stands 1 above the writes that it follows, and a correction 1 below its put.
- A converted change that a later one of its millisecond has overtaken stands 1 below its append
  time, at the count 65,535.
- The rerouted changes of one millisecond stand `REROUTED_STEP` apart.

For example, the count 8,195 marks a row from partition 3 of a table's input. An amendment of that
row would have 8,196. So a count alone does not prove who wrote it.
"""

from typing import Final

from schemas.clocks import COUNT_MAX

EVENT_NS_PER_COUNT: Final = 128
"""The resolution of an event's time. It keeps a millisecond's fractions below `LANE_COUNT_MIN`."""

LANE_COUNT_MIN: Final = 1 << 13
"""The first lane of a table's rows, and also the number of lanes."""

OLD_ROW_BIT: Final = 1 << 14
"""Is added to the lane of a row whose record was too old to be stamped with its own time."""

RESCUE_COUNT_MIN: Final = 1 << 15
"""The first count of an erasure's writes. Those below `SCRUB_COUNT` repeat a fresh write."""

SCRUB_COUNT: Final = COUNT_MAX - 2
"""Marks a write by which an erasure removes others. It stands above all rescues of its time."""

REROUTED_STEP: Final = 2
"""Between the stamps of rerouted changes. A change's amendment takes the stamp in between."""


def count_of(stamp: int) -> int:
    """Return the count of a hybrid timestamp."""
    return stamp & COUNT_MAX
