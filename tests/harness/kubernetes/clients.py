"""Clients that keep calling a region through its Service while its pods change."""

import asyncio
import contextlib
import itertools
import ssl
import time
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from http import HTTPStatus

import aiohttp
from dwcp_client import Client, DwcpError

from tests.harness.chart import TOKENS
from tests.harness.waiting import pause_s

ENTITY_COUNT = 48  # so that every partition has some
ERRORS_SHOWN = 3
PAUSE_S = 0.1
CONNECT_S = 3  # a connection to a deleted pod gets no answer
KILLED_NODE_WAIT_S = 7.5  # of a write; see "Losing a machine" in docs/benchmarks.md
READ_TOKEN, WRITE_TOKEN = TOKENS["DWCP_READ_TOKEN"], TOKENS["DWCP_WRITE_TOKEN"]


@dataclass
class Disturbance:
    """What the clients noticed, by kind of call."""

    calls: Counter = field(default_factory=Counter)
    waits_s: dict[str, float] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)

    @property
    def longest_wait_s(self) -> float:
        return max(self.waits_s.values())

    @contextlib.contextmanager
    def timing(self, kind: str) -> Iterator[None]:
        self.calls[kind] += 1
        began_s = time.monotonic()
        yield
        self.waits_s[kind] = max(time.monotonic() - began_s, self.waits_s.get(kind, 0))

    def assert_harmless(self, allowed: tuple[str, ...] = ()) -> None:
        """Assert short waits, and no error but those that contain an `allowed` text."""
        errors = [error for error in self.errors if not any(text in error for text in allowed)]
        assert not errors, errors
        assert self.longest_wait_s <= KILLED_NODE_WAIT_S, self.waits_s

    def __str__(self) -> str:
        waits = ", ".join(f"{kind} {wait_s:.1f}" for kind, wait_s in sorted(self.waits_s.items()))
        counts = f"{len(self.errors)} errors in {self.calls.total():,} calls"
        summary = f"longest wait {self.longest_wait_s:.1f} s ({waits}), {counts}"
        return "\n    ".join([summary, *self.errors[:ERRORS_SHOWN]])


def under_load(
    change: Callable[[], object],
    url: str,
    peer_url: str | None = None,
    context: ssl.SSLContext | None = None,
) -> Disturbance:
    """Make a change while clients call, and assert that it cost no write and no lock."""
    return asyncio.run(_Load(url, context).around(change, peer_url or url))


class _Load:
    """`add` uses our client. `put` and `get` are plain HTTP, on a new connection with no retry."""

    def __init__(self, url: str, context: ssl.SSLContext | None) -> None:
        self._url = url
        self._context = context
        self._prefix = uuid.uuid4().hex[:8]
        self._disturbance = Disturbance()
        self._added = Counter()
        self._written = {}
        self._is_over = False

    async def around(self, change: Callable[[], object], reader_url: str) -> Disturbance:
        connector = aiohttp.TCPConnector(force_close=True, ssl=self._context or True)
        timeout = aiohttp.ClientTimeout(total=300, sock_connect=CONNECT_S)
        async with (
            aiohttp.ClientSession(self._url, connector=connector, timeout=timeout) as self._session,
            self._connect(self._url) as self._client,
            self._client.keys.lock(self._prefix, holder="tests") as lock,
        ):
            for number in range(ENTITY_COUNT):
                await self._put(number)
            calls = {"put": self._put, "get": self._get, "add": self._add}
            loops = asyncio.gather(*itertools.starmap(self._repeat, calls.items()))
            try:
                await asyncio.to_thread(change)
            finally:
                self._is_over = True
                await loops
            assert not lock.lost.is_set()
        for url in {self._url, reader_url}:
            await self._check_data(url)
        return self._disturbance

    def _connect(self, url: str) -> Client:
        return Client(url, read_token=READ_TOKEN, write_token=WRITE_TOKEN, context=self._context)

    async def _repeat(self, kind: str, call: Callable[[int], Awaitable[None]]) -> None:
        disturbance = self._disturbance
        while not self._is_over:
            with disturbance.timing(kind):
                try:
                    await call(disturbance.calls[kind])
                except (aiohttp.ClientError, DwcpError, TimeoutError) as error:
                    disturbance.errors.append(f"{time.strftime('%T')} {kind}: {error}")
            await pause_s(PAUSE_S)

    def _entity(self, kind: str, number: int) -> str:
        return f"{self._prefix}-{kind}-{number % ENTITY_COUNT}"

    async def _put(self, number: int) -> None:
        entity, document = self._entity("vm", number), {"number": number}
        self._written.pop(entity, None)  # after an error, either document may stand
        await self._request("POST", "/state", WRITE_TOKEN, {"entity": entity, "document": document})
        self._written[entity] = document

    async def _get(self, number: int) -> None:
        await self._request("GET", f"/state/{self._entity('vm', number)}", READ_TOKEN)

    async def _add(self, number: int) -> None:
        entity = self._entity("counter", number)
        await self._client.add(entity, {"/count": 1})
        self._added[entity] += 1

    async def _request(self, method: str, path: str, token: str, body: dict | None = None) -> None:
        headers = {"Authorization": f"Bearer {token}"}
        async with self._session.request(method, path, json=body, headers=headers) as answer:
            text = await answer.text()
        if answer.status != HTTPStatus.OK:
            raise aiohttp.ClientError(f"{answer.status} {text}")

    async def _check_data(self, url: str) -> None:
        expected = self._written | {name: {"count": count} for name, count in self._added.items()}
        async with self._connect(self._url) as writer, self._connect(url) as reader:
            for entity, document in expected.items():
                if url != self._url:
                    await writer.sync(entity, wait_s=45)
                assert (await reader.get(entity)).document == document, (url, entity)
