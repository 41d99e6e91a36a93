"""The steps of a write at any node: each change goes through the node that holds its entity.

That node has applied all that a reader of this region may have seen, so whoever overwrites what he
read wins, a discard removes what was shown, and documents of an entity follow each other in one
producer. Where it cannot be reached, this node writes itself, unless the request has a key or a
condition.

A node checks all its changes before it stores one (`path`). If a request has
several owners, all of them check their changes first, so a refusal stores nothing. That takes no
lock: what changes between check and write can still fail a part, and the result says which.
"""

import asyncio
from collections.abc import Awaitable, Collection, Sequence
from typing import Final, Protocol

from connectors.producer import StateProducer
from schemas.errors import (
    DwcpError,
    NotYetError,
    OutcomeUnknownError,
    PartitionNotHeldError,
)
from schemas.ids import Dot
from schemas.tokens import join_many
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.writes.detour_wait import DetourWait
from streams.state.writes.path import WritePath
from streams.state.writes.requests import Failed, Outcomes, WriteRequest, WriteResult
from transport.aio.gathering import gather

_HERE: Final = ""


class Owners(Protocol):
    """Knows who holds the partitions that this node does not."""

    @property
    def lacks_state_nodes(self) -> bool:
        """Whether no running node of the region takes state partitions."""

    def owner_of(self, partition: int) -> str:
        """Return the address of the other node that holds a partition; empty if none does."""


class RemotePath(Protocol):
    """The `WritePath` of other nodes."""

    async def __call__(
        self, owner: str, request: WriteRequest, *, is_dry_run: bool
    ) -> WriteResult | None:
        """Return None if the node has stored nothing and never will.

        Raises:
            DwcpError: `OutcomeUnknownError`, or why a dry run has failed.
        """


class RegionWriter:
    """Takes changes to their owners. A node has only one, because it has the `WritePath`."""

    def __init__(
        self,
        partitions: PartitionManager,
        producer: StateProducer,
        owners: Owners,
        remote: RemotePath,
        detours: DetourWait,
    ) -> None:
        self._store = partitions.view.store
        self._path = WritePath(partitions, producer, detours)
        self._owners = owners
        self._remote = remote

    async def write(
        self, request: WriteRequest, *, is_forwarded: bool = False, is_dry_run: bool = False
    ) -> WriteResult:
        """Return what became of each change. A dry run has no outcomes.

        Raises:
            PartitionNotHeldError: Nothing was stored for lack of an owner, so it can be repeated.
            DwcpError: All changes have failed alike; see `all_failed`.
        """
        indexes = self._by_owner(request, is_forwarded=is_forwarded)
        if len(indexes) == 1:
            (owner,) = indexes
            result = await self._write_at(owner, request, is_dry_run=is_dry_run)
        else:
            result = await self._write_at_several(indexes, request, is_dry_run=is_dry_run)
        first = result.outcomes.get(0)
        if isinstance(first, Failed) and all(map(_is_ownerless, result.outcomes.values())):
            raise first.error
        return result

    def _by_owner(self, request: WriteRequest, *, is_forwarded: bool) -> dict[str, list[int]]:
        """Return the indexes of the changes by their owner's address."""
        indexes: dict[str, list[int]] = {}
        for index, change in enumerate(request.changes):
            owner = _HERE
            if change.partition not in self._store.partitions:
                owner = _HERE if is_forwarded else self._owners.owner_of(change.partition)
                if not owner and request.guards.needs_owner and self._owners.lacks_state_nodes:
                    raise NotYetError("a key or condition needs a running node with state.enabled")
            indexes.setdefault(owner, []).append(index)
        return indexes

    async def _write_at_several(
        self, indexes: dict[str, list[int]], request: WriteRequest, *, is_dry_run: bool
    ) -> WriteResult:
        async def write_part(owner: str, *, is_dry_run: bool) -> WriteResult:
            part = request._replace(changes=[request.changes[index] for index in indexes[owner]])
            try:
                return await self._write_at(owner, part, is_dry_run=is_dry_run)
            except DwcpError as error:
                return all_failed(part, error)

        checks = await gather(write_part(owner, is_dry_run=True) for owner in indexes)
        for check in checks:
            if isinstance(refusal := check.outcomes.get(0), Failed):
                raise refusal.error
        if is_dry_run:
            return _joined(indexes.values(), checks)
        # All owners store their parts although the client has left, so its retry finds them.
        writing = asyncio.gather(*(write_part(owner, is_dry_run=False) for owner in indexes))
        return _joined(indexes.values(), await asyncio.shield(writing))

    def _write_at(
        self, owner: str, request: WriteRequest, *, is_dry_run: bool
    ) -> Awaitable[WriteResult]:
        if is_dry_run:
            return self._check_at(owner, request)
        return self._forward(owner, request) if owner else self._path.write(request)

    async def _check_at(self, owner: str, request: WriteRequest) -> WriteResult:
        try:
            if owner:
                return await self._forward(owner, request, is_dry_run=True)
            return await self._path.write(request, is_dry_run=True)
        except OutcomeUnknownError as error:  # the answer is lost, but a check stores nothing
            raise PartitionNotHeldError(str(error)) from error

    async def _forward(
        self, owner: str, request: WriteRequest, *, is_dry_run: bool = False
    ) -> WriteResult:
        result = await self._remote(owner, request, is_dry_run=is_dry_run)
        if result is not None:
            return result
        if request.guards.needs_owner:
            raise PartitionNotHeldError(
                f"a key or condition needs the entity's owner, and {owner} takes no writes from "
                "this node now: try again"
            )
        return await self._path.write(request, is_dry_run=is_dry_run)


def all_failed(request: WriteRequest, error: DwcpError) -> WriteResult:
    """Return the result of a write that has raised an error."""
    failed = Failed(error, may_be_stored=isinstance(error, OutcomeUnknownError))
    return WriteResult(dict.fromkeys(range(len(request.changes)), failed), {}, set())


def _is_ownerless(outcome: Dot | Failed) -> bool:
    if isinstance(outcome, Dot) or outcome.may_be_stored:
        return False
    return isinstance(outcome.error, PartitionNotHeldError)


def _joined(indexes: Collection[list[int]], results: Sequence[WriteResult]) -> WriteResult:
    """Return the result of a request, given the indexes and the result of each owner's part."""
    outcomes: Outcomes = {}
    unreviewed: set[int] = set()
    for own, result in zip(indexes, results, strict=True):
        outcomes |= {own[index]: outcome for index, outcome in result.outcomes.items()}
        unreviewed |= {own[index] for index in result.unreviewed}
    return WriteResult(outcomes, join_many(result.positions for result in results), unreviewed)
