"""Lets requests for a lock wait at its group's leader, in order of arrival.

A waiter sends the put that takes the lock, again and again. The leader holds the request for a
while, and passes the put to the log when the waiter is first and the lock is free or being
released. Otherwise it answers `Conflict` with a ticket, and writes nothing.

A put that names no waiter has no turn, and goes to the log at once.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from connectors.timing import wait_for_event
from streams.consensus.agent import GroupAgent
from streams.consensus.lock_queues import LockQueues, Waiter
from streams.consensus.machine import Answer, Command
from streams.consensus.views import ConsensusGroup, HeldLock, LockWaiter

HOLD_S_MAX: Final = 5.0
FRESH_S: Final = 1.0
"""An older request is not given the lock: its sender may have lost power, and must ask again."""
ABSENCE_S: Final = 3.0
"""How long a place is kept between two requests."""
RETURN_S: Final = 1.0
"""How long a new leader lets the former one's waiters return, before it gives a lock to any."""
ALL_RETURNED_S: Final = 12.0
"""By then a waiter has given up its request to a former leader that fell silent."""
LOOK_S: Final = 0.25
HELD_PER_LOCK_MAX: Final = 96  # those further back poll, so that the first ones are always held
TICK_S: Final = 0.001  # a loop's timers are no finer, and would fire before their time
_HOLDER_CHARS_MAX: Final = 200
_ASKS_AGAIN: Final = ("Conflict", "SessionExpired")


class WaitingClient(Protocol):
    """The sender of a request, who may hang up before the answer."""

    @property
    def has_left(self) -> bool:
        """Whether it has hung up."""

    def cancelled_on_hang_up(self) -> contextlib.AbstractContextManager[None]:
        """Cancel the calling task if it hangs up during a block."""


class LockRequest:
    """One request of a waiter.

    Args:
        name: Of the waiter.
        ticket: Its place, once it has one. The leader's answer replaces it.
        hold_s: How long its sender lets a node keep the request.
        wait_s: How long the waiter waits in all.
        client: Its sender.

    Attributes:
        arrived_s: When the request came.
        held_until_s: When it is answered at the latest.
        gives_up_s: When the waiter stops waiting.
        is_invited: The lock's release is on its way to the log, so a put may follow it at once.
        is_taking: A put of this waiter is on its way to the log.
        woken: Set when its turn may have come.
    """

    def __init__(
        self, name: str, ticket: int | None, hold_s: float, wait_s: float, client: WaitingClient
    ) -> None:
        self.name = name
        self.ticket = ticket
        self.client = client
        self.arrived_s = time.monotonic()
        # A newcomer gets its ticket soon: without one, a change of leader would cost its place.
        hold_s_max = FRESH_S if ticket is None else HOLD_S_MAX
        self.held_until_s = self.arrived_s + min(hold_s, hold_s_max, wait_s)
        self.gives_up_s = self.arrived_s + wait_s
        self.is_invited = False
        self.is_taking = False
        self.woken = asyncio.Event()

    @property
    def is_fresh(self) -> bool:
        """Whether its sender was alive a moment ago."""
        return time.monotonic() - self.arrived_s < FRESH_S

    @property
    def hold_s(self) -> float:
        """How much longer it may be held."""
        return max(0.0, self.held_until_s - time.monotonic())


class LockTurns:
    """The queues of the groups that a node leads, and each waiter's newest request.

    It decides only whose put goes to the log next. The log decides who holds a lock.
    """

    def __init__(self) -> None:
        self._queues = LockQueues()
        self._requests: dict[tuple[str, str], LockRequest] = {}

    def ask(
        self, agent: GroupAgent, command: Command, request: LockRequest | None, answer_s: float
    ) -> Awaitable[Answer | None]:
        """As `GroupAgent.ask`, but keep the order of turns if the command takes or frees a lock."""
        if request is not None:
            return self._take(agent, command, request, answer_s)
        if command.operation == "put" and command.value is None:
            return self._release(agent, command, answer_s)
        return agent.ask(command, answer_s)

    def with_waiters(
        self, group: ConsensusGroup, agent: GroupAgent, has_key: Callable[[str], bool]
    ) -> ConsensusGroup:
        """Return a group that this node leads with each lock's waiters, or why they are unknown."""
        now_s = time.monotonic()
        self._queues.sweep(now_s)
        if not agent.has_led_for(ALL_RETURNED_S):
            return group | {"waiters_unknown": "the leader is new, and waiters are still returning"}
        if self._queues.is_full:
            return group | {"waiters_unknown": "more clients wait than the leader has places for"}
        locks = {lock["name"]: lock for lock in group["locks"]}
        for key, waiter in self._queues.waiting(now_s):
            if has_key(key):
                stored, _ = agent.look(key)  # if it has no lease, it is free or blocks for ever
                unleased = HeldLock(
                    name=key, holder=stored.value or "null", fence=stored.version, remaining_ms=0
                )
                waited_s = max(0.0, round(time.time() - waiter.ticket / 1e6, 1))
                waiters = locks.setdefault(key, unleased).setdefault("waiters", [])
                waiters.append(LockWaiter(holder=waiter.holder, waited_s=waited_s))
        for lock in locks.values():
            lock.setdefault("waiters", [])
            lock["maybe_waiting"] = 0  # `dwcp kv locks` of 0.8.0 reads it
        return group | {"locks": list(locks.values()), "waiters_unknown": ""}

    async def _take(
        self, agent: GroupAgent, command: Command, request: LockRequest, answer_s: float
    ) -> Answer | None:
        """As `GroupAgent.ask`, but in the waiter's turn. Sets the request's ticket."""
        key, place = command.key, (command.key, request.name)
        self._queues.sweep(time.monotonic())
        waiter = self._queues.join(key, request.name, request.ticket, time.time_ns() // 1_000)
        if waiter is None:
            request.ticket = None
            return await agent.ask(command, answer_s)
        request.ticket, waiter.kept_until_s = waiter.ticket, math.inf
        waiter.holder = (command.value or "")[:_HOLDER_CHARS_MAX]
        if (former := self._requests.get(place)) is not None:
            request.is_taking = former.is_taking
            former.woken.set()
        self._requests[place] = request
        answer: Answer | None = None
        try:
            # Only the log knows what came of an earlier attempt.
            is_repeat = request.is_taking or agent.has_applied(command)
            if is_repeat or await self._wait_for_turn(agent, key, waiter, request):
                request.is_taking = True
                answer = await agent.ask(command, answer_s)
            elif agent.is_leader:
                answer = Answer("Conflict", agent.look(key)[0].version)
            return answer
        finally:
            request.is_invited = request.is_taking = False
            if self._requests.get(place) is request:
                del self._requests[place]
                self._keep_or_leave(key, waiter, request, answer)

    async def _release(self, agent: GroupAgent, command: Command, answer_s: float) -> Answer | None:
        """As `GroupAgent.ask`, for a delete. The next waiter's put goes into the same entry."""
        request = self._first_request(command.key)
        version = agent.look(command.key)[0].version
        if request is not None and command.expected in (None, version):
            request.is_invited = True
            request.woken.set()  # it runs once the delete is submitted, and before the log's writer
        answer = await agent.ask(command, answer_s)
        self._wake_first(command.key)
        return answer

    async def _wait_for_turn(
        self, agent: GroupAgent, key: str, waiter: Waiter, request: LockRequest
    ) -> bool:
        """Tell whether the request's put should go to the log now."""
        while agent.is_leader and not request.client.has_left:
            if self._requests.get((key, waiter.name)) is not request:
                return False
            now_s = time.monotonic()
            is_first = self._queues.first(key, now_s) is waiter
            is_free = request.is_invited or not agent.look(key)[0].version
            if now_s >= request.gives_up_s:
                return is_first  # the log has the last word
            if is_first and not request.is_fresh:
                return False
            if is_first and is_free and (not request.hold_s or agent.has_led_for(RETURN_S)):
                return True
            if not request.hold_s or self._queues.count_ahead(key, waiter) >= HELD_PER_LOCK_MAX:
                return False
            request.is_invited = False
            request.woken.clear()
            fresh_s = request.arrived_s + FRESH_S - now_s if is_first else math.inf
            pause_s = max(TICK_S, min(LOOK_S, request.hold_s, fresh_s))
            await wait_for_event(request.woken, pause_s)
        return False

    def _keep_or_leave(
        self, key: str, waiter: Waiter, request: LockRequest, answer: Answer | None
    ) -> None:
        asks_again = answer is None or answer.refusal in _ASKS_AGAIN
        if asks_again and not request.client.has_left:
            waiter.kept_until_s = min(time.monotonic() + ABSENCE_S, request.gives_up_s)
        else:
            self._queues.leave(key, waiter.name)
        self._wake_first(key)

    def _wake_first(self, key: str) -> None:
        if (request := self._first_request(key)) is not None:
            request.woken.set()

    def _first_request(self, key: str) -> LockRequest | None:
        waiter = self._queues.first(key, time.monotonic())
        return None if waiter is None else self._requests.get((key, waiter.name))
