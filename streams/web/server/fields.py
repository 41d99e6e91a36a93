"""Checks of single fields in a request; each raises InvalidChangeError with a remedy."""

import base64
from collections.abc import Collection
from typing import Any, Final

from schemas.errors import InvalidChangeError

INTEGER_MAX: Final = (1 << 53) - 1  # exact in every JSON reader


def known_fields(field: str, value: Any, names: Collection[str]) -> dict[str, Any]:
    """Return a JSON object that has no other fields than these."""
    if not isinstance(value, dict):
        raise InvalidChangeError(field, value, f"send an object with {', '.join(names)}")
    for name in value:
        if name not in names:
            raise InvalidChangeError(name, value[name], f"known are {', '.join(names)}")
    return value


def integer(field: str, value: Any, least: int = 0) -> int:
    """Return a whole number."""
    if type(value) is not int or not least <= value <= INTEGER_MAX:
        raise InvalidChangeError(field, value, f"give a whole number from {least} to {INTEGER_MAX}")
    return value


def seconds(field: str, value: Any, most: float) -> float:
    """Return a positive duration."""
    if type(value) not in (int, float) or not 0 < value <= most:
        raise InvalidChangeError(field, value, f"give seconds above 0, at most {most:.0f}")
    return float(value)


def base64_bytes(field: str, value: Any) -> bytes:
    """Return the bytes that a base64 string stands for."""
    try:
        return base64.b64decode(value, validate=True)
    except (TypeError, ValueError) as error:
        raise InvalidChangeError(field, value, "encode the bytes in base64") from error
