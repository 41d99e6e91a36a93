"""What a time mark says about its partition, in the header `dwcp-mark`. Pure.

Producers append to `dwcp.state` while no node serves it, so an append time alone does not show that
a heartbeat over HTTP could have been stored.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Final

MARK_HEADER: Final = "dwcp-mark"


class MarkKind(Enum):
    """The header's values."""

    SERVING = b"s"  # the owner takes writes
    FIRST = b"f"  # the same, from a new owner
    TIME_ONLY = b"t"  # from anyone else, or from an owner whose writes are held up

    @property
    def header(self) -> tuple[str, bytes]:
        """The header of such a mark."""
        return MARK_HEADER, self.value


_BY_HEADER: Final = {kind.header: kind for kind in MarkKind}


def mark_kind_in(headers: Iterable[tuple[str, bytes]]) -> MarkKind | None:
    """Return the kind that a mark's headers name, if any."""
    return next(filter(None, map(_BY_HEADER.get, headers)), None)
