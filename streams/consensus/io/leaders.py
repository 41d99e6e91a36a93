"""Lets a group's leader answer, whichever node that is."""

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, Protocol, TypeVar

from connectors.timing import wait_for_event
from schemas.consensus_errors import AnswerLostError
from streams.consensus.agent import GroupAgent
from streams.consensus.io.key_lists import KeyQuery
from streams.consensus.io.lock_turns import LOOK_S, TICK_S, LockRequest
from streams.consensus.machine import Answer, Command
from streams.consensus.views import ConsensusGroup, KeyPage

ANSWER_S: Final = 5.0
"""How long a node tries; clients go on, perhaps with another node."""
FORWARD_S: Final = 2.5
"""After this long, a request waits only while its leader still writes to the log."""

_T = TypeVar("_T")


class RemoteLeaders(Protocol):
    """Other nodes, by URL. A call returns None only if it is certain that nothing happened.

    Each may raise AnswerLostError or LeaderError.
    """

    async def ask(
        self, group: str, command: Command, lock: LockRequest | None, url: str
    ) -> Answer | None:
        """Return what came of a command, and set the lock request's ticket."""

    async def page(self, group: str, query: KeyQuery, url: str) -> KeyPage | None:
        """Return a page of one group's keys."""

    async def describe(self, group: str, url: str) -> ConsensusGroup | None:
        """Return a group with its waiters."""


async def at_leader(
    agent: GroupAgent,
    here: Callable[[float], Awaitable[_T | None]],
    there: Callable[[str], Awaitable[_T | None]] | None,
    *,
    is_read: bool,
    lock: LockRequest | None = None,
) -> _T:
    """Return the leader's answer. Try again only while it is certain that nothing has changed.

    Args:
        agent: This node's member of the group.
        here: Answers on this node within so many seconds; None means that it no longer leads.
        there: Asks the node at a URL. A forwarded call has none: its sender knows better by now.
        is_read: Whether the call may also be repeated after a lost answer.
        lock: The request, if the leader may hold it.

    Raises:
        UnavailableError: Nothing happened.
        AnswerLostError: It may have happened.
    """
    deadline_s = time.monotonic() + ANSWER_S
    while (left_s := deadline_s - time.monotonic()) > 0:
        changed = agent.changed
        answer = None
        if agent.is_leader:
            answer = await here(left_s)
        elif there is None:
            break
        elif url := agent.leader_url:
            with contextlib.suppress(AnswerLostError) if is_read else contextlib.nullcontext():
                async with _while_leading(agent, url, left_s, lock):
                    answer = await there(url)
        if answer is not None:
            return answer
        # Only an entry brings news. A fleet that polled would starve the election.
        await wait_for_event(changed, max(TICK_S, deadline_s - time.monotonic()))
    raise agent.unavailable()


@contextlib.asynccontextmanager
async def _while_leading(
    agent: GroupAgent, url: str, timeout_s: float, lock: LockRequest | None
) -> AsyncIterator[None]:
    """Raise AnswerLostError in a block that has taken a while, unless that node still leads.

    A held request ends as soon as another node leads, so that its waiter keeps its place there.
    Any waiter's request ends when it hangs up, which the leader learns only from us.
    """
    loop = asyncio.get_running_loop()
    hold_s = math.ceil(lock.hold_s) if lock else 0
    due_s = loop.time() + hold_s
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        is_replaced = agent.is_leader or agent.leader_url not in ("", url)
        is_silent = not agent.leader_url and loop.time() + TICK_S >= due_s + FORWARD_S
        if not (is_replaced or is_silent):
            timer = loop.call_later(LOOK_S, check)
        elif not timeout.expired():
            timeout.reschedule(loop.time())

    timer = loop.call_later(LOOK_S if hold_s else FORWARD_S, check)
    try:
        async with asyncio.timeout_at(due_s + timeout_s) as timeout:
            with lock.client.cancelled_on_hang_up() if lock else contextlib.nullcontext():
                yield
    except TimeoutError:
        raise AnswerLostError(f"the leader at {url} did not answer") from None
    finally:
        timer.cancel()
