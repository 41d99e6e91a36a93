"""Records refused administrative requests in the node's log and the audit log, at a bounded rate.

Anybody can be refused, and the audit log never expires. So each kind of caller has an allowance of
its own, and a record counts the refusals that were left out before it. No answer waits for a
record, and records are written one at a time, so that an accepted request waits for one at most.
"""

import asyncio
import contextlib
import enum
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog

from connectors.log import Log
from connectors.retries import Retries
from connectors.supervisor import running
from schemas.errors import LogError, WriterFencedError
from streams.security.audit import write_act

log = structlog.get_logger(__name__)

BURST: Final = 10  # records of one kind of caller
PAUSE_S: Final = 0.25  # between two writes, each of which fences the region's other nodes
_RETRY_S_MAX: Final = 10.0
_STOP_S: Final = 2.0


class Caller(enum.Enum):
    """What a refused caller has proved. Records are written in this order."""

    WRITER = enum.auto()
    READER = enum.auto()
    UNKNOWN = enum.auto()


_INTERVAL_S: Final = {Caller.WRITER: 60.0, Caller.READER: 60.0, Caller.UNKNOWN: 600.0}


@dataclass(slots=True)
class Refusal:
    """One refused request.

    Attributes:
        origin: The fields that say who sent it, as in any other audit record.
        request: The name of its operation. Its path and body are the caller's text.
        left_out: How many other refusals it stands for.
    """

    time_s: float
    origin: Mapping[str, str | None]
    request: str
    status: int
    reason: str
    left_out: int = 0

    def content(self) -> dict[str, str | int]:
        """Return what both logs say about it, beside its origin."""
        return {
            "request": self.request,
            "status": self.status,
            "reason": self.reason,
            "left_out": self.left_out,
        }


class _Allowance:
    """Passes `BURST` refusals at once, and then the newest one of each interval."""

    def __init__(self, interval_s: float, record: Callable[[Refusal], None]) -> None:
        self._interval_s = interval_s
        self._record = record
        self._refilled_s = 0.0  # when the whole burst is allowed again
        self._held: tuple[Refusal, asyncio.TimerHandle] | None = None

    def offer(self, refusal: Refusal) -> None:
        if self._held is not None:
            earlier, timer = self._held
            refusal.left_out = earlier.left_out + 1
            self._held = refusal, timer
            return
        loop = asyncio.get_running_loop()
        self._refilled_s = max(self._refilled_s, loop.time()) + self._interval_s
        allowed_s = self._refilled_s - BURST * self._interval_s
        if allowed_s <= loop.time():
            self._record(refusal)
        else:
            self._held = refusal, loop.call_at(allowed_s, self.release)

    def release(self) -> None:
        if self._held is not None:
            (refusal, timer), self._held = self._held, None
            timer.cancel()
            self._record(refusal)


class RefusalLog:
    """A node's refusals, on their way to the audit log."""

    def __init__(self, log_: Log, region: str) -> None:
        self._log = log_
        self._region = region
        self._unwritten: dict[Caller, deque[Refusal]] = {caller: deque() for caller in Caller}
        self._has_unwritten = asyncio.Event()
        self._allowances = {
            caller: _Allowance(_INTERVAL_S[caller], partial(self._record, caller))
            for caller in Caller
        }

    def note(self, caller: Caller, refusal: Refusal) -> None:
        """Record a refusal, or count it in a later record."""
        self._allowances[caller].offer(refusal)

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Write records during the block, and the remaining counts at its end."""
        try:
            async with running([self._keep_writing]):
                yield
        finally:
            for allowance in self._allowances.values():
                allowance.release()
        with contextlib.suppress(LogError, TimeoutError):  # the node's log has them
            async with asyncio.timeout(_STOP_S):
                while self._has_unwritten.is_set():
                    await self._write_next()

    def _record(self, caller: Caller, refusal: Refusal) -> None:
        log.warning("request.refused", **refusal.origin, **refusal.content())
        unwritten = self._unwritten[caller]
        if len(unwritten) > BURST:  # Kafka has been away for long
            refusal.left_out += unwritten.pop().left_out + 1
        unwritten.append(refusal)
        self._has_unwritten.set()

    async def _keep_writing(self) -> None:
        retries = Retries(
            "audit.refusal_unwritten",
            on=(Exception, WriterFencedError),  # no refused caller may end the node
            pause_max_s=_RETRY_S_MAX,
            is_optional=True,
        )
        while True:
            await self._has_unwritten.wait()
            await retries.until_done(self._write_next)
            await asyncio.sleep(PAUSE_S)

    async def _write_next(self) -> None:
        unwritten = next(filter(None, self._unwritten.values()))
        refusal = unwritten[0]
        fields = {**refusal.origin, "act": "refused"}
        await write_act(self._log, self._region, refusal.time_s, fields, refusal.content())
        unwritten.popleft()
        if not any(self._unwritten.values()):
            self._has_unwritten.clear()
