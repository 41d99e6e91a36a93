"""One region that publishes `dwcp.merged`, its nodes, and a consumer that reads uncommitted."""

import asyncio
import contextlib
import json
from unittest import mock

from connectors.errors import TransactionAbortedError
from connectors.log import NewRecord
from connectors.memory.log import MemorySharedWriter
from schemas.errors import LogUnavailableError, OutcomeUnknownError
from schemas.partitioning import partition_of
from schemas.registry import decode_event
from streams import topics
from tests.harness.events import event, patch
from tests.harness.simulated.logs import SlowLog
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.simulated.topology import StateNode, StateRegion, enter
from tests.harness.waiting import pause_s

REGION = "ams"
PARTITIONS = range(2)
SETTINGS = topics.TopicSettings(len(PARTITIONS))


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


@contextlib.contextmanager
def aborting_shared_transactions(cluster):
    """Let each write its records and then abort. Yields the appends that it happened to."""

    async def append_and_abort(_writer, appends):
        for _, append in appends:
            tp = (append.topic, append.partition)
            offsets = [cluster.append(*tp, record) for record in append.records]
            cluster.abort(tp, offsets[0])
            aborted.append(append)
        raise TransactionAbortedError("the simulation aborts")

    aborted = []
    with mock.patch.object(MemorySharedWriter, "append_for", append_and_abort):
        yield aborted


class MergedNode(StateNode):
    """A node that a test can hold up.

    Attributes:
        is_awake: Cleared, its requests about topics hang.
        is_folding: Cleared, its consumer delivers nothing.
        is_zombie: It does not reach its group, so it never learns that it was expelled.
        merges: Merge functions without the guard that `state.merges` puts around them.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.is_awake, self.is_folding = asyncio.Event(), asyncio.Event()
        self.is_awake.set()
        self.is_folding.set()
        self.is_zombie = False
        self.merges = {}
        self.log.pause = self._pause
        self.on_call = self._keep_from_group
        asyncio.get_running_loop().call_soon(self._on_built)

    @property
    def merged(self):
        return self.module("state").merged

    @property
    def publishing(self):
        """Its status `merged_topic`."""
        return self.product and self.merged.to_json()

    async def bury(self):
        self.is_awake.set()
        self.is_folding.set()
        await super().bury()

    def documents(self):
        """Return what HTTP would."""
        visible = (entity for entity in self.manager.view.store.entities() if entity.is_visible)
        return {e.entity_id: (e.entity_type, self.manager.view.document(e)) for e in visible}

    def _on_built(self):
        apply = self.manager.apply

        async def apply_when_folding(*delivery):
            await self.is_folding.wait()
            await apply(*delivery)

        self.manager.apply = apply_when_folding
        self.manager.view.merges = self.merges

    async def _pause(self):
        await pause_s(self.region.dice.expovariate(1 / self.region.lag_s))
        await self.is_awake.wait()

    async def _keep_from_group(self, call):
        if self.is_zombie and call.name.startswith("group."):
            await pause_s(1)
            raise LogUnavailableError("the coordinator does not answer")


class MergedRegion(StateRegion):
    """One node holds all partitions.

    Attributes:
        node: The last that was given them.
        seen: By entity, version and document of all that a consumer could ever have read.
    """

    node_class = MergedNode
    node = None

    def __init__(self, world, *arguments):
        super().__init__(world, *arguments)
        self.dice, self.lag_s = world.dice, 0.002
        self.make_log = lambda cluster: MergedLog(cluster, self.dice, None)
        self.seen = {}
        append = self.cluster.append

        def watched(topic, partition, record, **options):
            if topic == topics.MERGED and record.headers:
                version, value = _opened(record)
                self.seen.setdefault(record.key.decode(), []).append((version, value and value[1]))
            return append(topic, partition, record, **options)

        self.cluster.append = watched

    def replace_node(self, *, is_on=True, merges=None):
        """Start a node; the last one goes on as a zombie, unless it was killed."""
        self.expel_node()
        self.node = self.launch(state={"merged_topic": is_on})
        self.node.merges = merges or {}
        self.group.place({self.node.name: PARTITIONS})
        return self.node

    def expel_node(self):
        if self.node is not None:
            self.node.is_zombie = True
            self.group.expel(self.node)

    async def add_dissenter(self):
        """Start a node that has the topic off, and gets no partition."""
        self.group.place({self.node and self.node.name: PARTITIONS})
        return await self.launch().ready()

    async def restart(self, **options):
        if self.node is not None:
            self.node.kill()
        self.replace_node(**options)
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
        self.world.check()
        assert self.table() == self.node.documents()
        assert self.table(is_committed=False) == self.node.documents()
        assert self.node.publishing["troubles"] == []
        assert self.node.publishing["publishing"] == [*PARTITIONS]
        for entity, records in self.seen.items():
            versions = [version for version, _ in records]
            assert versions == sorted(set(versions)), entity

    def counts(self, entity):
        return [document.get("n", 0) for _, document in self.seen[entity] if document is not None]


class MergedWorld(World):
    """The watches that a test leaves open end with it."""

    region_class = MergedRegion
    partition_count = len(PARTITIONS)

    def __init__(self):
        state = {"partition_count": self.partition_count}
        super().__init__([REGION], settings=LEAN | {"state": state}, rare=Timers.ALL)

    async def _end(self):
        await super()._end()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()


async def new_region():
    """Return a region without nodes, for a test that is `topology.simulated`."""
    return (await enter(MergedWorld()))[REGION]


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
