"""Cuts encoded entities that are too large for a Kafka record or a link into pieces. Pure.

Changes can grow an entity without limit, and the regions' changes add up. So no writer can be
refused in time, and a snapshot, a state transfer and a repair must take any size.

A piece is a `SnapshotPiece`. Release 0.8.0 refuses that as an unknown schema, so writing one needs
`LARGE_ENTITIES`, and sending one `LARGE_TRANSFERS`.
"""

from typing import Final

import xxhash

from schemas.errors import MalformedEventError
from schemas.registry import decode_event, encode_event, event_header

PIECE_BYTES: Final = 1 << 20
FRAMING_BYTES: Final = 1_024  # at most, around a value in Kafka or the content of a link's unit


def cut(whole: bytes, piece_bytes: int) -> list[bytes]:
    """Return the pieces of some bytes, in order."""
    piece_bytes = min(piece_bytes, len(whole))
    starts = range(0, len(whole), piece_bytes)
    checksum = xxhash.xxh3_128_digest(whole, seed=piece_bytes)
    common = {"checksum": checksum, "piece_count": len(starts)}
    contents = (whole[start : start + piece_bytes] for start in starts)
    return [
        encode_event("SnapshotPiece", {"piece": number, "content": content, **common})
        for number, content in enumerate(contents)
    ]


def is_piece(value: bytes) -> bool:
    """Tell whether `cut` has made a value."""
    return value.startswith(event_header("SnapshotPiece"))


class Pieces:
    """Puts pieces together, in any order and of several wholes at once."""

    def __init__(self) -> None:
        self._contents: dict[bytes, dict[int, bytes]] = {}  # by checksum and number

    def add(self, value: bytes) -> bytes | None:
        """Take a piece, and return its whole once none is missing; raises `EventError`."""
        if not is_piece(value):
            raise MalformedEventError(f"{len(value):,} bytes are no SnapshotPiece")
        _, piece = decode_event(value)
        checksum = piece["checksum"]
        contents = self._contents.setdefault(checksum, {})
        contents[piece["piece"]] = piece["content"]
        if len(contents) < piece["piece_count"]:
            return None
        del self._contents[checksum]
        ordered = [contents[number] for number in sorted(contents)]
        whole = b"".join(ordered)
        if xxhash.xxh3_128_digest(whole, seed=len(ordered[0])) != checksum:
            raise MalformedEventError(f"{len(ordered):,} pieces do not have their checksum")
        return whole
