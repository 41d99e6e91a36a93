"""HTTP routes of linearizable keys.

===================================  ====================================================
route                                answer
===================================  ====================================================
GET  /kv/{key}                       {"key", "scope", "value", "version"}; version 0: not there
GET  /kv/{key}?stale=true            what this node has read, with its "age_s"; always answers
GET  /kv/{key}?changed_from=VERSION  the same, as soon as the version is another one, or after
                                     `wait_s`
GET  /kv?prefix=&after=&limit=       {"keys", "next"}: a page of keys, each as above
POST /kv/{key}                       writes; 409 `Conflict` where `expected` is not the version
POST /kv/{key}?waiter=NAME           takes a lock in its turn: see `streams.web.lock_waits`
POST /sessions/{key-space}           {"session"}: makes commands safe to send again
GET  /consensus                      groups, leaders, locks, latency
===================================  ====================================================

A write is {"value"} (null deletes), {"add": NUMBER} or {"renew": VERSION}; with "expected" (version
that the key must have, 0: none), "ttl_ms" (a lease), "session" and "sequence" as wanted.

Any node answers; the leader of the key's group decides. 503 `Unavailable`: nothing happened.
503 `AnswerLost`: it may have happened, send it again in the same session.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from functools import partial
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode

from aiohttp import web

from connectors.urls import named_path
from schemas.changes import dump_value
from schemas.consensus_errors import UnavailableError
from schemas.errors import DwcpError, InvalidChangeError
from streams.consensus.agent import GroupAgent
from streams.consensus.machine import Answer, Command
from streams.consensus.numbering import NO_SESSION
from streams.consensus.scopes import KeySpaces, Place, Scope
from streams.resources.io.lending import ACCOUNTS
from streams.web.answers.keys import Key, KeyPage, KeyRefusedError, Session
from streams.web.api.common import Problem
from streams.web.key_lists import KeyQuery, group_page, merged_page
from streams.web.key_waits import KeyWaits
from streams.web.leader_calls import ANSWER_S, Call, LeaderCalls, Renewal
from streams.web.lock_waits import LockRequest, LockWaits
from streams.web.server.access import json_error
from streams.web.server.body import read_json
from streams.web.server.bounds import is_small_key_write
from streams.web.server.connection import cancelled_on_hang_up
from streams.web.server.demands import refuse_freshness
from streams.web.server.forwarding import FORWARDED
from streams.web.server.statuses import status_of
from streams.web.state.global_keys import GlobalKeys

WAIT_S_MAX: Final = 60.0
VALUE_CHARS_MAX: Final = 256 << 10
_TICK_S: Final = 0.001  # a loop's timers are no finer
_ONLY_ON_STATE: Final = "/kv would ignore it: use /state for this global key"
_FIELDS: Final = ("value", "add", "renew", "expected", "ttl_ms", "session", "sequence")
NUMBER_MAX: Final = (1 << 53) - 1  # what JSON numbers are good for everywhere
WAITING_MAX: Final = 10_000


class KeyRoutes:
    """The handlers.

    Args:
        spaces: Says where a key is.
        groups: The groups of each scope that has some.
        encrypted: Key-spaces whose values must not stand in a group's log, which is not encrypted.
    """

    def __init__(
        self,
        spaces: KeySpaces,
        groups: Mapping[Scope, Sequence[GroupAgent]],
        encrypted: Collection[str] = (),
    ) -> None:
        self._spaces = spaces
        self._groups = groups
        self._encrypted = frozenset(encrypted)
        self._converging: GlobalKeys
        self._leader_calls: LeaderCalls
        self._waiting = 0
        self._key_waits = KeyWaits()
        self._locks = LockWaits()

    def add_to(self, app: web.Application, global_keys: GlobalKeys) -> None:
        """Add the routes; `global_keys` answer for global key-spaces."""
        self._converging = global_keys
        self._leader_calls = LeaderCalls(global_keys.forwarder)
        app.router.add_get("/kv", self.list_keys)
        app.router.add_get(r"/kv/{key:[\s\S]+}", self.get)
        app.router.add_post(r"/kv/{key:[\s\S]+}", self.post)
        app.router.add_post("/sessions/{space:[^/]+}", self.open_session)
        app.router.add_get("/consensus", self.show)

    async def get(self, request: web.Request) -> web.Response:
        """Answer with a key."""
        key, query = request.match_info["key"], request.query
        place = self._spaces.place(key)
        if place.scope is Scope.GLOBAL:
            if "changed_from" in query:
                remedy = "a global key has no version: use GET /watch, or a regional key-space"
                raise InvalidChangeError("changed_from", query["changed_from"], remedy)
            refuse_freshness(request, _ONLY_ON_STATE)
            return await self._converging.get(request, key)
        agent = self._agent(place)
        if "changed_from" in query or query.get("stale") == "true":
            refuse_freshness(request, "this read would ignore it: check the answer's age_s")
            if "changed_from" in query:
                await self._wait(self._former_lessor(key, place) or agent, key, query)
            answer, age_s = agent.look(key)
            if age_s is None:
                raise agent.unavailable()
            return web.json_response(_shown(key, place, answer) | {"age_s": round(age_s, 3)})

        def answered(answer: Answer) -> web.Response:
            return web.json_response(_shown(key, place, answer))

        return await self._decide(await Call.of(request), agent, Command("get", key), answered)

    async def list_keys(self, request: web.Request) -> web.Response:
        """Answer with a page of keys. Each group's part is linearizable."""
        query, is_forwarded = KeyQuery.of(request), FORWARDED in request.headers
        page = KeyPage(keys=[], next=None)
        for place in self._places_of(query.prefix):
            if is_forwarded and request.query.get("group") != self._agent(place).name:
                continue
            response = await self._list_group(query, place, is_forwarded=is_forwarded)
            if response.status == HTTPStatus.NOT_FOUND:
                text = f"the leader of group {self._agent(place).name} cannot list keys: upgrade it"
                return json_error(404, "ModuleOff", text)
            if response.status != HTTPStatus.OK:
                return response
            page = merged_page([page, json.loads(response.text or "")], query.limit)
        return web.json_response(page)

    async def post(self, request: web.Request) -> web.Response:
        """Write a key."""
        key = request.match_info["key"]
        place, body = self._spaces.place(key), await read_json(request)
        if place.scope is Scope.GLOBAL:
            refuse_freshness(request, _ONLY_ON_STATE)
            return await self._converging.put(key, body)
        is_from_node = FORWARDED in request.headers and is_small_key_write(request)
        if is_from_node and isinstance(body, dict) and isinstance(body.get("renew"), list):
            return web.json_response(await asyncio.gather(*map(self._renew_row, body["renew"])))
        if key.startswith(ACCOUNTS) and FORWARDED not in request.headers:
            raise InvalidChangeError(
                "key", key, "this key is reserved: use /federation/grant and /release"
            )
        command, space = _command(key, body), key.partition("/")[0]
        if command.value is not None and space in self._encrypted:
            remedy = f"only global keys are encrypted: set consensus.scopes.{space} to global"
            raise InvalidChangeError("key", key, remedy)
        call = await Call.of(request)
        if command.operation == "renew" and not command.session:
            call = call._replace(renewal=Renewal(key, body["renew"], command.ttl_ms))
        if "waiter" in request.query:
            may_hold = self._waiting < WAITING_MAX and is_small_key_write(request)
            call = call._replace(lock=LockRequest.of(request, command, may_hold=may_hold))

        def answered(answer: Answer) -> web.Response:
            if answer.refusal:
                return _refused(key, answer, call.lock.ticket if call.lock else None)
            written = {"value": body["value"]} if "value" in body else {}
            return web.json_response(_shown(key, place, answer) | written)

        agent = self._agent(place)
        is_held = call.lock is not None and call.lock.hold_s > 0
        with self._counted_as_waiting() if is_held else contextlib.nullcontext():
            is_taking_lock = command.ttl_ms and command.expected == 0
            if is_taking_lock and (version := await self._former_lease(key, place)):
                return _refused(key, Answer("Conflict", version))
            return await self._decide(call, agent, command, answered)

    async def execute(self, key: str, body: dict[str, Any] | None) -> web.Response:
        """Read a linearizable key for the node itself or, with a body, write it."""
        place, path = self._spaces.place(key), named_path("/kv", key)
        if body is None:
            call, command = Call("GET", path, b""), Command("get", key)
        else:
            call, command = Call("POST", path, json.dumps(body).encode()), _command(key, body)
        return await self._decide(call, self._agent(place), command, partial(_response, key, place))

    def agent_of(self, key: str) -> GroupAgent:
        """Return this node's member of a key's group; raises UnavailableError."""
        return self._agent(self._spaces.place(key))

    async def open_session(self, request: web.Request) -> web.Response:
        """Open a client session."""
        key = f"{request.match_info['space']}/session"
        place = self._spaces.place(key)
        if place.scope is Scope.GLOBAL:
            # Not 0: after a change of scope, a group would apply each retry under that again.
            return web.json_response(Session(session=NO_SESSION))

        def answered(answer: Answer) -> web.Response:
            return web.json_response(Session(session=answer.version))

        return await self._decide(
            await Call.of(request), self._agent(place), Command("open", key), answered
        )

    async def show(self, _: web.Request) -> web.Response:
        """Answer with what is known of all groups."""
        return web.json_response({"groups": self.to_json()})

    def to_json(self) -> list[dict[str, Any]]:
        """Return what is known of all groups."""
        return [
            {"scope": scope.value, **agent.to_json()}
            for scope, agents in self._groups.items()
            for agent in agents
        ]

    async def _renew_row(self, row: object) -> tuple[int, str | None]:
        """Answer one renewal of another node's batch: see `leader_calls`."""
        match row:
            case [str(key), version, ttl_ms]:
                command = _command(key, {"renew": version, "ttl_ms": ttl_ms})
            case _:
                raise InvalidChangeError("renew", row, "give a key, its version and ttl_ms")
        place, call = self._spaces.place(key), Call("POST", "", b"", is_forwarded=True)
        try:
            answered = partial(_response, key, place)
            response = await self._decide(call, self._agent(place), command, answered)
        except DwcpError as error:
            response = json_error(status_of(error), error.reason, str(error))
        return response.status, response.text

    def _agent(self, place: Place) -> GroupAgent:
        if place.scope not in self._groups:
            raise UnavailableError(f"no group of scope {place.scope.value} is configured here")
        return self._groups[place.scope][place.group]

    def _places_of(self, prefix: str) -> list[Place]:
        """Return the groups that can have keys with a prefix."""
        space, slash, _ = prefix.partition("/")
        if not slash:
            scopes = sorted({Scope.REGIONAL, *self._groups})
            counts = {scope: len(self._groups.get(scope, ())) or 1 for scope in scopes}
            return [Place(scope, group) for scope in scopes for group in range(counts[scope])]
        if (scope := self._spaces.scope_of(space)) is Scope.GLOBAL:
            raise InvalidChangeError("prefix", prefix, "list global keys with GET /state?prefix=")
        return [self._spaces.place_in(scope, prefix)]

    async def _list_group(
        self, query: KeyQuery, place: Place, *, is_forwarded: bool
    ) -> web.Response:
        agent = self._agent(place)
        path = f"/kv?{urlencode(query._asdict() | {'group': agent.name})}"

        def answered(_: Answer) -> web.Response:
            return web.json_response(group_page(query, agent, place, self._spaces))

        call = Call("GET", path, b"", is_forwarded)
        return await self._decide(call, agent, Command("get"), answered)

    def _other_agents(self, key: str, place: Place) -> list[GroupAgent]:
        """Return the groups that would have a key under another scope."""
        scopes = self._groups.keys() - {place.scope}
        return [self._agent(self._spaces.place_in(scope, key)) for scope in scopes]

    def _former_lessor(self, key: str, place: Place) -> GroupAgent | None:
        """Return the group where a lease from before a change of scope still runs."""
        others = self._other_agents(key, place)
        return next((agent for agent in others if agent.is_leased(key)), None)

    async def _former_lease(self, key: str, place: Place) -> int:
        """Return the version of such a lease; 0 if there is none."""
        for other in self._other_agents(key, place):
            await other.catch_up()
        lessor = self._former_lessor(key, place)
        return 0 if lessor is None else lessor.look(key)[0].version

    async def _wait(self, agent: GroupAgent, key: str, query: Mapping[str, str]) -> None:
        """Wait until a key changes; only so many may do so."""
        if self._waiting >= WAITING_MAX:
            raise UnavailableError(f"{WAITING_MAX} clients are already waiting for keys")
        with self._counted_as_waiting(), cancelled_on_hang_up():
            await self._key_waits.until_changed(agent, key, *_watched(query))

    @contextlib.contextmanager
    def _counted_as_waiting(self) -> Iterator[None]:
        self._waiting += 1
        try:
            yield
        finally:
            self._waiting -= 1

    async def _decide(
        self,
        call: Call,
        agent: GroupAgent,
        command: Command,
        answered: Callable[[Answer], web.Response],
    ) -> web.Response:
        """Let the leader answer, whoever that is.

        While it is certain that the command did not happen, it is tried again.
        """
        deadline_s = time.monotonic() + ANSWER_S
        while (left_s := deadline_s - time.monotonic()) > 0:
            changed = agent.changed
            if agent.is_leader:
                answer = await self._ask(agent, command, call.lock, left_s)
                if answer is not None:
                    return answered(answer)
            elif call.is_forwarded:
                break  # who sent it knows better by now
            elif url := agent.leader_url:
                response = await self._leader_calls.forward(agent, url, call, left_s)
                if response is not None:
                    return response
            # Only an entry brings news. A fleet that polled would starve the election.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(_TICK_S, deadline_s - time.monotonic())):
                    await changed.wait()
        raise agent.unavailable()

    def _ask(
        self, agent: GroupAgent, command: Command, lock: LockRequest | None, left_s: float
    ) -> Awaitable[Answer | None]:
        if lock is not None:
            return self._locks.take(agent, command, lock, left_s)
        if command.takes_lock:
            return self._locks.take_plainly(agent, command, left_s)
        if command.operation == "put" and command.value is None:
            return self._locks.release(agent, command, left_s)
        return agent.ask(command, left_s)


def _watched(query: Mapping[str, str]) -> tuple[int, float]:
    """Return the version that a watcher knows, and how long it waits for another."""
    try:
        version, wait_s = int(query["changed_from"]), float(query.get("wait_s", WAIT_S_MAX))
    except ValueError as error:
        raise InvalidChangeError("changed_from, wait_s", dict(query), "write numbers") from error
    return version, min(wait_s, WAIT_S_MAX)


def _command(key: str, body: Any) -> Command:
    """Return the command that a body asks for."""
    if not isinstance(body, dict):
        raise InvalidChangeError("body", body, "send an object")
    for name, value in body.items():
        if name not in _FIELDS:
            raise InvalidChangeError(name, value, f"known are {', '.join(_FIELDS)}")
        # The group takes a sequence of 0 for one that it has answered, and a lease of 0 for none.
        is_counted = name == "sequence" or (name == "ttl_ms" and "renew" in body)
        least = -NUMBER_MAX if name == "add" else int(is_counted)
        is_number = type(value) is int and least <= value <= NUMBER_MAX
        if name != "value" and not is_number and (name, value) != ("expected", None):
            raise InvalidChangeError(
                name, value, f"write a whole number from {least} to {NUMBER_MAX}"
            )
    for name, other in (("session", "sequence"), ("renew", "ttl_ms")):
        if name in body and other not in body:
            raise InvalidChangeError(other, None, f"{name} needs it: a whole number above 0")
    operations = body.keys() & {"value", "add", "renew"}
    if len(operations) != 1:
        raise InvalidChangeError("body", body, "give one of value, add and renew")
    (operation,) = operations
    content = body[operation]
    common = {name: body[name] for name in ("ttl_ms", "session", "sequence") if name in body}
    if operation == "renew":
        return Command("renew", key, expected=content, **common)
    value = None if content is None else dump_value(operation, content)
    if value is not None and len(value) > VALUE_CHARS_MAX:
        size = f"{len(value):,} characters"
        raise InvalidChangeError(operation, size, "store large values in /state")
    named = "put" if operation == "value" else "add"
    return Command(named, key, value, body.get("expected"), **common)


def _shown(key: str, place: Place, answer: Answer) -> Key:
    value = None if answer.value is None else json.loads(answer.value)
    return {"key": key, "scope": place.scope.value, "value": value, "version": answer.version}


def _response(key: str, place: Place, answer: Answer) -> web.Response:
    if answer.refusal:
        return _refused(key, answer)
    return web.json_response(_shown(key, place, answer))


def _refused(key: str, answer: Answer, ticket: int | None = None) -> web.Response:
    error = Problem(reason=answer.refusal, message=_explained(key, answer))
    refusal = KeyRefusedError(error=error, version=answer.version)
    if ticket is not None:
        refusal["ticket"] = ticket
    return web.json_response(refusal, status=409)


def _explained(key: str, answer: Answer) -> str:
    texts = {
        "Conflict": f"{key} has version {answer.version}",
        "NotANumber": f"{key} holds no whole number, or the sum is too large",
        "Full": "the consensus group is full: delete keys (`dwcp kv get --prefix` lists them), or "
        "store large values in /state",
        "SessionExpired": "open another session",
        "SequencePassed": "the session has sent a later command: use a higher sequence number",
    }
    return texts[answer.refusal]
