"""The source's end of one session, which all its moves to that node share."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from schemas.errors import MoveError
from schemas.registry import Record
from streams.move.model.outbox import Outbox, encode_unit
from transport.session.control import MOVE_UNIT_BYTES_MAX

Answer = Callable[..., None]  # sends a `MoveAnswer` with these fields

SILENT_S: Final = 60.0  # for an answer to a block of a guest's memory
DISK_SILENT_S: Final = 600.0  # for one that waits behind extents, or for a whole disk
_PART_BYTES_MIN: Final = 64 << 10
_REFILL_S: Final = 0.01


class LinkBrokeError(MoveError):
    """The session has ended."""


class RefusedError(MoveError):
    """The target answered with an error."""


class SilentError(MoveError):
    """The target did not answer in time."""


class MoveLink:
    """One session with a node of another region, for the moves that go there.

    Args:
        node: Who answers.
        submit: Queues a unit.

    Attributes:
        transfer_s: Forecasts how long so many more bytes take, while the link is the limit.
        room_bytes: Tells how much the session should be given now.
        is_listed: Tells whether an address under `peers` may lead to the node.
    """

    def __init__(self, node: str, submit: Callable[[bytes], None]) -> None:
        self.node = node
        self.transfer_s: Callable[[float], float | None] = lambda _: None
        self.room_bytes: Callable[[], int] = lambda: MOVE_UNIT_BYTES_MAX
        self.is_listed: Callable[[], bool] = lambda: True
        self.outbox = Outbox()
        self._refill: asyncio.TimerHandle | None = None
        self._submit = submit
        self._answers: dict[str, asyncio.Queue[Record | None]] = {}
        self.is_open = True

    @property
    def has_moves(self) -> bool:
        """Whether any move uses the session."""
        return bool(self._answers)

    def begin(self, move_id: str) -> "asyncio.Queue[Record | None]":
        """Return where the answers to a move arrive; None is the end of the session."""
        answers = self._answers[move_id] = asyncio.Queue()
        if not self.is_open:
            answers.put_nowait(None)
        return answers

    def send(self, move_id: str, kind: str, **fields: Any) -> int:
        """Send a unit and return its size."""
        unit = encode_unit(move_id, kind, **fields)
        if self.is_open:
            self.outbox.add(move_id, unit)
            self._fill()
        return len(unit)

    def on_answer(self, answer: Record) -> None:
        """Take a `MoveAnswer`; one to a move that has ended is dropped."""
        if (answers := self._answers.get(answer["move"])) is not None:
            answers.put_nowait(answer)

    def forget(self, move_id: str) -> None:
        """End a move."""
        del self._answers[move_id]

    def close(self) -> None:
        """The session has ended."""
        self.is_open = False
        self.outbox = Outbox()
        for answers in self._answers.values():
            answers.put_nowait(None)

    def _fill(self) -> None:
        while self.outbox and (room_bytes := self.room_bytes()) > 0:
            part_bytes = max(room_bytes, _PART_BYTES_MIN)
            self._submit(self.outbox.take(part_bytes))
        if self._refill is not None:
            self._refill.cancel()
        if self.outbox:
            self._refill = asyncio.get_running_loop().call_later(_REFILL_S, self._fill)


class Conversation:
    """One move's units and answers within one session."""

    def __init__(self, link: MoveLink, move_id: str) -> None:
        self.link = link
        self._move_id = move_id
        self._answers = link.begin(move_id)

    def send(self, kind: str, **fields: Any) -> int:
        """Send a unit and return its size."""
        return self.link.send(self._move_id, kind, **fields)

    async def answer(self, timeout_s: float | None = SILENT_S) -> Record:
        """Return the next answer.

        Raises:
            LinkBrokeError: None will come.
            RefusedError: It is an error.
            SilentError: It did not come in time.
        """
        try:
            async with asyncio.timeout(timeout_s):
                answer = await self._answers.get()
        except TimeoutError as error:
            raise SilentError(
                f"{self.link.node} did not answer for {timeout_s:g} s: see its log and its QEMU's"
            ) from error
        if answer is None:
            raise LinkBrokeError("the link broke")
        if answer["error"]:
            raise RefusedError(f"{self.link.node}: {answer['error']}")
        return answer

    async def ask(self, kind: str, **fields: Any) -> bytes:
        """Send a unit, and return the `held` of its answer."""
        self.send(kind, **fields)
        return bytes((await self.answer(DISK_SILENT_S))["held"])

    def abort(self, reason: str = "") -> None:
        """Give up, and send nothing of what still waits."""
        self.link.outbox.drop(self._move_id)
        self.send("abort", text=reason)

    def close(self) -> None:
        """Drop further answers."""
        self.link.forget(self._move_id)
