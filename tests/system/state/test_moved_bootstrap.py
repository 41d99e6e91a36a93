"""Operators point a region's bootstrap name at the standby's Kafka, while everything is at work."""

import asyncio
import contextlib
import itertools
import json
import threading
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pytest

from connectors.kafka.log import KafkaLog
from connectors.producer import StateProducer
from schemas.errors import LogError
from tests.harness.cli import dwcp
from tests.harness.faults import signals
from tests.harness.faults.moved_name import MovableName, cluster_id_of
from tests.harness.faust_workers import Shop, documents, http, lag
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running_regions
from tests.harness.servers import call
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s

pytestmark = pytest.mark.timeout(900)

MOVED_S = 6  # a node used to work in the other region's topics after 3 s
NODES = {"state": {"snapshot_interval_s": 3}}


class Writers(contextlib.AbstractContextManager):
    """Puts numbered entities by HTTP in both regions, and by a `StateProducer` in the east."""

    def __init__(self, east, west):
        self.acknowledged = []
        self._is_done = threading.Event()
        self._pool = ThreadPoolExecutor()
        self._jobs = [self._pool.submit(self._post, region) for region in (east, west)]
        self._jobs.append(self._pool.submit(asyncio.run, self._produce(east)))

    def __exit__(self, *_):
        self._is_done.set()
        for job in self._jobs:
            job.result()
        self._pool.shutdown()

    def until_each_is_acknowledged(self):
        count = len(self.acknowledged)
        writers = {"east", "west", "producer"}
        eventually(
            lambda: {name.partition("/")[0] for name in self.acknowledged[count:]} == writers,
            "a write of each writer",
        )

    def _post(self, region):
        for number in itertools.takewhile(self._goes_on, itertools.count()):
            entity = f"{region.name}/{number}"
            try:
                http(f"{region.url}/state", {"entity": entity, "document": {}})
            except urllib.error.HTTPError as error:
                error.close()
            except TimeoutError:
                pass  # unacknowledged
            else:
                self.acknowledged.append(entity)

    async def _produce(self, region):
        log = KafkaLog({"bootstrap_servers": region.broker.bootstrap})
        async with log, StateProducer(log, name="producer") as producer:
            for number in itertools.takewhile(self._goes_on, itertools.count()):
                with contextlib.suppress(LogError):
                    await (await producer.put(f"producer/{number}", {}))
                    self.acknowledged.append(f"producer/{number}")

    def _goes_on(self, _number):
        return not self._is_done.wait(0.2)


@contextlib.contextmanager
def dead(broker):
    broker.kill()
    yield
    call(broker.stop())
    call(broker.start())


def foreign_clusters(region):
    problems = json.loads(http(f"{region.url}/status"))["problems"]
    return " ".join(row["cause"] for row in problems if row["kind"] == "foreign_cluster")


@pytest.mark.long("kafka/test_moved_name.py and simulation/test_foreign_clusters.py")
@pytest.mark.parametrize("is_advertised", [False, True], ids=["name", "reused address"])
def test_nothing_is_lost_or_lands_in_the_other_region(tmp_path, broker_pool, is_advertised):
    own = new_broker(tmp_path / "kafka")
    brokers = {"east": MovableName(own, is_advertised=is_advertised), "west": broker_pool.lend()}
    name, standby = brokers.values()
    options = {"make_broker": lambda region: brokers[region.name], "node_config": NODES}
    with (
        running_regions(tmp_path, **options) as regions,
        Shop(regions.regions["east"], tmp_path) as shop,
    ):
        east, west = regions.regions.values()
        east_kafka, west_kafka = StockKafka(own.bootstrap), StockKafka(standby.bootstrap)
        shop.kafka = east_kafka
        ids = cluster_id_of(own), cluster_id_of(standby)
        for kafka, topic in ((west_kafka, shop.name), (east_kafka, "t"), (west_kafka, "t")):
            kafka.create(topic, 4)
        west_kafka.write(shop.name, [b"1000"])  # an order that only a misled worker would count
        http(f"{east.url}/mirror", {"topic": "t", "from": "west", "to": "east"})
        http(f"{west.url}/mirror", {"topic": "t", "from": "east", "to": "west"})
        shop.join()

        outages = contextlib.nullcontext(), signals.paused(own.pid), dead(own)
        with Writers(east, west) as writers:
            for order, outage in enumerate(outages):
                writers.until_each_is_acknowledged()
                east_kafka.write(shop.name, [b"%d" % (5 * order)])
                east_kafka.write("t", [b"east"])
                call(name.point_at(standby, resets=is_advertised))
                with outage:
                    west_kafka.write("t", [b"west"])
                    call(pause_s(MOVED_S))
                    eventually(lambda: all(i in foreign_clusters(east) for i in ids), "the warning")
                    assert call(dwcp("deadletter", "list", "--url", east.url))[0] == 3
                call(name.point_at(own))
            writers.until_each_is_acknowledged()

        shop.until(lambda: not lag(east_kafka, shop.name, shop.name), "no lag in the orders")
        shop.until_table({f"{shop.name}-0": {"count": 3, "sum": 15}})
        west_kafka.until_same("t", east_kafka, "west.t")
        east_kafka.until_same("t", west_kafka, "east.t")
        shop.stop()
        for region in (east, west):
            call(region.stop_node())
        for region in (east, west):
            call(region.start_nodes())
        for region in (east, west):
            eventually(
                lambda r=region: documents(r).keys() >= {*writers.acknowledged}, "all writes"
            )

        groups = west_kafka.admin.list_consumer_groups().result().valid
        assert {group.group_id for group in groups} == {"dwcp-west"}
        assert "west.t" not in west_kafka.topics()
        assert not any(b"producer/" in value for value in state_records(west_kafka))
        assert not any(b"east/" in value for value in state_records(west_kafka))
        for kafka in (east_kafka, west_kafka):
            assert kafka.values("dwcp.deadletter") == []


def state_records(kafka):
    return [value for number in range(4) for value in kafka.values("dwcp.state", number) if value]
