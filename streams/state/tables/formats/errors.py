"""The errors of reading and writing rows."""

from typing import Final, Self

from schemas.errors import EventError, MalformedEventError

_NAME_CHARACTERS_MAX: Final = 60
_NAMES_MAX: Final = 8


class UnfitRowError(EventError):
    """A row cannot be written in a shape. The text names a field, but no value and no key."""

    text_without_values = ""


class WrongFormatError(MalformedEventError):
    """A key or value has another format than its table reads."""

    @classmethod
    def of(cls, text: str) -> Self:
        """Return one whose text quotes no value."""
        return cls(text).logged_as(text)

    @property
    def reason(self) -> str:
        """Dead letters have one reason for all that cannot be decoded."""
        return MalformedEventError().reason


class MisfitError(Exception):
    """A JSON value is not of a type. It never leaves this package, and quotes no value."""

    def __init__(self, fault: str) -> None:
        super().__init__(fault)
        self._fault = fault
        self._path: list[str] = []

    def within(self, field: str) -> Self:
        """Add the field in which it was found, from the inside out."""
        self._path.insert(0, field[:_NAME_CHARACTERS_MAX])
        return self

    def describe(self, whole: str) -> str:
        """Say which field of `whole` is wrong, and how."""
        path = ".".join(self._path[:_NAMES_MAX]).encode(errors="replace").decode()
        return f"the field {path} of {whole} {self._fault}" if path else f"{whole} {self._fault}"


def unreadable(text: str, detail: object = "") -> MalformedEventError:
    """Return the error for a record. Logs get only `text`, so `detail` may quote the record."""
    return MalformedEventError(f"{text} ({detail})" if detail else text).logged_as(text)
