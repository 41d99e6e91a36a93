"""The promise of `connectors.log.ConsumerGroups`, kept by every implementation alike."""

import asyncio

import pytest
from confluent_kafka import ShareConsumer

from connectors.log import ListedGroup
from tests.harness.clusters import Cluster, OnKafka, new_topic
from tests.harness.kafka import unique_topic
from tests.harness.kafka_versions import is_before
from tests.harness.waiting import until


async def test_offsets_are_committed_for_a_group_only_while_it_has_no_members(
    cluster: Cluster,
) -> None:
    topic, group = await new_topic(cluster.log, 2), unique_topic("group")
    async with cluster.log.consumer_groups() as groups:
        assert group not in await groups.active()
        async with cluster.member(group, topic):
            assert (await groups.active())[group] is True
            assert not await groups.commit(group, {(topic, 0): 5})
        assert await groups.commit(group, {(topic, 0): 3, (topic, 1): 4})
        assert (await groups.active())[group] is False
        assert await groups.commit(group, {(topic, 1): 6})
        assert await groups.offsets(group) == {(topic, 0): 3, (topic, 1): 6}
        assert await groups.denied([group, unique_topic("missing")]) == set()


async def test_a_share_group_is_told_from_a_group_without_offsets(cluster: Cluster) -> None:
    if not isinstance(cluster, OnKafka):
        pytest.skip("share groups are Kafka's")
    if is_before("4.2"):
        pytest.skip("older versions of Kafka have no share groups")
    topic, group = await new_topic(cluster.log), unique_topic("share")
    consumer = ShareConsumer(
        {"bootstrap.servers": cluster.client["bootstrap_servers"], "group.id": group}
    )
    async with cluster.log.consumer_groups() as groups:

        async def has_progress() -> bool:
            await asyncio.to_thread(consumer.poll, 0.1)
            return await groups.share_topics_of([group]) == {group: (topic,)}

        try:
            consumer.subscribe([topic])
            await until(has_progress, 60, "the share group's partitions")
            assert (await groups.listed())[group] == ListedGroup(has_members=True, protocol="share")
        finally:
            await asyncio.to_thread(consumer.close)
