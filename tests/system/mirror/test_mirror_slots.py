"""Positions of copies, where a real Kafka makes them hard to read."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from connectors.embedded.broker import KafkaBroker
from connectors.log import TopicSpec
from streams import topics
from streams.mirror.positions.slots import Position, Slot, Stored
from tests.harness.clusters import OnKafka
from tests.harness.kafka import unique_topic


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
    slot = Slot(log, region, "east", 0)
    await slot.open()
    async with cluster.transactional() as south:
        await south.begin_transaction()
        await south.send_and_wait(topics.MIRROR, None, b'["south"]', partition=0)
        reached = Position(7, "source", "target")
        await slot.commit([Stored(("orders", 0), region, [], reached)])
        await slot.close()

        successor = Slot(log, region, "east", 0)
        opening = asyncio.ensure_future(successor.open())
        await asyncio.wait([opening], timeout=1)
        assert not opening.done()  # it cannot know them yet
        await south.commit_transaction()
    await asyncio.wait_for(opening, 60)
    assert successor.positions == {("orders", 0): reached}
    await successor.close()
