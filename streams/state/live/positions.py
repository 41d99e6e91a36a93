"""Where a watch of `dwcp.merged` stands, and whether it can still go on from there. Pure.

Compaction drops a tombstone `delete.retention.ms` after it first met it, and leaves no trace. So
offsets cannot tell that a delete was missed, and a position also holds a time: when the watch last
had all of the topic, or began to read it from the start. No tombstone that it needs is older.

As text a position is its region, a dot, and base64url of LEB128 numbers and their CRC-32.
"""

import base64
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple, Self

from schemas.errors import DwcpError, InvalidChangeError

FROM: Final = "from"
NOW: Final = "now"
START: Final = "start"

_FORMAT: Final = 1
_CRC_BYTES: Final = 4
_USABLE: Final = 0.9  # of the tombstones' retention: nodes' clocks differ, and cleaning takes time
_REBUILD: Final = f"discard what you hold and watch from {START!r}"


class PositionExpiredError(DwcpError):
    """A watch from this position could miss changes."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"{cause}: {_REBUILD}")


class Cursor(NamedTuple):
    """The next offset of a partition, and a leader epoch that held all before it, if known."""

    offset: int
    leader_epoch: int | None = None


@dataclass(slots=True)
class Position:
    """How far a watch has got.

    Attributes:
        region: Whose topic it reads.
        topic_hash: Of the topic's id.
        prefix_hash: Of its `Filter.identity`: it has passed over all other entities.
        complete_s: Unix time; see the module.
        retention_s: Of tombstones then. Raising it later does not bring any back.
        cursors: By partition.
    """

    region: str
    topic_hash: int
    prefix_hash: int
    complete_s: int
    retention_s: int
    cursors: list[Cursor]

    def __str__(self) -> str:
        head = _FORMAT, self.topic_hash, self.prefix_hash, self.complete_s, self.retention_s
        data = _packed_head(head) + _packed_cursors(tuple(self.cursors))
        text = base64.urlsafe_b64encode(data + _crc(self.region, data)).decode()
        return f"{self.region}.{text.rstrip('=')}"

    @classmethod
    def parse(cls, text: str, region: str, prefix: str) -> Self:
        """Read the position of a watch of this prefix in this region.

        Raises:
            InvalidChangeError: It is none, or another watch's.
        """
        origin, _, encoded = text.partition(".")
        try:
            whole = base64.urlsafe_b64decode(f"{encoded}==")
            data, crc = whole[:-_CRC_BYTES], whole[-_CRC_BYTES:]
            version, topic_hash, prefix_hash, complete_s, retention_s, *rest = _unpacked(data)
            pairs = zip(rest[::2], rest[1::2], strict=True)
            cursors = [Cursor(offset, epoch - 1 if epoch else None) for offset, epoch in pairs]
            is_intact = crc == _crc(origin, data) and version == _FORMAT
        except ValueError:
            is_intact = False
        if not is_intact:
            remedy = f"give {NOW}, {START}, or the position of an earlier line, unchanged"
        elif origin != region:
            remedy = f"this is {region}: ask a node of {origin}, or {_REBUILD}"
        elif prefix_hash != hash_of(prefix):
            remedy = f"it belongs to a watch of another prefix or filter: give that, or {_REBUILD}"
        else:
            return cls(origin, topic_hash, prefix_hash, complete_s, retention_s, cursors)
        raise InvalidChangeError(FROM, text, remedy)

    def check_age(self, now_s: float, retention_s: int) -> None:
        """Raise PositionExpiredError if a tombstone that the watch needs may be gone."""
        age_s, kept_s = now_s - self.complete_s, min(retention_s, self.retention_s)
        if abs(age_s) >= kept_s * _USABLE:  # from the future: a clock was wrong, the age unknown
            raise PositionExpiredError(
                f"the position is {age_s:,.0f} s old, and deletes are kept for only {kept_s:,} s "
                "(the topic's delete.retention.ms)"
            )


def hash_of(text: str) -> int:
    """Return what stands for a topic's id or a prefix in a position."""
    return zlib.crc32(text.encode(errors="replace"))


def _crc(region: str, data: bytes) -> bytes:
    return zlib.crc32(data, hash_of(region)).to_bytes(_CRC_BYTES)


@lru_cache(maxsize=8_192)  # a watch keeps it for many lines
def _packed_head(numbers: tuple[int, ...]) -> bytes:
    return _packed(numbers)


@lru_cache(maxsize=1)  # the watches that get one record share it
def _packed_cursors(cursors: tuple[Cursor, ...]) -> bytes:
    return b"".join(map(_packed_cursor, cursors))


@lru_cache(maxsize=1_024)  # a record moves only one of them
def _packed_cursor(cursor: Cursor) -> bytes:
    offset, epoch = cursor
    return _packed((offset, 0 if epoch is None else epoch + 1))


def _packed(numbers: Iterable[int]) -> bytes:
    data = bytearray()
    for number in numbers:
        rest = number
        while rest >> 7:
            data.append(rest & 0x7F | 0x80)
            rest >>= 7
        data.append(rest)
    return bytes(data)


def _unpacked(data: bytes) -> Iterator[int]:
    number = shift = 0
    for byte in data:
        number, shift = number | (byte & 0x7F) << shift, shift + 7
        if number >> 63:
            raise ValueError("larger than any offset")
        if not byte & 0x80:
            yield number
            number = shift = 0
