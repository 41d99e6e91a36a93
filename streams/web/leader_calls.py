"""Takes requests about keys to the node that leads their group.

A request between nodes costs more than the renewal of a lease. So renewals that come while another
is under way share one: {"renew": [[KEY, VERSION, TTL_MS], ...]}, to the path of the first. Its
answer has a status and a text for each. A leader up to 0.4.0 refuses that, and gets them singly.
"""

import asyncio
import contextlib
import json
import math
from collections import Counter
from collections.abc import AsyncIterator, Coroutine
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final, NamedTuple, Self

import aiohttp
from aiohttp import web

from connectors.kafka.connections import shared_task
from schemas.consensus_errors import AnswerLostError
from streams.consensus.agent import GroupAgent
from streams.consensus.member import RENEWAL_DELAY_SHARE_MAX
from streams.web.lock_waits import LOOK_S, LockRequest
from streams.web.server.connection import cancelled_on_hang_up
from streams.web.server.forwarding import FORWARDED, Forwarder

ANSWER_S: Final = 5.0
"""How long a node tries; clients go on, perhaps with another node."""
FORWARD_S: Final = 2.5
"""After this long, a request waits only while its leader still writes to the log."""
_UNAVAILABLE: Final = '"reason": "Unavailable"'
GATHER_S: Final = 0.1
_BATCH_BYTES_MAX: Final = 4_000  # a larger request would have to queue at the leader


class Renewal(NamedTuple):
    """Of a lease, outside a session."""

    key: str
    version: int
    ttl_ms: int

    @property
    def may_wait(self) -> bool:
        """Whether its lease is long enough for `GATHER_S`."""
        return RENEWAL_DELAY_SHARE_MAX * self.ttl_ms >= GATHER_S * 1_000


class Call(NamedTuple):
    """A request as the leader gets it, if that is another node."""

    method: str
    path: str
    body: bytes
    is_forwarded: bool = False
    lock: LockRequest | None = None
    renewal: Renewal | None = None

    @classmethod
    async def of(cls, request: web.Request) -> Self:
        """Read a request."""
        body = await request.read()
        return cls(request.method, str(request.rel_url), body, FORWARDED in request.headers)


@dataclass(slots=True)
class _Batch:
    rows: list[str] = field(default_factory=list)
    size_bytes: int = 0
    sending: "asyncio.Future[list[web.Response | None]]" = field(init=False)


class LeaderCalls:
    """Forwards one node's requests."""

    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._renewal_counts: Counter[GroupAgent] = Counter()  # under way
        self._gathering: dict[tuple[GroupAgent, str], _Batch] = {}

    async def forward(
        self, agent: GroupAgent, url: str, call: Call, timeout_s: float
    ) -> web.Response | None:
        """Return the leader's answer, or None if nothing happened there; raises AnswerLostError."""
        if call.lock is not None and call.lock.hold_s:
            return await _while_wanted(self._send(agent, url, call, timeout_s), call.lock, agent)
        if call.renewal is None or not call.renewal.may_wait:
            return await self._send(agent, url, call, timeout_s)
        send = self._send_in_batch if self._renewal_counts[agent] else self._send
        self._renewal_counts[agent] += 1
        try:
            return await send(agent, url, call, timeout_s)
        finally:
            self._renewal_counts[agent] -= 1

    async def _send_in_batch(
        self, agent: GroupAgent, url: str, call: Call, timeout_s: float
    ) -> web.Response | None:
        row = json.dumps(call.renewal)
        batch = self._gathering.get((agent, url))
        if batch is None or batch.size_bytes + len(row) > _BATCH_BYTES_MAX:
            batch = self._gathering[agent, url] = _Batch()
            batch.sending = shared_task(self._send_batch(agent, url, call.path, batch))
        index = len(batch.rows)
        batch.rows.append(row)
        batch.size_bytes += len(row) + 1
        await asyncio.wait([batch.sending], timeout=timeout_s)
        if not batch.sending.done():
            raise AnswerLostError(f"the leader at {url} did not answer")
        if responses := batch.sending.result():
            return responses[index]
        return await self._send(agent, url, call, timeout_s)

    async def _send_batch(
        self, agent: GroupAgent, url: str, path: str, batch: _Batch
    ) -> list[web.Response | None]:
        """Return the answer for each row, or none at all if the leader refuses the batch."""
        await asyncio.sleep(GATHER_S)
        if self._gathering.get((agent, url)) is batch:
            del self._gathering[agent, url]
        body = f'{{"renew":[{",".join(batch.rows)}]}}'.encode()
        response = await self._send(agent, url, Call("POST", path, body), ANSWER_S)
        if response is None:
            return [None] * len(batch.rows)
        if response.status != HTTPStatus.OK:
            return []
        return [_passed_on(status, text) for status, text in json.loads(response.text or "")]

    async def _send(
        self, agent: GroupAgent, url: str, call: Call, timeout_s: float
    ) -> web.Response | None:
        is_read = call.method == "GET"
        hold_s = math.ceil(call.lock.hold_s) if call.lock else 0
        try:
            async with (
                _while_leading(agent, url, hold_s + FORWARD_S),
                self._forwarder.request(
                    call.method,
                    f"{url}{call.path}",
                    data=call.body,
                    headers={"Prefer": f"wait={hold_s}"} if hold_s else None,
                    timeout=aiohttp.ClientTimeout(total=hold_s + timeout_s),
                ) as response,
            ):
                text = await response.text()
        except aiohttp.ClientConnectorError:
            return None
        except (aiohttp.ClientError, TimeoutError) as error:
            if is_read:
                return None
            raise AnswerLostError(f"the leader at {url} did not answer: {error!r}") from error
        return _passed_on(response.status, text)


def _passed_on(status: int, text: str) -> web.Response | None:
    is_busy = status == HTTPStatus.TOO_MANY_REQUESTS
    if is_busy or (status == HTTPStatus.SERVICE_UNAVAILABLE and _UNAVAILABLE in text):
        return None
    return web.Response(status=status, text=text, content_type="application/json")


@contextlib.asynccontextmanager
async def _while_leading(agent: GroupAgent, url: str, after_s: float) -> AsyncIterator[None]:
    """Raise TimeoutError in a block that has taken a while, unless that node still leads."""
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        if agent.leader_url == url:
            timer = loop.call_later(LOOK_S, check)
        else:
            timeout.reschedule(loop.time())

    loop = asyncio.get_running_loop()
    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(after_s, check)
        try:
            yield
        finally:
            timer.cancel()


async def _while_wanted(
    forwarding: Coroutine[None, None, web.Response | None], lock: LockRequest, agent: GroupAgent
) -> web.Response | None:
    """Hang up on the leader when the waiter does, or when another node leads."""
    task = shared_task(forwarding)
    leader_url = agent.leader_url
    try:
        while not task.done():
            if lock.is_abandoned:
                raise AnswerLostError("the waiter has hung up")
            if agent.is_leader or agent.leader_url not in ("", leader_url):
                raise AnswerLostError(f"{leader_url} no longer leads: send the request again")
            with cancelled_on_hang_up():
                await asyncio.wait([task], timeout=LOOK_S)
        return task.result()
    finally:
        task.cancel()
