"""Requests and replies between regions, carried in a session's messages or in a tunnel.

Both are compressed JSON objects. Readers ignore keys that they do not know, and an unknown kind
gets an error reply, so queries can grow without a new link capability.
"""

import asyncio
import contextlib
import itertools
import json
import zlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any, Final

from connectors.stalls import PROGRESS, ProgressListener, ignore_progress, stall_timeout
from schemas.errors import (
    DwcpError,
    InvalidChangeError,
    LogUnavailableError,
    MalformedMessageError,
    ResidencyError,
)
from schemas.safe_text import safe_text
from streams.links.query_kind import QueryKind, Reveals
from streams.security.io.lease import Lease

CAPABILITY: Final = "mirror-query"
TIMEOUT_S: Final = 20.0
WORKERS: Final = 16  # per session
WAITING_MAX: Final = 1_000
WIRE_BYTES_MAX: Final = 15 << 20  # a larger link message would end the session
PLAIN_BYTES_MAX: Final = 128 << 20

Json = dict[str, Any]
Handler = Callable[[str, Json], Awaitable[Json]]
"""Answers a query, given the region that asks."""


class QueryError(LogUnavailableError):
    """Another region did not answer a query, or answered with an error."""


class QueryClient:
    """The asking end of one session."""

    def __init__(self, region: str, send: Callable[[bytes], None]) -> None:
        self._region = region
        self._send = send
        self._ids = itertools.count()
        self._pending: dict[int, asyncio.Future[Json]] = {}
        self._listeners: dict[int, ProgressListener] = {}

    async def ask(self, kind: QueryKind, arguments: Json, timeout_s: float) -> Json:
        """Return the result of a query; raises QueryError."""
        query_id = next(self._ids)
        future = self._pending[query_id] = asyncio.get_running_loop().create_future()
        try:
            self._send(_encode({**arguments, "id": query_id, "kind": kind, "timeout_s": timeout_s}))
            async with stall_timeout(timeout_s):
                self._listeners[query_id] = PROGRESS.get()
                reply: dict[str, Any] = await future
        except TimeoutError:
            raise QueryError(f"{self._region} did not answer in {timeout_s:g} s") from None
        finally:
            del self._pending[query_id]
            self._listeners.pop(query_id, None)
        if "error" in reply:
            safe = reply.get("safe_error", reply["error"])
            error = QueryError(f"{self._region}: {reply['error']}")
            raise error.logged_as(f"{self._region}: {safe}")
        return reply

    def on_progress(self, query_id: int, bytes_per_s: float) -> None:
        """Wait on for a query whose records are arriving slowly."""
        self._listeners.get(query_id, ignore_progress)(bytes_per_s)

    def on_reply(self, payload: bytes) -> None:
        """Take a reply; raises MalformedMessageError."""
        reply = _decode(payload)
        future = self._pending.get(reply["id"])
        if future is not None and not future.done():
            future.set_result(reply)

    def close(self) -> None:
        """Fail the queries in flight."""
        for future in self._pending.values():
            if not future.done():
                future.set_result({"error": "the link closed"})


class QueryServer:
    """The answering end of one session.

    Args:
        answer: See `Queries.answer`.
        on_progress: Only a client in this process can give it.
    """

    def __init__(
        self,
        peer: str,
        answer: Callable[[str, str, Json], Awaitable[Json]],
        send: Callable[[bytes], None],
        lease: Lease,
        on_progress: Callable[[int, float], None] = lambda *_: None,
    ) -> None:
        self._lease = lease
        self._on_progress = on_progress
        self._peer = peer
        self._answer = answer
        self._send = send
        self._waiting: asyncio.Queue[Json] = asyncio.Queue(WAITING_MAX)

    def on_query(self, payload: bytes) -> None:
        """Take a query; raises MalformedMessageError."""
        query = _decode(payload)
        if self._waiting.full():
            self._reply(query, {"error": "too many queries at once: try again"})
        else:
            self._waiting.put_nowait(query)

    async def run(self) -> None:
        """Answer until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(WORKERS):
                tasks.create_task(self._work())

    async def _work(self) -> None:
        while True:
            query = await self._waiting.get()
            PROGRESS.set(partial(self._on_progress, query["id"]))
            confirm = self._lease.guard()
            try:
                async with stall_timeout(query["timeout_s"]):
                    reply = await self._answer(self._peer, query["kind"], query)
                    await confirm()
            except DwcpError as error:
                reply = _refusal(error)
            except TimeoutError:
                reply = {"error": "its Kafka took too long"}
            except (LookupError, TypeError, ValueError) as error:
                reply = {"error": f"the query was not understood ({safe_text(error)})"}
            self._reply(query, reply)

    def _reply(self, query: Json, reply: Json) -> None:
        payload = _encode(reply | {"id": query["id"]})
        if len(payload) > WIRE_BYTES_MAX:
            payload = _encode({"id": query["id"], "error": "the reply is too large for a link"})
        self._send(payload)


class Queries:
    """A node's queries: the sessions that it can ask over, and the kinds that it answers.

    This class knows no gate, so it refuses every query that names a topic. The mirror's subclass
    asks the gate instead.

    Args:
        lease: Confirmed before each answer.
    """

    def __init__(self, lease: Lease) -> None:
        self.lease = lease
        self.handlers: dict[QueryKind, Handler] = {}
        self._clients: defaultdict[str, list[QueryClient]] = defaultdict(list)

    async def answer(self, peer: str, name: str, query: Json) -> Json:
        """Answer a region's query, as far as the declaration of its kind and the gate allow.

        Raises:
            KeyError: This node does not know the kind.
            DwcpError: The query is refused, or its handler has failed.
        """
        declarations = {str(kind): kind for kind in self.handlers}
        kind = declarations[name]
        if kind.reveals.is_checked_by_server:
            query = self._permitted_part(kind.reveals, peer, query)
        return await self.handlers[kind](peer, query)

    def _permitted_part(self, reveals: Reveals, peer: str, query: Json) -> Json:
        """Return a query without the topics that are kept from a peer; raises ResidencyError."""
        del reveals, query
        raise ResidencyError(f"nothing about a topic goes to {peer} this way")

    @contextlib.contextmanager
    def connected(self, region: str, client: QueryClient) -> Iterator[None]:
        """Use a session during the block."""
        self._clients[region].append(client)
        try:
            yield
        finally:
            self._clients[region].remove(client)
            client.close()

    def reaches(self, region: str) -> bool:
        """Tell whether a node of a region is linked and answers queries."""
        return bool(self._clients.get(region))

    async def ask(
        self, region: str, kind: QueryKind, arguments: Json, timeout_s: float = TIMEOUT_S
    ) -> Json:
        """Ask any one node of a region; raises QueryError."""
        if not self.reaches(region):
            raise QueryError(f"there is no link from {region}: see `dwcp status`")
        return await self._clients[region][-1].ask(kind, arguments, timeout_s)

    async def ask_all(
        self, region: str, kind: QueryKind, arguments: Json, timeout_s: float
    ) -> list[Json]:
        """Return the replies of those nodes of a region that answer in time."""

        async def ask(client: QueryClient) -> Json | None:
            try:
                return await client.ask(kind, arguments, timeout_s)
            except QueryError:
                return None

        return [*filter(None, await asyncio.gather(*map(ask, self._clients[region])))]


def _refusal(error: DwcpError) -> Json:
    """Quote only what the asker has sent, and give it a text for its log as well."""
    safe = f"{error.reason}: {safe_text(error)}"
    if isinstance(error, InvalidChangeError):
        return {"error": f"{error.reason}: {error}", "safe_error": safe}
    return {"error": safe}


def _encode(message: Json) -> bytes:
    return zlib.compress(json.dumps(message, separators=(",", ":")).encode(), 1)


def _decode(payload: bytes) -> Json:
    try:
        message = json.loads(zlib.decompressobj().decompress(payload, PLAIN_BYTES_MAX))
    except (zlib.error, ValueError, RecursionError) as error:
        raise MalformedMessageError(f"a mirror query or reply: {error}") from error
    if not isinstance(message, dict) or not isinstance(message.get("id"), int):
        raise MalformedMessageError("a mirror query or reply without an id")
    return message
