"""Which regions of `dwcp up` and `dwcp demo` link with each other."""

from collections.abc import Sequence
from itertools import combinations, pairwise
from typing import Final

from schemas.errors import ConfigError
from schemas.ids import check_region

MESH: Final = "mesh"
TOPOLOGIES: Final = (MESH, "line", "ring", "star")
HELP: Final = (
    "How the regions are linked, in the order of --regions; the first is the centre of a star."
)


def linked_pairs(topology: str, regions: Sequence[str]) -> list[tuple[str, str]]:
    """Return each pair of neighbours once."""
    line = list(pairwise(regions))
    return {
        MESH: list(combinations(regions, 2)),
        "line": line,
        "ring": [*line, (regions[-1], regions[0])] if len(line) > 1 else line,
        "star": [(regions[0], leaf) for leaf in regions[1:]],
    }[topology]


def parse_regions(text: str) -> list[str]:
    """Read `--regions`; raises `ConfigError` for a name that is invalid or repeated."""
    names = [check_region("--regions", name.strip()) for name in text.split(",")]
    if len(set(names)) != len(names):
        raise ConfigError("--regions", text, "give each region a name of its own")
    return names
