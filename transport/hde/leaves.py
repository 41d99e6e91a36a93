"""JSON text as pieces and leaves, and a leaf as a frame and the numbers in it. Pure.

Cutting is lexical: whatever a text is, its pieces and leaves joined are the same text again, so a
text that is no JSON costs bytes and no more::

    {"cpu":17,"name":"vm-3"}   pieces {"cpu" | ,"name" | }   leaves :17 | :"vm-3"
    :"vm-3"                    frame  :"vm-%d"               values 3
"""

import re
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final

Value = int | bytes

_VALUE: Final = re.compile(
    rb"""
      (?P<time>\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)
    | (?P<uuid>[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})
    | (?P<mac>(?:[0-9a-f]{2}:){5}[0-9a-f]{2})
    | (?<![\w.]) (?P<decimal>-?(?:0|[1-9]\d{0,9})\.\d{1,6}) (?![\w.])
    | (?<!\w) (?P<number>(?:(?<=[:,\[])-)?(?:0|[1-9]\d{0,16})) (?=[A-Za-z]*(?!\w))  # 128Ki, too
    | (?<!\w) (?P<hex>(?:[0-9a-f]{2}){4,127}) (?!\w)
    | (?<!\w) (?P<padded>0\d{1,15}) (?!\w)
    """,
    re.VERBOSE,
)
_SLOT: Final = re.compile(rb"[\x02-\x05]|[\x06-\x08].", re.DOTALL)
_VALUES_MAX: Final = 8
_DIGITS_MAX: Final = 17  # so that differences fit 64 bits
_ZERO: Final = b"0"[0]
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - only to count seconds


def join(pieces: tuple[bytes, ...], leaves: list[bytes]) -> bytes:
    """Return the text that has these pieces and leaves."""
    parts = [b""] * (2 * len(pieces) - 1)
    parts[0::2], parts[1::2] = pieces, leaves
    return b"".join(parts)


@lru_cache(65_536)
def frame_of(leaf: bytes) -> tuple[bytes, tuple[Value, ...]]:
    """Return a leaf's frame and the numbers, times and hex digits that fill it."""
    digits = leaf[1:]
    if digits.isdigit() and len(digits) <= _DIGITS_MAX and (digits[0] != _ZERO or digits == b"0"):
        return leaf[:1] + b"\x02", (int(digits),)  # as the long way gives it, for most leaves
    values: list[Value] = []

    def take(match: re.Match[bytes]) -> bytes:
        kind, text = match.lastgroup, match[0]
        if kind == "number":
            values.append(int(text))
            return b"\x02"
        if kind == "time":
            values.append(_seconds(text))
            return b"\x03"
        if kind in {"uuid", "mac"}:
            values.append(bytes.fromhex(text.translate(None, b"-:").decode()))
            return b"\x04" if kind == "uuid" else b"\x05"
        if kind == "hex":
            values.append(bytes.fromhex(text.decode()))
            return b"\x06%c" % (len(text) // 2 + 64)
        if kind == "padded":
            values.append(int(text))
            return b"\x07%c" % (len(text) + 64)
        values.append(int(text.replace(b".", b"")))
        return b"\x08%c" % (len(text) - text.index(b".") - 1 + 64)

    try:
        frame = _VALUE.sub(take, leaf)
    except ValueError:  # no such day
        return leaf, ()
    is_same = len(values) <= _VALUES_MAX and fill(frame, tuple(values)) == leaf
    return (frame, tuple(values)) if is_same else (leaf, ())


def fill(frame: bytes, values: tuple[Value, ...]) -> bytes:
    """Undo `frame_of`."""
    if not values:
        return frame
    rest = iter(values)
    return _SLOT.sub(lambda match: _write(match[0], next(rest)), frame)


@lru_cache(16_384)
def slots_of(frame: bytes) -> tuple[int, ...]:
    """Return for each value of a frame its bytes of hex digits; 0: a number, -1: a time."""
    sizes = {b"\x03": -1, b"\x04": 16, b"\x05": 6}
    return tuple(
        slot[1] - 64 if slot[0] == 6 else sizes.get(slot, 0)  # noqa: PLR2004 - hex digits
        for slot in _SLOT.findall(frame)
    )


def _write(slot: bytes, value: Value) -> bytes:
    if isinstance(value, bytes):
        digits = value.hex()
        if slot == b"\x04":
            digits = "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))
        return (value.hex(":") if slot == b"\x05" else digits).encode()
    if slot == b"\x02":
        return b"%d" % value
    if slot == b"\x03":
        return (_EPOCH + timedelta(seconds=value)).isoformat().encode()
    width = slot[1] - 64
    if slot[0] == 7:  # noqa: PLR2004 - padded
        return b"%0*d" % (width, value)
    sign, digits = "-" * (value < 0), f"{abs(value):0{width + 1}d}"
    return f"{sign}{digits[:-width]}.{digits[-width:]}".encode()


def _seconds(text: bytes) -> int:
    return (datetime.fromisoformat(text.decode()) - _EPOCH) // timedelta(seconds=1)
