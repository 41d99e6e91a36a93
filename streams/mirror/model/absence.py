"""Regions that an operator has taken out, as the mirror and service logs see them. Pure."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

# A region that is silent here may be alive, so no status suggests the command that evicts it.
IF_GONE: Final = "if it is gone for good, see Leaving in docs/state/federation.md"


class Absence(Enum):
    """Why there is no link with a known region, other than an outage."""

    EVICTED = auto()
    LEFT = auto()  # by a command in this region
    UNLISTED = auto()  # no configured link leads to it, but it would be admitted
    REMOVED = auto()  # likewise, and `link.members_only` refuses it
    DISTANT = auto()  # `link.members_only` refuses it, but neighbours lead to it

    @property
    def is_removal(self) -> bool:
        """Whether the region is meant to get no more of the applications' topics."""
        return self in (Absence.EVICTED, Absence.REMOVED, Absence.DISTANT)

    def describe(self, region: str) -> str:
        """Say what has happened to a region, and how to undo that."""
        if self is Absence.EVICTED:
            return f"{region} was evicted"
        if self is Absence.LEFT:
            undo = f"`dwcp federation join {region}` takes it back"
            return f"{region} was taken out by `dwcp federation leave`: {undo}; {IF_GONE}"
        text = f"{region} is not a peer: listing it in `peers` takes it back"
        return text if self is Absence.DISTANT else f"{text}; {IF_GONE}"


Absences = Mapping[str, Absence]
"""By region."""
