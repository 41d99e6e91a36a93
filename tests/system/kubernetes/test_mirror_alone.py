"""`dwcp mirror run` in real pods, installed as the manual says."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import OFFSET_BEGINNING, TopicPartition

from tests.harness.kubernetes.clients import Disturbance
from tests.harness.kubernetes.releases import HelmRelease, start_kafkas
from tests.harness.mirror_run import TwoClusters
from tests.harness.polling import eventually
from tests.harness.stock import StockKafka

pytestmark = [pytest.mark.containers, pytest.mark.timeout(2_400)]  # with the images' builds


@pytest.fixture
def release(cluster):
    return HelmRelease(cluster, "mirror")


def copy_until(is_over, source: StockKafka, target: StockKafka) -> Disturbance:
    """Write a record to each of three partitions, wait for their copies, and go on."""
    disturbance = Disturbance()
    with target.consumer("reader", {"enable.partition.eof": False}) as consumer:
        consumer.assign(
            [TopicPartition("A.orders", partition, OFFSET_BEGINNING) for partition in range(3)]
        )
        while not is_over():
            first = 3 * disturbance.calls["copy"]
            source.write_numbered("orders", range(first, first + 3))
            with disturbance.timing("copy"):
                assert len(consumer.consume(3, timeout=120)) == 3
    return disturbance


def test_two_pods_copy_each_record_once_through_an_update(cluster, release, show, tmp_path):
    clusters = TwoClusters(tmp_path, *start_kafkas(cluster, "source", "target"))
    source, target = clusters.a, clusters.b
    source.create("orders", 3)
    file = clusters.properties("topics = orders").read_text()
    config = {"web": {"plain": True}}
    release.install({"mirrorMaker": {"file": file, "target": "B"}, "config": config})
    release.wait_until_updated()
    eventually(lambda: release.succeeds("dwcp", "mirror", "status", "--check"), "the mirror")

    def update():
        release.upgrade(f"--set-file=mirrorMaker.file={clusters.properties('topics = orders.*')}")
        release.wait_until_updated()

    with ThreadPoolExecutor() as pool:
        updating = pool.submit(update)
        disturbance = copy_until(updating.done, source, target)
    updating.result()

    show("the mirror alone, changed file", disturbance)
    disturbance.assert_harmless()
    assert target.records("A.orders") == source.records("orders")
    assert release.succeeds("dwcp", "mirror", "verify", "orders", "--from=A", "--to=B")
