"""When regions compare what they hold, and what came of it.

The region that takes a log in asks the one that ships it, within their session: soon after that
began, which is after each restart, move of partitions and cut; then from time to time; when a
heartbeat shows the same writes and other state; and when somebody wants it. Of two regions the
first by name asks by itself.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Any, Final, TypeVar

import structlog

from connectors.timing import shielded, wait_for_event
from schemas.errors import LinkClosedError
from schemas.registry import Record
from schemas.safe_text import HIDDEN
from streams.federation.io.membership import Membership
from streams.security.io.lease import Confirm
from streams.state.crdt.entity import Entity
from streams.state.crdt.store import StateStore
from streams.state.partitions.view import StateView
from streams.state.repair.carriers import ANSWER, EMPTY, REQUEST, carried, carriers
from streams.state.repair.comparing import Comparing, Steps
from streams.state.snapshots.pieces import Pieces
from transport.frame import FrameType
from transport.session.inbound import InboundSession

log = structlog.get_logger(__name__)

FIRST_S: Final = 5.0  # after a session began: what was missed meanwhile comes first
FINDINGS_SHOWN: Final = 100

T = TypeVar("T")


class Asking:
    """Compares with one node of a peer, as long as a session lasts.

    Args:
        comparing: Our end.
        session: The session.
        flush: Sends what it has to say.
        confirm: Awaited before each request, which may hold entities.
    """

    def __init__(
        self,
        comparing: Comparing,
        session: InboundSession,
        flush: Callable[[], None],
        confirm: Confirm,
    ) -> None:
        self.peer = session.peer_region
        self.partitions = session.partitions
        self.wanted = asyncio.Event()
        self._requested: set[int] = set()
        self._comparing = comparing
        self._session = session
        self._flush = flush
        self._confirm = confirm
        self._answers: asyncio.Queue[Record] = asyncio.Queue()
        self._next: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()

    def on_answer(self, answer: Record) -> None:
        """Take an answer of the peer."""
        self._answers.put_nowait(answer)

    async def verdict(self, partition: int | None = None) -> dict[str, Any]:
        """Compare now, at least one partition or all; returns what came of it, as JSON values."""
        self._requested |= self.partitions if partition is None else {partition}
        self.wanted.set()
        return await shielded(self._next)

    async def run(self, interval_s: float | None) -> None:
        """Compare from time to time, or only when it is wanted."""
        wait_s = interval_s and FIRST_S
        waiting = self._next
        try:
            while True:
                await wait_for_event(self.wanted, wait_s)
                self.wanted.clear()
                waiting, self._next = self._next, asyncio.get_running_loop().create_future()
                waiting.set_result(await self._compare())
                wait_s = interval_s
        finally:
            for one in {waiting, self._next}:
                if not one.done():
                    one.set_exception(LinkClosedError("the session ended"))
                    one.exception()  # else asyncio says that nobody looked

    async def _compare(self) -> dict[str, Any]:
        began, bytes_before = time.monotonic(), self._session.long_bytes[FrameType.VERIFY]
        partitions, self._requested = sorted(self._requested or self.partitions), set()
        verdict = await _run(self._comparing.compare(partitions), self._ask)
        found = {
            "peer": self.peer,
            "partitions": verdict.partitions,
            "repaired": len(verdict.findings),
            "unsettled": verdict.unsettled,
            "findings": [one._asdict() for one in verdict.findings[:FINDINGS_SHOWN]],
            "bytes": self._session.long_bytes[FrameType.VERIFY] - bytes_before,
            "seconds": round(time.monotonic() - began, 3),
        }
        if verdict.findings:
            nameless = [
                one._replace(entity=HIDDEN, undecided=(HIDDEN,) * len(one.undecided))._asdict()
                for one in verdict.findings[:FINDINGS_SHOWN]
            ]
            log.error("state.repaired", **found | {"findings": nameless})
        return found

    async def _ask(self, request: Record) -> Record:
        for carrier in carriers(REQUEST, request, self._session.level):
            received = await self._send(carrier)
        pieces = Pieces()
        while (answer := carried(ANSWER, received, pieces)) is None:
            received = await self._send(EMPTY[REQUEST])
        return answer

    async def _send(self, request: Record) -> Record:
        await self._confirm()
        self._session.send_long(FrameType.VERIFY, request)
        self._flush()
        return await self._answers.get()


class Verifier:
    """All comparisons of one node.

    Args:
        view: What it holds.
        membership: Says whether other regions get our state at all, and has the lease.
        interval_s: Time between comparisons with a peer.
        must_not_compare: Given a peer and a partition, tells whether a repair could do harm.
        unrefilled: See `Comparing`.

    Attributes:
        repaired: Entities that were repaired here since the start.
    """

    def __init__(
        self,
        view: StateView,
        membership: Membership,
        interval_s: float,
        must_not_compare: Callable[[str, int], bool],
        unrefilled: Callable[[int], Collection[str]],
    ) -> None:
        self.repaired = 0
        self._membership = membership
        self._lease = membership.lease
        self._must_not_compare = must_not_compare
        self._unrefilled = unrefilled
        self._view = view
        self._interval_s = interval_s
        self._asking: set[Asking] = set()

    async def ask(
        self,
        session: InboundSession,
        flush: Callable[[], None],
        begun: Callable[[Asking], None],
    ) -> None:
        """Compare within a session that takes a log in; `begun` is told who takes the answers."""
        comparing = self._comparing(session.peer_region, session.level)
        asking = Asking(comparing, session, flush, self._lease.guard())
        begun(asking)
        self._asking.add(asking)
        try:
            await asking.run(self._interval_s if self._asks(asking.peer) else None)
        finally:
            self._asking.remove(asking)

    async def serve(
        self,
        peer: str,
        level: int,
        requests: "asyncio.Queue[Record]",
        answer: Callable[[Record], None],
    ) -> None:
        """Answer what a peer asks within a session that ships our log."""
        comparing, confirm = self._comparing(peer, level), self._lease.guard()
        while True:
            pieces = Pieces()
            while (request := carried(REQUEST, await requests.get(), pieces)) is None:
                answer(EMPTY[ANSWER])
            reply = await _run(comparing.answer(request), None)
            for number, carrier in enumerate(carriers(ANSWER, reply, level)):
                if number:
                    await requests.get()
                await confirm()
                answer(carrier)

    def hurry(self, peer: str) -> None:
        """Compare with a peer at once: it holds other state."""
        for asking in self._asking:
            if asking.peer == peer and self._asks(peer):
                asking.wanted.set()

    async def verify(self) -> list[dict[str, Any]]:
        """Compare with all peers now; returns what came of it, without those that went away."""
        verdicts = (one.verdict() for one in [*self._asking])
        found = await asyncio.gather(*verdicts, return_exceptions=True)
        return [one for one in found if isinstance(one, dict)]

    async def verify_partition(self, peer: str, partition: int) -> dict[str, Any]:
        """Compare one partition with one peer; raises `LinkClosedError` without a link."""
        for asking in self._asking:
            if asking.peer == peer and partition in asking.partitions:
                return await asking.verdict(partition)
        raise LinkClosedError(f"{self._view.region} has no link from {peer}")

    def _asks(self, peer: str) -> bool:
        return self._view.region < peer

    def _comparing(self, peer: str, level: int) -> Comparing:
        is_shared = self._membership.is_replicated
        store = self._view.store if is_shared else StateStore(self._view.region, 0, {})
        is_forked = partial(self._must_not_compare, peer)
        return Comparing(store, self._on_repaired, is_forked, self._unrefilled, level)

    def _on_repaired(self, entity: Entity) -> None:
        self.repaired += 1
        self._view.notify([entity])


async def _run(steps: Steps[T], ask: Callable[[Record], Awaitable[Record]] | None) -> T:
    """Carry a comparison out; `ask` takes its requests to the peer."""
    answer = None
    while True:
        try:
            wanted = steps.send(answer)
        except StopIteration as done:
            found: T = done.value
            return found
        answer = None
        if isinstance(wanted, float):
            await asyncio.sleep(wanted)
        else:
            assert ask is not None, "who answers has no questions"
            answer = await ask(wanted)
