"""Hands the units of one session to the moves that they belong to."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import structlog

from schemas.errors import DwcpError, UnexpectedMessageError
from schemas.registry import Record
from streams.move.host.tasks import in_thread
from streams.move.images.files import check_target
from streams.move.images.receiving import Halves, Incoming, receive_image
from streams.move.model.outbox import Joiner
from streams.move.target.arrivals import Arrivals

log = structlog.get_logger(__name__)

_MOVES_MAX: Final = 1_000  # in one session; far more than a source has
_EMPTY: Final[Record] = {"index": 0, "held": b"", "is_done": False, "error": ""}


class MoveReceiver:
    """Takes in what one session brings.

    Args:
        halves: The node's incoming images.
        arrivals: Its incoming guests.
        send: Sends a `MoveAnswer`.
    """

    def __init__(self, halves: Halves, arrivals: Arrivals, send: Callable[[Record], None]) -> None:
        self._halves = halves
        self._arrivals = arrivals
        self._send = send
        self._joiner = Joiner()
        self._moves: dict[str, Incoming] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def on_unit(self, payload: bytes) -> None:
        """Take a `MoveUnit`. Raises `ProtocolError` if nobody asked for it."""
        if (unit := self._joiner.feed(payload)) is None:
            return
        move = unit["move"]
        incoming = self._moves.get(move)
        match unit["kind"]:
            case "attach":
                self._arrivals.attach(unit, self, partial(self._answer, move))
            case "message":
                self._arrivals.put(unit)
            case "lookup":
                self._answer(move, is_done=self._arrivals.has_move(unit["text"]))
            case "withdraw":
                self._arrivals.withdraw(move, partial(self._answer, move))
            case "begin" | "check" | "go" if incoming is None:
                self._begin(unit)
            case kind if incoming is not None:  # else it has failed, and the source will hear of it
                if kind in ("extent", "holes", "skip") and unit["index"] >= incoming.asked:
                    raise UnexpectedMessageError(f"extent {unit['index']} was not asked for")
                incoming.is_left |= kind == "abort"
                incoming.units.put_nowait(unit)

    def close(self) -> None:
        """The session has ended."""
        self._arrivals.detach(self)
        for incoming in self._moves.values():
            incoming.is_left = True
            incoming.units.put_nowait(None)

    def _answer(self, move: str, **fields: Any) -> None:
        if (incoming := self._moves.get(move)) is not None and "index" in fields:
            incoming.asked = max(incoming.asked, fields["index"] + 1)
        self._send({"move": move} | _EMPTY | fields)

    def _begin(self, unit: Record) -> None:
        if len(self._moves) >= _MOVES_MAX:
            raise UnexpectedMessageError(f"more than {_MOVES_MAX} moves at once")
        incoming = self._moves[unit["move"]] = Incoming(unit["move"])
        task = asyncio.ensure_future(self._take(unit, incoming))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _take(self, begin: Record, incoming: Incoming) -> None:
        answer = partial(self._answer, incoming.move)
        try:
            match begin["kind"]:
                case "check":
                    path = self._halves.path_of(begin["path"])
                    await in_thread(check_target, path, begin["disk_bytes"])
                    answer(is_done=True)
                case "begin":
                    async with self._halves.places:
                        if not incoming.is_left:
                            await receive_image(self._halves, begin, incoming, answer)
                case "go":
                    await self._arrivals.go(begin, answer)
            log.info("move.ended", path=begin["path"], kind=begin["kind"])
        except (DwcpError, OSError) as error:
            log.warning("move.failed", path=begin["path"], error=str(error))
            answer(error=str(error))
        finally:
            incoming.ended.set()
            del self._moves[incoming.move]
