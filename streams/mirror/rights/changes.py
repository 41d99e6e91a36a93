"""Changes ACLs in an order in which a crash neither leaks access nor shuts readers out."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final

from connectors.acls import Acl, Resource
from connectors.log import Log
from schemas.errors import LogUnavailableError
from streams.mirror.rights.fence import denies_everyone
from streams.mirror.rights.policy import EVERYONE
from streams.mirror.rights.receipts import PREFIX, receipt, receipted

POLL_S: Final = 0.2
POLLS: Final = 50  # until a broker lists what the controller has stored

Audit = Callable[[Sequence[Acl], Sequence[Acl]], Awaitable[None]]
"""Records the ACLs that are about to be added and removed."""


class AclChanges:
    """For one cluster. Its coroutines may be repeated, and raise LogError."""

    def __init__(self, log_: Log, audit: Audit) -> None:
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
        for added in (denials, allows):
            await self._change(added, ())

    async def fence(self, acls: Sequence[Acl]) -> None:
        """Add ACLs that `lift` removes again, in place of an earlier denial for everyone."""
        await self._audit(acls, ())
        for added in ([*map(receipt, acls)], *_split(acls)):
            await self._change(added, ())
        earlier = {*await self.fence_of([acl.name for acl in acls])} - {*acls}
        await self.lift(sorted(filter(denies_everyone, earlier)))

    async def fence_of(self, topics: Collection[str]) -> list[Acl]:
        """Return what `fence` has added to these topics, or was about to."""
        names = {*topics}
        return sorted(acl for acl in receipted(await self._stored()) if acl.name in names)

    async def lift(self, acls: Sequence[Acl]) -> None:
        """Remove what `fence_of` has returned."""
        allows, denials = _split(acls)
        await self._audit((), acls)
        for removed in (denials, allows, [*map(receipt, acls)]):
            await self._change((), removed)

    async def _stored(self) -> set[Acl]:
        authorizer = await self._log.authorizer()
        return {*(authorizer.acls if authorizer else ())}

    async def _change(self, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
        if not (added or removed):
            return
        await self._log.change_acls(added, removed)
        for _ in range(POLLS):
            stored = await self._stored()
            if stored.issuperset(added) and stored.isdisjoint(removed):
                return
            await asyncio.sleep(POLL_S)
        raise LogUnavailableError("Kafka took a change of ACLs, but does not show it: try again")


def _split(acls: Sequence[Acl]) -> tuple[list[Acl], list[Acl]]:
    return [acl for acl in acls if acl.is_allowed], [acl for acl in acls if not acl.is_allowed]
