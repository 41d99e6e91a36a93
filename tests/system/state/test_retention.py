"""Kafka keeps an old change until a node has it in a snapshot, and then frees the disk."""

import time

import pytest

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from streams.state.records.replication import Origin, origin_headers
from streams.topics import APPLIED, REPLICA, STATE
from tests.harness.asking import WAIT_S, until_document
from tests.harness.clocks import DAY_MS
from tests.harness.events import event, put
from tests.harness.partitions import DrivenManager
from tests.harness.regions import new_broker, running_regions
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

pytestmark = pytest.mark.long("simulation/network/test_retention.py")

EAGER = {
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "500",
    "log.segment.delete.delay.ms": "0",
}


@pytest.fixture
def region(tmp_path):
    options = {"partition_count": 1, "is_plain": True}
    with running_regions(
        tmp_path,
        ("ams",),
        make_broker=lambda one: new_broker(one.folder / "kafka", EAGER),
        **options,
    ) as cluster:
        yield cluster.regions["ams"]


async def test_a_change_of_eight_days_ago_outlasts_kafka_but_not_its_snapshot(region):
    """The broker's clock cannot be moved, but a copy keeps the time of its origin."""
    stock = StockKafka(region.broker.bootstrap)
    change = event(put("old", '{"n": 8}', origin_region="iad", hybrid_timestamp=None))
    written_ms = int(time.time() * 1_000) - 8 * DAY_MS
    copy = NewRecord(None, change, origin_headers(Origin("iad", 0, 0)), written_ms)

    async def is_gone(topic):
        return (await log.start_offsets(topic))[0] > 0

    def first_segment():
        return [*region.folder.rglob(f"{REPLICA}-0/{0:020}.log")]

    assert {stock.settings(topic)["retention.ms"] for topic in APPLIED} == {"9000000000168"}
    await region.stop_node()
    async with KafkaLog({"bootstrap_servers": region.broker.bootstrap}) as log:
        await log.create_topics([TopicSpec("unlifted", 1)])
        for topic in (REPLICA, "unlifted"):
            await log.append(topic, 0, [copy])
        await until(lambda: is_gone("unlifted"), WAIT_S, "Kafka's retention")
        assert not await is_gone(REPLICA)
        assert first_segment()

        # A node takes ten minutes for these rounds.
        manager = DrivenManager("ams", 1, log)
        await manager.recover(0)
        owned = manager.get(0)
        for _ in range(4):
            await owned.snapshot()
            await owned.trimmer.trim(dict.fromkeys(APPLIED, 7 * DAY_MS))
        await owned.close()
        await manager.close()

        assert not await is_gone(STATE)
        await until(lambda: not first_segment(), WAIT_S, "the segment's removal")
        left = range((await log.start_offsets(REPLICA))[0], (await log.end_offsets(REPLICA))[0])
    await region.start_node()
    await until_document(region.nodes[0], "old", {"n": 8})
    assert left == range(1, 2), "one marker, which has yet to expire"
