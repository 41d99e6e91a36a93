"""Two HTTP nodes of a region in memory, with their timers, whose partitions a test moves."""

import asyncio
import contextlib
import json

from connectors.log import NewRecord
from streams import topics
from streams.ownership.assignment import MERGED_TOPIC, Assignment, Owner
from streams.state.merged.topic import MergedTopic
from streams.state.partitions.maintenance import EXPIRY_S
from streams.web.server.forwarding import Neighbours
from tests.harness.memory_region import MemoryRegion, new_cluster
from tests.harness.web_node import WebNode


class WebRegion(contextlib.AsyncExitStack):
    """The first node starts with the even partitions; `options` are those of `WebNode`."""

    def __init__(self, merge_rules=2, cluster=None, **options):
        super().__init__()
        self._merge_rules, self._options = merge_rules, options
        self.cluster, self.nodes, self._owners, self._failures = (
            cluster or new_cluster(),
            [],
            {},
            [],
        )

    async def __aenter__(self):
        for number in range(2):
            await self._start(f"node-{number}")
        for partition in range(4):
            node = self.nodes[partition % 2]
            await self._assign(partition, node)
            if self._merge_rules == 2:
                await node.manager.get(partition).switch_rules()
        await asyncio.sleep(2)
        return self

    async def __aexit__(self, *error):
        await super().__aexit__(*error)
        assert not self._failures

    def partition_of(self, entity_id):
        return self.nodes[0].manager.view.store.partition_of(entity_id)

    def owner(self, partition):
        return next(node for node in self.nodes if node.url == self._owners[partition].url)

    def other(self, partition):
        return next(node for node in self.nodes if node is not self.owner(partition))

    async def move(self, partition, *, with_snapshot=False, leaves_zombie=False):
        previous = self.owner(partition)
        if with_snapshot:
            await previous.manager.get(partition).snapshot()
        if not leaves_zombie:
            await previous.manager.release(partition)
            _announce(previous)
        await self._assign(partition, self.other(partition))

    async def produce(self, change):
        """Write as a Kafka producer does."""
        record = NewRecord(change["entity"].encode(), json.dumps(change).encode())
        await self.nodes[0].log.append(topics.STATE, self.partition_of(change["entity"]), [record])

    async def document(self, entity_id):
        await asyncio.sleep(0.1)
        status, body = await self.owner(self.partition_of(entity_id)).get(f"/state/{entity_id}")
        assert status in (200, 404), body
        return body.get("document")

    async def _start(self, name):
        region = MemoryRegion("eu-west", self.cluster)
        region.replace_node(encryption=self._options.get("encryption"))
        for partition in region.partitions:
            self.push_async_callback(region.manager.release, partition)
        await self.enter_async_context(region.folding())
        merged = MergedTopic(region.manager, self._failures.append)
        await merged.start(topics.merged_spec(topics.TopicSettings()))
        self.push_async_callback(merged.close)
        merged.assign(Assignment(frozenset(), capabilities=frozenset({MERGED_TOPIC})))
        neighbours = Neighbours(name, lambda: self._owners)
        options = {"is_folding": False, "merged": merged, "name": name, **self._options}
        node = await self.enter_async_context(WebNode(region, neighbours, **options))
        node.merged = merged
        node.spawn(_tick(node))
        node.spawn(node.routes.search.run())
        self.nodes.append(node)

    async def _assign(self, partition, node):
        await node.manager.release(partition)
        await node.manager.recover(partition)
        self._owners[partition] = Owner(node.neighbours.node, node.url)
        _announce(node)


def _announce(node):
    node.manager.announced = frozenset(node.manager.active)
    node.merged.follow_partitions()


async def _tick(node):
    while True:
        await node.manager.maintenance.mark_time()
        for _ in range(4):
            await asyncio.sleep(EXPIRY_S)
            await node.manager.maintenance.expire()
            node.status["merged_topic"] = node.merged.to_json()
