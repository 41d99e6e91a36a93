"""What is known of a move."""

from dataclasses import asdict, dataclass, field
from typing import Any, Final, NamedTuple

from streams.move.model.phases import Phase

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


class MoveOptions(NamedTuple):
    """How it is moved.

    Attributes:
        dry_run: Only check both ends.
        slow_down: A guest that outruns the link may be throttled.
    """

    dry_run: bool = False
    slow_down: bool = False


@dataclass
class MoveStatus:
    """One move.

    Attributes:
        state: One of the names above.
        reason: Why it failed, or what it waits for.
        size_bytes: Size of the image. For a guest, an estimate of all that is to be copied.
        done_bytes: How much of it the target has, or is being sent.
        sent_bytes: What that took on the link.
        breaks: How often the link broke.
        is_given: Of a running guest: it was given away, and will never run here unless it comes
            back.
        sha256: Of the image, once it is done.
        duration_s: From its start, queue excluded.
        remaining_s: Forecast time until it has arrived; None if not known.
        warnings: What the user should check, although the move may succeed.
        phase: Of a guest.
        pause_s: How long a guest that has arrived ran nowhere; None if not known.
        transfer_s: Of a dry run: how long the link needs for `size_bytes`; None if not measured.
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
    options: MoveOptions = field(default_factory=MoveOptions)
    phase: Phase | None = None
    pause_s: float | None = None
    transfer_s: float | None = None

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        found = asdict(self)
        del found["order"], found["options"]
        return found | self.order._asdict() | self.options._asdict()
