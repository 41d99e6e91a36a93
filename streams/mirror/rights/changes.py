"""Changes ACLs in an order in which a crash neither leaks access nor shuts readers out."""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence

from connectors.acls import Acl, Resource
from connectors.log import Log
from schemas.errors import InvalidChangeError, LogUnavailableError
from streams.mirror.rights.fence import denies_everyone
from streams.mirror.rights.ledger import Ledger, Purpose
from streams.mirror.rights.policy import EVERYONE
from streams.mirror.rights.receipts import PREFIX, receipt, receipted

Audit = Callable[[Sequence[Acl], Sequence[Acl]], Awaitable[None]]
"""Records the ACLs that are about to be added and removed."""


class AclChanges:
    """For one cluster. Its coroutines may be repeated, and raise LogError."""

    def __init__(self, region: str, log_: Log, audit: Audit, ledger: Ledger) -> None:
        self._region = region
        self._ledger = ledger
        self._log = log_
        self._audit = audit

    async def check(self) -> None:
        """Raise unless we may change ACLs, by deleting one that cannot exist."""
        nowhere = (Resource.TOPIC, PREFIX, False)
        await self._log.change_acls([], [Acl(*nowhere, EVERYONE, "*", "WRITE", is_allowed=False)])

    async def grant(self, acls: Sequence[Acl]) -> None:
        """Add ACLs for good."""
        allows, denials = _split(acls)
        await self._audit(acls, ())
        async with self._noting(acls, Purpose.GRANT):
            for added in (denials, allows):
                await self._change(added, ())

    async def fence(self, acls: Sequence[Acl]) -> None:
        """Add ACLs that `lift` removes again, in place of an earlier denial for everyone.

        Raises:
            InvalidChangeError: One of them named DWCP's own principal; all were removed again.
        """
        topics = {acl.name for acl in acls} - {acl.name for acl in filter(denies_everyone, acls)}
        writable = topics - await self._log.unwritable(topics)
        await self._audit(acls, ())
        await self._change([*map(receipt, acls)], ())
        async with self._noting(acls, Purpose.FENCE):
            for added in _split(acls):
                await self._change(added, ())
        if await self._log.unwritable(writable):
            await self._undo_own_fence(acls, writable)
        earlier = {*await self.fence_of([acl.name for acl in acls])} - {*acls}
        await self.lift(sorted(filter(denies_everyone, earlier)))

    async def fence_of(self, topics: Collection[str]) -> list[Acl]:
        """Return what `fence` has added to these topics or was about to, even if it is gone."""
        authorizer, names = await self._log.authorizer(), {*topics}
        if authorizer is None:
            return []
        noted = {e.acl for e in self._ledger.expected(self._region) if e.purpose == Purpose.FENCE}
        return sorted(acl for acl in receipted(authorizer.acls) | noted if acl.name in names)

    async def lift(self, acls: Sequence[Acl]) -> None:
        """Remove what `fence_of` has returned."""
        allows, denials = _split(acls)
        await self._audit((), acls)
        await self._ledger.note(self._region, acls, Purpose.ENDED)
        for removed in (denials, allows, [*map(receipt, acls)]):
            await self._change((), removed)

    async def _undo_own_fence(self, acls: Sequence[Acl], writable: Collection[str]) -> None:
        """Kafka does not tell a client its principal: ours is the one whose DENY has stopped us."""
        allows, denials = _split(acls)
        own = ""
        for principal in sorted({acl.principal for acl in denials}):
            await self.lift([acl for acl in denials if acl.principal == principal])
            if not own and not await self._log.unwritable(writable):
                own = principal
        await self.lift(allows)
        remedy = (
            f"that is DWCP's own principal in {self._region}, which the mirror back needs. The "
            "fence was removed again: repeat the command with --ignore and that principal"
        )
        raise InvalidChangeError("fence", own, remedy)

    @contextlib.asynccontextmanager
    async def _noting(self, acls: Sequence[Acl], purpose: Purpose) -> AsyncIterator[None]:
        """Expect ACLs only once they are added, or they would seem to have disappeared."""
        try:
            yield
        except LogUnavailableError:  # they may exist, and a repeated command would then skip them
            await self._ledger.note(self._region, acls, purpose)
            raise
        await self._ledger.note(self._region, acls, purpose)

    async def _change(self, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
        if added or removed:
            await self._log.change_acls(added, removed)


def _split(acls: Sequence[Acl]) -> tuple[list[Acl], list[Acl]]:
    return [acl for acl in acls if acl.is_allowed], [acl for acl in acls if not acl.is_allowed]
