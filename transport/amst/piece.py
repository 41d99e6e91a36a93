"""One frame of a data flow on the sending side: what it carries, and who holds it."""

from typing import Final

import xxhash

from transport.amst.traffic import Traffic
from transport.frame import Frame, FrameType, Header, encode_header

Buffer = bytes | bytearray | memoryview

_UNKNOWN: Final = -1


class Piece:
    """One frame from its submission to its report.

    Args:
        place: Flow, sequence within it, and flags.
        traffic: Its class.
        payload: What it carries.

    Attributes:
        holders: Data streams that took it and are not known to be dead.
        copies: How often it was overdue, so that one more stream may take it, too.
        sent_ns: When it was last taken.
        reported_before_bytes: All that the session had reported by then.
    """

    __slots__ = (
        "_digest",
        "copies",
        "flags",
        "flow",
        "holders",
        "is_queued",
        "is_reported",
        "payload",
        "reported_before_bytes",
        "sent_ns",
        "sequence",
        "takes",
        "traffic",
    )

    def __init__(self, place: tuple[int, int, int], traffic: Traffic, payload: Buffer) -> None:
        self.flow, self.sequence, self.flags = place
        self.traffic = traffic
        self.payload = payload
        self.holders: set[int] = set()
        self.is_queued = True
        self.copies = 0
        self.is_reported = False
        self.takes = 0
        self.sent_ns = 0
        self.reported_before_bytes = 0
        self._digest = _UNKNOWN

    def header(self, *, is_hashed: bool = True) -> bytes:
        """Return the 32 bytes before the payload; hashes it once, so outside of locks.

        Args:
            is_hashed: False under TLS, which vouches for the bytes: the digest is 0 then.
        """
        digest = self._hash() if is_hashed else 0
        size = len(self.payload)
        header = Header(FrameType.UNIT, self.flags, self.flow, size, self.sequence, digest)
        return encode_header(header)

    def frame(self) -> Frame:
        """Return it with a copy of the payload, so only where that is small."""
        return Frame(FrameType.UNIT, bytes(self.payload), self.flow, self.sequence, self.flags)

    def _hash(self) -> int:
        if self._digest == _UNKNOWN:
            self._digest = xxhash.xxh3_64_intdigest(self.payload)
        return self._digest

    def __len__(self) -> int:
        return len(self.payload)
