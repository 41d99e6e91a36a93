"""Fences on a real Kafka: they survive compaction, and an expelled node does not fence back."""

import contextlib
from unittest.mock import AsyncMock, patch

import faust
import pytest
from aiokafka.protocol.group import LeaveGroupRequest

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from schemas.errors import WriterFencedError
from streams import topics
from streams.mirror.positions.records import Position
from streams.mirror.positions.slot_contents import PendingWrite
from streams.ownership.assignment import CAPABILITIES, Member
from streams.ownership.io.assignor import SharingAssignor
from streams.worker.app import follow_assignment
from streams.worker.faust_driver import PromptTransport
from tests.harness.kafka import unique_topic, until_decided
from tests.harness.position_stores import Writers, lone_store
from tests.harness.waiting import until

WAIT_S = 120
EAGERLY_COMPACTED = {
    "cleanup.policy": "compact",
    "segment.ms": "100",
    "min.cleanable.dirty.ratio": "0",
}


@pytest.fixture
async def log(kafka_broker):
    async with KafkaLog({"bootstrap_servers": kafka_broker.bootstrap}) as opened:
        yield opened


async def test_a_position_fences_after_compaction_has_removed_its_writers_claim(log):
    topic = unique_topic("slot")
    await log.create_topics([TopicSpec(topic, 1, 1, EAGERLY_COMPACTED)])

    async def is_compacted():
        await log.append(topic, 0, [NewRecord(b"rolls the segment", b"")])
        return not (await log.read(topic, 0, 0, stale_claim + 1)).records

    async with contextlib.AsyncExitStack() as stack:
        idle, sibling, stale = writers = [await log.open_writer(f"{topic}-{n}") for n in range(3)]
        for writer in writers:
            stack.push_async_callback(writer.close)
        await idle.claim(topic, 0, b"claim", b"current")
        stale_claim = await stale.claim(topic, 0, b"claim", b"earlier")
        await stale.append(topic, 0, [NewRecord(b"taken", b"9")])
        await sibling.claim(topic, 0, b"claim", b"current")
        await until(is_compacted, WAIT_S, "the first two claims to be compacted away")

        await idle.append(topic, 0, [NewRecord(b"untouched", b"1")])
        with pytest.raises(WriterFencedError):
            await idle.append(topic, 0, [NewRecord(b"taken", b"1")])
        await until_decided(log, topic)  # until it is aborted, that record fences the sibling too
        await sibling.append(topic, 0, [NewRecord(b"taken", b"10")])


async def test_a_fenced_node_claims_again_only_as_a_member(log, kafka_broker, tmp_path):
    region, source = unique_topic("west"), unique_topic("east")
    await log.create_topics([*topics.topic_specs(topics.TopicSettings(1)), TopicSpec(region, 1)])
    app = faust.App(
        region,
        broker=f"kafka://{kafka_broker.bootstrap}",
        datadir=str(tmp_path),
        web_enabled=False,
        topic_disable_leader=True,
        stream_wait_empty=False,
        broker_heartbeat_interval=0.2,
        broker_commit_interval=3_600,  # a refused commit would tell the node that it is out
    )
    app.transport = PromptTransport(app.conf.broker_consumer, app)
    app.transport.kafka = log
    app.transport.assignor = SharingAssignor(lambda: Member("a", "", frozenset(), CAPABILITIES), 1)

    @app.agent(app.topic(topics.STATE, topics.REPLICA, value_serializer="raw"))
    async def agent(stream):
        async for _ in stream:
            pass

    async def commit(store):
        await store.commit([PendingWrite(("orders", 0), region, [], Position(7, "", ""))])

    async def resumes():
        with contextlib.suppress(WriterFencedError):
            await node.stores.of(source).claim(0)
        return node.stores.of(source).claimed(0) is not None

    async def fence():
        await rival.release(0)
        await rival.claim(0)
        with pytest.raises(WriterFencedError):
            await commit(store)
        await until_decided(log, topics.MIRROR)

    node, rival = Writers(log, region), lone_store(log, f"{region}-rival", source)
    follow_assignment(app, node.assign)
    async with contextlib.AsyncExitStack() as stack:
        await app.start()
        stack.push_async_callback(app.stop)
        await until(lambda: node.held, WAIT_S, "the assignment")
        store = node.stores.of(source)
        stack.push_async_callback(store.release_all)
        stack.push_async_callback(rival.release_all)
        await store.claim(0)

        await fence()
        await until(resumes, WAIT_S, "a member to claim again")
        await commit(store)
        assert not store.is_revoked

        thread = app.consumer._thread
        coordinator = thread._consumer._coordinator
        with patch.object(coordinator, "_do_heartbeat", AsyncMock(return_value=True)):
            # As after a session timeout that the node has not heard of.
            leave = LeaveGroupRequest(region, coordinator.member_id)
            await thread.call_thread(coordinator._send_req, leave)
            await fence()
            with pytest.raises(WriterFencedError, match=r"consumer group.*UNKNOWN_MEMBER_ID"):
                await store.claim(0)
            await commit(rival)

        await until(lambda: store.is_revoked, WAIT_S, "the node to join again")
        stack.push_async_callback(node.stores.of(source).release_all)
        await node.stores.of(source).claim(0)
