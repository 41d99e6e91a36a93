"""Sixteen HTTP writers and a mirror, while the only broker of their partitions stops or dies.

`STOPS` sets how often, and `FAULTS_RELEASE` runs the nodes of an older commit.
"""

import asyncio
import itertools
import json
import os
import sys
import time
from collections import Counter
from random import Random

import aiohttp
import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka.admin import OffsetSpec

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.java import find_java
from connectors.embedded.launch import fetched_jars
from connectors.embedded.settings import broker_properties, new_cluster_id
from tests.harness.faust_workers import documents
from tests.harness.kafka_versions import DEFAULT_KAFKA, LOSES_MARKERS
from tests.harness.mirror_regions import RegionPair
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running_regions
from tests.harness.servers import call
from tests.harness.stock import StockKafka
from tests.harness.three_brokers import START_S, Broker
from tests.harness.waiting import pause_s, until

STOPS = int(os.environ.get("STOPS", "30"))
WRITERS = 16
PARTITIONS = 4
OUTAGES_S = (0, 0, 0, 3, 22)  # the last outlasts a transaction


class TwoBrokers:
    """The first is controller and coordinator. The `victim` has half of the other partitions."""

    def __init__(self, folder, version):
        self._version = version
        self._first, self.victim = (Broker(n, folder / f"broker-{n}", free_port()) for n in (1, 2))
        self.bootstrap = f"{LOOPBACK}:{self._first.port}"

    async def start(self):
        cluster = (find_java(), await fetched_jars(self._version), new_cluster_id())
        controller_port = free_port()
        await self._first.prepare(
            *cluster, broker_properties(self._first.port, controller_port, {})
        )
        await self._first.start()
        await self.until_brokers(1)
        await asyncio.to_thread(self._create_coordinators)
        text = broker_properties(self.victim.port, controller_port, {})
        text += "node.id=2\nprocess.roles=broker\n"
        text += f"listeners=PLAINTEXT://{LOOPBACK}:{self.victim.port}\n"
        await self.victim.prepare(*cluster, text)
        await self.victim.start()
        await self.until_brokers(2)

    async def stop(self):
        await self.victim.stop()
        await self._first.stop()

    async def until_brokers(self, count):
        admin = StockKafka(self.bootstrap).admin

        def are_listed():
            return len(admin.list_topics(timeout=START_S).brokers) == count

        await asyncio.to_thread(eventually, are_listed, f"{count} brokers")

    def _create_coordinators(self):
        kafka = StockKafka(self.bootstrap)
        kafka.create("first")
        with kafka.transaction("first", [b""]):
            kafka.commit("first", "first", 0)


class Load:
    """Each write counts 1 in a new entity, and is repeated with its key until it gets 200."""

    def __init__(self, regions):
        self.answers = Counter()
        self.acknowledged = [[] for _ in range(WRITERS)]
        self.is_over = False
        self._regions = regions

    async def write(self, session, writer):
        url = f"{self._regions.target.urls[0]}/state"
        entities = self.acknowledged[writer]
        while not self.is_over:
            entity = f"{writer}-{len(entities)}"
            request = {"json": {"entity": entity, "add": {"/n": 1}}}
            while True:
                async with session.post(
                    url, headers={"Idempotency-Key": entity}, **request
                ) as answer:
                    body = await answer.json()
                self.answers["200" if answer.ok else body["error"]["reason"]] += 1
                if answer.ok:
                    break
                await pause_s(0.5)
            entities.append(entity)

    async def produce(self):
        async with AIOKafkaProducer(
            bootstrap_servers=self._regions.source.broker.bootstrap
        ) as kafka:
            for number in itertools.takewhile(lambda _: not self.is_over, itertools.count()):
                await kafka.send("orders", b"%d" % number, partition=number % PARTITIONS)
                await pause_s(0.02)

    async def until_all_go_on(self):
        """A fault that falls while nothing is written shows nothing."""
        wanted = [len(entities) + 2 * PARTITIONS for entities in self.acknowledged]

        def have_written():
            return all(len(e) >= n for e, n in zip(self.acknowledged, wanted, strict=True))

        await until(have_written, START_S, "all writers")
        copy = self._regions.target.kafka
        ends = await asyncio.to_thread(copy.offsets, "east.orders", OffsetSpec.latest())

        def has_copied():
            return all(map(int.__gt__, copy.offsets("east.orders", OffsetSpec.latest()), ends))

        await asyncio.to_thread(eventually, has_copied, "the mirror")


async def stop_repeatedly(load, brokers):
    dice = Random(1)
    async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as tasks:
        tasks.create_task(load.produce())
        for writer in range(WRITERS):
            tasks.create_task(load.write(session, writer))
        await load.until_all_go_on()
        for number in range(STOPS):
            await pause_s(dice.random())
            if number % 2:
                brokers.victim.process.kill()
            await brokers.victim.stop()
            await pause_s(dice.choice(OUTAGES_S))
            began_s = time.monotonic()
            await brokers.victim.start()
            await load.until_all_go_on()
            sys.stderr.write(f"{number + 1}: back after {time.monotonic() - began_s:.0f} s\n")
        load.is_over = True


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("version", [LOSES_MARKERS, DEFAULT_KAFKA])
def test_nothing_is_lost_or_duplicated(tmp_path, version):
    def make_broker(region):
        folder = region.folder / "kafka"
        return TwoBrokers(folder, version) if region.name == "west" else new_broker(folder)

    with running_regions(
        tmp_path,
        release=os.environ.get("FAULTS_RELEASE"),
        partition_count=PARTITIONS,
        make_broker=make_broker,
        node_config={"state": {"replication_factor": 1}},
    ) as cluster:
        regions = RegionPair(cluster)
        source, target = regions.source.kafka, regions.target.kafka
        source.create("orders", PARTITIONS)
        regions.mirror("add", "orders")
        eventually(lambda: "east.orders" in target.topics(), "the copy")
        for topic in ("dwcp.state", "dwcp.mirror", "east.orders"):
            partitions = target.admin.list_topics(topic).topics[topic].partitions.values()
            assert sorted(partition.replicas for partition in partitions) == [[1], [1], [2], [2]]
        load = Load(regions)

        call(stop_repeatedly(load, regions.target.broker))

        expected = {entity: {"n": 1} for entities in load.acknowledged for entity in entities}
        logs = "".join(path.read_text() for path in (tmp_path / "west").glob("node-*/node.log"))
        report = {
            "answers": load.answers,
            "mirrored": sum(map(len, source.records("orders").values())),
            "markers_restored": logs.count("transaction.marker_restored"),
            "spares_taken": sum(
                "transactional_id.blocked" in line and "-mirror-" not in line
                for line in logs.splitlines()
            ),
            "missing": len(expected.keys() - documents(cluster.regions["west"]).keys()),
        }
        sys.stderr.write(f"{json.dumps(report)}\n")
        for region in cluster.regions.values():
            eventually(lambda region=region: documents(region) == expected, "each write once")
        source.until_same("orders", target, "east.orders")
