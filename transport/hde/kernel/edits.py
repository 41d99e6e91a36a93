"""The edits that turn one text into another.

An edit is `copied << 3 | kind`: copy so many bytes of the old text, then do what the kind says.
Edits begin where a number or word begins, so that similar documents get the same ones, which cost
zstd next to nothing. The time to find them is linear in the new text.
"""

import re
from typing import Final, Generic, NamedTuple, TypeVar

from transport.hde.kernel.columns import MASK, Reader, Writer

END: Final = 0  # copy all the rest
NUMBER: Final = 1  # add to the decimal number that stands here
PADDED: Final = 2  # the same, and keep its width with leading zeros
TEXT: Final = 3  # a length, and how far to move in the old text: insert bytes
HEX: Final = 4  # a length: replace twice as many bytes by these, in hexadecimal
UUID: Final = 5  # replace 36 bytes by the text of these 16

_DIGITS_MAX: Final = 18
_WORD_BYTES_MAX: Final = 128
_ANCHOR_BYTES: Final = 4  # must be equal behind a replaced word
_NEEDLE_BYTES: Final = 8
_REACH_BYTES: Final = 256
_SEARCHED_PER_BYTE: Final = 32
_UUID_BYTES: Final = 36
_DIGITS: Final = b"0123456789"
_HEX_LETTERS: Final = tuple(bytes([letter]) for letter in b"abcdef")
_NUMBER: Final = re.compile(rb"[0-9]{0,%d}" % (_DIGITS_MAX + 1))
_WORD: Final = re.compile(rb"[0-9A-Za-z:._-]{0,%d}" % _WORD_BYTES_MAX)
_HEX: Final = re.compile(rb"(?:[0-9a-f]{2}){4,}")
_UUID: Final = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")

_Column = TypeVar("_Column", Reader, Writer)


class Script(NamedTuple, Generic[_Column]):
    """Where the parts of edits go; all four may be the same column."""

    edits: _Column
    numbers: _Column
    text: _Column
    hex: _Column


def write_edits(old: bytes, new: bytes, script: Script[Writer]) -> None:
    """Write what turns `old` into `new`."""
    old_at = new_at = 0
    allowance = _SEARCHED_PER_BYTE * (len(new) + 64)
    while True:
        same = _common_bytes(old, old_at, new, new_at)
        old_at, new_at = old_at + same, new_at + same
        if old_at == len(old) and new_at == len(new):
            script.edits.number(END)
            return
        place = (old, old_at, new, new_at, same)
        ends = _edit_number(*place, script) or _edit_word(*place, script)
        if ends is None:
            old_end, new_end, allowance = _next_match(old, old_at, new, new_at, allowance)
            _insert(same, new[new_at:new_end], old_end - old_at, script)
            ends = old_end, new_end
        old_at, new_at = ends


def read_edits(old: bytes, script: Script[Reader], size_bytes_max: int) -> bytes:
    """Undo `write_edits`; raises ValueError for edits that do not fit, or give too much."""
    new, old_at = bytearray(), 0
    while edit := script.edits.number():
        start, old_at = old_at, old_at + (edit >> 3)
        if old_at > len(old):
            raise ValueError("an edit is outside its text")
        inserted, moved = _read_edit(edit & 7, old, old_at, script)
        new += old[start:old_at] + inserted
        old_at = (old_at + moved) & MASK
        if old_at > len(old) or len(new) > size_bytes_max:
            raise ValueError("an edit is outside its text")
    new += old[old_at:]
    if len(new) > size_bytes_max:
        raise ValueError("a text is too long")
    return bytes(new)


def _read_edit(kind: int, old: bytes, old_at: int, script: Script[Reader]) -> tuple[bytes, int]:
    """Return what an edit inserts, and how far it moves in the old text."""
    if kind == TEXT:
        return script.text.take(script.edits.number()), script.edits.signed()
    if kind == HEX:
        digits = script.hex.take(script.edits.number()).hex().encode()
        return digits, len(digits)
    if kind == UUID:
        digits = script.hex.take(16).hex().encode()
        groups = digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]
        return b"-".join(groups), _UUID_BYTES
    digits = old[old_at : _end_of(_NUMBER, old, old_at)]
    if kind not in (NUMBER, PADDED) or not 0 < len(digits) <= _DIGITS_MAX:
        raise ValueError("an edit is unknown, or finds no number")
    number = (int(digits) + script.numbers.signed()) & MASK
    return b"%0*d" % (len(digits) if kind == PADDED else 1, number), len(digits)


def _edit_number(
    old: bytes, old_at: int, new: bytes, new_at: int, same: int, script: Script[Writer]
) -> tuple[int, int] | None:
    back = _run_before(new, new_at, min(same, _DIGITS_MAX + 1), _DIGITS)
    old_end, new_end = _end_of(_NUMBER, old, old_at - back), _end_of(_NUMBER, new, new_at - back)
    before, after = old[old_at - back : old_end], new[new_at - back : new_end]
    follower = new[new_end : new_end + 1]
    is_padded = len(after) > 1 and after.startswith(b"0")
    if (
        not (0 < len(before) <= _DIGITS_MAX and 0 < len(after) <= _DIGITS_MAX)
        or follower != old[old_end : old_end + 1]
        or follower in _HEX_LETTERS
        or (is_padded and len(after) != len(before))
    ):
        return None
    script.edits.number((same - back) << 3 | (PADDED if is_padded else NUMBER))
    script.numbers.signed(int(after) - int(before))
    return old_end, new_end


def _edit_word(
    old: bytes, old_at: int, new: bytes, new_at: int, same: int, script: Script[Writer]
) -> tuple[int, int] | None:
    old_end, new_end = _end_of(_WORD, old, old_at), _end_of(_WORD, new, new_at)
    if old[old_end : old_end + _ANCHOR_BYTES] != new[new_end : new_end + _ANCHOR_BYTES]:
        return None
    back = _run_before(new, new_at, min(same, _WORD_BYTES_MAX), _DIGITS + b"abcdef")
    word, replaced = new[new_at - back : new_end], old_end - old_at + back
    if len(word) == replaced and _UUID.fullmatch(word):
        script.edits.number((same - back) << 3 | UUID)
        script.hex.extend(bytes.fromhex(word.replace(b"-", b"").decode()))
    elif len(word) == replaced and _HEX.fullmatch(word):
        script.edits.number((same - back) << 3 | HEX)
        script.edits.number(len(word) // 2)
        script.hex.extend(bytes.fromhex(word.decode()))
    else:
        _insert(same - back, word, replaced, script)
    return old_end, new_end


def _insert(copied: int, text: bytes, moved: int, script: Script[Writer]) -> None:
    script.edits.number(copied << 3 | TEXT)
    script.edits.number(len(text))
    script.text.extend(text)
    script.edits.signed(moved)


def _next_match(
    old: bytes, old_at: int, new: bytes, new_at: int, allowance: int
) -> tuple[int, int, int]:
    """Return where both texts agree again, and how many more bytes may be searched."""
    gap = 0
    while allowance > 0 and new_at + gap + _NEEDLE_BYTES <= len(new):
        needle = new[new_at + gap : new_at + gap + _NEEDLE_BYTES]
        reach = _REACH_BYTES + 4 * gap
        start, stop = max(0, old_at - reach), min(len(old), old_at + reach)
        match = old.find(needle, old_at, stop)
        allowance -= _NEEDLE_BYTES + (stop - start if match < 0 else match - old_at)
        if match < 0:
            match = old.find(needle, start, old_at)
        if match >= 0:
            back = _common_before(old, match, new, new_at + gap, min(gap, match))
            return match - back, new_at + gap - back, allowance
        gap += 3 + gap // 2
    rest = min(len(old) - old_at, len(new) - new_at)
    back = _common_before(old, len(old), new, len(new), rest)
    return len(old) - back, len(new) - back, allowance


def _common_bytes(old: bytes, old_at: int, new: bytes, new_at: int) -> int:
    same, same_max = 0, min(len(old) - old_at, len(new) - new_at)
    while step := min(128, same_max - same):
        left = old[old_at + same : old_at + same + step]
        right = new[new_at + same : new_at + same + step]
        if left != right:
            difference = int.from_bytes(left) ^ int.from_bytes(right)
            return same + step - (difference.bit_length() + 7) // 8
        same += step
    return same


def _common_before(old: bytes, old_at: int, new: bytes, new_at: int, same_max: int) -> int:
    same = 0
    while same < same_max and old[old_at - same - 1] == new[new_at - same - 1]:
        same += 1
    return same


def _run_before(text: bytes, at: int, size_bytes_max: int, alphabet: bytes) -> int:
    return size_bytes_max - len(text[at - size_bytes_max : at].rstrip(alphabet))


def _end_of(run: re.Pattern[bytes], text: bytes, at: int) -> int:
    match = run.match(text, at)
    assert match is not None, "an empty run matches"
    return match.end()
