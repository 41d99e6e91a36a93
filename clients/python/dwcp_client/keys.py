"""A region's linearizable keys, locks and leaders."""

import asyncio
import contextlib
import math
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from dwcp_client._nodes import Json, Nodes, Request, segment
from dwcp_client._values import DwcpError, invalid

_ANSWER_S: Final = 6.0  # a node looks for a leader for 5 s
_WAIT_S: Final = 20.0
_POLL_S: Final = 1.0
_CALLS_MAX: Final = 90  # of aiohttp's 100 connections; the rest is left to renewals
_WAITS_MAX: Final = 64  # of those calls; further standbys poll


class KeyValue(NamedTuple):
    """A key's content; `version` is 0 if the key is absent, or if its key-space is global."""

    value: Any
    version: int


class Leader(NamedTuple):
    """The holder of a lock."""

    holder: str
    fence: int


@dataclass(frozen=True, slots=True)
class Lock:
    """A held lock.

    Attributes:
        fence: Greater than that of every earlier holder. A paused holder may not know that it has
            lost the lock, so the guarded resource should refuse lower ones.
        lost: Set if the lease cannot be renewed, while a third of it is left to stop in.
    """

    key: str
    fence: int
    lost: asyncio.Event = field(default_factory=asyncio.Event)


class Keys:
    """`Client.keys`. A write is retried under a session, so it is applied at most once."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._may_read = True
        self._waits = asyncio.Semaphore(_WAITS_MAX)
        self._calls = asyncio.Semaphore(_CALLS_MAX)
        # A session remembers only its last command, so concurrent writes each take their own.
        self._idle_sessions: defaultdict[str, list[Json]] = defaultdict(list)

    async def get(self, key: str) -> KeyValue:
        """Read a key, such as `jobs/next`. The part before the first slash is its key-space."""
        return await self._send(key, None)

    async def put(
        self, key: str, value: Any, *, expected: int | None = None, ttl_s: float = 0
    ) -> KeyValue:
        """Write a JSON value; None deletes the key. With a `ttl_s` other than 0, the key expires.

        Raises:
            DwcpError: `Conflict`: the key's version is not `expected`, where 0 means absent.
                `details["version"]` says which it is.
        """
        return await self._write(key, {"value": value, "expected": expected, "ttl_ms": _ms(ttl_s)})

    async def add(self, key: str, amount: int) -> KeyValue:
        """Add to a whole number, and return the sum. An absent key counts as 0."""
        return await self._write(key, {"add": amount})

    async def renew(self, key: str, version: int, ttl_s: float) -> None:
        """Let a key expire `ttl_s` from now; raises `Conflict` unless it has this version."""
        # A repeat does no harm, so it needs no session. A silent node must leave time for another.
        answer_s = min(_ANSWER_S, max(ttl_s, 1) / 4)
        command = {"renew": version, "ttl_ms": _ms(ttl_s)}
        await self._nodes.ask(Request(_path(key), command, is_idempotent=True, answer_s=answer_s))

    async def leader(self, name: str) -> Leader | None:
        """Return who holds a lock now."""
        held = await self.get(_lock_key(name))
        return Leader(*held) if held.version else None

    @contextlib.asynccontextmanager
    async def lock(
        self, name: str, *, holder: str = "", ttl_s: float = 30.0, wait_s: float | None = None
    ) -> AsyncIterator[Lock]:
        """Hold a lock of this region. To elect a leader, let every candidate call this.

        Args:
            name: Of the lock.
            holder: What `leader` shows.
            ttl_s: How long others wait for a silent holder.
            wait_s: How long to wait for the lock; None: for ever.

        Raises:
            DwcpError: `Conflict`: it is still held after `wait_s`.
        """
        if not ttl_s >= 1:
            raise invalid("ttl_s", ttl_s, "give at least a second")
        if not isinstance(holder, str):  # None would delete the key, and succeed for everybody
            raise invalid("holder", holder, "give a string")
        deadline_s = math.inf if wait_s is None else time.monotonic() + wait_s
        lock, lease_start_s = await self._take(_lock_key(name), holder, ttl_s, deadline_s)
        renewing = asyncio.create_task(self._keep(lock, ttl_s, lease_start_s))
        try:
            yield lock
        finally:
            renewing.cancel()
            await asyncio.wait([renewing])
            if not lock.lost.is_set():
                with contextlib.suppress(DwcpError, TimeoutError):  # then the lease runs out
                    async with asyncio.timeout(ttl_s):
                        await self.put(lock.key, None, expected=lock.fence)

    async def _take(
        self, key: str, holder: str, ttl_s: float, deadline_s: float
    ) -> tuple[Lock, float]:
        while True:
            lease_start_s = time.monotonic()
            try:
                _, fence = await self.put(key, holder, expected=0, ttl_s=ttl_s)
                while time.monotonic() - lease_start_s > ttl_s / 3:  # the lease may be over
                    lease_start_s = time.monotonic()
                    await self.renew(key, fence, ttl_s)
                return Lock(key, fence), lease_start_s
            except DwcpError as error:
                left_s = deadline_s - time.monotonic()
                if error.reason != "Conflict" or left_s <= 0:
                    raise
                await self._wait_for_change(key, error.details["version"], min(left_s, _WAIT_S))

    async def _wait_for_change(self, key: str, version: int, wait_s: float) -> None:
        pause_s = _POLL_S
        if self._may_read and not self._waits.locked():
            params = {"changed_from": version, "wait_s": round(wait_s, 3)}
            request = Request(_path(key), params=params, wait_s=wait_s, turn=self._calls)
            try:
                async with self._waits:
                    await self._nodes.ask(request)
                pause_s = 0.05  # a node that lags behind the leader answers at once
            except DwcpError as error:
                # With only a write token we poll. Nodes count refusals, so we provoke no more.
                self._may_read = error.status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
        await asyncio.sleep(min(pause_s, wait_s))

    async def _keep(self, lock: Lock, ttl_s: float, lease_start_s: float) -> None:
        """Count a lease from before its request, so that it ends here first."""
        try:
            while True:
                await asyncio.sleep(lease_start_s + ttl_s / 6 - time.monotonic())
                async with asyncio.timeout(lease_start_s + ttl_s * 2 / 3 - time.monotonic()):
                    lease_start_s = time.monotonic()
                    await self.renew(lock.key, lock.fence, ttl_s)
        except Exception:  # noqa: BLE001 - whatever it is, nobody renews the lock any more
            lock.lost.set()

    async def _write(self, key: str, command: Json) -> KeyValue:
        if not (space := key.partition("/")[0]):
            raise invalid("key", key, "give a key-space and a name, such as jobs/next")
        idle = self._idle_sessions[space]
        while True:
            session = idle.pop() if idle else await self._open_session(space)
            session["sequence"] += 1
            is_expired = False
            try:
                return await self._send(key, command | session)
            except DwcpError as error:
                is_expired = error.reason == "SessionExpired"
                if not is_expired or error.is_outcome_unknown or session["sequence"] == 1:
                    raise
            finally:
                if not is_expired:
                    idle.append(session)

    async def _open_session(self, space: str) -> Json:
        opened = await self._ask(f"/sessions/{segment(space)}", {})
        return {"session": opened["session"], "sequence": 0}

    async def _send(self, key: str, command: Json | None) -> KeyValue:
        answer = await self._ask(_path(key), command)
        return KeyValue(answer["value"], answer["version"] or 0)

    async def _ask(self, path: str, body: Json | None) -> Json:
        request = Request(path, body, is_idempotent=True, answer_s=_ANSWER_S, turn=self._calls)
        return await self._nodes.ask(request)


def _path(key: str) -> str:
    return f"/kv/{segment(key)}"


def _lock_key(name: str) -> str:
    return name if "/" in name else f"locks/{name}"


def _ms(ttl_s: float) -> int:
    if not 0 <= ttl_s < math.inf:
        raise invalid("ttl_s", ttl_s, "give seconds, or 0 for no expiry")
    return math.ceil(ttl_s * 1_000)
