"""Answers `POST /state`: each change goes through the node that holds its entity.

That node has applied all that a reader of this region may have seen, so whoever overwrites what he
read wins, a discard removes what was shown, and documents of an entity follow each other in one
producer. Where it cannot be reached, this node writes itself, unless the request has a key or a
condition.

A node checks all its changes before it stores one (`streams.state.writes`). If a request has
several owners, all of them check their changes first, so a refusal stores nothing. That takes no
lock: what changes between check and write can still fail a part, and `write_outcomes` says which.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from aiohttp import web

from connectors.producer import StateProducer
from connectors.tracing import HEADER, checked, traceparent
from schemas.changes import dump_document
from schemas.errors import (
    DwcpError,
    InvalidChangeError,
    NotYetError,
    OutcomeUnknownError,
    PartitionNotHeldError,
)
from schemas.tokens import write_token
from schemas.written_changes import CHANGE_FIELDS, Content, Dump, check_form, parse_written
from streams.state.partitions.manager import PartitionManager
from streams.state.rules.translation import Written
from streams.state.writes.path import WritePath
from streams.state.writes.requests import Change, Guards, WriteRequest
from streams.web.server.body import is_dry_run, read_json
from streams.web.server.demands import refuse_in_body
from streams.web.server.forwarding import FORWARDED, Forwarder
from streams.web.state.freshness import read_tokens
from streams.web.state.guards import GUARDED, check_count, guard_headers, read_guards, take_guarded
from streams.web.state.write_outcomes import Failure, Outcome, Report, answer_of, report_in
from transport.aio.gathering import gather

CHANGES_PER_POST_MAX: Final = 1_000
# Holds the changes of a forwarded dry run. Older releases refuse it; the first ignores `dry_run`.
_TO_CHECK: Final = "changes_to_check"
_NOT_HELD: Final = PartitionNotHeldError().reason


class StateWriter:
    """Reads what is posted, takes it to its owners, and answers."""

    def __init__(
        self, partitions: PartitionManager, producer: StateProducer, forwarder: Forwarder
    ) -> None:
        self._store = partitions.view.store
        self._path = WritePath(partitions, producer)
        self._forwarder = forwarder

    async def post(self, request: web.Request) -> web.Response:
        """Write changes and answer with their places when they are durable."""
        traceparent.set(checked(request.headers.get(HEADER, "")))
        body, dump = await read_json(request, parse_written)
        is_forwarded = FORWARDED in request.headers
        guards = read_guards(request.headers)
        is_check = is_forwarded and isinstance(body, dict) and _TO_CHECK in body
        body = {"changes": body[_TO_CHECK]} if is_check else body
        changes = self._changes_of(body, dump, request.query.getall("token", []), guards)
        return await self._answer(
            WriteRequest(changes, guards),
            is_forwarded=is_forwarded,
            is_dry_run=is_check or is_dry_run(request),
        )

    async def write(self, changes: list[Written]) -> web.Response:
        """Answer as if changes had been posted; raises `InvalidChangeError`."""
        checked_changes = self._changes_of({"changes": changes}, dump_document, [], Guards())
        return await self._answer(WriteRequest(checked_changes))

    async def _answer(
        self, request: WriteRequest, *, is_forwarded: bool = False, is_dry_run: bool = False
    ) -> web.Response:
        attempt = partial(self._attempt, request, is_forwarded=is_forwarded, is_dry_run=is_dry_run)
        try:
            return await self._forwarder.at_owner(attempt, is_forwarded=is_forwarded)
        except PartitionNotHeldError as error:
            return answer_of(Report([Failure.of(error)] * len(request.changes), {}))

    async def _attempt(
        self, request: WriteRequest, *, is_forwarded: bool, is_dry_run: bool
    ) -> web.Response:
        """Raise `PartitionNotHeldError` if nothing was stored for lack of an owner."""
        changes, guards = request
        indexes = self._by_owner(changes, is_forwarded=is_forwarded)
        if is_dry_run or len(indexes) > 1:
            refusals = await gather(map(self._check_at, indexes, _divided(request, indexes)))
            if refusal := next(filter(None, refusals), None):
                _raise_if_ownerless([refusal])
                return answer_of(Report([refusal._replace(may_be_stored=False)] * len(changes), {}))
        if is_dry_run:
            return web.json_response({"stored": [], "is_dry_run": True})
        if len(indexes) == 1:
            (owner,) = indexes
            report = await self._write_at(owner, request)
        else:
            # All owners store their parts although the client has left, so its retry finds them.
            writing = asyncio.gather(*map(self._write_at, indexes, _divided(request, indexes)))
            report = Report.joined(indexes.values(), await asyncio.shield(writing))
        _raise_if_ownerless(report.outcomes)
        tokens = {change.written["token"]: change.token for change in changes if change.token}
        return answer_of(report, tokens.values(), has_key=bool(guards.key))

    def _changes_of(self, body: Any, dump: Dump, tokens: list[str], guards: Guards) -> list[Change]:
        """Return a body's changes; a token of the request is one of each.

        Raises:
            InvalidChangeError: One is not well-formed, or something beside them would be ignored.
        """
        changes = body.get("changes", [body]) if isinstance(body, dict) else None
        if not isinstance(changes, list) or not 0 < len(changes) <= CHANGES_PER_POST_MAX:
            raise InvalidChangeError(
                "body", body, f'send one change, or {{"changes": [1 to {CHANGES_PER_POST_MAX}]}}'
            )
        if "changes" in body:
            beside = {name: value for name, value in body.items() if name != "changes"}
            tokens = [*tokens, beside.pop("token", None) or ""]
            for name in beside.keys() & CHANGE_FIELDS - {"type"}:
                raise InvalidChangeError(name, beside[name], "move it into one of the changes")
            refuse_in_body(beside, 'beside "changes" only "token" counts; dry_run is a parameter')
        check_count(guards, changes)
        common = read_tokens(tokens, self._store.partition_count)
        common_text = write_token(common) if common else ""
        checked_changes = []
        for written in changes:
            take_guarded(written, guards)
            check_form(written)
            content, token = Content.of(written, dump), common
            if written.get("token"):
                token = read_tokens([*tokens, written["token"]], self._store.partition_count)
                written["token"] = write_token(token)
            elif common:
                written["token"] = common_text
            partition = self._store.partition_of(written["entity"])
            checked_changes.append(Change(written, written["entity"], partition, content, token))
        return checked_changes

    def _by_owner(self, changes: Sequence[Change], *, is_forwarded: bool) -> dict[str, list[int]]:
        """Return the indexes of changes by their owner's address; ours is empty."""
        indexes: dict[str, list[int]] = {}
        for index, change in enumerate(changes):
            is_here = is_forwarded or change.partition in self._store.partitions
            owner = "" if is_here else self._forwarder.owner_of(change.partition)
            indexes.setdefault(owner, []).append(index)
        return indexes

    async def _check_at(self, owner: str, request: WriteRequest) -> Failure | None:
        """Return why a node would refuse its changes; nothing is stored."""
        try:
            if (answer := await self._forward(owner, _TO_CHECK, request)) is None:
                await self._path.write(request, is_dry_run=True)
            elif error := answer[1].get("error"):
                if not error["message"].startswith(f"{_TO_CHECK} ="):
                    return Failure(answer[0], error["reason"], error["message"])
                if request.guards.needs_owner:
                    return Failure.of(_too_old(owner))
                await self._path.check_for_older(request)
        except OutcomeUnknownError as cause:  # the answer is lost, but a check stores nothing
            return Failure.of(PartitionNotHeldError(str(cause)))
        except DwcpError as cause:
            return Failure.of(cause)
        return None

    async def _write_at(self, owner: str, request: WriteRequest) -> Report:
        """Return what became of a node's changes."""
        try:
            if answer := await self._forward(owner, "changes", request):
                return report_in(*answer, len(request.changes))
            return Report.of(await self._path.write(request))
        except DwcpError as error:
            return Report([Failure.of(error)] * len(request.changes), {})

    async def _forward(
        self, owner: str, name: str, request: WriteRequest
    ) -> tuple[int, dict[str, Any]] | None:
        """Return another owner's answer to changes under a name; None if it is up to this node."""
        guards = request.guards
        if not owner:
            if guards.needs_owner and self._forwarder.lacks_state_nodes:
                raise NotYetError("a key or condition needs a running node with state.enabled")
            return None
        changes = [change.written for change in request.changes]
        if not guards.needs_owner:
            return await self._forwarder.post(owner, {name: changes})
        marked = [change | {GUARDED: True} for change in changes]
        answer = await self._forwarder.post(owner, {name: marked}, guard_headers(guards))
        if answer is None:
            raise PartitionNotHeldError(
                f"a key or condition needs the entity's owner, and {owner} takes no writes from "
                "this node now: try again"
            )
        if answer[1].get("error", {}).get("message", "").startswith(f"{GUARDED} ="):
            raise _too_old(owner)
        return answer


def _divided(request: WriteRequest, indexes: Mapping[str, list[int]]) -> Iterator[WriteRequest]:
    for own in indexes.values():
        yield WriteRequest([request.changes[index] for index in own], request.guards)


def _raise_if_ownerless(outcomes: Sequence[Outcome]) -> None:
    unstored = [one for one in outcomes if isinstance(one, Failure) and not one.may_be_stored]
    if len(unstored) == len(outcomes) and all(one.reason == _NOT_HELD for one in unstored):
        raise PartitionNotHeldError(unstored[0].message)


def _too_old(owner: str) -> InvalidChangeError:
    remedy = f"the entity's owner, {owner}, would ignore a key or condition: upgrade it"
    return InvalidChangeError(GUARDED, value=True, remedy=remedy)
