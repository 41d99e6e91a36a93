"""One region that publishes `dwcp.merged`, its nodes, and a consumer that reads uncommitted."""

import asyncio
import contextlib
import json
import time
from random import Random

from connectors.log import NewRecord
from connectors.memory import MemoryCluster
from schemas.errors import OutcomeUnknownError
from schemas.partitioning import partition_of
from schemas.registry import decode_event
from streams import topics
from streams.ownership.assignment import MERGED_TOPIC, Assignment
from streams.state.merged.topic import MergedTopic
from tests.harness.events import event, patch
from tests.harness.partitions import DrivenManager
from tests.harness.simulated.logs import SlowLog
from tests.harness.virtual_time import OWNER
from tests.harness.waiting import pause_s

REGION = "ams"
PARTITIONS = range(2)
SETTINGS = topics.TopicSettings(len(PARTITIONS))
AGREED = Assignment(frozenset(), capabilities=frozenset({MERGED_TOPIC}))


class MergedLog(SlowLog):
    """Attributes: `aborts`, transactions in the topic that are still to be written and aborted."""

    aborts = 0

    async def append_at_once(self, topic, partition, records, check):
        if topic != topics.MERGED:
            return await super().append_at_once(topic, partition, records, check)
        await self.pause()
        await self._ask(topic, partition)
        check()
        offsets = [self._cluster.append(topic, partition, record) for record in records]
        if self.aborts:
            self.aborts -= 1
            self._cluster.abort((topic, partition), offsets[0])
            raise OutcomeUnknownError("the simulation aborts")
        return offsets

    async def end_hanging_transactions(self, ends, id_prefix):
        """The open transaction is that of the partition's publisher."""
        await self.pause()
        for tp in ends.keys() & self._cluster.open_transactions.keys():
            if f"dwcp-{REGION}-merged-{tp[1]}".startswith(id_prefix):
                del self._cluster.open_transactions[tp]
                self._cluster.append(*tp, NewRecord(None, None), is_aborted=True)
        return {}

    async def end_offsets(self, topic, partitions=None):
        ends = await super().end_offsets(topic, partitions)
        await self.pause()
        return ends

    async def _ask(self, topic, partition):
        while (topic, partition) in self._cluster.leaderless:  # Kafka's writer waits, too
            await pause_s(1)


class Node:
    """The product's partition manager and publishers; `_fold_all` stands in for Faust.

    Attributes:
        is_awake: Cleared, its requests to Kafka hang.
        is_folding: Cleared, its consumer delivers nothing.
    """

    def __init__(self, region, assignment, merges):
        self.region = region
        self.is_awake, self.is_folding = asyncio.Event(), asyncio.Event()
        self.is_awake.set()
        self.is_folding.set()
        self.log = MergedLog(region.cluster, region.dice, self._pause)
        self.manager = DrivenManager(
            REGION, len(PARTITIONS), self.log, self._on_moved, region.failures.append, merges=merges
        )
        self.merged = MergedTopic(self.manager, region.failures.append)
        self._assignment = assignment
        owner = OWNER.set(self)
        self._task = asyncio.ensure_future(self._run())
        OWNER.reset(owner)

    @property
    def status(self):
        return self.merged.to_json()

    def kill(self):
        self.is_awake.clear()
        asyncio.get_running_loop().cancel_all_of(self)

    def documents(self):
        """Return what HTTP would."""
        visible = (entity for entity in self.manager.view.store.entities() if entity.is_visible)
        return {e.entity_id: (e.entity_type, self.manager.view.document(e)) for e in visible}

    def _on_moved(self):
        self.merged.follow_partitions()

    async def _pause(self):
        await pause_s(self.region.dice.expovariate(1 / self.region.lag_s))
        await self.is_awake.wait()

    async def _run(self):
        if self._assignment is not None:
            await self.merged.start(topics.merged_spec(SETTINGS))
            self.merged.assign(self._assignment)
        self.manager.assign(PARTITIONS, self._confirm)
        await asyncio.gather(*map(self._fold_all, PARTITIONS))

    async def _confirm(self):
        if self.region.node is not self:
            raise OutcomeUnknownError("expelled")

    async def _fold_all(self, partition):
        start = self.region.cluster.offsets(topics.STATE)[partition][1]
        async with contextlib.aclosing(self.log.tail(topics.STATE, {partition: start})) as tail:
            async for (part,) in tail:
                for record in part.records:
                    await self.is_folding.wait()
                    await self.manager.apply(topics.STATE, partition, [record])


class Region:
    """Its Kafka, and the node that the group counts on.

    Attributes:
        seen: By entity, version and document of all that a consumer could ever have read.
    """

    def __init__(self, seed=0):
        self.dice, self.lag_s = Random(seed), 0.002
        self.cluster = MemoryCluster(lambda: time.time_ns() // 1_000_000)
        for spec in topics.topic_specs(SETTINGS):
            self.cluster.create(spec)
        self.failures, self.seen, self.node = [], {}, None
        append = self.cluster.append

        def watched(topic, partition, record, **options):
            if topic == topics.MERGED and record.headers:
                version, value = _opened(record)
                self.seen.setdefault(record.key.decode(), []).append((version, value and value[1]))
            return append(topic, partition, record, **options)

        self.cluster.append = watched

    def start(self, assignment=AGREED, merges=None):
        """Start a node, without stopping the last one; without an assignment, the topic is off."""
        self.node = Node(self, assignment, merges or {})
        return self.node

    async def restart(self, *arguments, **options):
        if self.node is not None:
            self.node.kill()
        self.start(*arguments, **options)
        await pause_s(3)

    def write(self, *changes):
        for change in changes:
            partition = partition_of(change["entity_id"], len(PARTITIONS))
            self.cluster.append(topics.STATE, partition, NewRecord(None, event(change)))
        self.cluster.appended.set()

    def table(self, *, is_committed=True):
        table = {}
        for partition, bounds in enumerate(self.cluster.offsets(topics.MERGED)):
            records = (
                self.cluster.read(topics.MERGED, partition, *bounds).records
                if is_committed
                else self.cluster.read_uncommitted((topics.MERGED, partition))
            )
            table |= {record.key.decode(): record for record in records}
        return {entity: _opened(last)[1] for entity, last in table.items() if last.value}

    def check(self):
        """Assert that both kinds of consumer have what HTTP has, and that no version fell."""
        assert not self.failures
        assert self.table() == self.node.documents()
        assert self.table(is_committed=False) == self.node.documents()
        assert self.node.status["troubles"] == []
        assert self.node.status["publishing"] == [*PARTITIONS]
        for entity, records in self.seen.items():
            versions = [version for version, _ in records]
            assert versions == sorted(set(versions)), entity

    def counts(self, entity):
        return [document.get("n", 0) for _, document in self.seen[entity] if document is not None]


def add(entity, amount=1):
    return patch(entity, {"path": "/n", "operation": "add", "value": amount})


def _opened(record):
    version = int(dict(record.headers)["dwcp.version"])
    if record.value is None:
        return version, None
    name, merged = decode_event(record.value)
    assert (name, merged["version"]) == ("MergedEntity", version)
    assert merged["entity_id"] == record.key.decode()
    return version, (merged["entity_type"], json.loads(merged["document"]))
