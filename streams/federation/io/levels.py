"""Follows the levels of a region's nodes and of other regions. See `schemas.levels`."""

import asyncio
import contextlib
import time
from collections.abc import Collection
from typing import Final, NoReturn

from connectors.log import Log
from connectors.records import records_until
from connectors.retries import Retries
from connectors.timing import Wakeup
from schemas.errors import LogError
from schemas.levels import LOWEST_LEVEL, OWN_LEVEL, Feature, Readers
from streams.federation.io.membership import Membership
from streams.federation.levels import NAMES_MAX, RETIRE, Awaited, NodeLevels
from streams.federation.standings import Standing
from streams.ownership.assignment import Member
from streams.security.audit import read_act, write_act
from streams.topics import AUDIT

LOAD_S: Final = 3.0
READ_S: Final = 30.0  # a retirement, or a start in another group, causes no rebalance


class Levels:
    """One node's view of the levels. Its own start must be in the audit log before it is used.

    Attributes:
        region_level: The lowest level of the region's nodes; until that is read, the lowest of all.
    """

    def __init__(self, log_: Log, membership: Membership) -> None:
        self.region_level = LOWEST_LEVEL
        self._log = log_
        self._membership = membership
        self._nodes = NodeLevels()
        self._next_offset = 0
        self._is_read = False
        self._reading = asyncio.Lock()
        self._rebalanced = Wakeup()

    async def load(self) -> None:
        """Read the audit log if that is quick. A long or damaged one must not delay a start."""
        with contextlib.suppress(LogError, TimeoutError):
            async with asyncio.timeout(LOAD_S):
                await self.catch_up()

    async def require(self, feature: Feature) -> None:
        """Return if all nodes that must read a feature have its level.

        Raises:
            UpgradeAwaitedError: Names those that do not.
            LogError: Kafka is away.
        """
        await self.catch_up()
        awaited = self._below(feature.level)
        if feature.readers is not Readers.FEDERATION:
            awaited = awaited._replace(regions=(), unheard=())
        awaited.refuse(feature)

    async def is_lacking(self, feature: Feature) -> bool:
        """Tell whether a node or a region is known to lack a feature; raises `LogError`.

        Unlike `require`, this does not count a region that has never been heard of.
        """
        if not self._is_read:
            await self.catch_up()
        awaited = self._below(feature.level)
        return bool(awaited.nodes or (awaited.regions and feature.readers is Readers.FEDERATION))

    def to_json(self) -> dict[str, object]:
        """Return `level` of the node's status."""
        awaited = self._below(OWN_LEVEL)._replace(unheard=())  # status reports their silence
        return {
            "node": OWN_LEVEL,
            "region": self.region_level,
            "federation": min([self.region_level, *self._membership.levels().values()]),
            "older_nodes": awaited.nodes[:NAMES_MAX],
            "older_regions": [*awaited.regions[:NAMES_MAX]],
            "remedy": awaited.text,
        }

    async def retire(self, names: Collection[str], by_node: str) -> set[str]:
        """Stop counting those of these nodes that are absent, and return them; raises LogError."""
        await self.catch_up()
        if retired := self._nodes.absent.intersection(names):
            act = {"node": by_node, "who": "DWCP", "right": "Kafka", "act": RETIRE}
            content = {"nodes": sorted(retired)}
            await write_act(self._log, self._membership.region, time.time(), act, content)
            await self.catch_up()
        return retired

    def assign(self, members: Collection[Member]) -> None:
        """Follow a rebalance of the node's consumer group."""
        self._nodes.members = members
        self._update()
        self._rebalanced.set()

    async def run(self) -> NoReturn:
        """Keep reading the audit log."""
        retries = Retries("levels.unread", is_optional=True)
        await retries.repeat(self.catch_up, READ_S, sleep=self._rebalanced.sleep)

    async def catch_up(self) -> None:
        """Read the starts and retirements that are stored by now; raises LogError."""
        async with self._reading:
            ends = await self._log.end_offsets(AUDIT)
            if self._is_read and ends[0] == self._next_offset:
                return
            starts = await self._log.start_offsets(AUDIT)
            if self._next_offset <= ends[0]:  # else the topic was created anew
                starts = {0: max(starts[0], self._next_offset)}
            async for _, record in records_until(self._log, AUDIT, starts, ends):
                self._nodes.note(read_act(record.value or b""))
                self._next_offset = record.offset + 1
            self._next_offset = ends[0]
            self._is_read = True
            self._update()

    def _update(self) -> None:
        if not self._is_read:
            return
        self.region_level = min(self._nodes.older.values(), default=OWN_LEVEL)
        if self._nodes.members:  # the audit log may have expired the starts of running nodes
            self._membership.declare_level(self.region_level)

    def _below(self, level: int) -> Awaited:
        nodes = {node for node, own in self._nodes.older.items() if own < level}
        regions = {region for region, own in self._membership.levels().items() if own < level}
        left = self._membership.with_standing(Standing.LEFT)  # no link tells of their upgrades
        unheard = regions - (self._membership.directory.entries.keys() - left)
        absent = nodes & self._nodes.absent
        return Awaited(sorted(nodes), sorted(absent), sorted(regions - unheard), sorted(unheard))
