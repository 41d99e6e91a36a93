"""Dials for a peer that cannot dial us. `streams.links.io.callers` describes the exchange."""

import asyncio
from collections.abc import Callable
from typing import Final, NoReturn

import structlog

from schemas.errors import DwcpError
from schemas.safe_text import safe_text
from transport.aio.stream_pool import StreamPool
from transport.aio.wire import Wire
from transport.session.handshake import CALLBACK_STREAM

log = structlog.get_logger(__name__)

CALLS_MAX: Final = 64  # of one session at a time; a peer's streams and probes need at most half


class Callbacks:
    """Answers each CALL on one of our sessions with a connection to that session's node.

    Args:
        pool: Of that session; it knows the way to the node, also through a balancer.
        peer: The node's region.
        adopt: Serves a connection as if the peer had dialled it.
    """

    def __init__(self, pool: StreamPool, peer: str, adopt: Callable[[Wire], None]) -> None:
        self._pool = pool
        self._peer = peer
        self._adopt = adopt
        self._calls = asyncio.Semaphore(0)
        self._open_count = 0
        self._error = ""

    def note_call(self) -> None:
        """Take a CALL. One beyond the limit is dropped, and the peer asks again later."""
        if self._open_count < CALLS_MAX:
            self._open_count += 1
            self._calls.release()

    async def run(self) -> NoReturn:
        """Dial for the calls side by side, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self._calls.acquire()
                tasks.create_task(self._dial())

    async def _dial(self) -> None:
        path = (self._pool.serving_paths or self._pool.paths)[0]
        try:
            wire, _ = await self._pool.connect(path, CALLBACK_STREAM)
        except DwcpError as error:
            text = f"{error.reason}: {safe_text(error)}"
            if text != self._error:  # said once, not at every attempt
                log.warning("link.callback_failed", peer=self._peer, path=path, error=text)
            self._error = text
        else:
            self._error = ""
            self._adopt(wire)
        finally:
            self._open_count -= 1
