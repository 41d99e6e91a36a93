"""Reads the values of NovaCron's settings. Each function raises an error that names the remedy."""

import math
import re
from typing import Any, Final

ZSTD_LEVEL_MAX: Final = 22

_UNITS_S: Final = {
    "ns": 1e-9,
    "us": 1e-6,
    "µs": 1e-6,
    "ms": 1e-3,
    "s": 1,
    "m": 60,
    "h": 3_600,
    "d": 86_400,
}
_DURATION: Final = rf"(\d++(?:\.\d++)?)({'|'.join(_UNITS_S)})"
_WHOLE: Final = re.compile(r"[0-9]+")
_SIZE: Final = re.compile(r"(\d++(?:\.\d++)?) ?(?:([KMG])(i)?)?B")
_LEVELS: Final = {"0": 0, "1": 1, "2": 3, "3": 9, "none": 0, "fast": 1, "balanced": 3, "max": 9}


def same(value: Any) -> Any:
    """Leave a value to the validation of its setting."""
    return value


def flag(value: Any) -> bool:
    """Read a switch."""
    if not isinstance(value, bool):
        raise TypeError("write true or false")
    return value


def count(value: Any) -> int:
    """Read a whole number, which Helm's values may have in quotes."""
    if not _WHOLE.fullmatch(str(value)):
        raise ValueError("write a whole number from 0 up")
    return int(value)


def path(value: Any) -> Any:
    """Read a file's name, which NovaCron leaves empty for none."""
    return None if value == "" else value


def seconds(value: Any) -> float:
    """Read a duration as Go writes it, or in days."""
    if not re.fullmatch(f"0|(?:{_DURATION})+", str(value)):
        raise ValueError("write a duration with its unit, such as 200ms, 30s or 1h30m")
    return sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_DURATION, str(value)))


def milliseconds(value: Any) -> int:
    """Read a duration."""
    return round(seconds(value) * 1_000)


def kibibytes(value: Any) -> int:
    """Read a size, in which NovaCron's KB has 1,024 bytes."""
    return math.ceil(_bytes(value, kilo=1_024) / 1_024)


def megabits(value: Any) -> float:
    """Read a rate in bytes a second."""
    return _bytes(value, kilo=1_000) * 8 / 1e6


def zstd_level(value: Any) -> int:
    """Read one of NovaCron's four levels. A higher number is zstd's own level."""
    if str(value) in _LEVELS:
        return _LEVELS[str(value)]
    if not _WHOLE.fullmatch(str(value)) or int(value) > ZSTD_LEVEL_MAX:
        raise ValueError("write 0 (none), 1 (fast), 2 (balanced), 3 (max), or zstd's 4 to 22")
    return int(value)


def peers(endpoints: Any) -> dict[str, Any]:
    """Read the addresses of clusters."""
    try:
        return {
            region: f"{at['address']}:{at['port']}" if isinstance(at, dict) else at
            for region, at in endpoints.items()
        }
    except (AttributeError, KeyError) as error:
        raise ValueError("write {us-east: {address: host, port: 7400}}") from error


def _bytes(value: Any, kilo: int) -> float:
    if _WHOLE.fullmatch(str(value)):
        return int(value)
    if not (found := _SIZE.fullmatch(str(value))):
        raise ValueError("write a whole number of bytes from 0 up, or one with KB, MB or GB")
    number, prefix, is_binary = found.groups()
    power = " KMG".index(prefix or " ")
    return float(number) * math.pow(1_024 if is_binary else kilo, power)
