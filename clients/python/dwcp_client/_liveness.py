"""Tells a silent node from a slow one, and remembers which nodes to avoid.

A machine that dies closes no connections. So while a request waits at a node that sends nothing,
the client probes that node. A slow node answers the probe, and keeps the request. A node counts as
silent only if another one answers meanwhile, because the fault may otherwise be the client's own.
"""

import asyncio
import contextlib
import errno
import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import aiohttp

QUIET_S: Final = 3.0  # without a byte from a node, before it is probed
_TICK_S: Final = 0.5
# Ticks are counted, not seconds, so that a pause of this process is no evidence against a node.
_TICKS_TO_COMPARE: Final = 2
_TICKS_TO_LEAVE: Final = 6
SILENT_S: Final = QUIET_S + _TICKS_TO_LEAVE * _TICK_S
_PROBE_TIMEOUT_S: Final = 10.0
_PROBE_PAUSE_S: Final = 1.0

SendProbe = Callable[[aiohttp.ClientSession, str], Awaitable[aiohttp.ClientResponse]]


@dataclass(slots=True)
class _Node:
    heard_s: float = -math.inf
    probed_s: float = -math.inf
    probe: asyncio.Task[None] | None = None
    is_avoided: bool = False
    is_refusing: bool = False  # a node that stops in order still finishes its requests

    @property
    def is_quiet(self) -> bool:
        return time.monotonic() - self.heard_s >= QUIET_S


class Liveness:
    """What all calls of one client have heard from its nodes."""

    _send_probe: SendProbe

    def __init__(self) -> None:
        self._nodes: defaultdict[str, _Node] = defaultdict(_Node)
        self._session: aiohttp.ClientSession | None = None

    def open(self, send_probe: SendProbe) -> None:
        """Allow probes. They get their own connections, because stuck calls may hold all others."""
        self._send_probe = send_probe
        self._session = self._session or aiohttp.ClientSession()

    async def close(self) -> None:
        """End all probes."""
        session, self._session = self._session, None
        probes = [node.probe for node in self._nodes.values() if node.probe]
        self._nodes.clear()
        for probe in probes:
            probe.cancel()
        await asyncio.gather(*probes, return_exceptions=True)
        if session is not None:
            await session.close()

    def note_answer(self, url: str) -> None:
        """Note that a node has begun an answer, with any status."""
        node = self._nodes[url]
        node.is_avoided = node.is_refusing = False
        self.note_bytes(url)

    def note_bytes(self, url: str) -> None:
        """Note that a transfer to or from a node has advanced."""
        self._nodes[url].heard_s = time.monotonic()

    def avoid(self, url: str) -> None:
        """Prefer other nodes until this one answers again."""
        self._nodes[url].is_avoided = True

    def note_abandoned(self, url: str, sent_s: float) -> None:
        """Avoid a node that stayed quiet until a caller gave up: short deadlines allow no probe."""
        if self._nodes[url].heard_s <= sent_s <= time.monotonic() - _TICK_S:
            self.avoid(url)

    def choose(self, urls: Sequence[str], first: int) -> int:
        """Return the index of the next node that is not avoided, or `first` if all are."""
        if all(self._nodes[url].is_avoided for url in urls):
            return first
        index = first
        while self._nodes[urls[index]].is_avoided:
            self._probe(urls[index])
            index = (index + 1) % len(urls)
        return index

    async def check_alternatives(self, urls: Sequence[str]) -> None:
        """Probe the other nodes after a refusal, which their silence may have caused."""
        probes = []
        for other in urls:
            node = self._nodes[other]
            if node.is_quiet and not node.is_avoided and (probe := self._probe(other)):
                node.is_avoided = True
                probes.append(probe)
        if probes:
            await asyncio.wait(probes, timeout=_TICK_S)

    async def has_heard_since(self, since_s: float, urls: Sequence[str]) -> bool:
        """Tell whether any node has sent something since then, or answers a probe now."""
        nodes = [self._nodes[url] for url in urls]
        is_quiet = all(node.heard_s <= since_s for node in nodes)
        if is_quiet and (probes := [*filter(None, map(self._probe, urls))]):
            await asyncio.wait(probes, timeout=_TICK_S)
        return any(node.heard_s > since_s for node in nodes)

    @contextlib.contextmanager
    def watching(
        self, url: str, urls: Sequence[str], quiet_s: float, on_silent: Callable[[], None]
    ) -> Iterator[None]:
        """Call `on_silent` if a node falls silent during a block; first look after `quiet_s`."""
        loop, node = asyncio.get_running_loop(), self._nodes[url]
        timer: asyncio.TimerHandle

        def look(tick_count: int) -> None:
            nonlocal timer
            if not node.is_quiet:
                timer = loop.call_later(_TICK_S, look, 0)
                return
            self._probe(url)
            has_witness = tick_count >= _TICKS_TO_COMPARE and self._look_for_witness(urls)
            if has_witness and tick_count >= _TICKS_TO_LEAVE and not node.is_refusing:
                on_silent()
            else:
                timer = loop.call_later(_TICK_S, look, tick_count + 1)

        timer = loop.call_later(quiet_s, look, 0)
        try:
            yield
        finally:
            timer.cancel()

    def _look_for_witness(self, urls: Sequence[str]) -> bool:
        """Tell whether a node has just answered; probe the quiet ones."""
        for url in urls:
            if not self._nodes[url].is_quiet:
                return True
            self._probe(url)
        return False

    def _probe(self, url: str) -> asyncio.Task[None] | None:
        """Return a node's latest probe, which all calls share; start one if it is due."""
        node = self._nodes[url]
        is_idle = node.probe is None or node.probe.done()
        if self._session and is_idle and time.monotonic() - node.probed_s >= _PROBE_PAUSE_S:
            node.probed_s = time.monotonic()
            node.probe = asyncio.create_task(self._ask(self._session, url))
        return node.probe

    async def _ask(self, session: aiohttp.ClientSession, url: str) -> None:
        try:
            async with (
                asyncio.timeout(_PROBE_TIMEOUT_S),
                await self._send_probe(session, url) as response,
            ):
                self.note_answer(url)
                await response.read()  # so that the connection can be used again
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            is_refused = isinstance(error, OSError) and error.errno == errno.ECONNREFUSED
            self._nodes[url].is_refusing = is_refused
