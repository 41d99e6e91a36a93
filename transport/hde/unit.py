"""The unit: what one encoding step makes, with a header that says all that is needed to read it.

======  =====  =====================================================================
offset  bytes  meaning
======  =====  =====================================================================
0       1      codec, see `Encoding`
1       1      flags: 1 key (the flow begins with this unit), 2 a base is named
2       2      epoch of the flow, modulo 65,536; big-endian like all of it
4       4      number of the unit in its epoch: it builds on all before it
8       4      raw length
12      8      name of the raw bytes, XOR xxh3-64 of all other fields
20      8      hash of the base, if one is named: bytes that both ends hold
..      n      body, as its codec writes it
======  =====  =====================================================================

The name is `content_hash`: whoever needs it for other things, to hold the content by it or to name
it as a base, hashes the content once. The XOR binds the header to the result: whichever bit is
flipped, that field does not fit.

`compact_unit` writes a header without flags in about 14 bytes: the codec plus 128; epoch, number
and raw length as varints; then the same 8 bytes of the name.
"""

import enum
import struct
from typing import Final, NamedTuple

import xxhash

from schemas.errors import BadUnitError
from transport.varint import read_varint, write_varint

HEADER: Final = struct.Struct("!BBHIIQ")
_BOUND: Final = struct.Struct("!BBHIIQQ")  # the last is 0: nodes of before had a second name
_NAME: Final = struct.Struct("!Q")
EPOCH_MASK: Final = 0xFFFF

FLAG_KEY: Final = 1
FLAG_BASE: Final = 2
_COMPACT: Final = 0x80  # in the byte of the codec
HEADER_BYTES_MAX: Final = HEADER.size + _NAME.size
_GROWTH_BYTES: Final = 512


class Encoding(enum.IntEnum):
    """The codecs, by their number on the wire; a layout that changes gets a new number."""

    RAW = 0  # the bytes themselves
    PREFIX = 2  # blobs: zstd with the old copy as prefix
    WINDOW = 4  # the flow's zstd window
    PAGES = 5  # blobs: XOR of dirty pages
    SAME = 6  # blobs: nothing changed against the base
    KEYED = 8  # edits of each entity's last text, inside the flow's window
    SWEEP = 9  # no records: which entities `keyed` goes on with, inside the flow's window


class UnitHeader(NamedTuple):
    """What a unit says of itself; a base of 0 is none."""

    codec: int
    flags: int
    epoch: int
    number: int
    raw_bytes: int
    raw_hash: int
    base: int
    body_start: int

    @property
    def is_key(self) -> bool:
        """Tell whether the flow begins with this unit."""
        return bool(self.flags & FLAG_KEY)


def content_hash(content: bytes) -> int:
    """Return the name of a content: xxh3-64 of its bytes, never 0."""
    return xxhash.xxh3_64_intdigest(content) or 1


class Named(NamedTuple):
    """A content and its name, which costs as much as all else that is done to large raw ones.

    Attributes:
        content: The bytes.
        name: `content_hash` of them; 0 for a base that is none.
    """

    content: bytes
    name: int

    @classmethod
    def of(cls, content: bytes) -> "Named":
        """Hash a content."""
        return cls(content, content_hash(content))


NOTHING: Final = Named(b"", 0)


def unit_bytes_max(raw_bytes: int) -> int:
    """Return the bound on growth: no unit of so many raw bytes is larger."""
    return body_bytes_max(raw_bytes) + HEADER_BYTES_MAX


def body_bytes_max(raw_bytes: int) -> int:
    """Return the bound on growth of a body."""
    return raw_bytes + raw_bytes // 1_024 + _GROWTH_BYTES


def pack_unit(
    place: tuple[Encoding, int, int, int], raw: Named, body: bytes, base: int = 0
) -> bytes:
    """Put a header before a body.

    Args:
        place: Codec, flags (that of a base is added), epoch and number in it.
        raw: What the body stands for.
        body: As the codec wrote it.
        base: Hash of the base, 0 for none.
    """
    codec, flags, epoch, number = place
    fields = (codec, flags | (FLAG_BASE if base else 0), epoch, number, len(raw.content))
    head = HEADER.pack(*fields, raw.name ^ _bound(*fields, base))
    return b"".join((head, _NAME.pack(base) if base else b"", body))


def compact_unit(unit: bytes) -> bytes:
    """Shorten the header of a unit that `pack_unit` made, for a peer that can read that."""
    codec, flags, *numbers, raw_hash = HEADER.unpack_from(unit)
    head = b"".join((bytes([codec | _COMPACT]), *map(write_varint, numbers), _NAME.pack(raw_hash)))
    return unit if flags or len(head) >= HEADER.size else head + memoryview(unit)[HEADER.size :]


def _read_compact_header(unit: bytes) -> UnitHeader:
    try:
        epoch, end = read_varint(unit, 1)
        number, end = read_varint(unit, end)
        raw_bytes, end = read_varint(unit, end)
        (raw_hash,) = _NAME.unpack_from(unit, end)
        HEADER.pack(0, 0, epoch, number, raw_bytes, 0)  # refuses what the full form cannot hold
    except (IndexError, OverflowError, struct.error) as error:
        raise BadUnitError(f"unit header [{unit[: HEADER.size].hex(' ')}] is damaged") from error
    codec = unit[0] & ~_COMPACT
    return UnitHeader(codec, 0, epoch, number, raw_bytes, raw_hash, 0, end + _NAME.size)


def read_unit_header(unit: bytes) -> UnitHeader:
    """Read a unit's header, of either form.

    Raises:
        BadUnitError: The unit is shorter than that.
    """
    if unit and unit[0] & _COMPACT:
        return _read_compact_header(unit)
    if len(unit) < HEADER.size:
        raise BadUnitError(f"a unit of {len(unit)} bytes, its header alone has {HEADER.size}")
    codec, flags, epoch, number, raw_bytes, raw_hash = HEADER.unpack_from(unit)
    base, start = 0, HEADER.size
    if flags & FLAG_BASE:
        if len(unit) < HEADER_BYTES_MAX:
            raise BadUnitError(f"a unit of {len(unit)} bytes ends inside its header")
        (base,), start = _NAME.unpack_from(unit, HEADER.size), HEADER_BYTES_MAX
    return UnitHeader(codec, flags, epoch, number, raw_bytes, raw_hash, base, start)


def check_raw(header: UnitHeader, raw: bytes) -> Named:
    """Return `raw` with its name if it is what was encoded.

    Raises:
        BadUnitError: It is not.
    """
    found = Named.of(raw)
    fields = (header.codec, header.flags, header.epoch, header.number, header.raw_bytes)
    name = header.raw_hash ^ _bound(*fields, header.base)
    if len(raw) != header.raw_bytes or found.name != name:
        raise BadUnitError(
            f"a unit decoded to {len(raw):,} bytes that are not the {header.raw_bytes:,} "
            f"that were encoded"
        )
    return found


def check_raw_bytes(header: UnitHeader, raw_bytes_max: int) -> None:
    """Raise BadUnitError when a unit announces more than is allowed."""
    if header.raw_bytes > raw_bytes_max:
        raise BadUnitError(f"a unit of {header.raw_bytes:,} bytes, {raw_bytes_max:,} are allowed")


def _bound(*fields: int) -> int:
    """Return what binds a name to a header: `HEADER`'s fields without the last, and the base."""
    return xxhash.xxh3_64_intdigest(_BOUND.pack(*fields, 0))
