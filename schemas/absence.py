"""Why a reader gets no document of an entity."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

ABSENCE_HEADER: Final = "dwcp.absence"


class Absence(StrEnum):
    """The JSON key `absence`, and the header of a tombstone in `dwcp.merged`."""

    DELETED = "deleted"
    EXPIRED = "expired"  # and every region was heard past its deadline
    UNHEARD = "unheard"  # its deadline has passed, but a silent region may have renewed it
    UNMATCHED = "unmatched"  # it exists outside a watch's filter


_BY_HEADER: Final = {absence.encode(): absence for absence in Absence}


def absence_in(headers: Iterable[tuple[str, bytes]]) -> Absence | None:
    """Return what a tombstone's headers say; None for one without the header."""
    return _BY_HEADER.get(dict(headers).get(ABSENCE_HEADER, b""))
