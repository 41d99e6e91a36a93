"""The phases of a partition on this node, and the transitions between them."""

import contextlib
from collections.abc import Callable, Iterator
from enum import Enum, auto
from typing import Final

import structlog

from schemas.errors import DwcpError, LogError, PartitionNotHeldError, RecordTooLargeError

log = structlog.get_logger(__name__)


class Phase(Enum):
    """A partition never goes back: after a loss, a new `OwnedPartition` recovers it."""

    RECOVERING = auto()  # loads its snapshot and replays the logs; readers do not see it
    ACTIVE = auto()
    LOST = auto()  # a write failed, or its logs are in trouble; it is still read, but not written
    CLOSED = auto()


_NEXT: Final = {
    Phase.RECOVERING: (Phase.ACTIVE, Phase.CLOSED),
    Phase.ACTIVE: (Phase.LOST, Phase.CLOSED),
    Phase.LOST: (Phase.CLOSED,),
    Phase.CLOSED: (),
}


class Lifecycle:
    """The phase of one partition, which its parts share; `on_lost` tells the manager."""

    def __init__(self, partition: int, on_lost: Callable[[int, DwcpError], None]) -> None:
        self.phase = Phase.RECOVERING
        self._partition = partition
        self._on_lost = on_lost

    def enter(self, phase: Phase) -> None:
        """Make a transition, which must be allowed."""
        assert phase in _NEXT[self.phase], f"partition {self._partition}: {self.phase} to {phase}"
        self.phase = phase

    def require_active(self) -> None:
        """Raise `PartitionNotHeldError` in any other phase."""
        if self.phase is not Phase.ACTIVE:
            raise not_active(self._partition)

    def lose(self, error: DwcpError) -> None:
        """Stop writing: only a new writer can find out what the topics contain."""
        if self.phase is Phase.ACTIVE:
            self.enter(Phase.LOST)
            log.warning("partition.lost", partition=self._partition, error=str(error))
            self._on_lost(self._partition, error)

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Lose the partition if a write fails, unless Kafka only refused its size."""
        try:
            yield
        except LogError as error:
            if not isinstance(error, RecordTooLargeError):
                self.lose(error)
            raise


def not_active(partition: int) -> PartitionNotHeldError:
    """Return the error for a partition that is not active on this node."""
    return PartitionNotHeldError(f"partition {partition} is not, or no longer, held here")
