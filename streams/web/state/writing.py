"""Answers `POST /state`: each change goes through the node that holds its entity.

That node has applied all that a reader of this region may have seen, so whoever overwrites what he
read wins, a discard removes what was shown, and documents of an entity follow each other in one
producer. Where it cannot be reached, this node writes itself, unless the request has a key or a
condition: `guarded_write`.

A node checks all its changes before it stores one (`checking`, `_prepare`). If a request has
several owners, all of them check their changes first, so a refusal stores nothing. That takes no
lock: what changes between the two rounds can still fail a part, and `write_outcomes` says which.
"""

import asyncio
import contextlib
from collections.abc import Hashable
from typing import Any, Final, NamedTuple

from aiohttp import web

from connectors.log import NewRecord
from connectors.producer import StateProducer
from connectors.tracing import HEADER, checked, traceparent
from schemas.changes import StateChange
from schemas.errors import (
    ClockTooFarError,
    DwcpError,
    InvalidChangeError,
    NotYetError,
    PartitionNotHeldError,
    RecordTooLargeError,
)
from schemas.field_writes import field_deltas, needs_seen
from schemas.ids import Dot
from schemas.lifetimes import NEEDS_RULES_2, TTL
from schemas.patching import has_index
from schemas.state_records import MARK
from schemas.tokens import Positions, join_all, read_token, write_token
from schemas.written_changes import CHANGE_FIELDS, check_written
from streams.state.partitions.manager import PartitionManager
from streams.web.server.body import is_dry_run, read_json
from streams.web.server.demands import refuse_in_body
from streams.web.server.forwarding import FORWARDED, Forwarder
from streams.web.state.checking import EntityChecks
from streams.web.state.freshness import WAIT_S, read_tokens
from streams.web.state.guarded_write import GuardedWrite
from streams.web.state.guards import GUARDED, KEY, Guards, take_guarded
from streams.web.state.turns import Turns
from streams.web.state.write_outcomes import Failure, Outcome, answer_of, outcomes_in

CHANGES_PER_POST_MAX: Final = 1_000
# Holds the changes of a forwarded dry run. Older releases refuse it; the first ignores `dry_run`.
_TO_CHECK: Final = "changes_to_check"
Change = dict[str, Any]


class _Prepared(NamedTuple):
    """A checked change, and the stamp that it has to win over, if its entity is known here."""

    draft: StateChange
    after: int | None


class StateWriter:
    """Writes what is posted."""

    def __init__(
        self, partitions: PartitionManager, producer: StateProducer, forwarder: Forwarder
    ) -> None:
        self._store = partitions.view.store
        self._progress = partitions.view.progress
        self._checks = EntityChecks(partitions)
        self._partitions = partitions
        self._turns = Turns()
        self._producer = producer
        self._forwarder = forwarder

    async def post(self, request: web.Request) -> web.Response:
        """Write changes and answer with their places when they are durable."""
        traceparent.set(checked(request.headers.get(HEADER, "")))
        body, is_forwarded = await read_json(request), FORWARDED in request.headers
        guards = Guards.of(request.headers)
        is_check = is_forwarded and isinstance(body, dict) and _TO_CHECK in body
        body = {"changes": body[_TO_CHECK]} if is_check else body
        changes = self._changes_of(body, request.query.getall("token", []), guards)
        writing = self.write(
            changes, guards, is_forwarded=is_forwarded, is_dry_run=is_check or is_dry_run(request)
        )
        # An append goes on when its client has left, and so must its turn.
        return await (asyncio.shield(writing) if guards else writing)

    async def write(
        self,
        changes: list[Change],
        guards: Guards | None = None,
        *,
        is_forwarded: bool = False,
        is_dry_run: bool = False,
    ) -> web.Response:
        """Write well-formed changes, each at the node that holds its entity, all nodes at once."""
        numbers = self._by_owner(changes, is_forwarded=is_forwarded)
        parts = [(owner, [changes[n] for n in own], guards) for owner, own in numbers.items()]
        if is_dry_run or len(parts) > 1:
            refusals = await asyncio.gather(*(self._check_at(*part) for part in parts))
            if refusal := next(filter(None, refusals), None):
                return answer_of([refusal._replace(may_be_stored=False)] * len(changes), {})
        if is_dry_run:
            return web.json_response({"stored": [], "is_dry_run": True})
        results = await asyncio.gather(*(self._write_at(*part) for part in parts))
        seen = self._read_tokens(*(change.get("token", "") for change in changes))
        outcomes: dict[int, Outcome] = {}
        for own, (part, held) in zip(numbers.values(), results, strict=True):
            outcomes.update(zip(own, part, strict=True))
            seen = join_all(seen, held)
        return answer_of(
            [outcomes[number] for number in range(len(changes))],
            seen,
            has_key=bool(guards and guards.key),
        )

    def _changes_of(self, body: Any, tokens: list[str], guards: Guards | None) -> list[Change]:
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
        if guards:
            guards.check_count(changes)
        for change in changes:
            take_guarded(change, guards)
            check_written(change)
            if positions := self._read_tokens(*tokens, change.get("token", "")):
                change["token"] = write_token(positions)
        return changes

    def _read_tokens(self, *tokens: str) -> Positions:
        return read_tokens(tokens, self._store.partition_count)

    def _by_owner(self, changes: list[Change], *, is_forwarded: bool) -> dict[str, list[int]]:
        """Return the indexes of changes by their owner's address; ours is empty."""
        numbers: dict[str, list[int]] = {}
        for number, change in enumerate(changes):
            partition = self._store.partition_of(change["entity"])
            is_here = is_forwarded or partition in self._store.partitions
            owner = "" if is_here else self._forwarder.owner_of(partition)
            numbers.setdefault(owner, []).append(number)
        return numbers

    async def _check_at(
        self, owner: str, changes: list[Change], guards: Guards | None
    ) -> Failure | None:
        """Return why a node would refuse its changes; nothing is stored."""
        try:
            if (answer := await self._forward(owner, _TO_CHECK, changes, guards)) is None:
                await self._write_here(changes, guards, is_dry_run=True)
            elif error := answer[1].get("error"):
                if not error["message"].startswith(f"{_TO_CHECK} ="):
                    return Failure(answer[0], error["reason"], error["message"])
                await self._check_for_older(owner, changes, guards)
        except DwcpError as cause:
            return Failure.of(cause)
        return None

    async def _check_for_older(
        self, owner: str, changes: list[Change], guards: Guards | None
    ) -> None:
        """Raise what an owner of an older release would, as far as we can tell."""
        if guards:
            raise _too_old(owner)
        for change in changes:
            if TTL in change:
                raise InvalidChangeError(TTL, change[TTL], NEEDS_RULES_2)
        await self._prepare(changes, is_dry_run=True)

    async def _write_at(
        self, owner: str, changes: list[Change], guards: Guards | None
    ) -> tuple[list[Outcome], Positions]:
        """Return what became of a node's changes, and what it holds of their partitions."""
        try:
            if answer := await self._forward(owner, "changes", changes, guards):
                status, body = answer
                return outcomes_in(status, body, len(changes)), read_token(body.get("token", ""))
            outcomes, amended = await self._write_here(changes, guards, is_dry_run=False)
        except DwcpError as error:  # only before anything is sent
            return [Failure.of(error)] * len(changes), {}
        written = {one.partition for one in outcomes if isinstance(one, Dot)}
        states = self._store.partitions
        return outcomes, join_all(amended, {p: states[p].vector for p in written if p in states})

    async def _forward(
        self, owner: str, name: str, changes: list[Change], guards: Guards | None
    ) -> tuple[int, dict[str, Any]] | None:
        """Return another owner's answer to changes under a name; None if it is up to this node."""
        if not owner:
            return None
        if guards is None:
            return await self._forwarder.post(owner, {name: changes})
        marked = [change | {GUARDED: True} for change in changes]
        if (answer := await self._forwarder.post(owner, {name: marked}, guards.headers)) is None:
            raise PartitionNotHeldError(
                f"a key or condition needs the entity's owner, and {owner} takes no writes from "
                "this node now: try again"
            )
        if answer[1].get("error", {}).get("message", "").startswith(f"{GUARDED} ="):
            raise _too_old(owner)
        return answer

    async def _write_here(
        self, changes: list[Change], guards: Guards | None, *, is_dry_run: bool
    ) -> tuple[list[Outcome], Positions]:
        """Return the outcomes of changes and the ends of their amendments; none for a dry run."""
        if guards and self._forwarder.lacks_state_nodes:
            raise NotYetError("a key or condition needs a running node with state.enabled")
        await asyncio.gather(*map(self._catch_up, changes))
        async with (
            self._turns.take(_turn_of(changes, guards)),
            contextlib.AsyncExitStack() as stack,
        ):
            guarded = guards and GuardedWrite(guards, changes, self._partitions, self._producer)
            outcomes = await stack.enter_async_context(guarded.deciding()) if guarded else {}
            numbers = [number for number in range(len(changes)) if number not in outcomes]
            async with self._checks.checking([changes[n] for n in numbers]) as checked:
                effective = {n: c for n, c in zip(numbers, checked.changes, strict=True) if c}
                with_seen = self._with_seen([*effective.values()])
                drafts = await self._prepare(with_seen, is_dry_run=is_dry_run)
                if is_dry_run:
                    return [], {}
                prepared = dict(zip(effective, drafts, strict=True))
                if guarded:
                    stored = await guarded.store({n: one.draft for n, one in prepared.items()})
                else:
                    stored = await self._store_all(changes, prepared)
                confirmed, amended = await self._checks.confirm(checked, stored)
        outcomes.update(zip(numbers, confirmed, strict=True))
        return [outcomes[number] for number in range(len(changes))], amended

    async def _store_all(
        self, changes: list[Change], prepared: dict[int, _Prepared]
    ) -> list[Outcome]:
        """Store the prepared changes. The others have no effect, and get an empty batch's place."""
        sent = {number: await self._send(one) for number, one in prepared.items()}
        marks: dict[int, asyncio.Future[Dot]] = {}
        for number, change in enumerate(changes):
            if number not in sent:
                partition = self._store.partition_of(change["entity"])
                if partition not in marks:
                    marks[partition] = asyncio.ensure_future(self._mark(partition))
                sent[number] = marks[partition]
        in_order = (sent[number] for number in range(len(changes)))
        return [one if isinstance(one, Failure) else await _outcome(one) for one in in_order]

    async def _mark(self, partition: int) -> Dot:
        clock = self._partitions.view.staleness.clock(partition)
        (offset,) = await clock.append(NewRecord(None, MARK))
        return Dot(self._store.region, partition, offset, 0)

    def _with_seen(self, changes: list[Change]) -> list[Change]:
        return [change | {"token": self._seen_by(change)} for change in changes]

    async def _prepare(self, changes: list[Change], *, is_dry_run: bool = False) -> list[_Prepared]:
        """Check changes against the topic and its clock; raise `DwcpError` if one is refused."""
        prepared = [_Prepared(self._producer.draft(c), self._newest_stamp(c)) for c in changes]
        for draft, after in prepared:
            if is_dry_run or len(changes) > 1:  # one alone may fit as a chained patch
                await self._check_size(draft)
            await self._producer.wait_past(draft, after or 0)
        return prepared

    async def _catch_up(self, change: Change) -> None:
        """Wait for what the writer has read in other regions, so that what he overwrites loses.

        Raises:
            NotYetError: It does not come.
            PartitionNotHeldError: That is not known here.
        """
        partition = self._store.partition_of(change["entity"])
        read = read_token(change.get("token", "")).get(partition, {})
        others = {region: offset for region, offset in read.items() if region != self._store.region}
        overwrites = change.keys() & {"document", "patch", "remove"}
        if not others or not (
            overwrites or any(has_index(d["path"]) for d in field_deltas(change))
        ):
            return

        def lacking() -> str | None:
            if (state := self._store.partitions.get(partition)) is None:
                raise PartitionNotHeldError(
                    f"the token cannot be checked while partition {partition} has no reachable "
                    "owner: try again, or write without it"
                )
            return state.lacking(others, (), 0)

        if not await self._progress.until(lambda: lacking() is None, WAIT_S):
            origin = lacking()
            text = (
                f"this write depends on changes from {origin} that have not "
                "arrived: try again, or write in that region"
            )
            raise NotYetError(self._progress.explain(text, origin, partition))

    def _seen_by(self, change: Change) -> str:
        """Return the token of what a change's writer has seen of its partition.

        Raises:
            PartitionNotHeldError: It depends on what others wrote, and that is not known here.
        """
        partition = self._store.partition_of(change["entity"])
        token: str = change.get("token", "")
        if "document" in change or partition in read_token(token):
            return token
        if not needs_seen(field_deltas(change)):
            return token
        if (state := self._store.partitions.get(partition)) is None:
            raise PartitionNotHeldError(
                f"the version of partition {partition} is unavailable: send a token, or try again"
            )
        others = {r: offset for r, offset in state.vector.items() if r != self._store.region}
        return write_token({partition: others})  # and all that was written here

    def _newest_stamp(self, change: Change) -> int | None:
        state = self._store.partitions.get(self._store.partition_of(change["entity"]))
        if state is None:
            return None
        if self._checks.is_reviewed(state.partition):  # an amendment overrides any stamp
            return 0
        entity = state.entities.get(change["entity"])
        return 0 if entity is None or entity.newest is None else entity.newest.stamp

    async def _check_size(self, draft: StateChange) -> None:
        try:
            await self._producer.check_size(draft)
        except RecordTooLargeError as error:
            raise RecordTooLargeError(f"entity {draft['entity_id']!r}: {error}") from error

    async def _send(self, prepared: _Prepared) -> "asyncio.Future[Dot] | Failure":
        try:
            return await self._producer.send(prepared.draft, after=prepared.after)
        except DwcpError as error:
            return Failure.of(error)


def _turn_of(changes: list[Change], guards: Guards | None) -> dict[Hashable, bool]:
    """No write of its entity may overlap a conditional one, and no repeat its original."""
    is_conditional = guards is not None and guards.is_conditional
    turn: dict[Hashable, bool] = {change["entity"]: is_conditional for change in changes}
    if guards and guards.key:
        turn[KEY, guards.key] = True
    return turn


def _too_old(owner: str) -> InvalidChangeError:
    remedy = f"the entity's owner, {owner}, would ignore a key or condition: upgrade it"
    return InvalidChangeError(GUARDED, value=True, remedy=remedy)


async def _outcome(stored: "asyncio.Future[Dot]") -> Outcome:
    try:
        return await stored
    except DwcpError as error:
        return Failure.of(error, may_be_stored=isinstance(error, ClockTooFarError))
