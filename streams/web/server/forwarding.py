"""Readers may ask any node: what another node of the region holds is fetched from there.

A node fetches for its reader (no redirect: readers need to reach one node only), once: a request
that was forwarded is answered or refused, never forwarded again. The first node holds a request
while its partition moves (`holding`), and stops waiting for a node that is replaced (`wanted`).
"""

import asyncio
import json
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Final, TypeVar
from urllib.parse import urlencode

import aiohttp
import structlog
from aiohttp import web

from connectors.json_lines import WITH_END_MARKER, read_lines
from connectors.tracing import HEADER, traceparent
from connectors.urls import exact_url, path_headers
from schemas.errors import NodeError, NotYetError, OutcomeUnknownError, PartitionNotHeldError
from schemas.levels import Feature
from schemas.safe_text import without_paths
from streams.ownership.assignment import MIRROR, STATE, Member, Owner
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.web.api.operation import (
    Answerer,
    AnyOperation,
)
from streams.web.server.call import FORWARDED, REGION, Call, spell_query
from streams.web.server.holding import Holding
from streams.web.server.lines import begin_lines, end_marker, error_line
from streams.web.server.residency import AnswerGate, ClosedGate
from streams.web.server.wanted import Addressee, WantedAnswers

log = structlog.get_logger(__name__)

MET: Final = "Dwcp-Demands-Met"  # nodes of 0.8.0 refuse a list without it
FILTERED: Final = "Dwcp-Filtered"  # nodes and clients of 0.8.0 refuse a query without it
PARTITIONS: Final = "partitions"
CONNECT_S: Final = 3.0
SILENCE_S: Final = 30.0  # watches say something every 15 s
KNOWN_S: Final = 3.0  # for an answer that a node only has to look up
BUFFER_BYTES: Final = 16 << 20  # of an answer that is read slowly
_UNWRITTEN: Final = frozenset(
    {"PartitionNotHeld", "Unauthorized", "Forbidden", "TooManyRequests", "TooManyConnections"}
)

_T = TypeVar("_T")


class OwnerAwayError(NodeError):
    """The node that was asked is gone or lacks the partition, so another attempt may succeed."""

    @property
    def reason(self) -> str:
        """Clients see it as any `NodeError`."""
        return NodeError().reason


@dataclass(frozen=True, slots=True)
class Neighbours:
    """What forwarding has to know.

    Attributes:
        node: Our name.
        owners: Who owns each partition now.
        moves: Moves of our own partitions.
        token: Returns the bearer token that now lets us read at our neighbours.
        context: Returns how to encrypt towards https addresses.
        write_token: As `token`, to write.
        regions: HTTP address of each other region.
        region: Our own.
        gate: Decides what the others may be told.
        nodes: The region's nodes by role, also those without a partition.
        url: Where they reach us; empty if that is not known.
        members: Of our consumer group.
    """

    node: str = ""
    owners: Callable[[], Mapping[int, Owner]] = dict
    moves: RebalanceSignal = field(default_factory=RebalanceSignal)
    token: Callable[[], str | None] = lambda: None
    context: Callable[[], ssl.SSLContext | None] = lambda: None
    write_token: Callable[[], str | None] = lambda: None
    regions: Mapping[str, str] = field(default_factory=dict)
    region: str = ""
    gate: AnswerGate = field(default_factory=ClosedGate)
    nodes: Callable[[], Mapping[str, Sequence[Owner]]] = dict
    url: str = ""
    members: Callable[[], Sequence[Member]] = tuple

    def is_other(self, owner: Owner) -> bool:
        """Tell whether a node can be asked and is not this one, whose name it may have."""
        is_own = owner.node == self.node and self.url in ("", owner.url)
        return bool(owner.url) and not is_own


class Forwarder:
    """Fetches from the region's other nodes.

    Args:
        neighbours: Who they are.

    Attributes:
        owners: Those of `neighbours`, unless `streams.web.state.ownership` knows better.
        check_owners: Brings `owners` up to date.
    """

    def __init__(self, neighbours: Neighbours) -> None:
        self._neighbours = neighbours
        self.moves = neighbours.moves
        self.gate = neighbours.gate
        self.owners = neighbours.owners
        self.check_owners: Callable[[], Awaitable[None]] | None = None
        self.holding = Holding()
        self._wanted = WantedAnswers(self._is_current)
        self._session: aiohttp.ClientSession | None = None

    @property
    def lacks_state_nodes(self) -> bool:
        """Whether no running node of the region takes state partitions."""
        return self._neighbours.nodes().get(STATE) == []

    @property
    def is_behind_group(self) -> bool:
        """Whether a sibling has told us of other owners than our own last assignment has."""
        return self.owners() != self._neighbours.owners()

    def lacks(self, url: str, feature: Feature) -> bool:
        """Tell whether the sibling at a URL is below a feature's level."""
        members = self._neighbours.members()
        return any(member.url == url and member.level < feature.level for member in members)

    async def at_owner(self, attempt: Callable[[], Awaitable[_T]], *, is_forwarded: bool) -> _T:
        """Make an attempt that needs a partition's owner, and repeat it while that moves.

        It may raise `PartitionNotHeldError` only if it has had no effect.
        """
        try:
            return await attempt()
        except PartitionNotHeldError:
            if is_forwarded or self.lacks_state_nodes or not self.holding.has_room:
                raise
        return await self.holding.until_owned(attempt)

    async def read(self, call: Call | None, attempt: Callable[[], Awaitable[_T]]) -> _T:
        """As `at_owner`, after `check_owners`; the node's own reads have no request."""

        async def checked_attempt() -> _T:
            if self.check_owners is not None:
                await self.check_owners()
            return await attempt()

        is_forwarded = call is not None and call.is_forwarded
        return await self.at_owner(checked_attempt, is_forwarded=is_forwarded)

    def plan(self, call: Call, partitions: Iterable[int]) -> dict[str, list[int]]:
        """Return which partitions to fetch from which address.

        Raises:
            PartitionNotHeldError: Nobody is known to hold one of them, or we were asked by a node.
        """
        urls: dict[str, list[int]] = {}
        owners = self.owners()
        for partition in sorted(partitions):
            owner = owners.get(partition)
            if owner is None and self.lacks_state_nodes:
                raise PartitionNotHeldError("no running node of this region has state.enabled")
            if owner is None or not self._neighbours.is_other(owner) or call.is_forwarded:
                raise _moving(partition)
            urls.setdefault(owner.url, []).append(partition)
        return urls

    async def fetch(self, call: Call, partition: int, wait_s: float = 0) -> web.Response:
        """Answer a request as the owner of a partition does, which may take `wait_s` on purpose.

        Raises:
            PartitionNotHeldError: As `plan`, or the owner cannot be reached.
        """
        (url,) = self.plan(call, [partition])
        owner = Addressee(url, partition)
        timeout = aiohttp.ClientTimeout(connect=CONNECT_S, sock_read=SILENCE_S + wait_s)
        try:
            async with self._ask_node(
                owner, "GET", str(call.url), timeout=timeout, headers=_asking_region(call)
            ) as answer:
                body = await answer.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise PartitionNotHeldError(f"partition {partition}: {url}: {error}") from error
        if _is_not_held(answer.status, body):
            raise _moving(partition)
        return _passed_on(answer, body)

    async def ask(
        self, url: str, *, is_ours: bool = True, method: str = "GET"
    ) -> tuple[int, bytes]:
        """Return status and body of what another node answers.

        Args:
            url: What to ask, and whom.
            is_ours: Whether it is a node of our region, which then asks nobody else.
            method: GET, or POST without a body.

        Raises:
            NodeError: It cannot be reached.
        """
        node_url = next((one for one in self._member_urls() if url.startswith(f"{one}/")), None)
        asking = (
            self._ask_node(Addressee(node_url), method, url.removeprefix(node_url))
            if is_ours and node_url
            else self.request(
                method, url, is_here=is_ours, headers=path_headers(self._region_path(url))
            )
        )
        try:
            async with asking as answer:
                return answer.status, await answer.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            failure = NodeError(f"{url}: {error}")
            raise failure.logged_as(f"{without_paths(url)}: {error}") from error

    async def fetch_from(self, region: str, call: Call) -> web.Response:
        """Answer a read as another region does; it waits there for what it lacks itself.

        Raises:
            NotYetError: That region cannot be asked.
        """
        try:
            async with self._ask_region(region, call) as answer:
                body = await answer.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise NotYetError(f"region {region} is ahead and cannot be asked: {error}") from error
        return _passed_on(answer, body)

    async def lines_from(self, region: str, call: Call) -> web.StreamResponse:
        """As `fetch_from`, for an answer of any number of lines."""
        response = None
        try:
            async with self._ask_region(region, call) as answer:
                if not answer.ok:
                    return _passed_on(answer, await answer.read())
                response = await begin_lines(call, {FILTERED: "true"})
                async for line in read_lines(answer):
                    await response.write(line)
                    if line.startswith(b'{"error":'):
                        return response
                await response.write(end_marker(call))
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            failure = NotYetError(f"region {region} is ahead and cannot be asked: {error}")
            if response is None:
                raise failure from error
            await response.write(error_line(failure.reason, str(failure)))
        return response

    def _ask_region(self, region: str, call: Call) -> "aiohttp.client._RequestContextManager":
        url = self._neighbours.regions.get(region)
        if url is None:
            raise NotYetError(f"region {region} is ahead, and web.regions has no URL for it")
        asked = call.url.update_query(on_stale="wait")
        headers = WITH_END_MARKER | path_headers(asked.raw_path)
        return self.request("GET", f"{url.rstrip('/')}{asked}", is_here=False, headers=headers)

    def owner_of(self, partition: int) -> str:
        """Return the address of the node that holds a partition; empty when we know no other."""
        owner = self.owners().get(partition)
        return owner.url if owner is not None and self._neighbours.is_other(owner) else ""

    async def post(
        self, url: str, body: dict[str, Any], headers: Mapping[str, str], *, is_dry_run: bool
    ) -> tuple[int, dict[str, Any]] | None:
        """Return another node's answer to changes; None when it has written none and never will.

        Raises:
            OutcomeUnknownError: Its answer never came.
        """
        sent = asyncio.Event()
        path = "/state?dry_run=true" if is_dry_run else "/state"
        try:
            async with self._ask_node(
                Addressee(url), "POST", path, json=body, headers=headers, trace_request_ctx=sent
            ) as answer:
                found: dict[str, Any] = await answer.json()
            is_unwritten = not answer.ok and found["error"]["reason"] in _UNWRITTEN
        except (aiohttp.ClientError, TimeoutError, ValueError, LookupError, TypeError) as error:
            if not sent.is_set():  # no connection was made, so the node cannot have the changes
                return None
            raise OutcomeUnknownError(f"{url}: {error}") from error
        return None if is_unwritten else (answer.status, found)

    async def survey(
        self,
        operation: AnyOperation,
        query: Mapping[str, Any] | None = None,
        *,
        within_s: float = SILENCE_S,
    ) -> tuple[list[dict[str, Any]], list[str]]:
        """Ask the other nodes that `answerer` names; return the answers, and who gave none."""
        target = f"{operation.path}?{urlencode(list(spell_query(query or {})))}".removesuffix("?")
        nodes = self.siblings(operation.answerer)
        answers = await asyncio.gather(
            *(self._answer(node.url + target, operation.method, within_s) for node in nodes)
        )
        silent = [node.node for node, answer in zip(nodes, answers, strict=True) if answer is None]
        return [answer for answer in answers if answer is not None], silent

    def siblings(self, answerer: Answerer) -> list[Owner]:
        """Return the other nodes that an `answerer` names."""
        return sorted(filter(self._neighbours.is_other, self._nodes(answerer)))

    def _nodes(self, answerer: Answerer) -> set[Owner]:
        roles = self._neighbours.nodes()
        if answerer is Answerer.MIRROR_NODES:
            return set(roles.get(MIRROR, self._neighbours.owners().values()))
        owners = set(self.owners().values())
        return owners.union(*roles.values()) if answerer is Answerer.ALL_NODES else owners

    async def _answer(self, url: str, method: str, within_s: float) -> dict[str, Any] | None:
        try:
            async with asyncio.timeout(within_s):
                status, body = await self.ask(url, method=method)
            return json.loads(body) if status == HTTPStatus.OK else None
        except (NodeError, TimeoutError, ValueError) as error:
            log.warning("node.silent", url=url, error=str(error))
            return None

    async def lines(
        self,
        url: str,
        call: Call,
        partitions: Iterable[int],
        *,
        on_begun: Callable[[], None] = lambda: None,
        body: Mapping[str, Any] | None = None,
    ) -> AsyncGenerator[bytes, None]:
        """Yield the lines that another node gives for some of its partitions. A `body` is posted.

        Raises:
            NodeError: It cannot be reached, refuses, or ends its lines with an error.
        """
        params = call.url.update_query({PARTITIONS: ",".join(map(str, partitions))}).query
        try:
            async with self._ask_node(
                Addressee(url),
                "GET" if body is None else "POST",
                call.url.path,
                params=params,
                json=body,
                headers=WITH_END_MARKER,
            ) as answer:
                if not answer.ok:
                    is_away = _is_not_held(answer.status, await answer.read())
                    kind = OwnerAwayError if is_away else NodeError
                    raise kind(f"{url}: {await answer.text()}")
                on_begun()
                async for line in read_lines(answer):
                    if line.startswith(b'{"error":'):
                        raise NodeError(f"{url}: {line.decode(errors='replace').strip()}")
                    if line != b"\n":  # it only shows that the node is alive
                        yield line
        except (aiohttp.ClientError, TimeoutError) as error:
            raise OwnerAwayError(f"{url}: {error}") from error
        except ValueError as error:
            raise NodeError(f"{url}: {error}") from error

    def _ask_node(
        self, addressee: Addressee, method: str, path: str, **content: Any
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        headers = path_headers(path) | dict(content.pop("headers", None) or {})
        asking = self.request(method, addressee.url + path, headers=headers, **content)
        return self._wanted.answer(addressee, asking)

    def _region_path(self, url: str) -> str:
        """Return what a URL asks of another region, without the prefix that a proxy removes."""
        bases = [base.rstrip("/") for base in self._neighbours.regions.values()]
        paths = [url.removeprefix(base) for base in bases if url.startswith(f"{base}/")]
        return min(paths, key=len, default="")

    def _is_current(self, addressee: Addressee) -> bool:
        if addressee.partition is None:
            return addressee.url in self._member_urls()
        return addressee.url == self.owner_of(addressee.partition)

    def _member_urls(self) -> set[str]:
        return {member.url for member in self._nodes(Answerer.ALL_NODES)}

    async def close(self) -> None:
        """Release all connections."""
        if self._session is not None:
            await self._session.close()

    def request(
        self, method: str, url: str, *, is_here: bool = True, **content: Any
    ) -> "aiohttp.client._RequestContextManager":
        """Ask another node; one of another region (not `is_here`) may pass the question on once.

        The pool has no limit, or watches would take it from renewals. Our callers' number has one.
        """
        if self._session is None:
            timeout = aiohttp.ClientTimeout(total=None, connect=CONNECT_S, sock_read=SILENCE_S)
            tracing = aiohttp.TraceConfig()
            tracing.on_request_headers_sent.append(_note_sent)
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0),
                timeout=timeout,
                read_bufsize=BUFFER_BYTES,
                trace_configs=[tracing],
            )
        ours, context = self._neighbours, self._neighbours.context()
        token = ours.token() if method == "GET" else ours.write_token()
        headers = {FORWARDED: ours.node or "unnamed"} if is_here else {REGION: ours.region}
        headers |= content.pop("headers", None) or {}
        if trace := traceparent.get():
            headers[HEADER] = trace
        if token is not None:
            headers["Authorization"] = f"Bearer {token}"
        return self._session.request(
            method,
            exact_url(url),
            **content,
            headers=headers,
            ssl=context if context is not None else True,
            allow_redirects=False,
        )


async def _note_sent(_session: object, context: SimpleNamespace, _headers: object) -> None:
    """Set a request's event, if it has one. aiohttp calls this before it writes the first byte."""
    if context.trace_request_ctx is not None:
        context.trace_request_ctx.set()


def _asking_region(call: Call) -> dict[str, str]:
    """Return the header that tells an entity's owner which region would get the answer."""
    region = call.request.headers.get(REGION)
    return {} if region is None else {REGION: region}


def _moving(partition: int) -> PartitionNotHeldError:
    return PartitionNotHeldError(
        f"partition {partition} is being reassigned or restored: try again"
    )


def _is_not_held(status: int, body: bytes) -> bool:
    if status != HTTPStatus.SERVICE_UNAVAILABLE:
        return False
    try:
        return bool(json.loads(body)["error"]["reason"] == PartitionNotHeldError().reason)
    except (ValueError, LookupError, TypeError):  # a proxy's answer
        return False


def _passed_on(answer: aiohttp.ClientResponse, body: bytes) -> web.Response:
    etag = {"ETag": answer.headers["ETag"]} if "ETag" in answer.headers else None
    kind = answer.content_type
    return web.Response(status=answer.status, body=body, content_type=kind, headers=etag)
