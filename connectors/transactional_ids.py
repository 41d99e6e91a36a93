"""Names transactional ids so that one coordinator has them all. Pure.

Kafka keeps an id in the partition of `__transaction_state` that its Java hash code selects.
"""

import itertools
from typing import Final

_HASH_BASE: Final = 31
_HASH_RANGE: Final = 1 << 32
_SUFFIX_LENGTH: Final = 9


def id_beside(name: str, stem: str) -> str:
    """Return `stem` with the letters that give it the hash of `name`, and so its coordinator."""
    shortfall = (_java_hash(name) - _java_hash(stem + "a" * _SUFFIX_LENGTH)) % _HASH_RANGE
    suffixes = map(_suffix, itertools.count(shortfall, _HASH_RANGE))
    return stem + next(filter(str.isalpha, suffixes))


def _suffix(value: int) -> str:
    """Write a number in base 31, with `a` for 0. The five highest digits are no letters."""
    digits = (value // _HASH_BASE**place % _HASH_BASE for place in reversed(range(_SUFFIX_LENGTH)))
    return "".join(chr(ord("a") + digit) for digit in digits)


def _java_hash(text: str) -> int:
    value, units = 0, text.encode("utf-16-be")
    for high, low in zip(units[::2], units[1::2], strict=True):
        value = (value * _HASH_BASE + (high << 8 | low)) % _HASH_RANGE
    return value
