"""A request on its way through a round, and what it may have to wait for."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Generator, Hashable
from typing import NamedTuple, TypeVar

from connectors.tracing import traceparent
from streams.state.writes.claims import Claims
from streams.state.writes.requests import WriteRequest, WriteResult
from streams.state.writes.turns import Turn

_T = TypeVar("_T")


class Wait(NamedTuple):
    """A call that has to end before a write goes on. A round makes equal ones only once.

    Attributes:
        source: What may stall it, such as a partition's number. None stands for other writes.
    """

    source: Hashable | None
    call: Callable[..., Awaitable[object]]
    arguments: tuple[Hashable, ...] = ()


Steps = Generator[Collection[Wait], None, _T]
"""Yields what it waits for. The `yield` raises the error of a wait that has failed."""


class Write:
    """It goes on when its caller has left, because an append cannot be taken back.

    Attributes:
        result: Filled in by each of its partitions.
        claims: Of its turn at the entities.
        on_end: Called once it is answered.
    """

    def __init__(self, request: WriteRequest, *, is_dry_run: bool) -> None:
        self.request = request
        self.is_dry_run = is_dry_run
        self.trace = traceparent.get()
        self.result = WriteResult({}, {}, set())
        self.answer: asyncio.Future[WriteResult] = asyncio.get_running_loop().create_future()
        self.claims: Claims = {}
        self.on_end: list[Callable[[], None]] = []
        self._turns: list[Turn] = []
        self._unappended_count = 0
        self._unconfirmed_count = 0

    def take(self, turn: Turn) -> list[Wait]:
        """Keep a turn until the append has ended; return what it waits for to begin."""
        self._turns.append(turn)
        return [Wait(None, turn.begin)] if turn.earlier else []

    def leave_turn(self) -> None:
        """Give up the turn that was taken last."""
        self._turns.pop().leave()

    def expect_parts(self, count: int) -> None:
        """Note to how many partitions it appends."""
        self._unappended_count = self._unconfirmed_count = count
        if not count:
            self.end()

    def note_appended(self) -> None:
        """Note that Kafka has answered for one of them. The last ends the turns."""
        self._unappended_count -= 1
        if not self._unappended_count:
            self._leave_turns()

    def note_confirmed(self) -> None:
        """Note that the result is final for one of them. The last answers the caller."""
        self._unconfirmed_count -= 1
        if not self._unconfirmed_count:
            self.end()

    def end(self, error: BaseException | None = None) -> None:
        """Answer the caller, unless that has been done."""
        self._leave_turns()
        while self.on_end:
            self.on_end.pop()()
        if self.answer.done():
            return
        if error is None:
            self.answer.set_result(self.result)
        else:
            self.answer.set_exception(error)

    def _leave_turns(self) -> None:
        while self._turns:
            self.leave_turn()
