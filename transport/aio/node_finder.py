"""Connects to a chosen node at an address that may lead to several, such as a TCP balancer's.

Every connection first asks which node it has reached, and goes to whoever waits for that node. One
that nobody wants is a miss. Misses stay open until their search ends, because a balancer that
prefers the least busy node would otherwise choose the same one for ever.
"""

import asyncio
import time
from dataclasses import dataclass, field
from typing import Final, Protocol

from schemas.errors import DwcpError, OtherNodeError
from transport.aio.connection import ask, dial, first_contact
from transport.aio.tls import LinkTls
from transport.aio.wire import Wire
from transport.session.handshake import read_node_id, which_node

MISSES_MAX: Final = 128  # of a full search; no more are held open either
BRIEF_MISSES_MAX: Final = 3
FULL_SEARCH_EVERY_S: Final = 30.0  # for a node that the last one did not find
BURST_MAX: Final = 8  # bursts keep diallers from falling into step with a round robin
BURST_PAUSE_S: Final = 0.05
BURST_WAIT_S: Final = 1.0  # the balancer may have chosen a silent node


@dataclass(eq=False)
class _Search:
    node_id: str
    result: asyncio.Future[Wire]
    misses: list[Wire] = field(default_factory=list)
    attempts: list[asyncio.Task[None]] = field(default_factory=list)
    error: DwcpError | None = None


class PeerAddress(Protocol):
    """One address of a peer, shared by all who connect to it. Its methods raise `DwcpError`.

    Attributes:
        is_balanced: Whether it has led to more than one node.
    """

    address: str
    is_balanced: bool

    async def dial(self) -> Wire:
        """Return a connection to whichever node answers."""
        ...

    async def connect_any(self) -> tuple[Wire, str]:
        """As `dial`, and return that node's id too."""
        ...

    async def connect(self, node_id: str) -> Wire:
        """Return a connection to one node, ready for HELLO or ATTACH."""
        ...


class NodeFinder:
    """The `PeerAddress` of an address that we dial.

    Args:
        address: Where to dial.
        region: Whose certificate has to be there.
        tls: How to encrypt; None: plain.
        timeout_s: For connecting, and again for the answer.
    """

    def __init__(self, address: str, region: str, tls: LinkTls | None, timeout_s: float) -> None:
        self.address = address
        self.is_balanced = False
        self._region = region
        self._tls = tls
        self._timeout_s = timeout_s
        self._searches: list[_Search] = []
        self._attempts: set[asyncio.Task[None]] = set()  # they may outlive their search
        self._brief_until_s: dict[str, float] = {}  # by node
        self._answer_count = 0
        self._miss_count = 0

    async def dial(self) -> Wire:
        """See `PeerAddress`."""
        return await dial(self.address, self._timeout_s, self._tls, self._region)

    async def connect_any(self) -> tuple[Wire, str]:
        """Return a connection and its node's id. An outdated node has none, and hangs up.

        Raises:
            DwcpError: No node of the region answers.
        """
        wire = await self.dial()
        try:
            with first_contact(self.address):
                answer = await ask(wire, which_node(), self._timeout_s)
            return wire, read_node_id(answer, self._region)
        except BaseException:
            wire.close()
            raise

    async def connect(self, node_id: str) -> Wire:
        """Return a connection to one node, ready for HELLO or ATTACH.

        Raises:
            OtherNodeError: Only other nodes answer.
            DwcpError: No node of the region does.
        """
        search = _Search(node_id, asyncio.get_running_loop().create_future())
        self._searches.append(search)
        try:
            await self._search(search)
        except BaseException:
            if not search.result.cancel():
                search.result.result().close()
            for attempt in search.attempts:
                attempt.cancel()
            raise
        finally:
            self._searches.remove(search)
            for wire in search.misses:
                wire.close()
        self.is_balanced |= bool(search.misses)
        self._brief_until_s.pop(node_id, None)
        return search.result.result()

    async def _search(self, search: _Search) -> None:
        now_s = time.monotonic()
        self._brief_until_s = {
            node_id: until_s for node_id, until_s in self._brief_until_s.items() if until_s > now_s
        }
        misses_max = BRIEF_MISSES_MAX if search.node_id in self._brief_until_s else MISSES_MAX
        answers_before, misses_before = self._answer_count, self._miss_count
        while self._miss_count - misses_before < misses_max:
            has_answered = self._answer_count > answers_before
            await self._burst(search, BURST_WAIT_S if has_answered or self.is_balanced else None)
            if search.result.done():
                return
            if search.error is not None and self._answer_count == answers_before:
                raise search.error
        self._brief_until_s.setdefault(search.node_id, time.monotonic() + FULL_SEARCH_EVERY_S)
        raise OtherNodeError(f"{self.address} leads only to other nodes")

    async def _burst(self, search: _Search, wait_s: float | None) -> None:
        """Dial once more than this search has missed, and wait for a hit or for all answers."""
        room = BURST_MAX - len(self._attempts)
        count = max(1, min(room, 1 + len(search.misses)))
        attempts = [asyncio.ensure_future(self._attempt(search)) for _ in range(count)]
        search.attempts += attempts
        self._attempts.update(attempts)
        for attempt in attempts:
            attempt.add_done_callback(self._attempts.discard)
        for attempt in attempts:
            awaited: list[asyncio.Future[Wire] | asyncio.Future[None]] = [attempt, search.result]
            await asyncio.wait(awaited, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
            if not attempt.done():
                return
            attempt.result()
        await asyncio.wait([search.result], timeout=BURST_PAUSE_S)

    async def _attempt(self, search: _Search) -> None:
        try:
            wire, node_id = await self.connect_any()
        except DwcpError as error:
            search.error = error
            self._miss_count += 1
            return
        self._answer_count += 1
        waiting = [other for other in self._searches if not other.result.done()]
        for other in waiting:
            if other.node_id == node_id:
                other.result.set_result(wire)
                return
        self._miss_count += 1
        if waiting and sum(len(other.misses) for other in waiting) < MISSES_MAX:
            waiting[-1].misses.append(wire)  # those for one node are served in order
        else:
            wire.close()
