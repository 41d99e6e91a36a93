"""Sends a request to one node after the other, for as long as repeating it is safe."""

import asyncio
import contextlib
import io
import json
import math
import random
import re
import ssl
import time
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterator,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Final, TypeVar
from urllib.parse import quote

import aiohttp
from yarl import URL

from ._answers import (
    BUFFER_BYTES,
    checking_headers,
    parse_answer,
    parse_lines,
    refuse_change_of_method,
)
from ._liveness import QUIET_S, SILENT_S, Liveness
from ._snapshots import Upload
from ._values import DwcpError

Json = dict[str, Any]
T = TypeVar("T")

RETRY_S_MAX: Final = 300.0  # half the time for which a region remembers an idempotency key
_ANSWER_S: Final = 10.0
_SILENCE_S: Final = 60.0
_SLACK_S: Final = 0.01
_UNANNOUNCED_LEVEL: Final = 2  # of release 0.8.0, which sends no header
_NOT_IN_HEADER: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]")
_BROKEN: Final = (aiohttp.ClientError, TimeoutError, ValueError)
_UNSENT: Final = (
    aiohttp.ClientConnectorError,
    aiohttp.ConnectionTimeoutError,
    aiohttp.InvalidURL,
    aiohttp.NonHttpUrlClientError,
)
_MISCONFIGURED: Final = (aiohttp.ClientSSLError, aiohttp.InvalidURL, aiohttp.NonHttpUrlClientError)
_CUT_OFF: Final = (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError)
_NO_UPSTREAM: Final = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE)
_BUSY: Final = ("TooManyConnections", "TooManyRequests")  # given before a request is looked at
# Reasons of a 503 that a node gives before it writes.
_BEFORE_WRITING: Final = frozenset(
    {"ClockTooFar", "NotYet", "PartitionNotHeld", "TooManyConnections", "Unavailable"}
)


@dataclass(frozen=True, slots=True)
class Request:
    """A POST, the PUT of an upload or, without a body, a GET.

    Attributes:
        is_idempotent: Retry it even if a node may have applied it.
        passes_silent_node: Send it to another node if one gives no answer. Any answer is final.
        gives_up_on: Reasons that end the retries, unless it may have been applied.
        retries_on: Reasons which say of this request that it has had no effect.
        waits_for_node: Retry it while no node can be connected to.
        is_stream: Its answer may go on for ever, but not in silence.
        has_confirmations: Keep the lines by which a watch says that it is current.
        wait_s: How long the node is asked to wait before it answers.
        answer_s: When to give up on the first node, if another may be asked.
        is_urgent: `answer_s` also holds for a single address, which may be a proxy.
        quiet_s: When to begin asking whether a node that has not answered is alive.
        turn: Held during each attempt, to limit the connections that such requests take.
        on_attempt: Called before each attempt is sent.
        parse_line: Reads each line of a list.
        level: The release level that it needs, if that is above the lowest.
    """

    path: str
    body: Json | Upload | None = None
    params: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    is_idempotent: bool = False
    passes_silent_node: bool = False
    gives_up_on: Sequence[str] = ()
    retries_on: Sequence[str] = ()
    waits_for_node: bool = True
    is_stream: bool = False
    has_confirmations: bool = False
    wait_s: float = 0.0
    answer_s: float = _ANSWER_S
    is_urgent: bool = False
    quiet_s: float = QUIET_S
    turn: asyncio.Semaphore | None = None
    on_attempt: Callable[[], None] = lambda: None
    parse_line: Callable[[bytes], Any] = json.loads
    level: int = 0


@dataclass(frozen=True, slots=True, repr=False)
class Credentials:
    """The headers that let a request in, and how to encrypt it."""

    headers: Mapping[str, str]
    context: ssl.SSLContext | None


@dataclass(slots=True)
class _Attempt:
    """One request to one node.

    Attributes:
        node: The node's index.
        redial_s: See `Nodes._redial_s`.
        needs_new_connection: Idle ones may lead through a balancer to a node that was silent.
        sent_s: When it got its turn.
        is_connecting: It waits for a connection, so the node has seen nothing of it.
        was_redialled: A second request was sent beside it.
    """

    node: int
    limit_s: float
    redial_s: float | None
    needs_new_connection: bool
    sent_s: float | None = None
    is_connecting: bool = False
    was_redialled: bool = False
    response: aiohttp.ClientResponse | None = None

    @property
    def received_bytes(self) -> int | None:
        """Of the answer's body; None before its headers."""
        return None if self.response is None else self.response.content.total_bytes


class Backoff:
    """The pauses between attempts, for a number of seconds."""

    def __init__(self, retry_s: float) -> None:
        self._pause_s = 0.05
        self._deadline_s = time.monotonic() + retry_s
        # The monotonic clock stops while a machine is suspended.
        self._wall_deadline_s = time.time() + retry_s

    async def wait(self, waited_s: float = 0.0) -> bool:
        """Pause, less `waited_s`, and tell whether there is time for another attempt."""
        pause_s = max(0.0, self._pause_s * random.uniform(0.5, 1) - waited_s)
        if time.monotonic() + pause_s >= self._deadline_s:
            return False
        await asyncio.sleep(pause_s)
        self._pause_s = min(2 * self._pause_s, 1.0)
        return self.has_time()

    def has_time(self) -> bool:
        """Tell whether the deadline is still ahead."""
        return time.monotonic() < self._deadline_s and time.time() < self._wall_deadline_s


@dataclass(repr=False)  # it would show the tokens
class Nodes:
    """The nodes of one region; see `Client` for the settings.

    Attributes:
        connect_s: How long any request may wait for a connection, beside `timeout_s`.
        silence_s: How long for the next byte of any answer.
        liveness: Shared with all copies.
    """

    urls: Sequence[str]
    read_token: str | None
    write_token: str | None
    context: ssl.SSLContext | None
    timeout_s: float
    retry_s: float
    session: aiohttp.ClientSession | None = None
    connect_s: float | None = None
    silence_s: float | None = None
    liveness: Liveness = field(default_factory=Liveness)
    _first: int = field(default=0, init=False)
    _unpooled: aiohttp.ClientSession | None = field(default=None, init=False)

    def open(self, *, connections_max: int = 100) -> None:
        """Get ready; connections are made when they are needed. 0 is no limit."""
        hooks = aiohttp.TraceConfig()
        hooks.on_request_redirect.append(refuse_change_of_method)
        if len(self.urls) > 1:
            self.liveness.open(self._send_probe)
            hooks.on_connection_queued_start.append(_note_connecting)
            hooks.on_connection_create_start.append(_note_connecting)
            hooks.on_connection_create_end.append(_note_connected)
            hooks.on_connection_reuseconn.append(_note_connected)
        session = partial(aiohttp.ClientSession, read_bufsize=BUFFER_BYTES, trace_configs=[hooks])
        connector = partial(aiohttp.TCPConnector, limit=connections_max)
        self.session = session(connector=connector())
        self._unpooled = session(
            connector=connector(force_close=True), cookie_jar=self.session.cookie_jar
        )

    async def close(self) -> None:
        """Close all connections."""
        await self.liveness.close()
        for session in filter(None, (self.session, self._unpooled)):
            await session.close()

    def credentials(self, url: str, *, is_write: bool) -> Credentials:  # noqa: ARG002 - for subclasses
        """Return what to show at a node."""
        token = self.write_token if is_write else self.read_token
        return Credentials(bearer_header(token), self.context)

    async def ask(self, request: Request) -> Json:
        """Return an answer that is one object."""

        async def read(_node: int, response: aiohttp.ClientResponse) -> Json:
            async with response:
                return parse_answer(request.path, await response.read())

        if request.wait_s and request.body is None:
            shown = self._read_tokens()
            try:
                return await self._retry(request, read)
            except DwcpError as error:  # the token may have been replaced during a long poll
                if error.status != HTTPStatus.UNAUTHORIZED or self._read_tokens() == shown:
                    raise
        return await self._retry(request, read)

    def _read_tokens(self) -> list[Mapping[str, str]]:
        return [self.credentials(url, is_write=False).headers for url in self.urls]

    async def page(self, request: Request) -> list[Json]:
        """Return all lines of an answer; one that breaks off is a failed attempt."""

        async def read(node: int, response: aiohttp.ClientResponse) -> list[Json]:
            return [line async for line in self._lines_of(request, node, response)]

        return await self._retry(request, read)

    async def lines(self, request: Request) -> AsyncGenerator[Json, None]:
        """Yield the lines of an answer as they come."""
        async with (
            self._stream(request) as (node, response),
            contextlib.aclosing(self._lines_of(request, node, response)) as lines,
        ):
            async for line in lines:
                yield line

    @contextlib.asynccontextmanager
    async def stream(self, request: Request) -> AsyncIterator[aiohttp.ClientResponse]:
        """Give an answer whose body is still to be read."""
        async with self._stream(request) as (_, response):
            yield response

    @contextlib.asynccontextmanager
    async def _stream(self, request: Request) -> AsyncIterator[tuple[int, aiohttp.ClientResponse]]:
        async def keep(node: int, response: T) -> tuple[int, T]:
            return node, response

        def break_off() -> None:
            if not response.content.is_eof():
                response.content.set_exception(TimeoutError())

        response: aiohttp.ClientResponse
        node, response = await self._retry(replace(request, is_stream=True), keep)
        try:
            with _as_unreachable(self.urls[node]), self._watching(node, request, break_off):
                async with response:
                    yield node, response
        except DwcpError as error:
            if is_transient(error, is_write=False):
                self._leave(node, error)
            raise

    async def _require_level(self, level: int) -> None:
        """Refuse a call before it is sent, because an older node might ignore a part of it.

        Any node tells the lowest level of its region, so this holds behind a load balancer.
        """

        async def read(_node: int, response: aiohttp.ClientResponse) -> int:
            async with response:
                return int(response.headers.get("Dwcp-Level", _UNANNOUNCED_LEVEL))

        if level and (found := await self._retry(Request("/ready"), read)) < level:
            text = f"this call needs release level {level}, but the region has {found}"
            raise DwcpError("UpgradeAwaited", f"{text}: upgrade its nodes", HTTPStatus.CONFLICT)

    async def _retry(
        self, request: Request, read: Callable[[int, aiohttp.ClientResponse], Awaitable[T]]
    ) -> T:
        await self._require_level(request.level)
        is_write, has_others = request.body is not None, len(self.urls) > 1
        is_repeatable = request.is_idempotent or (has_others and not is_write)
        can_switch = is_repeatable and (has_others or request.is_urgent) and self.retry_s > 0
        passes_silence = request.passes_silent_node and has_others and self.retry_s > 0
        answer_s = request.answer_s if can_switch or passes_silence else self.timeout_s
        # Once: the caller may change its document while we wait.
        body = request.body
        content = body if isinstance(body, Upload | None) else json.dumps(body).encode()
        node, backoff, may_be_applied = self._first, Backoff(self.retry_s), False
        redial_s, needs_new_connection = self._redial_s(request), False
        began_s, left_s = time.monotonic(), math.inf
        while True:
            limit_s = min(request.wait_s + min(answer_s, self.timeout_s), left_s)
            attempt = _Attempt(node, limit_s, redial_s, needs_new_connection)
            try:
                return await self._attempt_with_redial(attempt, request, content, read)
            except DwcpError as error:
                may_be_applied |= is_write and (attempt.was_redialled or _may_be_applied(error))
                error.is_outcome_unknown = may_be_applied and not _is_verdict(error)
                gives_up = _gives_up(request, error) and not may_be_applied
                if gives_up or not is_transient(error, is_write=is_write):
                    raise
                held_s = 0.0
                if attempt.sent_s is not None:
                    node = self._leave(attempt.node, error)
                    held_s = time.monotonic() - attempt.sent_s
                redial_s = None if attempt.was_redialled else redial_s
                needs_new_connection |= attempt.was_redialled
                if isinstance(error.__cause__, TimeoutError):
                    needs_new_connection = not has_others and attempt.sent_s is not None
                    if passes_silence and (left_s := await self._left_s(request, began_s)) <= 0:
                        raise
                    if passes_silence and answer_s == request.answer_s:
                        backoff = Backoff(self.retry_s)  # the first wait may have used it up
                    answer_s *= 2  # all nodes may just be slow
                tries_another = has_others and is_unsent(error)
                tries_another |= passes_silence and error.reason == "Unreachable"
                is_safe = is_repeatable or tries_another or _asks_for_retry(request, error)
                if is_safe and error.status and attempt.limit_s > SILENT_S:
                    await self.liveness.check_alternatives(self.urls)
                # An urgent request should be waiting at a node at the moment when that recovers.
                if not is_safe or not await backoff.wait(held_s if request.is_urgent else 0.0):
                    raise

    async def _left_s(self, request: Request, began_s: float) -> float:
        """Return how long to look for a node that answers; `timeout_s` holds until one does."""
        if await self.liveness.has_heard_since(began_s, self.urls):
            return math.inf
        return began_s + request.wait_s + self.timeout_s - time.monotonic()

    def _redial_s(self, request: Request) -> float | None:
        """Return after what silence a request is repeated once at the only address, if it is."""
        may_redial = (
            len(self.urls) == 1
            and (request.is_idempotent or request.body is None)
            and not (request.is_urgent or request.is_stream)
            and self.retry_s > 0
            and request.answer_s < self.timeout_s
        )
        return request.wait_s + request.answer_s if may_redial else None

    async def _attempt_with_redial(
        self,
        first: _Attempt,
        request: Request,
        content: bytes | Upload | None,
        read: Callable[[int, aiohttp.ClientResponse], Awaitable[T]],
    ) -> T:
        """Repeat a silent attempt on a new connection, and take whichever ends first.

        The only address may be a balancer, where no probe can tell a silent node from a slow one.
        So the first request stays open, and its limit ends both.
        """
        if first.redial_s is None:
            return await self._attempt(first, request, content, read)
        tasks = [asyncio.create_task(self._attempt(first, request, content, read))]
        try:
            if await _falls_silent(first, tasks[0], first.redial_s):
                first.was_redialled = True
                second = _Attempt(first.node, first.limit_s, None, needs_new_connection=True)
                # Silent requests may hold all turns, and a lease must count from the first.
                repeat = replace(request, turn=None, on_attempt=lambda: None)
                tasks.append(asyncio.create_task(self._attempt(second, repeat, content, read)))
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return next(task for task in tasks if task.done()).result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _attempt(
        self,
        attempt: _Attempt,
        request: Request,
        content: bytes | Upload | None,
        read: Callable[[int, aiohttp.ClientResponse], Awaitable[T]],
    ) -> T:
        def end_in(delay_s: float) -> None:
            if not timeout.expired():
                timeout.reschedule(asyncio.get_running_loop().time() + delay_s)

        def note_piece() -> None:
            self.liveness.note_bytes(self.urls[attempt.node])
            end_in(attempt.limit_s)

        turn = request.turn or contextlib.nullcontext()
        try:
            async with asyncio.timeout(attempt.limit_s) as timeout, turn:
                node = self.liveness.choose(self.urls, attempt.node)
                if node != attempt.node:
                    attempt.node = self._first = node
                attempt.sent_s = time.monotonic()
                request.on_attempt()
                with self._watching(node, request, partial(end_in, 0), attempt.limit_s):
                    response = await self._send(attempt, request, _payload(content, note_piece))
                    attempt.response = response
                    return await read(node, response)
        except asyncio.CancelledError:
            if attempt.sent_s is not None and not request.wait_s:
                self.liveness.note_abandoned(self.urls[attempt.node], attempt.sent_s)
            raise
        except _BROKEN as error:
            is_unconnected = attempt.is_connecting and isinstance(error, TimeoutError)
            cause = aiohttp.ConnectionTimeoutError() if is_unconnected else error
            raise _unreachable(self.urls[attempt.node], error) from cause

    def _watching(
        self, node: int, request: Request, on_silent: Callable[[], None], limit_s: float = math.inf
    ) -> contextlib.AbstractContextManager[None]:
        """Probe only where that can end a wait sooner, so a fleet's renewals cause no probes."""
        if len(self.urls) == 1 or limit_s <= SILENT_S:
            return contextlib.nullcontext()
        return self.liveness.watching(self.urls[node], self.urls, request.quiet_s, on_silent)

    def _leave(self, node: int, error: DwcpError) -> int:
        """Return the node to ask after one that has failed."""
        if isinstance(error.__cause__, TimeoutError) or is_unsent(error):
            self.liveness.avoid(self.urls[node])
        self._first = (node + 1) % len(self.urls)
        return self._first

    async def _send_probe(self, session: aiohttp.ClientSession, url: str) -> aiohttp.ClientResponse:
        try:
            credentials = self.credentials(url, is_write=False)
        except DwcpError as error:  # the next read reports it
            raise ValueError(str(error)) from error
        return await session.get(
            f"{url.rstrip('/')}/ready",
            headers={**credentials.headers, **checking_headers("/ready")},
            ssl=credentials.context or True,
        )

    async def _send(
        self, attempt: _Attempt, request: Request, data: io.BytesIO | AsyncIterable[bytes] | None
    ) -> aiohttp.ClientResponse:
        if self.session is None:
            raise RuntimeError("use the client in `async with`")
        url = self.urls[attempt.node]
        credentials = self.credentials(url, is_write=data is not None)
        headers = {"Content-Type": "application/json", **request.headers, **credentials.headers}
        headers |= checking_headers(request.path)
        method = "GET" if data is None else "POST"
        if isinstance(request.body, Upload):
            method = "PUT"
            headers["Content-Type"] = "application/octet-stream"
            headers["Content-Length"] = str(request.body.size_bytes)  # so no part passes for all
        session = self._unpooled if attempt.needs_new_connection else None
        response = await (session or self.session).request(
            method,
            # As it is: aiohttp would resolve the names `.` and `..`.
            URL(str(URL(url)).rstrip("/") + request.path, encoded=True),
            params={name: value for name, value in request.params.items() if value is not None},
            data=data,
            headers=headers,
            ssl=credentials.context or True,
            timeout=aiohttp.ClientTimeout(
                connect=self.connect_s,
                sock_connect=_ANSWER_S if len(self.urls) > 1 else None,
                sock_read=_SILENCE_S if request.is_stream else self.silence_s,
            ),
            trace_request_ctx={"attempt": attempt},
        )
        self.liveness.note_answer(url)
        if response.status < HTTPStatus.MULTIPLE_CHOICES:
            return response
        async with response:
            raise _refusal(url, response.status, await response.read())

    async def _lines_of(
        self, request: Request, node: int, response: aiohttp.ClientResponse
    ) -> AsyncGenerator[Json, None]:
        async with response:
            on_bytes = partial(self.liveness.note_bytes, self.urls[node])
            lines = parse_lines(request.path, response, on_bytes, request.parse_line)
            async with contextlib.aclosing(lines):
                async for line in lines:
                    if request.has_confirmations or "current_for_s" not in line:
                        yield line


def bearer_header(token: str | None) -> dict[str, str]:
    """Return the header for a token, if there is one. A variable often ends in a newline.

    Raises:
        DwcpError: No header can carry the token.
    """
    token = (token or "").strip()
    if found := _NOT_IN_HEADER.search(token):
        raise DwcpError(
            "InvalidToken",
            f"the bearer token holds U+{ord(found[0]):04X}, which no HTTP header can carry: "
            "write it on one line, as plain text",
        )
    return {"Authorization": f"Bearer {token}"} if token else {}


def is_transient(error: DwcpError, *, is_write: bool) -> bool:
    """Tell whether another node, or a later attempt, may succeed."""
    if error.reason == "NotYet":
        return is_write  # a reader has said how long to wait
    is_lasting = error.reason in ("ClockTooFar", "InvalidToken", "ModuleOff")
    if is_lasting or isinstance(error.__cause__, _MISCONFIGURED):
        return False
    status = error.status
    return status in (0, HTTPStatus.TOO_MANY_REQUESTS) or status >= HTTPStatus.BAD_GATEWAY


def is_unsent(error: DwcpError) -> bool:
    """Tell whether an attempt failed before it had a connection."""
    return error.reason == "InvalidToken" or isinstance(error.__cause__, _UNSENT)


def segment(name: str) -> str:
    """Return a name as one segment of a path."""
    try:
        return quote(name, safe="")
    except UnicodeEncodeError as error:
        raise DwcpError("InvalidChange", f"name = {name!r}: give valid Unicode") from error


@dataclass(frozen=True, slots=True)
class _Sending:
    """An upload that reports each piece. aiohttp may iterate twice."""

    upload: Upload
    on_piece: Callable[[], None]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async for piece in self.upload.pieces():
            self.on_piece()
            yield piece


def _payload(
    content: bytes | Upload | None, on_piece: Callable[[], None]
) -> io.BytesIO | _Sending | None:
    if isinstance(content, Upload):
        return _Sending(content, on_piece)
    return None if content is None else io.BytesIO(content)  # aiohttp warns of large bytes


async def _falls_silent(attempt: _Attempt, task: asyncio.Task[T], silence_s: float) -> bool:
    """Wait until an attempt has ended, or has had its turn and received nothing for so long."""
    wait_s = silence_s
    while True:
        received_bytes = attempt.received_bytes
        await asyncio.wait([task], timeout=wait_s)
        if task.done():
            return False
        wait_s = silence_s
        if attempt.sent_s is not None and attempt.received_bytes == received_bytes:
            wait_s -= time.monotonic() - attempt.sent_s
            if wait_s <= _SLACK_S:
                return True


def _asks_for_retry(request: Request, error: DwcpError) -> bool:
    """Tell whether to try the same address again, which may be a proxy with other nodes."""
    if error.reason in (*_BUSY, *request.retries_on):
        return True
    if request.body is not None or is_unsent(error):
        return False
    is_from_gateway = error.reason == "Unreachable" and error.status in _NO_UPSTREAM
    is_cut_off = isinstance(error.__cause__, _CUT_OFF)
    return is_from_gateway or is_cut_off or error.reason == "PartitionNotHeld"


def _gives_up(request: Request, error: DwcpError) -> bool:
    return error.reason in request.gives_up_on or (is_unsent(error) and not request.waits_for_node)


def _may_be_applied(error: DwcpError) -> bool:
    if not error.status:
        return not is_unsent(error)
    if error.status in (HTTPStatus.OK, HTTPStatus.SEE_OTHER):  # a gateway has passed it on
        return True
    if "held_by" in error.details and error.reason == "NotOrigin":  # taken over while it waited
        return True
    if "maybe_stored" in error.details:
        return bool(error.details["maybe_stored"])
    return error.status >= HTTPStatus.INTERNAL_SERVER_ERROR and error.reason not in _BEFORE_WRITING


def _is_verdict(error: DwcpError) -> bool:
    """Tell whether a node refused a write after it had looked for earlier attempts."""
    is_refused = error.status in (HTTPStatus.CONFLICT, HTTPStatus.PRECONDITION_FAILED)
    return is_refused and error.reason not in ("NotOrigin", "SessionExpired", "Unreachable")


def _refusal(url: str, status: int, text: bytes) -> DwcpError:
    try:
        answer = json.loads(text)
        refusal = DwcpError(answer["error"]["reason"], answer["error"]["message"], status)
    except (ValueError, KeyError, TypeError):  # from a proxy
        return DwcpError("Unreachable", f"{url}: HTTP {status}: {text[:200]!r}", status)
    refusal.details = answer
    return refusal


def _unreachable(url: str, error: Exception) -> DwcpError:
    text = re.sub(r" ssl:<.*?>", "", str(error))  # aiohttp shows the repr of our TLS context
    return DwcpError("Unreachable", f"{url}: {text or 'no answer in time'}")


@contextlib.contextmanager
def _as_unreachable(url: str) -> Iterator[None]:
    try:
        yield
    except _BROKEN as error:
        raise _unreachable(url, error) from error


async def _note_connecting(_session: object, trace: SimpleNamespace, _event: object) -> None:
    trace.trace_request_ctx["attempt"].is_connecting = True


async def _note_connected(_session: object, trace: SimpleNamespace, _event: object) -> None:
    trace.trace_request_ctx["attempt"].is_connecting = False
