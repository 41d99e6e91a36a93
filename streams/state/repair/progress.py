"""What status shows of state transfers. Pure."""

import enum
from dataclasses import dataclass
from typing import NamedTuple, TypedDict

from streams.state.crdt.partition import BUCKET_COUNT


class ProgressRow(TypedDict):
    """A `Progress` as JSON."""

    partition: int
    peer: str
    buckets: int
    buckets_left: int
    bytes: int


@dataclass(slots=True)
class Progress:
    """One partition on its way to or from a peer."""

    partition: int
    peer: str
    buckets_left: int = BUCKET_COUNT
    encoded_bytes: int = 0

    def to_json(self) -> ProgressRow:
        """Return its row of status."""
        return {
            "partition": self.partition,
            "peer": self.peer,
            "buckets": BUCKET_COUNT,
            "buckets_left": self.buckets_left,
            "bytes": self.encoded_bytes,
        }


class Cause(enum.Enum):
    """Why a peer's state cannot replace an origin's expired records."""

    UNKNOWN_RULES = enum.auto()
    LACKING = enum.auto()
    OVERWRITTEN = enum.auto()
    POSTPONED = enum.auto()
    TOO_LARGE = enum.auto()


class Blocked(NamedTuple):
    """A transfer that is needed and cannot begin.

    Attributes:
        regions: Those whose rules are unknown, or that may have what the peer lacks.
        key_spaces: What the peer lacks or withholds.
    """

    cause: Cause
    peer: str
    regions: tuple[str, ...] = ()
    key_spaces: tuple[str, ...] = ()

    @property
    def text(self) -> str:
        """What is wrong."""
        start = f"a state transfer is needed, but {self.peer}"
        if self.cause is Cause.UNKNOWN_RULES:
            regions = ", ".join(self.regions)
            return f"{start} and this region do not both know the residency rules of {regions}"
        if self.cause is Cause.OVERWRITTEN:
            return f"{start} may have lost writes of {', '.join(self.regions)} to restricted ones"
        if self.cause is Cause.POSTPONED:
            return f"{start} is itself waiting for some changes"
        if self.cause is Cause.TOO_LARGE:
            return f"{start} runs 0.8.0, which cannot take an entity of this size"
        return f"{start} lacks or withholds changes to {', '.join(self.key_spaces)}"

    @property
    def remedy(self) -> str:
        """What an operator can do."""
        if self.cause is Cause.UNKNOWN_RULES:
            return f"link with {', '.join(self.regions)}, or set `gossip: {{enabled: true}}`"
        if self.cause is Cause.OVERWRITTEN:
            return f"if that lasts, see `dwcp status` in {' and '.join(self.regions)}"
        if self.cause is Cause.POSTPONED:
            return f"if that lasts, see `dwcp status` in {self.peer}"
        if self.cause is Cause.TOO_LARGE:
            return f"upgrade {self.peer}"
        return f"link with {' and '.join(self.regions)}"
