"""Earlier releases are upgraded node by node under writes, and then rolled back."""

import asyncio
import contextlib
import itertools
import os
from functools import partial
from unittest.mock import patch

import pytest
from confluent_kafka import TopicPartition

import dwcp
from dwcp.client.http import get_json, post_json
from schemas.errors import NodeError
from tests.harness.asking import eventually
from tests.harness.regions import Regions, running
from tests.harness.releases import FIFTH, FOURTH, SECOND, SIXTH, THIRD, cached_release
from tests.harness.stock import StockKafka
from tests.harness.upgrade.load import Load, StateLoad, TopicLoad

OLD, NEW = "0.1.0", dwcp.__version__
COMMITS = {OLD: SECOND, "0.2.0": THIRD, "0.3.0": FOURTH, "0.4.0": FIFTH, "0.5.0": SIXTH}
# A version, the node of each region that restarts with it, and the region where that one is killed.
STEPS = [
    (NEW, {"west": 0}, None),  # an old group leader
    (NEW, {"west": 1}, "west"),  # west spreads its work, and east is still old
    # Each release links with the new node of west, and takes a part of its work back.
    ("0.2.0", {"east": 0, "west": 0}, "west"),
    ("0.3.0", {"east": 0, "west": 0}, None),
    ("0.4.0", {"east": 0, "west": 0}, None),
    ("0.5.0", {"east": 0, "west": 0}, None),
    (NEW, {"east": 0, "west": 0}, None),
    (OLD, {"west": 1}, "west"),  # a new group leader
    (OLD, {"west": 0}, None),
    (OLD, {"east": 0}, None),
]


class KeyLoad(Load):
    """Increments a linearizable key, retrying within a session while nodes restart."""

    name = "a key"

    def __init__(self, region):
        self._nodes = region.nodes

    async def connect(self, _stack):
        self._session = (await self._post("/sessions/default", {}))["session"]

    async def write(self):
        command = {"add": 1, "session": self._session, "sequence": self.written + 1}
        assert int((await self._post("/kv/default/count", command))["value"]) == self.written + 1

    async def has_arrived(self, rounds):
        answers = [await get_json(node.url, "/kv/default/count") for node in self._nodes]
        return all(int(answer["value"] or 0) >= rounds for answer in answers)

    async def _post(self, path, body):
        answer = {}

        async def is_answered():
            url = next(node.url for node in self._nodes if node.is_running)
            answer.update(await post_json(url, path, body))
            return True

        await eventually(is_answered, path)
        return answer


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


async def check_service_log(region, indexes):
    """Each node appends to its region's log, and the other region confirms."""
    for node in region.nodes:
        body = {"entries": [{"term": 1, "index": next(indexes)}], "wait": "all"}
        append = partial(post_json, node.url, f"/logs/of-{region.name}", body)
        await eventually(append, f"a confirmed append at {node.name}")


async def check_service_logs(east, west, indexes):
    statuses = [await get_json(node.url, "/status") for node in (*east.nodes, *west.nodes)]
    versions = {status["version"] for status in statuses}
    if not versions <= {NEW, "0.4.0", "0.5.0"}:
        return
    await asyncio.gather(*(check_service_log(region, indexes[region]) for region in (east, west)))
    if "0.5.0" in versions:  # each release then reads the other's records of failover
        for node in (east.nodes[0], west.nodes[1]):
            body = {"entries": [{"term": 1, "index": 1}], "failover": True, "wait": "all"}
            append = partial(post_json, node.url, f"/logs/failover-{node.name}", body)
            await eventually(append, f"a log with failover at {node.name}")
    if "0.4.0" in versions:
        with pytest.raises(NodeError, match="on every node of west"):
            await post_json(west.nodes[1].url, "/logs/of-west", {"failover": True})


async def restart(region, number, version):
    await region.nodes[number].stop()
    await region.start_node(number)
    assert (await get_json(region.nodes[number].url, "/status"))["version"] == version


async def test_an_upgrade_and_a_rollback_lose_and_repeat_nothing(tmp_path):
    environments = {version: cached_release(commit).env for version, commit in COMMITS.items()}
    # On a busy machine, 0.1.0 cannot commit a backlog within the default 10 s, and never recovers.
    patient = {"group": {"transaction_timeout_s": 30}}
    cluster = Regions(tmp_path, node_count=2, node_config=patient)
    east, west = regions = cluster.regions.values()
    del east.nodes[1:]
    topics = [
        TopicLoad(east, west, {"orders": 5, "audit": 1}),
        TopicLoad(west, east, {"payments": 4}),
    ]
    loads = [*topics, *(StateLoad(r, cluster.urls.values()) for r in regions), KeyLoad(west)]
    indexes = {region: itertools.count(1) for region in regions}

    async def check(step):
        await asyncio.gather(*(load.check(step) for load in loads))
        await asyncio.gather(*(check_group(t, home, step) for t in topics for home in regions))
        await check_service_logs(east, west, indexes)

    async with contextlib.AsyncExitStack() as stack:
        with patch.dict(os.environ, environments[OLD]):
            stack.enter_context(running(cluster))
        for load in loads:
            await load.start(stack)
        for region in regions:
            group = {"group": f"readers-{region.name}", "home": region.name}
            await post_json(region.url, "/mirror/groups", group)
            assert (await get_json(region.url, "/status"))["version"] == OLD
        await check("before the upgrade")

        for version, numbers, killed in STEPS:
            if killed:
                cluster.regions[killed].nodes[numbers[killed]].kill()
            with patch.dict(os.environ, environments.get(version, {})):
                await asyncio.gather(
                    *(
                        restart(cluster.regions[name], number, version)
                        for name, number in numbers.items()
                    )
                )
            await check(f"{numbers} on {version}")

        for load in loads:
            await load.stop()
        await check("after the last write")
