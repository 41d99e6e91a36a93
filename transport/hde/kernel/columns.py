"""Reads and writes Avro's numbers and strings, of which the kernel's columns are made too."""

from typing import Final

MASK: Final = (1 << 64) - 1  # all arithmetic wraps, as in C
_MORE: Final = 0x80
_NUMBER_BITS: Final = 64


def zigzag(number: int) -> int:
    """Map a 64-bit number to one that is small if it is near zero."""
    number &= MASK
    return (number << 1 ^ -(number >> 63)) & MASK


class Writer(bytearray):
    """Bytes that grow at the end."""

    def number(self, number: int) -> None:
        """Append an unsigned number, seven bits to a byte."""
        while number >= _MORE:
            self.append(number & 0x7F | _MORE)
            number >>= 7
        self.append(number)

    def signed(self, number: int) -> None:
        """Append an Avro long."""
        self.number(zigzag(number))

    def string(self, content: bytes | bytearray) -> None:
        """Append Avro bytes."""
        self.signed(len(content))
        self.extend(content)


class Reader:
    """Reads only what `Writer` would write again byte for byte; raises ValueError otherwise."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        self.at = 0

    def take(self, size_bytes: int) -> bytes:
        """Read so many bytes."""
        if size_bytes > len(self.content) - self.at:
            raise ValueError("it ends too early")
        self.at += size_bytes
        return self.content[self.at - size_bytes : self.at]

    def since(self, start: int) -> bytes:
        """Return what was read from a position on."""
        return self.content[start : self.at]

    def number(self, number_max: int = MASK) -> int:
        """Read an unsigned number."""
        number = 0
        for shift in range(0, _NUMBER_BITS, 7):
            (byte,) = self.take(1)
            number |= (byte & 0x7F) << shift
            if byte < _MORE:
                if (byte or not shift) and number <= number_max:
                    return number
                break
        raise ValueError("a number is padded, or too large")

    def signed(self) -> int:
        """Read an Avro long, modulo 2**64."""
        number = self.number()
        return (number >> 1 ^ -(number & 1)) & MASK

    def count(self, count_max: int = MASK >> 1) -> int:
        """Read an Avro length, count or union branch."""
        if (count := self.signed()) > count_max:
            raise ValueError("a count is negative, or too large")
        return count

    def string(self) -> bytes:
        """Read Avro bytes."""
        return self.take(self.count())

    def optional(self) -> bytes | None:
        """Read a union of null and bytes."""
        return self.string() if self.count(1) else None

    def end_array(self, count: int) -> None:
        """Read the end of an Avro array that has at most one block."""
        if count:
            self.number(0)

    def end(self) -> None:
        """Check that all was read."""
        if self.at != len(self.content):
            raise ValueError("it has bytes left over")
