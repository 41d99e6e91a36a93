"""Unsigned integers of up to 64 bits in as few bytes as they need (LEB128)."""

from typing import Final

BYTES_MAX: Final = 10
_MORE: Final = 0x80


def write_varint(number: int) -> bytes:
    """Return seven bits a byte, the lowest first; the high bit says that more follow."""
    written = bytearray()
    while number >= _MORE:
        written.append(number & 0x7F | _MORE)
        number >>= 7
    written.append(number)
    return bytes(written)


def read_varint(data: bytes | bytearray | memoryview, start: int) -> tuple[int, int]:
    """Return the number at `start`, and where it ends.

    Raises:
        IndexError: The data ends inside it.
        OverflowError: It has more than 64 bits.
    """
    number = 0
    for count in range(BYTES_MAX):
        byte = data[start + count]
        number |= (byte & 0x7F) << 7 * count
        if byte < _MORE and not number >> 64:
            return number, start + count + 1
    raise OverflowError("a number of more than 64 bits")
