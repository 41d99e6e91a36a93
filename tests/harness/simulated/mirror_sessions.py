"""Bare `Mirror`s and the sessions between them, for tests of the mirror's protocol.

A test chooses what no node's file can: a session's slots, capabilities and rate, or a tiny window.
There are no routes and no consumer group; `mirror_regions.py` has whole nodes.
"""

import random
from dataclasses import replace

from connectors.memory import MemoryLog, MemoryWriter
from dwcp.config.mirror import MirrorConfig
from streams.mirror.mirror import Mirror
from tests.harness.simulated.mirror import SLOTS, session
from tests.harness.simulated.mirror_clusters import EastAndWest
from tests.harness.waiting import pause_s

ALL_SLOTS = frozenset(range(SLOTS))


class SlowLog(MemoryLog):
    """Its transactions take time, before they are written and before that is known."""

    async def open_writer(self, name, *_spare_names):
        await pause_s(0.01)
        return _SlowWriter(self, self._cluster, name)


class _SlowWriter(MemoryWriter):
    async def append_all(self, appends):
        await pause_s(0.05)
        offsets = await super().append_all(appends)
        await pause_s(0.05)
        return offsets


class Sessions(EastAndWest):
    """Mirrors and sessions run until a test stops them."""

    def node(self, region, rules=(), homes=(), log=MemoryLog, **settings):
        """Make a node that serves its links, but runs none of its own loops yet."""
        config = MirrorConfig.model_validate(self.configs[region])
        peers = tuple(sorted(self.kafka.keys() - {region}))
        return Mirror(
            replace(config.settings(region, peers, SLOTS), **settings),
            log(self.kafka[region]),
            [*config.rules(region), *rules],
            [*config.homes(), *homes],
        )

    def start(self, region, *rules_and_homes, **settings):
        node = self.node(region, *rules_and_homes, **settings)
        self.run(node.run(), node)
        return node

    def link(self, source, target, slots=None, dice=None, **options):
        """Open a session; `dice` choose its delay."""
        dice, slots = dice or random.Random(1), slots or source.slots
        linked = session(dice, source, target, slots, is_calm=True, **options)
        return self.run(linked, source, target)

    async def link_for(self, seconds, slots=ALL_SLOTS):
        await super().link_for(seconds, slots, random.Random(0))

    async def kill(self, node):
        """Stop a node, and leave it no time to store anything."""
        node._stores._current.clear()
        await self.stop(node)
