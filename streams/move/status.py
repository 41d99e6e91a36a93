"""What is known of a move."""

from dataclasses import asdict, dataclass, field
from typing import Final, Literal, NamedTuple, NotRequired, cast

from typing_extensions import TypedDict

from streams.move.model.phases import Phase

QUEUED: Final = "queued"
WAITING: Final = "waiting"  # for the link
MOVING: Final = "moving"
CHECKING: Final = "checking"  # all has been sent; the target writes it to its disk
DONE: Final = "done"
FAILED: Final = "failed"
CANCELLED: Final = "cancelled"
ENDED: Final = frozenset({DONE, FAILED, CANCELLED})
ACTIVE: Final = (QUEUED, WAITING, MOVING, CHECKING)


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
        skip_holes: The check of an image covers the places of its holes, and not their zeros. That
            is quicker, but gives no SHA-256 of the file.
    """

    dry_run: bool = False
    slow_down: bool = False
    skip_holes: bool = False


class Move(TypedDict):
    """An image or guest on its way to another region; `reason` says why it waits or has failed."""

    id: str
    path: str
    to: str
    node: str
    target_path: str
    state: Literal["queued", "waiting", "moving", "checking", "done", "failed", "cancelled"]
    reason: str
    size_bytes: int
    done_bytes: int
    sent_bytes: int
    breaks: int
    is_given: bool
    sha256: str
    duration_s: float
    remaining_s: float | None
    warnings: list[str]
    dry_run: bool
    slow_down: bool
    skip_holes: bool
    phase: str | None
    """Of a guest: check, disks, memory, switchover, handover, arrived; or undo, stayed"""
    pause_s: float | None
    """How long a guest that has arrived ran nowhere; null if not known"""
    transfer_s: float | None
    """Of a dry run: how long the link needs for `size_bytes`; null if it was not measured"""
    is_in_doubt: bool
    """The guest was handed over, and it is not known whether it runs at the target"""
    source_node: NotRequired[str]
    """With `scope=region`: the node that sends it"""


class NodeMoves(TypedDict):
    """The `moves` of a node's status, without dry runs. The counts are since its start."""

    active: list[Move]
    recent: list[Move]
    """The last that have ended, in that order"""
    ended: dict[str, int]
    """By state"""
    sent_bytes: dict[str, int]
    """By target region"""


def is_cut_off(state: str, *, is_given: bool) -> bool:
    """Tell whether a guest's handover has lost touch with its target."""
    return is_given and state in (WAITING, FAILED)


@dataclass
class MoveStatus:
    """One move.

    Attributes:
        state: One of the names above.
        reason: Why it failed, or what it waits for.
        size_bytes: Size of the image. For a guest, an estimate of all that is to be copied.
        done_bytes: How much of it the target has, or the link has taken.
        sent_bytes: What that took on the link.
        breaks: How often the link broke.
        is_given: Of a running guest: it was given away, and will never run here unless it comes
            back.
        sha256: Of the image, once it is done; empty if holes were skipped.
        duration_s: From its start, queue excluded.
        remaining_s: Forecast time until it has arrived; None if not known.
        warnings: What the user should check, although the move may succeed.
        phase: Of a guest.
        pause_s: How long a guest that has arrived ran nowhere; None if not known.
        transfer_s: Of a dry run: how long the link needs for `size_bytes`; None if not measured.
        is_handover_slow: The target has not confirmed the guest in the usual time.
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
    is_handover_slow: bool = False

    @property
    def is_in_doubt(self) -> bool:
        """Whether the guest is paused here, and may or may not run at the target."""
        is_overdue = self.phase is Phase.HANDOVER and self.is_handover_slow
        return is_overdue or is_cut_off(self.state, is_given=self.is_given)

    def to_json(self) -> Move:
        """Return it as JSON values."""
        row = asdict(self) | self.order._asdict() | self.options._asdict()
        del row["order"], row["options"], row["is_handover_slow"]
        return cast("Move", row | {"is_in_doubt": self.is_in_doubt})
