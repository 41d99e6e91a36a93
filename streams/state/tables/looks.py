"""Proves that a record was appended after its region had merged a row. Pure.

A *look* notes which writes are merged, and then asks where the input ends. So every record from
that end on follows those writes, whatever any clock says.

For example, west's log is merged up to offset 70, and the input's partition then ends at 12. The
record at offset 12 follows west's write 69. Of the record at offset 11, nothing is known.

Looks are not stored, and one that is dropped only proves less: timestamps then decide.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from schemas.ids import Version

LOOKS_MAX: Final = 256  # for one partition of the input; beyond that, older ones are thinned out

Merged = Mapping[int, Mapping[str, int]]
"""The version vector of each state partition."""


class _Look(NamedTuple):
    end: int
    merged: Merged


_END: Final = attrgetter("end")


class Looks:
    """The looks at one input that its unloaded records may need."""

    def __init__(self) -> None:
        self._by_partition: defaultdict[int, list[_Look]] = defaultdict(list)

    def note(self, merged: Merged, ends: Mapping[int, int], loaded: Mapping[int, int]) -> None:
        """Take a look.

        Args:
            merged: Before the ends were asked for.
            ends: By the input's partition.
            loaded: Likewise, the offset of the next record to load.
        """
        for partition, end in ends.items():
            looks = self._by_partition[partition]
            while looks and looks[-1].end >= end:
                looks.pop()
            looks.append(_Look(end, merged))
            reached_count = bisect_right(looks, loaded.get(partition, 0), key=_END)
            del looks[: max(0, reached_count - 1)]
            if len(looks) > LOOKS_MAX:
                del looks[1 : LOOKS_MAX // 2 : 2]

    def follows(self, partition: int, offset: int, number: int, version: Version) -> bool:
        """Tell whether a record is known to follow a write of the state partition `number`."""
        looks = self._by_partition[partition]
        index = bisect_right(looks, offset, key=_END)
        vector = looks[index - 1].merged[number] if index else {}
        return version.offset < vector.get(version.region, 0)
