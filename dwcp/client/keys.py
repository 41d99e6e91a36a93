"""Linearizable keys and locks of a region, for Python services and our commands; over HTTP.

Example:
    async with Keys("http://127.0.0.1:6066") as keys:
        await keys.put("jobs/next", 7)
        async with keys.lock("scheduler") as lock:
            print("we lead, with fencing token", lock.fence)
"""

import asyncio
import contextlib
import math
import ssl
import time
import urllib.parse
from collections import deque
from collections.abc import AsyncIterator
from http import HTTPStatus
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

import aiohttp

from connectors.urls import exact_url, named_path, path_headers
from dwcp.client.answers import parse_answer, parse_refusal, redirect_guard
from dwcp.client.http import NodeAccess
from schemas.consensus_errors import AnswerLostError, UnavailableError
from schemas.errors import DwcpError, InvalidChangeError, NodeError

LOCKS: Final = "locks"
"""Key-space of locks that are named without one."""
STOP_SHARE: Final = 1 / 3
"""Of a lease: it counts as lost so long before its end, for its holder to stop what it does."""
_RENEW_SHARE: Final = 1 / 6
RETRY_S: Final = 0.1
WAIT_S: Final = 20.0
_ANSWER_S: Final = 6.0
_BLIND_RETRY_S: Final = 1.0  # between tries for a lock that we may not read


class Found(NamedTuple):
    """A key's value and version; version 0: it is not there, or the key-space is global."""

    value: Any
    version: int


class ConflictError(DwcpError):
    """The key has another version than expected: `version`."""

    def __init__(self, message: str, version: int) -> None:
        super().__init__(message)
        self.version = version


class SessionExpiredError(NodeError):
    """The group has forgotten the session, and so what its last command did."""


class AccessRefusedError(NodeError):
    """The node does not accept our token or certificate for this request."""

    @property
    def reason(self) -> str:
        """As released."""
        return "Node"


class Lock:
    """A lock that is held.

    Attributes:
        fence: Fencing token, greater than that of every holder before: hand it to what the lock
            guards, and let that refuse smaller ones.
        lost: Set when the lock may not be ours much longer: a third of the lease is left.
    """

    def __init__(self, key: str, fence: int) -> None:
        self.key = key
        self.fence = fence
        self.lost = asyncio.Event()


class Keys:
    """A client of one region; for one task at a time, as its commands follow each other.

    Args:
        url: Web address of any node; or of several, comma-separated: others are asked when one
            does not answer.
        access: What gets us in.
        timeout_s: How long a command goes on trying while nobody answers.
    """

    def __init__(
        self, url: str, access: NodeAccess | None = None, *, timeout_s: float = 30.0
    ) -> None:
        self._urls = deque(one.strip().rstrip("/") for one in url.split(","))
        self._access = access or NodeAccess()
        self._timeout_s = timeout_s
        self._http: aiohttp.ClientSession | None = None
        self._ssl: dict[str, ssl.SSLContext] = {}
        self._may_read = True
        self._sessions: dict[str, int] = {}
        self._sequence = 0
        self._turn = asyncio.Lock()

    async def __aenter__(self) -> Self:
        encrypted = (url for url in self._urls if url.startswith("https:"))
        self._ssl = {url: self._access.at(url).context() for url in encrypted}
        self._http = aiohttp.ClientSession(trace_configs=[redirect_guard()])
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._http is not None
        await self._http.close()

    async def get(self, key: str) -> Found:
        """Return a key as it is now.

        Raises:
            UnavailableError: Nobody can tell for sure.
        """
        return _found(await self._ask("GET", _path(key)))

    async def put(
        self, key: str, value: Any, *, expected: int | None = None, ttl_s: float = 0
    ) -> Found:
        """Write a key; None deletes it.

        Args:
            key: Key-space and name: `jobs/next`.
            value: Any JSON value.
            expected: Version that the key must have, 0: it must not be there; None: any.
            ttl_s: After how long it goes by itself; 0: never.

        Raises:
            ConflictError: The key has another version.
            UnavailableError: Nothing was written.
            AnswerLostError: Nobody answered in time; it may have been written.
        """
        return await self._write(
            key, {"value": value, "expected": expected, "ttl_ms": _ttl_ms(ttl_s)}
        )

    async def add(self, key: str, amount: int) -> Found:
        """Add to a whole number, and return it; see `put`."""
        return await self._write(key, {"add": amount})

    async def renew(self, key: str, version: int, ttl_s: float) -> None:
        """Let a key with a lease live longer; see `put`."""
        command = {"renew": version, "ttl_ms": _ttl_ms(ttl_s)}
        answer_s = _ANSWER_S
        if len(self._urls) > 1:  # a silent node must leave time for another
            answer_s = min(answer_s, max(ttl_s, 1) / 4)
        await self._write(key, command, answer_s)

    @contextlib.asynccontextmanager
    async def lock(
        self, name: str, *, holder: str = "", ttl_s: float = 30.0, wait_s: float | None = None
    ) -> AsyncIterator[Lock]:
        """Hold a lock.

        Args:
            name: Of the lock, or of the role whose leader is elected.
            holder: Shown to others.
            ttl_s: After how long others may have it if we fall silent.
            wait_s: How long to wait for it; None: for ever.

        Raises:
            UnavailableError: Somebody else has it for longer than `wait_s`.
        """
        if holder is None:  # it would delete the key, and so succeed for everybody
            raise InvalidChangeError("holder", holder, "give a string")
        if not ttl_s > 0:
            raise InvalidChangeError("ttl_s", ttl_s, "give the lease in seconds, above 0")
        key = name if "/" in name else f"{LOCKS}/{name}"
        # A client of its own: what ours is busy with must not delay a renewal.
        async with Keys(",".join(self._urls), self._access, timeout_s=self._timeout_s) as keys:
            lock, asked_s = await keys._take(key, holder, ttl_s, wait_s)
            renewing = asyncio.create_task(keys._renew(lock, ttl_s, asked_s))

            def on_end(task: asyncio.Task[None]) -> None:
                if not task.cancelled():
                    task.exception()  # seen: whatever it is, nobody renews the lock any more
                    lock.lost.set()

            renewing.add_done_callback(on_end)
            try:
                yield lock
            finally:
                renewing.cancel()
                await asyncio.wait([renewing])
                if not lock.lost.is_set():
                    await keys._release(lock, ttl_s)

    async def _take(
        self, key: str, holder: str, ttl_s: float, wait_s: float | None
    ) -> tuple[Lock, float]:
        """Return the lock and when its lease began, at the latest."""
        deadline_s = None if wait_s is None else time.monotonic() + wait_s
        while True:
            asked_s = time.monotonic()
            try:
                taken = await self.put(key, holder, expected=0, ttl_s=ttl_s)
                while time.monotonic() - asked_s > ttl_s * _RENEW_SHARE:  # an answer of long ago
                    asked_s = time.monotonic()
                    await self.renew(key, taken.version, ttl_s)
                return Lock(key, taken.version), asked_s
            except ConflictError as error:
                left_s = WAIT_S if deadline_s is None else deadline_s - time.monotonic()
                if left_s <= 0:
                    held = await self._read_if_allowed(_path(key))
                    holder = "another client" if held is None else repr(held["value"])
                    raise UnavailableError(f"{key} is held by {holder}") from None
                wait = {"changed_from": error.version, "wait_s": round(min(left_s, WAIT_S), 3)}
                if not await self._read_if_allowed(f"{_path(key)}?{urllib.parse.urlencode(wait)}"):
                    await asyncio.sleep(min(left_s, _BLIND_RETRY_S))

    async def _read_if_allowed(self, path: str) -> dict[str, Any] | None:
        """Return None if we may only write: that takes a free lock, so it must do for a standby."""
        if self._may_read:
            try:
                return await self._ask("GET", path)
            except AccessRefusedError:
                self._may_read = False  # nodes count refusals, and operators are alerted to many
        return None

    async def _renew(self, lock: Lock, ttl_s: float, held_from_s: float) -> None:
        """Renew until cancelled.

        Raises:
            DwcpError, TimeoutError: The lease may soon have ended.
        """
        while True:
            await asyncio.sleep(ttl_s * _RENEW_SHARE)
            asked_s = time.monotonic()
            async with asyncio.timeout(held_from_s + ttl_s * (1 - STOP_SHARE) - asked_s):
                await self.renew(lock.key, lock.fence, ttl_s)
            held_from_s = asked_s

    async def _release(self, lock: Lock, ttl_s: float) -> None:
        """Give the lock back; where nobody answers, its lease ends by itself."""
        with contextlib.suppress(ConflictError, UnavailableError, AnswerLostError, TimeoutError):
            async with asyncio.timeout(ttl_s):
                await self.put(lock.key, None, expected=lock.fence)

    async def _write(self, key: str, body: dict[str, Any], answer_s: float = _ANSWER_S) -> Found:
        space = key.partition("/")[0]
        async with self._turn:
            self._sequence += 1
            try:
                return await self._send(space, key, body, answer_s)
            except SessionExpiredError:  # we were silent for long: the command did not happen
                del self._sessions[space]
                return await self._send(space, key, body, answer_s)

    async def _send(self, space: str, key: str, body: dict[str, Any], answer_s: float) -> Found:
        if not space:  # it can have no session; the node says what is wrong with the key
            return _found(await self._ask("POST", _path(key), body))
        if space not in self._sessions:
            opened = await self._ask("POST", named_path("/sessions", space), {}, answer_s)
            self._sessions[space] = opened["session"]
        session = {"session": self._sessions[space], "sequence": self._sequence}
        return _found(await self._ask("POST", _path(key), body | session, answer_s))

    async def _ask(
        self, method: str, path: str, body: Any = None, answer_s: float = _ANSWER_S
    ) -> dict[str, Any]:
        """Ask until there is an answer: repeats are harmless, by the session."""
        assert self._http is not None, "use `async with`"
        deadline_s = time.monotonic() + self._timeout_s
        last: DwcpError
        is_open = False  # whether an earlier try may have happened
        wait_s = WAIT_S if "?changed_from" in path else 0.0
        while True:
            url = self._urls[0]
            try:
                async with self._http.request(
                    method,
                    exact_url(url + path),
                    json=body,
                    timeout=aiohttp.ClientTimeout(total=answer_s + wait_s),
                    headers=self._access.at(url).headers(method) | path_headers(path),
                    ssl=self._ssl.get(url, True),
                ) as response:
                    text = await response.text()
                if response.ok:
                    return parse_answer(path, text)
                last = _error(response.status, text)
                is_open |= isinstance(last, AnswerLostError) or _may_be_passed_on(
                    response.status, text
                )
            except (aiohttp.ClientError, TimeoutError, ValueError) as error:
                # Not its repr, which may list the request's headers, and so the token.
                cause = str(error) or type(error).__name__
                last = UnavailableError(f"{url}: {cause}: is the node running?")
                is_open |= not isinstance(error, aiohttp.ClientConnectorError)
                if isinstance(error, TimeoutError):
                    answer_s = min(2 * answer_s, _ANSWER_S)  # all nodes may just be slow
            is_over = not last.is_retryable or time.monotonic() > deadline_s
            if is_over and is_open and isinstance(last, (SessionExpiredError, UnavailableError)):
                raise AnswerLostError(str(last)) if method == "POST" else last
            if is_over:
                raise last
            self._urls.rotate(-1)
            await asyncio.sleep(RETRY_S)


def _path(key: str) -> str:
    return named_path("/kv", key)


def _found(body: dict[str, Any]) -> Found:
    return Found(body["value"], body["version"] or 0)


def _ttl_ms(ttl_s: float) -> int:
    """Round away from 0, which means no expiry. The node refuses a negative number."""
    if not math.isfinite(ttl_s):
        raise InvalidChangeError("ttl_s", ttl_s, "give seconds, or 0 for no expiry")
    return math.ceil(ttl_s * 1_000) if ttl_s > 0 else math.floor(ttl_s * 1_000)


def _may_be_passed_on(status: int, text: str) -> bool:
    """Tell whether a gateway has failed, perhaps after the node got the request."""
    return status >= HTTPStatus.INTERNAL_SERVER_ERROR and parse_refusal(text) is None


def _error(status: int, text: str) -> DwcpError:
    body = parse_refusal(text)
    if body is None:  # of something between us and the node
        return UnavailableError(f"HTTP {status}: {text!r:.200}")
    reason, message = body["error"]["reason"], body["error"]["message"]
    if reason == "Conflict":
        return ConflictError(message, body["version"])
    if reason == "SessionExpired":
        return SessionExpiredError(message)
    if reason in ("AnswerLost", "OutcomeUnknown"):
        return AnswerLostError(message)
    if status in (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.TOO_MANY_REQUESTS):
        return UnavailableError(message)
    is_refused = status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
    return AccessRefusedError(message) if is_refused else NodeError(message)
