"""KAFKA-20734 with stock clients alone. Run this before embedding another version of Kafka."""

import contextlib

import pytest
from confluent_kafka.admin import NewTopic

from connectors.embedded.jars import EMBEDDED_VERSIONS
from tests.harness.kafka_versions import LOSES_MARKERS
from tests.harness.regions import running
from tests.harness.servers import call
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import wait_until

MARKER_S = 15


@pytest.mark.timeout(600)
@pytest.mark.parametrize("version", EMBEDDED_VERSIONS)
def test_a_commit_while_a_partition_has_no_leader(tmp_path, version):
    with running(ThreeBrokers(tmp_path, version=version)) as cluster:
        kafka, leader = StockKafka(cluster.bootstrap), cluster.brokers[2]
        topic = NewTopic("orders", 1, replica_assignment=[[3]], config={"min.insync.replicas": "1"})
        kafka.admin.create_topics([topic])["orders"].result(TIMEOUT_S)

        def leader_id():
            return kafka.admin.list_topics(timeout=TIMEOUT_S).topics["orders"].partitions[0].leader

        with kafka.transaction("orders", [b"paid"]):
            call(leader.stop())
            wait_until(lambda: leader_id() == -1, TIMEOUT_S, "the partition to lose its leader")
        call(leader.start())
        wait_until(lambda: leader_id() == 3, TIMEOUT_S, "the leader's return")
        with contextlib.suppress(TimeoutError):
            wait_until(lambda: kafka.values("orders"), MARKER_S, "the marker")

        assert len(kafka.read("orders", committed=False)[0]) == 1
        assert kafka.values("orders") == ([] if version == LOSES_MARKERS else [b"paid"])
