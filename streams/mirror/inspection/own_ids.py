"""Adds a region's schema ids to those that a comparison ignores."""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from connectors.timing import now_s
from schemas.errors import SchemaRegistryError
from streams.mirror.inspection.hashing import WHOLE, WITHOUT_POSSIBLE_IDS, Hashing, Ignored
from streams.mirror.registry.client import TIMEOUT_S, Registry
from streams.mirror.rules.rules import Rules

RETRY_S: Final = 15.0  # so that a silent registry delays a command once, not for each partition
FORGET_S: Final = 60.0  # a subject that was deleted for good counts its versions anew


async def without_registry(_peer: str, _topic: str, hashing: Hashing) -> Hashing:
    """Do as `OwnIds.add_to` for a cluster that is read directly."""
    return WITHOUT_POSSIBLE_IDS if hashing.ignored is Ignored.REGISTERED else hashing


class OwnIds:
    """The ids that a region's registry has for the subjects of its topics.

    Args:
        origin_of: Returns the region that a topic of ours is of, and its name there.
    """

    def __init__(
        self,
        region: str,
        registry: Registry | None,
        rules: Rules,
        origin_of: Callable[[str], tuple[str, str]],
    ) -> None:
        self._region = region
        self._registry = registry
        self._rules = rules
        self._origin_of = origin_of
        self._ids: dict[tuple[str, int], int] = {}  # by subject and version
        self._forget_at_s = -math.inf
        self._retry_at_s = -math.inf

    async def add_to(self, peer: str, topic: str, hashing: Hashing) -> Hashing:
        """Add the ids of one of our topics, if either region's rule translates them."""
        origin, name = self._origin_of(topic)
        if origin == self._region:  # it may have been promoted
            rule = self._rules.rule_of(peer, name)
            translates = bool(rule and rule.same_name and rule.schema_ids)
        else:
            rule = self._rules.rule_of(origin, name)
            translates = bool(rule and rule.schema_ids)
        if not hashing.is_exact or (hashing == WHOLE and not translates):
            return hashing
        has_ids_of_third_region = not translates and origin not in (self._region, peer)
        if has_ids_of_third_region or self._registry is None or now_s() < self._retry_at_s:
            return WITHOUT_POSSIBLE_IDS
        try:
            async with asyncio.timeout(TIMEOUT_S):
                key_ids = await self._of_subject(self._registry, f"{topic}-key")
                value_ids = await self._of_subject(self._registry, f"{topic}-value")
        except (SchemaRegistryError, TimeoutError):
            self._retry_at_s = now_s() + RETRY_S
            return WITHOUT_POSSIBLE_IDS
        return Hashing(Ignored.REGISTERED, hashing.key_ids | key_ids, hashing.value_ids | value_ids)

    async def _of_subject(self, registry: Registry, subject: str) -> set[int]:
        if now_s() >= self._forget_at_s:
            self._ids.clear()
            self._forget_at_s = now_s() + FORGET_S
        ids = set()
        for version in await registry.versions(subject):
            if (subject, version) not in self._ids:
                self._ids[subject, version] = await registry.id_of(subject, version)
            ids.add(self._ids[subject, version])
        return ids
