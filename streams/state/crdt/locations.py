"""Where a write stands in this region's topics, packed into one number. Pure."""

from typing import Final, NamedTuple

_INDEX_BITS: Final = 20  # a record of 8 MiB holds fewer changes


class WriteLocation(NamedTuple):
    """The location of a change in our topics.

    Attributes:
        offset: Of its record in `dwcp.state`, or of the copy in `dwcp.replica.state`.
        change_index: Its index in the record.
        is_copy: Another region wrote it.
    """

    offset: int
    change_index: int
    is_copy: bool


def pack_location(offset: int, change_index: int, *, is_copy: bool) -> int:
    """Pack a `WriteLocation` into 63 bits."""
    return (offset << _INDEX_BITS | change_index) << 1 | is_copy


def unpack_location(packed: int) -> WriteLocation:
    """Undo `pack_location`."""
    rest, is_copy = divmod(packed, 2)
    offset, change_index = divmod(rest, 1 << _INDEX_BITS)
    return WriteLocation(offset, change_index, bool(is_copy))
