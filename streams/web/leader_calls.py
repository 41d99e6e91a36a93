"""Carries calls about keys to the node that leads their group.

A request between nodes costs more than the renewal of a lease. So renewals that come while another
is under way share one: {"renew": [[KEY, VERSION, TTL_MS], ...]}, to the path of the first. Its
answer has a status and a text for each.
"""

import asyncio
import contextlib
import json
import math
import time
from collections import Counter
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode

import aiohttp

from connectors.kafka.connections import shared_task
from connectors.timing import shielded
from connectors.urls import named_path
from schemas.changes import dump_text
from schemas.consensus_errors import AnswerLostError, LeaderError
from streams.consensus.commands import body_of
from streams.consensus.io.key_lists import KeyQuery
from streams.consensus.io.leaders import ANSWER_S
from streams.consensus.io.lock_turns import LockRequest
from streams.consensus.machine import Answer, Command
from streams.consensus.member import RENEWAL_DELAY_SHARE_MAX
from streams.consensus.views import ConsensusGroup, KeyPage
from streams.web.server.forwarding import Forwarder

GATHER_S: Final = 0.1
_BATCH_BYTES_MAX: Final = 4_000  # a larger request would have to queue at the leader


@dataclass(slots=True)
class _Batch:
    rows: list[tuple[str, int | None, int]] = field(default_factory=list)
    size_bytes: int = 0
    sending: "asyncio.Future[list[tuple[int, str]] | None]" = field(init=False)


class LeaderCalls:
    """`RemoteLeaders` over HTTP. It never repeats a request that may have had an effect."""

    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._renewal_counts: Counter[str] = Counter()  # under way, by group
        self._gathering: dict[tuple[str, str], _Batch] = {}

    async def ask(
        self, group: str, command: Command, lock: LockRequest | None, url: str
    ) -> Answer | None:
        """See `RemoteLeaders`."""
        if command.operation == "open":
            opened = await self._send(
                url, named_path("/sessions", command.key.rpartition("/")[0]), {}
            )
            return None if opened is None else Answer(version=opened["session"])
        path = named_path("/kv", command.key)
        if lock is not None:
            reply = await self._take(url, path, command, lock)
        elif _may_gather(command):
            reply = await self._renew(group, url, path, command)
        else:
            reply = await self._send(url, path, body_of(command))
        if reply is None:
            return None
        if "error" in reply:
            return Answer(reply["error"]["reason"], reply["version"])
        value = None if reply["value"] is None else dump_text(reply["value"])
        return Answer("", reply["version"], value)

    async def page(self, group: str, query: KeyQuery, url: str) -> KeyPage | None:
        """See `RemoteLeaders`."""
        path = f"/kv?{urlencode(query._asdict() | {'group': group})}"
        page: KeyPage | None = await self._send(url, path)
        return page

    async def describe(self, group: str, url: str) -> ConsensusGroup | None:
        """See `RemoteLeaders`."""
        reply = await self._send(url, f"/consensus?waiters=true&group={group}")
        groups: list[ConsensusGroup] = reply["groups"] if reply else []
        return next((described for described in groups if described["is_confirmed"]), None)

    async def _take(self, url: str, path: str, put: Command, lock: LockRequest) -> Any:
        wait_s = max(0.0, lock.gives_up_s - time.monotonic())
        query = urlencode({"waiter": lock.name, "ticket": lock.ticket or 0, "wait_s": wait_s})
        reply = await self._send(url, f"{path}?{query}", body_of(put), math.ceil(lock.hold_s))
        if reply is not None:
            lock.ticket = reply.get("ticket")
        return reply

    async def _renew(self, group: str, url: str, path: str, renewal: Command) -> Any:
        self._renewal_counts[group] += 1
        try:
            if self._renewal_counts[group] > 1:
                with contextlib.suppress(LeaderError):  # a renewal is safe to repeat
                    return await self._renew_in_batch(group, url, path, renewal)
            return await self._send(url, path, body_of(renewal))
        finally:
            self._renewal_counts[group] -= 1

    async def _renew_in_batch(self, group: str, url: str, path: str, renewal: Command) -> Any:
        row = (renewal.key, renewal.expected, renewal.ttl_ms)
        row_bytes = len(json.dumps(row))
        batch = self._gathering.get((group, url))
        if batch is None or batch.size_bytes + row_bytes > _BATCH_BYTES_MAX:
            batch = self._gathering[group, url] = _Batch()
            batch.sending = shared_task(self._send_batch(group, url, path, batch))
        index = len(batch.rows)
        batch.rows.append(row)
        batch.size_bytes += row_bytes
        replies = await shielded(batch.sending)
        return None if replies is None else _content(*replies[index])

    async def _send_batch(self, group: str, url: str, path: str, batch: _Batch) -> Any:
        await asyncio.sleep(GATHER_S)
        if self._gathering.get((group, url)) is batch:
            del self._gathering[group, url]
        async with asyncio.timeout(ANSWER_S):
            return await self._send(url, path, {"renew": batch.rows})

    async def _send(self, url: str, path: str, body: object = None, hold_s: int = 0) -> Any:
        """Return as `_content`. Without a body it is a GET."""
        try:
            async with self._forwarder.request(
                "GET" if body is None else "POST",
                url + path,
                data=None if body is None else dump_text(body).encode(),
                headers={"Prefer": f"wait={hold_s}"} if hold_s else None,
                timeout=aiohttp.ClientTimeout(),  # the caller has its own
            ) as response:
                return _content(response.status, await response.text())
        except aiohttp.ClientConnectorError:
            return None
        except (aiohttp.ClientError, ValueError) as error:
            cause = f"{type(error).__name__}: {error}"  # its `repr` may have our request's token
            raise AnswerLostError(f"the leader at {url} did not answer: {cause}") from error


def _may_gather(command: Command) -> bool:
    is_long = RENEWAL_DELAY_SHARE_MAX * command.ttl_ms >= GATHER_S * 1_000
    return command.operation == "renew" and not command.session and is_long


def _content(status: int, text: str) -> Any:
    """Return the JSON of a group's answer or refusal, or None if nothing happened."""
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        return None
    match json.loads(text):
        case content if status in (HTTPStatus.OK, HTTPStatus.CONFLICT):
            return content
        case {"error": {"reason": "Unavailable"}}:
            return None
        case {"error": {"reason": str(reason), "message": str(message)}} if reason != "AnswerLost":
            raise LeaderError(message, status=status, answered_reason=reason)
        case {"error": {"message": str(message)}}:
            raise AnswerLostError(message)
    raise AnswerLostError(f"something other than the leader answered with status {status}")
