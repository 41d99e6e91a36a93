"""Waits for a lock in its queue, renews it, and releases it."""

import asyncio
import contextlib
import functools
import math
import secrets
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Any, Final

from ._key_commands import KeyCommands, KeyValue, milliseconds
from ._nodes import RETRY_S_MAX, Backoff, Json, Request, is_transient
from ._values import DwcpError

LOCKS: Final = "locks"
"""Key-space of locks that are named without one."""
STOP_SHARE: Final = 1 / 3
"""Of a lease: it counts as lost so long before its end, for its holder to stop what it does."""
_RENEW_SHARE: Final = 1 / 6
_OUTAGE_S: Final = 17.5  # keys can be away for 17 s while Kafka replaces a broker
_RENEW_S_MIN: Final = 2.5
_BUSY_FACTOR: Final = 3  # of a renewal's duration: holders ask a busy node less often
_CLOSE_S: Final = 3.0
_HOLD_S: Final = 5  # how long a node may keep a waiter's request
_POLL_S: Final = 1.0
_LEAVE_S: Final = 1.0
_WAITS_MAX: Final = 512  # half of a usual limit of open files; further standbys poll
_REFUSED: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


@dataclass(frozen=True, slots=True)
class Lock:
    """A held lock.

    Attributes:
        key: The key that it is stored in.
        fence: The fencing token, which is greater than that of every earlier holder. A paused
            holder may not know that it has lost the lock, so let the guarded resource refuse lower
            ones.
        lost: Set if the lease cannot be renewed, while a third of it is left to stop in.
    """

    key: str
    fence: int
    lost: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True)
class _Waiter:
    """A place in a lock's queue. With its `ticket` it gets that place from any leader."""

    key: str
    deadline_s: float
    name: str = field(default_factory=lambda: secrets.token_hex(8))
    ticket: int | None = None

    @property
    def left_s(self) -> float:
        left_s = self.deadline_s - time.monotonic()
        return max(0.0, round(left_s, 3))

    def params(self, wait_s: float) -> Json:
        limit = None if wait_s == math.inf else f"{wait_s:.3f}"
        return {"waiter": self.name, "ticket": self.ticket, "wait_s": limit}


class Locks:
    """The locks that one client holds or waits for.

    Attributes:
        may_read: False once a node has refused a read. Nodes count refusals, and operators are
            alerted to many, so a client with only a write token provokes no more.
    """

    def __init__(self, commands: KeyCommands) -> None:
        self.may_read = True
        self._commands = commands
        self._wait_count = 0
        self._releases: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        """Give unfinished releases a last moment; after that their leases have to run out."""
        if not self._releases:
            return
        try:
            await asyncio.wait(self._releases, timeout=_CLOSE_S)
        finally:
            for release in self._releases:
                release.cancel()
            await asyncio.gather(*self._releases, return_exceptions=True)

    @contextlib.asynccontextmanager
    async def hold(
        self, key: str, holder: Any, ttl_s: float, wait_s: float | None
    ) -> AsyncIterator[Lock]:
        """Hold a lock; raises `Conflict` if it is still held after `wait_s`."""
        waiter = _Waiter(key, math.inf if wait_s is None else time.monotonic() + wait_s)
        try:
            lock, lease_start_s = await self._take(waiter, holder, ttl_s)
        except DwcpError as error:
            if error.reason == "Conflict":
                obstacle = await self._obstacle(key, error.details["version"])
                error.args = (f"{key} {obstacle}: gave up after waiting {wait_s:g} s",)
            raise
        renewing = asyncio.create_task(self._keep(lock, ttl_s, lease_start_s))
        try:
            yield lock
        finally:
            renewing.cancel()
            await asyncio.wait([renewing])
            if lock.lost.is_set():
                await asyncio.wait([self._release_later(key, lock.fence)], timeout=_LEAVE_S)
            else:
                await self._release(key, lock.fence, ttl_s)

    async def _obstacle(self, key: str, version: int) -> str:
        """Say who has a lock. A refusal does not tell, because its caller may not be let read."""
        if not version:
            return "goes to an earlier waiter"
        holder = None
        try:
            if self.may_read:
                async with asyncio.timeout(_LEAVE_S):
                    holder, _ = await self._commands.get(key)
        except DwcpError as error:
            self.may_read = error.status not in _REFUSED
        except TimeoutError:
            pass
        return f"is held by {holder!r:.200}" if holder else "is held by another client"

    async def _release(self, key: str, fence: int, timeout_s: float) -> None:
        """Release a lock, and go on in the background after a failure or a cancellation."""
        is_settled = False
        try:
            is_settled = await self._try_release(key, fence, timeout_s)
        finally:
            if not is_settled:
                self._release_later(key, fence)

    async def _try_release(self, key: str, fence: int, timeout_s: float) -> bool:
        """Release a lock unless it has passed on; return False if a later attempt may help."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._commands.put(key, None, fence)
        except DwcpError as error:
            return not is_transient(error, is_write=True)
        except TimeoutError:
            return False
        return True

    def _release_later(self, key: str, fence: int) -> asyncio.Task[None]:
        """Release in the background. A lease stands still in an outage, and would outlast it."""

        async def release() -> None:
            backoff = Backoff(RETRY_S_MAX)
            with contextlib.suppress(RuntimeError):  # the lock has outlived its client
                while not await self._try_release(key, fence, RETRY_S_MAX):
                    if not await backoff.wait():
                        return

        task = asyncio.create_task(release())
        self._releases.add(task)
        task.add_done_callback(self._releases.discard)
        return task

    async def _take(self, waiter: _Waiter, holder: Any, ttl_s: float) -> tuple[Lock, float]:
        """Return the lock, and the earliest time at which its lease can have begun."""
        command = {"value": holder, "expected": 0, "ttl_ms": milliseconds(ttl_s)}
        ask_in_turn = functools.partial(self._ask_in_turn, waiter)
        while True:
            lease_start_s = time.monotonic()
            try:
                _, fence = await self._commands.write(waiter.key, command, ask_in_turn)
                lock = Lock(waiter.key, fence)
                return lock, await self._renew_if_late(lock, ttl_s, lease_start_s)
            except DwcpError as error:
                if error.reason != "Conflict" or not waiter.left_s:
                    raise
                waiter.ticket = error.details.get("ticket")
            pause_s = lease_start_s + _POLL_S - time.monotonic()  # none after a held request
            await asyncio.sleep(min(pause_s, waiter.left_s))

    async def _renew_if_late(self, lock: Lock, ttl_s: float, lease_start_s: float) -> float:
        """Return the start of a new lock's lease, which may be over if the answer came late."""
        try:
            while time.monotonic() - lease_start_s > ttl_s / 3:
                lease_start_s = await self._commands.renew(lock.key, lock.fence, ttl_s)
        except (DwcpError, asyncio.CancelledError):
            self._release_later(lock.key, lock.fence)
            raise
        return lease_start_s

    async def _ask_in_turn(self, waiter: _Waiter, put: Request) -> KeyValue:
        request = replace(put, params=waiter.params(waiter.left_s))
        with self._room_to_wait() as has_room:
            if has_room and waiter.left_s:
                prefer = {"Prefer": f"wait={_HOLD_S}"}
                hold_s = min(waiter.left_s, _HOLD_S)
                quiet_s = _HOLD_S + 0.5  # so that standbys send no probes while all is well
                request = replace(
                    request, headers=prefer, wait_s=hold_s, quiet_s=quiet_s, turn=None
                )
            try:
                return await self._commands.send(request)
            except asyncio.CancelledError:
                await self._leave_queue(waiter, put)
                raise

    async def _leave_queue(self, waiter: _Waiter, put: Request) -> None:
        """Repeat a cancelled put without a wait, to learn whether it has taken the lock."""
        with contextlib.suppress(DwcpError, TimeoutError):  # then a lease would run out
            async with asyncio.timeout(_LEAVE_S):
                _, fence = await self._commands.send(replace(put, params=waiter.params(0)))
                await self._release(waiter.key, fence, _LEAVE_S)

    @contextlib.contextmanager
    def _room_to_wait(self) -> Iterator[bool]:
        """Tell whether a connection can be spared for a request that the node holds."""
        has_room = self._wait_count < _WAITS_MAX
        self._wait_count += has_room
        try:
            yield has_room
        finally:
            self._wait_count -= has_room

    async def _keep(self, lock: Lock, ttl_s: float, lease_start_s: float) -> None:
        """Count a lease from before its request, so that it ends here first."""
        took_s = 0.0
        try:
            while True:
                due_s = lease_start_s + _renewal_interval_s(ttl_s, took_s)
                await asyncio.sleep(due_s - time.monotonic())
                lost_s = lease_start_s + ttl_s * (1 - STOP_SHARE)
                async with asyncio.timeout(lost_s - time.monotonic()):
                    lease_start_s = await self._commands.renew(lock.key, lock.fence, ttl_s)
                took_s = time.monotonic() - lease_start_s
        except Exception:  # noqa: BLE001 - whatever it is, nobody renews the lock any more
            lock.lost.set()


def _renewal_interval_s(ttl_s: float, took_s: float) -> float:
    """Renew so early that an outage fits between a renewal and the loss of the lease."""
    spare_s = ttl_s * (1 - STOP_SHARE) - _OUTAGE_S
    return min(ttl_s * _RENEW_SHARE, max(spare_s, _RENEW_S_MIN, _BUSY_FACTOR * took_s))


def lock_key(name: str) -> str:
    """Return the key of a lock."""
    return name if "/" in name else f"{LOCKS}/{name}"
