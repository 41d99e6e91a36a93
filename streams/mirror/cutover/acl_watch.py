"""Notices when the ACLs of a grant or a fence disappear, also after the cutover has ended."""

import asyncio
import contextlib
from collections.abc import Collection

import structlog

from connectors.acls import Resource
from connectors.timing import now_s
from schemas.errors import LogError
from streams.links.io.queries import Json, QueryError
from streams.mirror.cutover.clusters import Clusters
from streams.mirror.cutover.standby_rights import READ_S, RETRY_S, pause_after
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.model.readiness_rows import RegionAcl, VanishedAcl
from streams.mirror.protocol import query_kinds
from streams.mirror.rights.comparison import acl_rows
from streams.mirror.rights.ledger import Entry, Purpose
from streams.mirror.rights.policy import Hints

log = structlog.get_logger(__name__)


class AclWatch:
    """Watches our cluster and the live `peers`, but reads only those in which ACLs were added."""

    def __init__(self, clusters: Clusters, inspector: Inspector, peers: Collection[str]) -> None:
        self._clusters = clusters
        self._ledger = clusters.ledger
        self._inspector = inspector
        self._peers = peers
        self._vanished: dict[str, list[Entry]] = {}
        self._errors: dict[str, str] = {}
        self._due_s: dict[str, float] = {}
        inspector.queries.handlers[query_kinds.ADDED_ACLS] = self._answer

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            due = [name for name in self._regions() if now_s() >= self._due_s.get(name, 0)]
            await self.check(due)
            await asyncio.sleep(RETRY_S)

    async def check(self, regions: Collection[str]) -> None:
        """Read these clusters now."""
        await asyncio.gather(*map(self._ask_peer, regions))
        await asyncio.gather(*map(self._check, regions))

    def rows(self) -> list[VanishedAcl]:
        """Return the ACLs that have disappeared, as `acl_rows` with `region` and `purpose`."""
        return [
            {"region": region, "purpose": purpose, **row}
            for region in self._regions()
            for purpose in (Purpose.FENCE, Purpose.GRANT)
            for row in acl_rows(e.acl for e in self._gone(region) if e.purpose == purpose)
        ]

    def doubts(self) -> dict[str, str]:
        """Return why the added ACLs could not be checked, by region."""
        return {
            region: error
            for region in self._regions()
            if (error := self._errors.get(region, "they have not been read yet"))
            and self._ledger.expected(region)
        }

    async def forget(self) -> list[RegionAcl]:
        """Stop expecting what has disappeared or cannot be checked; raises LogError."""
        await self.check(regions := self._regions())
        rows: list[RegionAcl] = []
        for region in regions:
            entries = self._ledger.expected(region) if self._errors[region] else self._gone(region)
            acls = sorted(entry.acl for entry in entries)
            await self._ledger.note(region, acls, Purpose.ENDED)
            rows += ({"region": region, **row} for row in acl_rows(acls))
        return rows

    def _regions(self) -> list[str]:
        return sorted({self._clusters.region, *self._peers})

    def _gone(self, region: str) -> list[Entry]:
        return [*filter(self._ledger.is_current, self._vanished.get(region, ()))]

    async def _check(self, region: str) -> None:
        try:
            self._vanished[region], self._errors[region] = await self._find(region), ""
            pause_s = RETRY_S if self._vanished[region] else READ_S
        except LogError as error:
            self._errors[region], pause_s = str(error), pause_after(error)
        self._due_s[region] = now_s() + pause_s

    async def _find(self, region: str) -> list[Entry]:
        await self._ledger.save_learned()
        if not (entries := self._ledger.expected(region)):
            return []
        policy = await self._clusters.policy(region, Hints())
        vanished = sorted(entry for entry in entries if policy.lacks(entry.acl))
        if vanished:  # another region may just have lifted or forgotten them
            await asyncio.gather(*map(self._ask_peer, self._regions()))
        if vanished and region in self._clusters.logs:
            topics = {*await self._clusters.logs[region].list_topics()}
            on_topics = (entry.acl for entry in vanished if entry.acl.resource == Resource.TOPIC)
            of_deleted = [acl for acl in on_topics if acl.name not in topics]
            await self._ledger.note(region, of_deleted, Purpose.ENDED)
        return vanished

    async def _ask_peer(self, region: str) -> None:
        # A region may have no link, and `DirectSource` follows the ledger of a direct source.
        with contextlib.suppress(QueryError):
            reply = await self._inspector.queries.ask(region, query_kinds.ADDED_ACLS, {})
            for key, value in reply["settings"]:
                try:
                    self._ledger.learn(key, value)
                except (TypeError, ValueError) as error:
                    log.warning("settings.unreadable", key=key, error=str(error))

    async def _answer(self, peer: str, _: Json) -> Json:
        settings = [
            entry.setting()
            for entry in self._ledger.entries()
            if entry.region in (peer, self._clusters.region)
            and self._clusters.is_visible(entry.acl, peer)
        ]
        return {"settings": settings}
