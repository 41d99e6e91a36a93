"""Answers `POST /state`: each change goes through the node that holds its entity.

That node has applied all that a reader of this region may have seen, so whoever overwrites what he
read wins, a discard removes what was shown, and documents of an entity follow each other in one
producer. Where it cannot be reached, this node writes itself, unless the request has a key or a
condition.

A node checks all its changes before it stores one (`streams.state.writes`). If a request has
several owners, all of them check their changes first, so a refusal stores nothing. That takes no
lock: what changes between the two rounds can still fail a part, and `write_outcomes` says which.
"""

import asyncio
from typing import Any, Final

from aiohttp import web

from connectors.producer import StateProducer
from connectors.tracing import HEADER, checked, traceparent
from schemas.errors import (
    DwcpError,
    InvalidChangeError,
    NotYetError,
    OutcomeUnknownError,
    PartitionNotHeldError,
)
from schemas.tokens import Positions, join_all, write_token
from schemas.written_changes import CHANGE_FIELDS, check_written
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
_UNGUARDED: Final = Guards()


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
        body, is_forwarded = await read_json(request), FORWARDED in request.headers
        guards = read_guards(request.headers)
        is_check = is_forwarded and isinstance(body, dict) and _TO_CHECK in body
        body = {"changes": body[_TO_CHECK]} if is_check else body
        changes = self._changes_of(body, request.query.getall("token", []), guards)
        writing = self.write(
            changes, guards, is_forwarded=is_forwarded, is_dry_run=is_check or is_dry_run(request)
        )
        # All owners store their parts although the client has left, so its retry finds them.
        return await (asyncio.shield(writing) if guards.needs_owner else writing)

    async def write(
        self,
        changes: list[Written],
        guards: Guards = _UNGUARDED,
        *,
        is_forwarded: bool = False,
        is_dry_run: bool = False,
    ) -> web.Response:
        """Write well-formed changes, each at the node that holds its entity, all nodes at once."""

        async def attempt() -> web.Response:
            numbers = self._by_owner(changes, is_forwarded=is_forwarded)
            return await self._write_parts(changes, numbers, guards, is_dry_run=is_dry_run)

        try:
            return await self._forwarder.at_owner(attempt, is_forwarded=is_forwarded)
        except PartitionNotHeldError as error:
            return answer_of(Report([Failure.of(error)] * len(changes), {}))

    async def _write_parts(
        self,
        changes: list[Written],
        numbers: dict[str, list[int]],
        guards: Guards,
        *,
        is_dry_run: bool,
    ) -> web.Response:
        """Raise `PartitionNotHeldError` if nothing was stored for lack of an owner."""
        parts = [(owner, [changes[n] for n in own], guards) for owner, own in numbers.items()]
        if is_dry_run or len(parts) > 1:
            refusals = await gather(self._check_at(*part) for part in parts)
            if refusal := next(filter(None, refusals), None):
                _raise_if_ownerless([refusal])
                return answer_of(Report([refusal._replace(may_be_stored=False)] * len(changes), {}))
        if is_dry_run:
            return web.json_response({"stored": [], "is_dry_run": True})
        reports = await gather(self._write_at(*part) for part in parts)
        seen = self._read_tokens(*(change.get("token", "") for change in changes))
        outcomes: dict[int, Outcome] = {}
        unreviewed: list[int] = []
        for own, report in zip(numbers.values(), reports, strict=True):
            outcomes.update(zip(own, report.outcomes, strict=True))
            unreviewed += [own[index] for index in report.unreviewed]
            seen = join_all(seen, report.seen)
        in_order = [outcomes[number] for number in range(len(changes))]
        _raise_if_ownerless(in_order)
        return answer_of(Report(in_order, seen, unreviewed), has_key=bool(guards.key))

    def _changes_of(self, body: Any, tokens: list[str], guards: Guards) -> list[Written]:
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
        for change in changes:
            take_guarded(change, guards)
            check_written(change)
            if positions := self._read_tokens(*tokens, change.get("token", "")):
                change["token"] = write_token(positions)
        return changes

    def _read_tokens(self, *tokens: str) -> Positions:
        return read_tokens(tokens, self._store.partition_count)

    def _by_owner(self, changes: list[Written], *, is_forwarded: bool) -> dict[str, list[int]]:
        """Return the indexes of changes by their owner's address; ours is empty."""
        numbers: dict[str, list[int]] = {}
        for number, change in enumerate(changes):
            partition = self._store.partition_of(change["entity"])
            is_here = is_forwarded or partition in self._store.partitions
            owner = "" if is_here else self._forwarder.owner_of(partition)
            numbers.setdefault(owner, []).append(number)
        return numbers

    async def _check_at(self, owner: str, changes: list[Written], guards: Guards) -> Failure | None:
        """Return why a node would refuse its changes; nothing is stored."""
        try:
            if (answer := await self._forward(owner, _TO_CHECK, changes, guards)) is None:
                await self._path.write(self._request(changes, guards), is_dry_run=True)
            elif error := answer[1].get("error"):
                if not error["message"].startswith(f"{_TO_CHECK} ="):
                    return Failure(answer[0], error["reason"], error["message"])
                if guards.needs_owner:
                    return Failure.of(_too_old(owner))
                await self._path.check_for_older(self._request(changes, guards))
        except OutcomeUnknownError as cause:  # the answer is lost, but a check stores nothing
            return Failure.of(PartitionNotHeldError(str(cause)))
        except DwcpError as cause:
            return Failure.of(cause)
        return None

    async def _write_at(self, owner: str, changes: list[Written], guards: Guards) -> Report:
        """Return what became of a node's changes."""
        try:
            if answer := await self._forward(owner, "changes", changes, guards):
                return report_in(*answer, len(changes))
            return Report.of(await self._path.write(self._request(changes, guards)))
        except DwcpError as error:
            return Report([Failure.of(error)] * len(changes), {})

    async def _forward(
        self, owner: str, name: str, changes: list[Written], guards: Guards
    ) -> tuple[int, dict[str, Any]] | None:
        """Return another owner's answer to changes under a name; None if it is up to this node."""
        if not owner:
            return None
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

    def _request(self, changes: list[Written], guards: Guards) -> WriteRequest:
        """Return changes as this node's write path takes them."""
        if guards.needs_owner and self._forwarder.lacks_state_nodes:
            raise NotYetError("a key or condition needs a running node with state.enabled")
        partition_of = self._store.partition_of
        parsed = [Change.of(change, partition_of(change["entity"])) for change in changes]
        return WriteRequest(parsed, guards)


def _raise_if_ownerless(outcomes: list[Outcome]) -> None:
    reason = PartitionNotHeldError().reason
    unstored = [one for one in outcomes if isinstance(one, Failure) and not one.may_be_stored]
    if len(unstored) == len(outcomes) and all(one.reason == reason for one in unstored):
        raise PartitionNotHeldError(unstored[0].message)


def _too_old(owner: str) -> InvalidChangeError:
    remedy = f"the entity's owner, {owner}, would ignore a key or condition: upgrade it"
    return InvalidChangeError(GUARDED, value=True, remedy=remedy)
