"""What is known of a move."""

from dataclasses import asdict, dataclass, field
from typing import Any, Final, NamedTuple

QUEUED: Final = "queued"
WAITING: Final = "waiting"  # for the link
MOVING: Final = "moving"
CHECKING: Final = "checking"  # all has been sent; the target writes it to its disk
DONE: Final = "done"
FAILED: Final = "failed"
CANCELLED: Final = "cancelled"
ENDED: Final = frozenset({DONE, FAILED, CANCELLED})


class MoveOrder(NamedTuple):
    """What is to be moved.

    Attributes:
        path: Of the image, below our folder.
        to: Region.
        node: Of it; empty: the one there is.
        target_path: Below the target's folder; empty: as `path`.
    """

    path: str
    to: str
    node: str = ""
    target_path: str = ""

    @property
    def destination(self) -> str:
        """Its path below the target's folder."""
        return self.target_path or self.path


@dataclass
class MoveStatus:
    """One move.

    Attributes:
        state: One of the names above.
        reason: Why it failed, or what it waits for.
        size_bytes: Size of the image.
        done_bytes: How much of it the target has, or is being sent.
        sent_bytes: What that took on the link.
        breaks: How often the link broke.
        is_given: Of a running guest: it was given away, and will never run here unless it comes
            back.
        sha256: Of the image, once it is done.
        duration_s: From its start, queue excluded.
        remaining_s: Forecast time until an image has arrived; None if not known.
        warnings: What the user should check, although the move may succeed.
    """

    id: str
    order: MoveOrder
    state: str = QUEUED
    reason: str = ""
    size_bytes: int = 0
    done_bytes: int = 0
    sent_bytes: int = 0
    breaks: int = 0
    is_given: bool = False
    sha256: str = ""
    duration_s: float = 0.0
    remaining_s: float | None = None
    warnings: list[str] = field(default_factory=list)

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        found = asdict(self)
        del found["order"]
        return found | self.order._asdict()
