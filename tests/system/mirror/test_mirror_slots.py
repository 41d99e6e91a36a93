"""Positions of copies, where a real Kafka makes them hard to read."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from connectors.embedded.broker import KafkaBroker
from connectors.log import TopicSpec
from streams import topics
from streams.mirror.positions.records import Position
from streams.mirror.positions.slot_contents import PendingWrite
from tests.harness.clusters import OnKafka
from tests.harness.kafka import unique_topic
from tests.harness.position_stores import lone_store


@pytest.fixture
async def cluster(kafka_broker: KafkaBroker) -> AsyncIterator[OnKafka]:
    made = OnKafka(kafka_broker.bootstrap)
    yield made
    await made.close()


async def test_positions_behind_an_open_transaction_of_another_region_are_found(
    cluster: OnKafka,
) -> None:
    log, region = cluster.log, unique_topic("west")
    await log.create_topics([*topics.topic_specs(topics.TopicSettings(1)), TopicSpec(region, 1)])
    store = lone_store(log, region, "east")
    await store.claim(0)
    async with cluster.transactional() as south:
        await south.begin_transaction()
        await south.send_and_wait(topics.MIRROR, None, b'["south"]', partition=0)
        reached = Position(7, "source", "target")
        await store.commit([PendingWrite(("orders", 0), region, [], reached)])
        await store.release(0)

        successor = lone_store(log, region, "east")
        opening = asyncio.ensure_future(successor.claim(0))
        await asyncio.wait([opening], timeout=1)
        assert not opening.done()  # it cannot know them yet
        await south.commit_transaction()
    contents = await asyncio.wait_for(opening, 60)
    assert contents.positions == {("orders", 0): reached}
    await successor.release(0)
