"""The last release is upgraded node by node under writes, and then rolled back."""

import asyncio
import contextlib
import itertools
import os
from unittest.mock import patch

import pytest
from confluent_kafka import TopicPartition

import dwcp
from dwcp.client.http import get_json, post_json
from tests.harness.asking import eventually
from tests.harness.regions import Regions, running
from tests.harness.releases import (
    PREVIOUS,
    VERSIONS,
    cached_release,
)
from tests.harness.stock import StockKafka
from tests.harness.upgrade.load import KeyLoad, LogLoad, StateLoad, TopicLoad

TODAY = "today"
# A release, the node of each region that restarts with it, and the region where that one is killed.
STEPS = [
    (TODAY, {"west": 0}, None),  # an old group leader
    (TODAY, {"west": 1}, "west"),  # east is still old
    (TODAY, {"east": 0}, None),
    # The old release links with the new node of west, and takes a part of its work back.
    (PREVIOUS, {"east": 0, "west": 0}, "west"),
    (TODAY, {"east": 0, "west": 0}, None),
    (PREVIOUS, {"west": 1}, "west"),  # a new group leader
    (PREVIOUS, {"west": 0}, None),
    (PREVIOUS, {"east": 0}, None),
]


async def check_group(load, home, step):
    """Commit at a group's home, and expect the offsets of the same records in the other region."""
    next_round = min(map(len, load.copied.values())) - 1
    # Between the two bounds in a copy there are only transaction markers and aborted records.
    in_copy = {tp: (at[next_round - 1] + 1, at[next_round]) for tp, at in load.copied.items()}
    in_source = {(t.partition(".")[2], p): (next_round,) * 2 for t, p in in_copy}
    bounds = {load.source: in_source, load.target: in_copy}
    (away,) = bounds.keys() - {home}
    group, elsewhere = f"readers-{home.name}", StockKafka(away.broker.bootstrap)

    def commit():
        with StockKafka(home.broker.bootstrap).consumer(group) as consumer:
            offsets = [TopicPartition(*tp, low) for tp, (low, _) in bounds[home].items()]
            consumer.commit(offsets=offsets, asynchronous=False)

    def is_synced():
        topics = {topic for topic, _ in bounds[away]}
        commits = {topic: elsewhere.committed(group, topic) for topic in topics}
        for (topic, partition), (low, high) in bounds[away].items():
            offset = commits[topic][partition].offset if partition in commits[topic] else 0
            assert offset <= high, f"{step}: {group} would skip records of {topic}/{partition}"
            if offset < low:
                return False
        return True

    await asyncio.to_thread(commit)
    await eventually(lambda: asyncio.to_thread(is_synced), f"{step}: {group} in {load.name}")


def starting(release):
    """Return a context manager within which nodes start with the code of a release."""
    return patch.dict(os.environ, {} if release == TODAY else cached_release(release).env)


async def check_version(node, release):
    version = dwcp.__version__ if release == TODAY else VERSIONS[release]
    assert (await get_json(node.url, "/status"))["version"] == version


class Upgrade:
    """One node in east and two in west, which mirror topics and groups and share state."""

    def __init__(self, folder, node_config):
        self.cluster = Regions(folder, node_count=2, node_config=node_config)
        self.east, self.west = self._regions = self.cluster.regions.values()
        del self.east.nodes[1:]
        self._topics = [
            TopicLoad(self.east, self.west, {"orders": 5, "audit": 1}),
            TopicLoad(self.west, self.east, {"payments": 4}),
        ]
        states = [StateLoad(region, self.cluster.urls.values()) for region in self._regions]
        self.loads = [*self._topics, *states, KeyLoad(self.west)]

    @contextlib.asynccontextmanager
    async def under_load(self, release):
        async with contextlib.AsyncExitStack() as stack:
            with starting(release):
                stack.enter_context(running(self.cluster))
            for load in self.loads:
                await load.start(stack)
            for region in self._regions:
                group = {"group": f"readers-{region.name}", "home": region.name}
                await post_json(region.url, "/mirror/groups", group)
                await check_version(region.nodes[0], release)
            await self._check("before the upgrade")
            yield
            for load in self.loads:
                await load.stop()
            await self._check("after the last write")

    async def step(self, release, numbers, killed=None):
        if killed:
            self.cluster.regions[killed].nodes[numbers[killed]].kill()
        await self.restart(release, numbers)
        await self._check(f"{numbers} on {release}")
        await eventually(self._are_levels_known, f"the levels after {numbers} on {release}")

    async def restart(self, release, numbers):
        with starting(release):
            await asyncio.gather(*(self._restart(*node, release) for node in numbers.items()))

    async def _restart(self, name, number, release):
        region = self.cluster.regions[name]
        await region.nodes[number].stop()
        await region.start_node(number)
        await check_version(region.nodes[number], release)

    async def _are_levels_known(self):
        """Each of today's nodes names exactly the nodes and regions of the last release."""
        urls = [node.url for region in self._regions for node in region.nodes]
        statuses = [await get_json(url, "/status") for url in urls]
        older = [status for status in statuses if status["version"] != dwcp.__version__]
        for status in (status for status in statuses if status not in older):
            nodes = [one["node"] for one in older if one["region"] == status["region"]]
            regions = sorted({one["region"] for one in older} - {status["region"]})
            level = status["level"]
            if (level["older_nodes"], level["older_regions"]) != (nodes, regions):
                return False
        return True

    async def _check(self, step):
        await asyncio.gather(*(load.check(step) for load in self.loads))
        groups = itertools.product(self._topics, self._regions)
        await asyncio.gather(*(check_group(load, home, step) for load, home in groups))


@pytest.mark.long_except("4")  # by then, both releases have linked, and shared a region
@pytest.mark.parametrize("step_count", [4, len(STEPS)])
async def test_an_upgrade_and_a_rollback_lose_and_repeat_nothing(tmp_path, step_count):
    upgrade = Upgrade(tmp_path, {"state": {"merge_rules": 2}})
    east, west = upgrade.east, upgrade.west
    upgrade.loads += [
        LogLoad(east, west, has_failover=False),
        LogLoad(west, east, has_failover=True),
    ]

    async with upgrade.under_load(PREVIOUS):
        loaded_count = 0
        for release, numbers, killed in STEPS[:step_count]:
            await upgrade.step(release, numbers, killed)

            if "east" in numbers:
                # Only the snapshots of the node that has just stopped hold more than it loaded.
                restored = (await get_json(east.url, "/status"))["restored"]
                assert restored["entities"] > loaded_count, f"{release} has ignored snapshots"
                loaded_count = restored["entities"]
