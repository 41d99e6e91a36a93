"""Carries a comparison's large request or answer in several small ones. Pure.

Each carrier has one of the `pieces`, and is empty otherwise. The other end replies to each but the
last with an empty message, so no heartbeat waits behind more than one.
"""

from typing import Final

from schemas.errors import EventError, MalformedMessageError
from schemas.levels import LARGE_TRANSFERS
from schemas.registry import Record, decode_bare, encode_bare
from streams.state.snapshots.pieces import PIECE_BYTES, Pieces, cut

REQUEST: Final = "VerifyRequest"
ANSWER: Final = "VerifyAnswer"
_FIELDS: Final = frozenset({LARGE_TRANSFERS.name})
_COMMON: Final[Record] = {"ranges": [], "suspects": b"", "piece": None}
EMPTY: Final[dict[str, Record]] = {
    REQUEST: _COMMON | {"partition": 0, "sums": b"", "repairs": []},
    ANSWER: _COMMON | {"is_held": True, "vector": [], "copies": []},
}


def carriers(name: str, message: Record, level: int) -> list[Record]:
    """Return what to send for a message, in a session of some level."""
    message = message | {"piece": None}
    if level >= LARGE_TRANSFERS.level:  # `Comparing` keeps those for 0.8.0 small
        encoded = encode_bare(name, message, _FIELDS)
        if len(encoded) > PIECE_BYTES:
            return [EMPTY[name] | {"piece": piece} for piece in cut(encoded, PIECE_BYTES)]
    return [message]


def carried(name: str, received: Record, pieces: Pieces) -> Record | None:
    """Undo `carriers`; None while more have to come. Raises `MalformedMessageError`."""
    if not received["piece"]:
        return received
    try:
        whole = pieces.add(received["piece"])
        return None if whole is None else decode_bare(name, whole, _FIELDS)
    except EventError as error:
        raise MalformedMessageError(f"a piece of a {name}: {error}") from error
