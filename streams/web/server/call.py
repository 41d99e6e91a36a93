"""One request as its handler sees it."""

import asyncio
import contextlib
import copy
import json
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import cache
from typing import Any, Final, Generic, Self

from aiohttp import web
from multidict import MultiMapping

from streams.web.api.fields import YES, Fields
from streams.web.api.operation import B_co, DryRun, H_co, Operation, Q_co, RawBody, Urgency
from streams.web.api.parsing import lists_of, names_of, parse
from streams.web.server.body import buffered_bytes, chunks_of, decode
from streams.web.server.connection import Connection
from streams.web.server.credentials import Service

FORWARDED: Final = "Dwcp-Forwarded"
REGION: Final = "Dwcp-Region"  # of a node that asks in another region
WRITER: Final = "Dwcp-Writer"  # of a forwarded write: the credential of the first node's client
SMALL_BYTES_MAX: Final = 4_096


class Call(Generic[Q_co, B_co, H_co]):
    """A request to an operation. A handler gets it only after all guards and checks have passed.

    Args:
        operation: What is asked for.
        request: As aiohttp has parsed it.
        confirm_access: Raises a `DwcpError` if a call's credential is no longer valid.

    Attributes:
        request: For preparing a streamed answer.
        path: The variable segments.
        url: The path and query, to forward.
        is_forwarded: A node of this region has sent it, so it is not forwarded again.
        buffered_bytes: How much of the body may be in memory before it is read.
        is_small: The body is known to be no larger than a lock's.
        queues: In each of these it needs a place to do work.
        waited_s: The time spent in `outside_queue`.
        begun_s: When a streamed answer began.
        lines: The answer, once `begin_lines` has begun it.
        service: Set if it was let in only as that, and so has to keep to its key-spaces.
        writer: The name of its credential; empty if the node demands none.
    """

    query: Q_co
    body: B_co
    headers: H_co
    raw_body = b""
    is_parsed = False
    is_dry_run = False
    has_audit_record = False
    urgency = Urgency.ORDINARY
    connection: Connection | None = None
    queues: tuple[asyncio.Semaphore, ...] = ()
    waited_s = 0.0
    begun_s: float | None = None
    lines: web.StreamResponse | None = None
    service: Service | None = None
    writer = ""
    _json: Any = None
    _held_count = 0

    def __init__(
        self,
        operation: Operation[Q_co, B_co, H_co],
        request: web.Request,
        confirm_access: Callable[["Call"], None],
    ) -> None:
        self._confirm_access = confirm_access
        self.operation = operation
        self.request = request
        self.method = request.method
        self.path: Mapping[str, str] = request.match_info
        self.is_forwarded = FORWARDED in request.headers
        self.buffered_bytes = buffered_bytes(request)
        self.is_small = self.buffered_bytes <= SMALL_BYTES_MAX
        self.url = url = request.rel_url
        if url.raw_query_string and operation.dry_run is DryRun.IN_URL:
            self.is_dry_run = any(text.lower() in YES for text in url.query.getall("dry_run", ()))

    def parse(self) -> None:
        """Set `query`, `headers` and `body`; raises `InvalidChangeError`."""
        operation = self.operation
        if self.url.raw_query_string:
            self.query = _parse_query(operation, self.url.query)
        else:
            self.query = _defaults(operation.query)
        sent = self.request.headers
        given = {}
        for name in names_of(operation.headers):
            if name in sent:
                given[name] = ", ".join(sent.getall(name))
        self.headers = parse(operation.headers, given) if given else _defaults(operation.headers)
        kind: Any = operation.body
        if isinstance(kind, RawBody):
            body = decode(self.raw_body, kind.parse)
        else:
            body = None if kind is None else parse(kind, self.json())
        self.body = body
        if operation.dry_run is DryRun.IN_BODY:
            self.is_dry_run = body.dry_run
        self._json = None
        self.is_parsed = True

    def json(self) -> Any:
        """Return the unchecked body, which the guards share; raises `InvalidChangeError`."""
        if self._json is None:
            is_left_out = self.operation.is_body_optional and not self.raw_body
            self._json = {} if is_left_out else decode(self.raw_body, json.loads)
        return self._json

    def confirm_access(self) -> None:
        """Raise a `DwcpError` if the credential has ended since the request was admitted."""
        self._confirm_access(self)

    def drop_body(self) -> None:
        """Free the body's memory."""
        self.raw_body = b""
        self._json = self.body = None  # type: ignore[assignment]

    def chunks(self) -> AsyncIterator[bytes]:
        """Yield a `STREAMED` body as it arrives. One that is cut off raises an error."""
        return chunks_of(self.request)

    def with_query(self, **changes: Any) -> Self:
        """Return a copy to forward with other parameters; None leaves one out."""
        kept = [(name, text) for name, text in self.url.query.items() if name not in changes]
        url = self.url.with_query([*kept, *spell_query(changes)])
        changed = copy.copy(self)
        changed.url = url
        changed.query = _parse_query(self.operation, url.query)
        return changed

    @property
    def has_left(self) -> bool:
        """Whether the client has hung up."""
        transport = self.request.transport
        return transport is None or transport.is_closing()

    def on_hang_up(self, callback: Callable[[], object]) -> contextlib.AbstractContextManager[None]:
        """Call back once if the client leaves or the server stops, before or during a block."""
        if self.connection is None:
            return contextlib.nullcontext()
        return self.connection.on_end(callback)

    @contextlib.contextmanager
    def cancelled_on_hang_up(self) -> Iterator[None]:
        """Cancel the calling task if its client leaves during a block, or the server stops.

        Otherwise a handler runs to its end, because a write must not stop halfway.
        """
        if self.has_left:
            raise ConnectionResetError("the client has left")
        task = asyncio.current_task()
        assert task is not None
        with self.on_hang_up(task.cancel):
            yield

    @contextlib.asynccontextmanager
    async def outside_queue(self) -> AsyncIterator[None]:
        """Give up the place and the body for a wait, which `on_hang_up` cuts short."""
        self.leave_queue()
        self.drop_body()
        began_s = time.monotonic()
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None) as deadline:
                    with self.on_hang_up(lambda: deadline.reschedule(0)):
                        yield
        finally:
            self.waited_s += time.monotonic() - began_s

    async def queue_again(self) -> None:
        """Take a place in each of `queues` where it has none."""
        for queue in self.queues[self._held_count :]:
            await queue.acquire()
            self._held_count += 1

    def leave_queue(self) -> None:
        """Give up the places that it has."""
        while self._held_count:
            self._held_count -= 1
            self.queues[self._held_count].release()


def spell_query(query: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield parameters as text. A list repeats its name."""
    for name, given in query.items():
        for value in given if isinstance(given, list | tuple) else [given]:
            if value is not None:
                yield name, json.dumps(value) if isinstance(value, bool) else str(value)


@cache
def _defaults(model: type[Fields]) -> Any:
    return parse(model, {}, "query")


def _parse_query(operation: Operation, query: MultiMapping[str]) -> Any:
    lists = lists_of(operation.query)
    given = {name: query.getall(name) if name in lists else query[name] for name in query}
    if operation.dry_run is DryRun.IN_URL:
        given.pop("dry_run", None)  # `demands` checks it
    return parse(operation.query, given, "query")
