"""Reads and writes linearizable keys. A write is retried under a session, so it applies once."""

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import Any, Final, NamedTuple

from ._nodes import Json, Nodes, Request, segment
from ._values import DwcpError, invalid

ANSWER_S: Final = 6.0  # a node looks for a leader for 5 s
_CALLS_MAX: Final = 90  # at once, and as many renewals
_TWO_ATTEMPTS_S: Final = 10.0  # with a shorter lease, a slow node would pass for a silent one


class KeyValue(NamedTuple):
    """A key's content.

    Attributes:
        value: Its JSON value; None if the key is absent.
        version: Rises with each write, with gaps. It is 0 if the key is absent, or if its key-space
            is global.
    """

    value: Any
    version: int


class KeyCommands:
    """The requests of one client about keys, for all of its tasks."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._calls = asyncio.Semaphore(_CALLS_MAX)
        self._renewals = asyncio.Semaphore(_CALLS_MAX)
        # A session remembers only its last command, so concurrent writes each take their own.
        self._idle_sessions: defaultdict[str, list[Json]] = defaultdict(list)
        self._writes: defaultdict[str, asyncio.Semaphore] = defaultdict(  # by key-space
            lambda: asyncio.Semaphore(_CALLS_MAX)
        )

    async def get(self, key: str) -> KeyValue:
        """Read a key."""
        return await self.send(self.request(key_path(key)))

    async def scan(self, prefix: str) -> AsyncIterator[tuple[str, KeyValue]]:
        """Yield the keys with a prefix, a page at a time."""
        async for row in self.rows(prefix):
            yield row["key"], KeyValue(row["value"], row["version"])

    async def rows(self, prefix: str) -> AsyncIterator[Json]:
        """As `scan`, with all that a node says of each key."""
        segment(prefix)  # raises unless it is Unicode
        after: str | None = ""
        while after is not None:
            request = replace(self.request("/kv"), params={"prefix": prefix, "after": after})
            page = await self._nodes.ask(request)
            for row in page["keys"]:
                yield row
            after = page["next"]

    async def put(self, key: str, value: Any, expected: int | None, ttl_s: float = 0) -> KeyValue:
        """Write a key, or delete it."""
        command = {"value": value, "expected": expected, "ttl_ms": milliseconds(ttl_s)}
        return await self._write_in_turn(key, command)

    async def add(self, key: str, amount: int) -> KeyValue:
        """Add to a whole number."""
        return await self._write_in_turn(key, {"add": amount})

    async def renew(self, key: str, version: int, ttl_s: float) -> float:
        """Extend a lease, and return the `time.monotonic` before the attempt that succeeded."""
        attempts_s: list[float] = []
        # A repeat does no harm, so it needs no session. A silent node must leave time for another.
        answer_s = min(ANSWER_S, max(ttl_s, 1) / 4)
        command = {"renew": version, "ttl_ms": milliseconds(ttl_s)}
        await self.send(
            Request(
                key_path(key),
                command,
                is_idempotent=True,
                answer_s=answer_s,
                is_urgent=ttl_s >= _TWO_ATTEMPTS_S,
                turn=self._renewals,
                on_attempt=lambda: attempts_s.append(time.monotonic()),
            )
        )
        return attempts_s[-1]

    async def write(
        self, key: str, command: Json, send: Callable[[Request], Awaitable[KeyValue]]
    ) -> KeyValue:
        """Send a command in a session; once more if that has expired."""
        if not (space := key.partition("/")[0]):
            raise invalid("key", key, "write KEY-SPACE/NAME, such as jobs/next")
        idle = self._idle_sessions[space]
        while True:
            session = idle.pop() if idle else await self._open_session(space)
            session["sequence"] += 1
            is_expired = False
            try:
                return await send(self.request(key_path(key), command | session))
            except DwcpError as error:
                is_expired = error.reason == "SessionExpired"
                if not is_expired or error.is_outcome_unknown or session["sequence"] == 1:
                    raise
            finally:
                if not is_expired:
                    idle.append(session)

    def request(self, path: str, body: Json | None = None) -> Request:
        """Return a request that is safe to repeat, and leaves connections to renewals."""
        return Request(path, body, is_idempotent=True, answer_s=ANSWER_S, turn=self._calls)

    async def send(self, request: Request) -> KeyValue:
        """Return the key with which a request is answered."""
        answer = await self._nodes.ask(request)
        return KeyValue(answer["value"], answer["version"] or 0)

    async def _write_in_turn(self, key: str, command: Json) -> KeyValue:
        """Queue without a session: a crowd's own would cost a write each, and evict others'."""
        turn = self._writes[key.partition("/")[0]]
        wait_s = self._nodes.retry_s or self._nodes.timeout_s
        try:
            async with asyncio.timeout(wait_s):
                await turn.acquire()
        except TimeoutError:
            text = f"{key} was not sent: earlier writes of its key-space took over {wait_s:g} s"
            raise DwcpError("Unreachable", text) from None
        try:
            return await self.write(key, command, self.send)
        finally:
            turn.release()

    async def _open_session(self, space: str) -> Json:
        opened = await self._nodes.ask(self.request(f"/sessions/{segment(space)}", {}))
        return {"session": opened["session"], "sequence": 0}


def key_path(key: str) -> str:
    """Return the path of a key's route."""
    return f"/kv/{segment(key)}"


def milliseconds(ttl_s: float) -> int:
    """Round a lease up, because 0 means no expiry."""
    if not 0 <= ttl_s < math.inf:
        raise invalid("ttl_s", ttl_s, "give seconds, or 0 for no expiry")
    return math.ceil(ttl_s * 1_000)
