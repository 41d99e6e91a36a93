"""Linearizable keys and locks: the calls of `dwcp_client`, with the errors of `schemas`.

Example:
    async with Keys("http://127.0.0.1:6066") as keys:
        await keys.put("jobs/next", 7)
        async with keys.lock("scheduler") as lock:
            print("we lead, with fencing token", lock.fence)
"""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Iterator
from http import HTTPStatus
from types import TracebackType
from typing import Any, NamedTuple, Self

from dwcp.client.http import REDIRECTS_AS_GET, NodeAccess, NodeClient
from dwcp.client.shared import (
    ANSWER_S,
    LOCKS,
    STOP_SHARE,
    ClientError,
    KeyCommands,
    Lock,
    Locks,
    lock_key,
)
from schemas.changes import check_text
from schemas.consensus_errors import AnswerLostError, UnavailableError
from schemas.errors import DwcpError, InvalidChangeError, NodeError

__all__ = [
    "LOCKS",
    "STOP_SHARE",
    "AccessRefusedError",
    "ConflictError",
    "Found",
    "Keys",
    "Lock",
    "SessionExpiredError",
]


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
        self._urls = [one.strip().rstrip("/") for one in url.split(",")]
        self._access = access or NodeAccess()
        self._timeout_s = timeout_s
        self._turn = asyncio.Lock()

    async def __aenter__(self) -> Self:
        self._nodes = NodeClient(
            self._urls, self._access, timeout_s=ANSWER_S, retry_s=self._timeout_s
        )
        self._commands = KeyCommands(self._nodes)
        self._locks = Locks(self._commands)
        self._nodes.open(connections_max=0)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            await self._locks.close()
        finally:
            await self._nodes.close()

    async def get(self, key: str) -> Found:
        """Return a key as it is now.

        Raises:
            UnavailableError: Nobody can tell for sure.
        """
        with _translated(key):
            return Found(*await self._commands.get(key))

    async def scan(self, prefix: str = "") -> AsyncIterator[tuple[str, Found]]:
        """Yield the keys that begin with a prefix, in the order of their names; see `get`."""
        with _translated(prefix):
            async for key, found in self._commands.scan(prefix):
                yield key, Found(*found)

    async def rows(self, prefix: str) -> list[dict[str, Any]]:
        """Return the keys with a prefix as `GET /kv` lists them, which also shows their leases."""
        with _translated(prefix):
            return [row async for row in self._commands.rows(prefix)]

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
        async with self._turn:
            with _translated(key, ttl_s):
                return Found(*await self._commands.put(key, value, expected, ttl_s))

    async def add(self, key: str, amount: int) -> Found:
        """Add to a whole number, and return it; see `put`."""
        async with self._turn:
            with _translated(key):
                return Found(*await self._commands.add(key, amount))

    async def renew(self, key: str, version: int, ttl_s: float) -> None:
        """Let a key with a lease live longer; see `put`."""
        async with self._turn:
            with _translated(key, ttl_s):
                await self._commands.renew(key, version, ttl_s)

    @contextlib.asynccontextmanager
    async def lock(
        self, name: str, *, holder: str = "", ttl_s: float = 30.0, wait_s: float | None = None
    ) -> AsyncIterator[Lock]:
        """Hold a lock. Waiters get it in the order of their arrival.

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
        key = lock_key(name)
        async with contextlib.AsyncExitStack() as stack:
            # Connections of its own: a lock may outlive our `async with`, or have none.
            keys = Keys(",".join(self._urls), self._access, timeout_s=self._timeout_s)
            await stack.enter_async_context(keys)
            try:
                with _translated(key, ttl_s):
                    holding = keys._locks.hold(key, holder, ttl_s, wait_s)
                    lock = await stack.enter_async_context(holding)
            except ConflictError as error:
                raise UnavailableError(str(error)) from None
            yield lock


@contextlib.contextmanager
def _translated(key: str, ttl_s: float = 0) -> Iterator[None]:
    """Raise this module's errors for a call's arguments, and for what comes of it."""
    check_text("name", key)
    if not math.isfinite(ttl_s):
        raise InvalidChangeError("ttl_s", ttl_s, "give seconds, or 0 for no expiry")
    try:
        yield
    except ClientError as error:
        raise _error(error) from error


def _error(error: ClientError) -> DwcpError:
    if error.reason == "Conflict":
        return ConflictError(str(error), error.details["version"])
    is_unanswered = error.reason == "Unreachable" and error.status not in REDIRECTS_AS_GET
    is_busy = error.status in (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.TOO_MANY_REQUESTS)
    text = str(error) if error.status else f"{error}: is the node running?"
    if is_unanswered or is_busy:
        return AnswerLostError(text) if error.is_outcome_unknown else UnavailableError(text)
    if error.reason == "SessionExpired":
        return AnswerLostError(text) if error.is_outcome_unknown else SessionExpiredError(text)
    is_refused = error.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
    return AccessRefusedError(text) if is_refused else NodeError(text)
