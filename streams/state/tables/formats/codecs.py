"""What keys and values need of a schema, whatever its format."""

from typing import Any, Final, NamedTuple, Protocol

from schemas.registry import DECODE_ERRORS

CODECS_MAX: Final = 256
SCHEMA_ERRORS: Final = (*DECODE_ERRORS, AttributeError, ArithmeticError)


class Outline(NamedTuple):
    """The top of a schema.

    Attributes:
        is_object: Its values are JSON objects, or null.
        fields: Their names, if it is a record.
        required: The fields that cannot be null.
    """

    is_object: bool
    fields: tuple[str, ...] | None = None
    required: tuple[str, ...] = ()


class Codec(Protocol):
    """Converts between the data of one schema and the JSON values of rows."""

    outline: Outline

    def decode(self, data: bytes, /) -> Any:
        """Read what `encode` wrote."""

    def encode(self, value: Any, /) -> bytes:
        """Write a value; raises `MisfitError`."""
