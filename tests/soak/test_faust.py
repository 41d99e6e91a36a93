"""Faust's consumer over time, in users' workers and in a node. `-s` shows the figures."""

# ruff: noqa: T201

import json
import random
import signal
import subprocess
from functools import partial

import psutil
import pytest
from confluent_kafka import Producer

from schemas.partitioning import partition_of
from tests.harness.faults.signals import pause, resume
from tests.harness.faust_workers import Shop, documents, http, lag
from tests.harness.polling import eventually
from tests.harness.regions import running_regions
from tests.harness.servers import call
from tests.harness.stock import TIMEOUT_S, StockKafka

pytestmark = pytest.mark.timeout(3_600)


@pytest.fixture
def region(tmp_path):
    with running_regions(tmp_path, ("east",)) as regions:
        yield regions.regions["east"]


def random_steps(shop, chance, count):
    """Keep one to three workers. Short pauses put a step into the previous one's rebalance."""
    yield shop.join, 1
    for _ in range(count):
        index = chance.randrange(len(shop.workers))
        joins = [partial(shop.join)] * 2 if len(shop.workers) < 3 else []
        leaves = [partial(shop.stop, index), partial(shop.kill, index)]
        step = chance.choice(joins + leaves * (len(shop.workers) > 1))
        print(step.func.__name__, end=" ")
        yield step, chance.choice([0, 0.5, 3, 8])


def test_orders_count_once_through_twenty_joins_stops_and_kills(region, tmp_path):
    print("seed", seed := random.randrange(1 << 32))
    with Shop(region, tmp_path) as shop:
        print(shop.count_through(random_steps(shop, random.Random(seed), 20)), "orders")


def test_workers_wait_for_kafka_and_can_be_stopped_meanwhile(region, tmp_path):
    down, up = (lambda: call(region.broker.stop())), (lambda: call(region.broker.start()))
    with Shop(region, tmp_path) as shop:
        shop.count_through([(shop.join, 0), (shop.join, 4), (down, 15), (shop.stop, 0), (up, 5)])


def hold_event(shop, folder, change_count, receipt_topic=None):
    """Start a worker, and return the document of the event that its agent now waits in."""
    document = {"held": {"change_count": change_count, "receipt_topic": receipt_topic}}
    shop.join()
    http(f"{shop.region.url}/state", {"entity": "first", "document": {}})
    shop.until_table({"first": {}})
    http(f"{shop.region.url}/state", {"entity": "late", "document": document})
    shop.until((folder / "held").exists, "the event")
    return document


def release_event(shop, folder):
    [worker] = shop.workers.values()
    worker.send_signal(signal.SIGHUP)
    shop.until((folder / "stored").exists, "the table's changes")


@pytest.mark.parametrize(("is_silent", "change_count"), [(False, 1), (False, 2_000), (True, 1)])
def test_a_worker_stops_with_unsent_table_changes(region, tmp_path, is_silent, change_count):
    broker = region.broker
    with Shop(region, tmp_path) as shop:
        document = hold_event(shop, tmp_path, change_count)
        if is_silent:
            pause(broker.pid)
        else:
            call(broker.stop())
        try:
            release_event(shop, tmp_path)
            shop.stop()
        finally:
            if is_silent:
                resume(broker.pid)
            else:
                call(broker.start())

        shop.kafka = StockKafka(broker.bootstrap)  # the old admin client misses the restart
        shop.join()
        shop.until_table({"late": document})


def test_a_stopping_worker_waits_to_send_the_app_s_own_records(region, tmp_path):
    with Shop(region, tmp_path) as shop:
        shop.kafka.create("receipts")
        hold_event(shop, tmp_path, 1, "receipts")
        call(region.broker.stop())
        release_event(shop, tmp_path)
        [worker] = shop.workers.values()

        worker.terminate()
        with pytest.raises(subprocess.TimeoutExpired):
            worker.wait(60)
        call(region.broker.start())

        assert worker.wait(TIMEOUT_S) == 0
        assert shop.kafka.values("receipts") == [b"stored"]


def test_table_changes_of_a_threaded_producer_are_committed(region, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_THREADED", "1")
    with Shop(region, tmp_path) as shop:
        shop.count_through([(shop.join, 2)])
        shop.stop()


def test_a_node_s_memory_stays_flat_through_a_million_changes_in_transactions(region):
    kafka, node = StockKafka(region.broker.bootstrap), psutil.Process(region.node.pid)
    producer = Producer(kafka.config | {"transactional.id": "writer"})
    producer.init_transactions(TIMEOUT_S)
    names, rss_mib = [f"vm-{number}" for number in range(200)], []
    for _ in range(10):
        for _ in range(500):
            producer.begin_transaction()
            for name in names:
                change = json.dumps({"entity": name, "add": {"/n": 1}})
                producer.produce("dwcp.state", change, name, partition_of(name, 4))
            producer.commit_transaction(TIMEOUT_S)
        eventually(lambda: not lag(kafka, "dwcp-east", "dwcp.state"), "no lag")
        processes = [node, *node.children(recursive=True)]
        rss_mib.append(max(process.memory_info().rss for process in processes) >> 20)
    print("MiB after each 100,000 changes:", rss_mib)

    assert documents(region) == {name: {"n": 5_000} for name in names}
    assert min(rss_mib[-3:]) - max(rss_mib[:3]) < 15  # kept offsets would add about 40
