"""What compiled.c has to agree with, and what runs without it.

The compiled `read` and `write` return None for all that is wrong or unusual, and their caller then
comes here. So every region accepts the same bytes and reports the same errors, with or without C.
"""

import io
from typing import Any

import fastavro

from schemas.kernel.layout import Layout

ZEROED_DIGITS = bytes.maketrans(b"123456789", b"0" * 9)
_M = 0x5BD1E995
_SEED = 0x9747B28C
_MASK = 0xFFFFFFFF


def read(layout: Layout, data: bytes, start: int, /) -> tuple[Any, int]:
    """Return the datum at `start`, and where it ends; raises what fastavro does."""
    source = io.BytesIO(data)
    source.seek(start)
    return fastavro.schemaless_reader(source, layout.schema, None), source.tell()


def read_event(
    _layouts: dict[bytes, tuple[str, Layout]], _data: bytes, /
) -> tuple[str, Any] | None:
    """Return the name and datum of an event whose header has a layout; None leaves it to `read`.

    Only the compiled kernel takes this shortcut, and only if no byte follows the datum.
    """
    return None


def write(layout: Layout, header: bytes, datum: Any, /) -> bytes:
    """Return a header followed by the datum; raises what fastavro does."""
    out = io.BytesIO()
    out.write(header)
    fastavro.schemaless_writer(out, layout.schema, datum)
    return out.getvalue()


def read_usual(_layout: Layout, _data: bytes, _start: int, /) -> tuple[Any, int] | None:
    """As `read`, for a user's schema, which fastavro must not get; None leaves it to the caller."""
    return None


def write_usual(_layout: Layout, _header: bytes, _datum: Any, /) -> bytes | None:
    """As `write`, for a user's schema; None leaves it to the caller."""
    return None


def is_plain_object(_text: bytes, /) -> bool:
    """Tell whether UTF-8 text is known to be a JSON object that `json` and orjson treat alike.

    The compiled kernel knows that of one with at most 64 levels, without surrogate escapes, and
    with numbers that neither library rounds or writes with an exponent. In Python, finding out
    would cost more than it saves.
    """
    return False


def has_long_number(text: bytes, /) -> bool:
    """Tell whether a text has 19 digits in a row, as every integer beyond 64 bits has."""
    return b"0" * 19 in text.translate(ZEROED_DIGITS)


def dump_plain(_value: object, /) -> str | None:
    """Return a plain value as the compact text that `json` writes; None leaves it to `json`.

    For the compiled kernel, a plain value has at most 64 levels, and only these exact types: dict
    with str keys, list, tuple, str without surrogates, int of 64 bits, finite float, bool and None.
    """
    return None


def murmur2(key: bytes, /) -> int:
    """Hash a key as Kafka's Java client does; 32 bits, unsigned."""
    length = len(key)
    whole = length & ~3
    h = _SEED ^ length
    for start in range(0, whole, 4):
        k = int.from_bytes(key[start : start + 4], "little") * _M & _MASK
        k = (k ^ k >> 24) * _M & _MASK
        h = (h * _M & _MASK) ^ k
    if length > whole:
        h = (h ^ int.from_bytes(key[whole:], "little")) * _M & _MASK
    h = (h ^ h >> 13) * _M & _MASK
    return h ^ h >> 15
