"""Ends requests to nodes that have been replaced.

A machine that dies closes no connection, so only the consumer group can tell that an answer will
never come. A node that has left in order may still finish its answers: a request is ended only once
it has also been silent from one check to the next.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import aiohttp

CHECK_S: Final = 0.3


class Addressee(NamedTuple):
    """A node's URL, and the partition for which it is asked, if that matters."""

    url: str
    partition: int | None = None


@dataclass(slots=True, eq=False)
class _Request:
    header_timeout: asyncio.Timeout
    response: aiohttp.ClientResponse | None = None
    received_bytes: int | None = None  # at the last check that found its node replaced

    def end_if_silent(self) -> None:
        received_bytes = 0 if self.response is None else self.response.content.total_bytes
        if received_bytes != self.received_bytes:
            self.received_bytes = received_bytes
        elif self.response is None:
            if not self.header_timeout.expired():
                self.header_timeout.reschedule(0)
        elif not self.response.content.is_eof():
            self.response.content.set_exception(_replaced())


class WantedAnswers:
    """The requests that are under way. They share one timer, because watches are thousands."""

    def __init__(self, is_current: Callable[[Addressee], bool]) -> None:
        self._is_current = is_current
        self._requests: dict[Addressee, dict[_Request, None]] = {}  # ordered sets
        self._timer: asyncio.TimerHandle | None = None

    @contextlib.asynccontextmanager
    async def answer(
        self, addressee: Addressee, sending: Awaitable[aiohttp.ClientResponse]
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yield a response; it and its body fail like a broken connection once it is unwanted."""
        request = _Request(asyncio.timeout(None))
        requests = self._requests.setdefault(addressee, {})
        requests[request] = None
        self._schedule_check()
        try:
            try:
                async with request.header_timeout:
                    request.response = await sending
            except TimeoutError:
                if request.header_timeout.expired():
                    raise _replaced() from None
                raise
            async with request.response:
                yield request.response
        finally:
            del requests[request]
            if not requests:
                del self._requests[addressee]

    def _schedule_check(self) -> None:
        if self._timer is None and self._requests:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check)

    def _check(self) -> None:
        self._timer = None
        self._schedule_check()
        for addressee, requests in self._requests.items():
            if not self._is_current(addressee):
                for request in requests:
                    request.end_if_silent()


def _replaced() -> aiohttp.ClientError:
    return aiohttp.ClientConnectionError("the node was replaced before it had answered")
