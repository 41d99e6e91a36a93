"""Handlers of the operations on linearizable keys."""

import asyncio
import re
from typing import Any, Final

from aiohttp import web

from schemas.errors import DwcpError, InvalidChangeError
from streams.consensus.commands import command_of, explained, warnings_of
from streams.consensus.io.key_lists import KeyQuery, shown_key
from streams.consensus.io.lock_turns import LockRequest
from streams.consensus.io.region_keys import RegionKeys
from streams.consensus.machine import Answer, Command
from streams.consensus.scopes import Scope
from streams.consensus.views import Key, KeyPage
from streams.resources.account import ACCOUNTS
from streams.web.api import keys as api
from streams.web.server.call import Call
from streams.web.server.demands import refuse_freshness
from streams.web.server.dispatcher import bind
from streams.web.server.statuses import json_error, status_of
from streams.web.state.global_keys import GlobalKeys

_ONLY_ON_STATE: Final = "/kv would ignore it: use /state for this global key"
_PREFERRED_WAIT: Final = re.compile(r"\bwait=([0-9]{1,9})\b")

_Write = Call[api.WaiterQuery, Any, api.WaiterHeaders]


class KeyRoutes:
    """Passes each request to the region's keys or, by its key-space's scope, to the global ones."""

    def __init__(self, keys: RegionKeys, global_keys: GlobalKeys) -> None:
        self._keys = keys
        self._global_keys = global_keys

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        bind(app, api.LIST_KEYS, self._list)
        bind(app, api.READ_KEY, self._read)
        bind(app, api.WRITE_KEY, self._write)
        bind(app, api.OPEN_SESSION, self._open_session)
        bind(app, api.SHOW_CONSENSUS, self._show)

    async def _list(self, call: Call[api.KeyListQuery]) -> KeyPage:
        query = KeyQuery(call.query.prefix, call.query.after, call.query.limit)
        return await self._keys.page(query, call.query.group if call.is_forwarded else None)

    async def _read(self, call: Call[api.KeyReadQuery]) -> Key | web.Response:
        key, version = call.path["key"], call.query.changed_from
        place = self._keys.spaces.place(key)
        if place.scope is Scope.GLOBAL:
            if version is not None:
                remedy = "a global key has no version: use GET /watch, or a regional key-space"
                raise InvalidChangeError("changed_from", version, remedy)
            refuse_freshness(call, _ONLY_ON_STATE)
            return await self._global_keys.get(call, key)
        if version is None and not call.query.stale:
            answer = await self._keys.ask(Command("get", key), is_forwarded=call.is_forwarded)
            return shown_key(key, place, answer)
        refuse_freshness(call, "this read would ignore it: check the answer's age_s")
        if version is not None:
            with call.cancelled_on_hang_up():
                await self._keys.until_changed(key, version, call.query.wait_s)
        return self._keys.look(key)

    async def _write(self, call: _Write) -> Key | web.Response:
        key, body = call.path["key"], call.body
        if self._keys.spaces.place(key).scope is Scope.GLOBAL:
            refuse_freshness(call, _ONLY_ON_STATE)
            return await self._global_keys.put(key, body, call.writer)
        if _is_batch(call):
            return web.json_response(await asyncio.gather(*map(self._renew_row, body["renew"])))
        if key.startswith(ACCOUNTS) and not call.is_forwarded:
            remedy = "this key is reserved: use /federation/grant and /release"
            raise InvalidChangeError("key", key, remedy)
        command, lock = command_of(key, body), _lock_request(call)
        answer = await self._keys.write(command, lock, is_forwarded=call.is_forwarded)
        return self._response(command, answer, lock.ticket if lock else None)

    async def _open_session(self, call: Call) -> api.Session:
        session = await self._keys.open_session(call.path["space"], is_forwarded=call.is_forwarded)
        return api.Session(session=session)

    async def _show(self, call: Call[api.ConsensusQuery]) -> api.Consensus:
        if not call.query.waiters:
            return api.Consensus(groups=self._keys.groups())
        return api.Consensus(groups=await self._keys.groups_with_waiters(call.query.group or None))

    async def _renew_row(self, row: object) -> tuple[int, str | None]:
        """Answer one renewal of another node's batch: see `leader_calls`."""
        match row:
            case [str(key), version, ttl_ms]:
                command = command_of(key, {"renew": version, "ttl_ms": ttl_ms})
            case _:
                raise InvalidChangeError("renew", row, "give a key, its version and ttl_ms")
        try:
            response = self._response(command, await self._keys.ask(command, is_forwarded=True))
        except DwcpError as error:
            response = json_error(status_of(error), error.reason, str(error))
        return response.status, response.text

    def _response(self, write: Command, answer: Answer, ticket: int | None = None) -> web.Response:
        key, warnings = write.key, warnings_of(write)
        remarks: dict[str, Any] = {"warnings": warnings} if warnings else {}
        if not answer.refusal:
            shown = answer._replace(value=write.value) if write.operation == "put" else answer
            written = shown_key(key, self._keys.spaces.place(key), shown)
            return web.json_response({**written, **remarks})
        if ticket is not None:
            remarks["ticket"] = ticket
        message = explained(key, answer)
        return json_error(409, answer.refusal, message, version=answer.version, **remarks)


def _is_batch(call: _Write) -> bool:
    has_rows = isinstance(call.body, dict) and isinstance(call.body.get("renew"), list)
    return has_rows and call.is_forwarded and call.is_small


def _lock_request(call: _Write) -> LockRequest | None:
    query = call.query
    if query.waiter is None:
        return None
    preferred = _PREFERRED_WAIT.search(call.headers.prefer)
    hold_s = int(preferred[1]) if preferred and call.is_small else 0
    return LockRequest(query.waiter, query.ticket or None, hold_s, query.wait_s, call)
