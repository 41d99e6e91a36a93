"""A Faust agent follows a log with failover on real Kafka, through trims and takeovers."""

import asyncio
import contextlib

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from connectors.log import TopicSpec
from schemas.registry import encode_event
from tests.harness.faust_kafka import Kafka
from tests.harness.log_topics import LogTopic, update
from tests.harness.waiting import until


class West:
    """The Kafka of the region west, and an agent whose state outlasts its workers."""

    def __init__(self, kafka):
        self.kafka = kafka
        self.state = {}
        self.changes = []
        self._name = kafka.group.replace(".", "-")
        self._stored_counts = {}

    def name_of(self, topic):
        return f"{topic.region}.dwcp.wal.{self._name}".removeprefix("west.")

    async def store(self, topic):
        await self.kafka.log.create_topics([TopicSpec(self.name_of(topic), 1)])
        await asyncio.to_thread(self._produce_and_trim, topic)

    def _produce_and_trim(self, topic):
        settings = {"bootstrap.servers": self.kafka.client["bootstrap_servers"]}
        producer = Producer(settings | {"enable.idempotence": True})
        for value in topic.values[self._stored_counts.get(topic, 0) :]:
            producer.produce(self.name_of(topic), value)
        assert producer.flush(60) == 0
        self._stored_counts[topic] = len(topic.values)
        admin = AdminClient(settings)
        cut = TopicPartition(self.name_of(topic), 0, topic.start_offset)
        (deletion,) = admin.delete_records([cut]).values()
        deletion.result(60)

    async def worker(self):
        app = self.kafka.app()

        @app.agent(app.service_log_topic(self._name, origins=["east", "west", "south"]))
        async def follow(stream):
            async for accepted in app.accepted(stream):
                chunks = []
                if accepted.snapshot:
                    chunks = [chunk async for chunk in app.snapshot_chunks(accepted.snapshot)]
                update(self.state, accepted, chunks)
                self.changes.append(accepted)

        await app.start()
        return app

    async def expect(self, topic):
        await until(lambda: self.state == topic.state, 60, f"the state of {topic.region}")


@pytest.fixture
async def region(kafka_broker, tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        kafka = Kafka(kafka_broker.bootstrap, tmp_path, stack)
        stack.push_async_callback(kafka.log.close)
        yield West(kafka)


async def test_an_agent_passes_a_trimmed_commit_and_drops_a_stranded_tail(region):
    east = LogTopic("east")
    east.opt_in()
    east.append(1)
    await region.store(east)
    first_worker = await region.worker()
    await region.expect(east)
    await first_worker.stop()
    east.append(2, 3)
    east.snapshot(2)
    entries = [{"term": 1, "index": 4, "data": b"stock"}]
    batch = {"log": "r", "leader_term": 1, "previous_term": None, "entries": entries}
    east.store(encode_event("ServiceLogBatch", batch))
    east.state[4] = "stock"
    west = LogTopic("west")
    west.take_over(east)
    east.append(5, 7)
    await region.store(east)
    worker = await region.worker()
    await region.expect(east)

    await region.store(west)

    await region.expect(west)
    assert region.changes[1].snapshot.index == 2

    west.values.append(b"\xc3\x01" + bytes(9))  # of a later release
    await region.store(west)
    await until(lambda: worker.crashed, 60, "the worker's end")
    await worker.stop()
    commits = region.kafka.stock.committed(region.kafka.group, region.name_of(west))
    assert all(commit.offset < len(west.values) for commit in commits.values())
