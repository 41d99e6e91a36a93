"""Units that wait for a session, by move. Pure.

What a session has taken cannot be taken back, and goes in order. So units wait here, where moves
take turns and a cancelled move's can be dropped. Large ones go in parts if the peer can join them.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Any, Final

from schemas.errors import EventError, MalformedMessageError
from schemas.registry import Record, decode_bare, encode_bare
from transport.session.control import MOVE_UNIT_BYTES_MAX

_PARTIAL_MAX: Final = 32  # more than a source moves at once
_EMPTY: Final[Record] = {
    "path": "",
    "size_bytes": 0,
    "disk_bytes": 0,
    "index": 0,
    "body": b"",
    "text": "",
}


def encode_unit(move_id: str, kind: str, **fields: Any) -> bytes:
    """Return a `MoveUnit`."""
    return encode_bare("MoveUnit", _EMPTY | {"move": move_id, "kind": kind} | fields)


@dataclass
class _Queue:
    served_bytes: int
    units: deque[bytes] = field(default_factory=deque)
    taken_bytes: int = 0  # of the first


class Outbox:
    """Gives each move an equal share of the bytes."""

    def __init__(self) -> None:
        self._queues: dict[str, _Queue] = {}

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, move_id: str, unit: bytes) -> None:
        """Queue a unit."""
        least = min((queue.served_bytes for queue in self._queues.values()), default=0)
        self._queues.setdefault(move_id, _Queue(least)).units.append(unit)

    def drop(self, move_id: str) -> None:
        """Forget a move's units."""
        self._queues.pop(move_id, None)

    def waiting_bytes(self, move_id: str) -> int:
        """Return how much of a move is here."""
        queue = self._queues.get(move_id)
        return 0 if queue is None else sum(map(len, queue.units)) - queue.taken_bytes

    def take(self, part_bytes: int) -> bytes:
        """Return the next unit, or a part of it if it is larger than this."""
        move_id, queue = min(self._queues.items(), key=lambda item: item[1].served_bytes)
        unit = queue.units[0]
        part = unit[queue.taken_bytes : queue.taken_bytes + part_bytes]
        queue.served_bytes += len(part)
        queue.taken_bytes += len(part)
        if queue.taken_bytes == len(unit):
            queue.units.popleft()
            queue.taken_bytes = 0
        if not queue.units:
            del self._queues[move_id]
        if len(part) == len(unit):
            return unit
        return encode_unit(move_id, "part", size_bytes=len(unit), body=part)


class Joiner:
    """Reads what an `Outbox` gave."""

    def __init__(self) -> None:
        self._partial: dict[str, bytearray] = {}

    def feed(self, payload: bytes) -> Record | None:
        """Return a unit once it is whole, or raise `ProtocolError`."""
        unit = _decode(payload)
        joined = self._partial.pop(unit["move"], bytearray())
        if unit["kind"] != "part":
            return unit
        if unit["size_bytes"] > MOVE_UNIT_BYTES_MAX or len(self._partial) >= _PARTIAL_MAX:
            raise MalformedMessageError("MoveUnit: too many bytes come in parts")
        joined += unit["body"]
        if len(joined) >= unit["size_bytes"]:
            return _decode(bytes(joined))
        self._partial[unit["move"]] = joined
        return None


def _decode(payload: bytes) -> Record:
    try:
        return decode_bare("MoveUnit", payload)
    except EventError as error:
        raise MalformedMessageError(f"MoveUnit: {error}") from error
