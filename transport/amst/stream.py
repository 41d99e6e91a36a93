"""One connection of the sending half, as its scheduler sees it."""

from dataclasses import dataclass, field

from transport.amst.piece import Piece


@dataclass(slots=True)
class OutgoingStream:
    """What a scheduler knows of one stream.

    Attributes:
        held: Its unreported frames and when it took each, in that order.
        heard_ns: When its bytes last moved, or one of its frames was reported.
        reported_ns: When a frame was last reported that was sent only once.
        delivered_ns: When it last showed that it works.
        silent_since_ns: Since when it has had to show that again; None if it need not. A frame
            that another stream also holds shows nothing.
    """

    held: dict[Piece, int] = field(default_factory=dict)
    held_bytes: int = 0
    opened_ns: int = 0
    heard_ns: int = 0
    reported_ns: int = 0
    delivered_ns: int = 0
    silent_since_ns: int | None = None
    is_retiring: bool = False

    def hold(self, piece: Piece, now_ns: int) -> None:
        """Note that it has taken a frame."""
        self.held[piece] = now_ns
        self.held_bytes += len(piece)
        if self.silent_since_ns is None:
            self.silent_since_ns = now_ns

    def is_late(self, late_ns: float) -> bool:
        """Tell whether it holds a frame that it took at that time or before."""
        return bool(self.held) and next(iter(self.held.values())) <= late_ns

    def is_writing_oldest(self, unsent_bytes: int) -> bool:
        """Tell whether part of its oldest frame may still be here, given the kernel's backlog."""
        if not self.held:
            return False
        oldest, newest = next(iter(self.held)), next(reversed(self.held))
        return self.held_bytes - len(newest) - unsent_bytes < len(oldest)
