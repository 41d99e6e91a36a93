"""What a target says that it holds, and whether that confirms a write. Pure."""

import struct
from typing import Final, NamedTuple

from streams.service_logs.epochs import Epoch
from streams.service_logs.history import History
from streams.service_logs.membership import LogMembership, Message

PROGRESS_TAG: Final = b"p"  # a `Notice` begins with a brace
_LAYOUT: Final = struct.Struct(">q8sIqq")


class Progress(NamedTuple):
    """How far a history reaches. A log without failover has only the first two fields."""

    last_index: int = 0
    checksum: bytes = b""
    epoch: int = 0
    position: int = 0
    snapshot_index: int = 0

    @classmethod
    def of(cls, history: History, index: int | None = None) -> "Progress":
        """Describe a history up to its end, or up to an index."""
        last_index = history.index.last_index if index is None else index
        checksum = history.index.checksum_up_to(last_index) or b""
        if not history.epoch:
            return cls(last_index, checksum)
        snapshot_index = history.snapshot.index if history.snapshot else 0
        epoch = history.epoch.number % 2**32  # any producer can write a number beyond `_LAYOUT`
        return cls(last_index, checksum, epoch, history.position, snapshot_index)

    @classmethod
    def decode(cls, message: bytes) -> "Progress":
        """Read what `encode` wrote."""
        return cls(*_LAYOUT.unpack_from(message[1:].ljust(_LAYOUT.size, b"\0")))

    def encode(self) -> bytes:
        """Return a message; it is sent for every append, so it is short."""
        return PROGRESS_TAG + _LAYOUT.pack(*self).rstrip(b"\0")

    def covers(self, goal: "Progress", origin: History) -> bool:
        """Tell whether a target holds a write, and a log that is equal to the origin's."""
        return (
            goal.epoch in (0, self.epoch)
            and self.position >= goal.position
            and self.last_index >= goal.last_index
            and self.snapshot_index >= goal.snapshot_index
            and self.checksum == origin.index.checksum_up_to(self.last_index)
            and (any(self.checksum) or origin.index.is_empty or self.snapshot_index > 0)
        )

    def is_overwritten(self, origin: History) -> bool:
        """Tell whether a later leader has replaced the entry that this ends with."""
        if origin.index.is_gone(self.last_index):
            return False
        return self.checksum != origin.index.checksum_up_to(self.last_index)


class Notice(Message):
    """What an origin and a target send each other whenever it changes.

    Attributes:
        epochs: Of the histories that the sender holds.
    """

    log: str
    membership: LogMembership
    epochs: frozenset[Epoch]
