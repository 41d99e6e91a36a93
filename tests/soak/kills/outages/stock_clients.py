"""The stock Kafka clients of the table: the yardstick, the mirror's ends, and readers of state."""

import asyncio
import functools
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import OFFSET_BEGINNING, KafkaException, Producer, TopicPartition
from dwcp_client import Client

from streams.topics import MERGED
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.harness.waiting import pause_s, until
from tests.soak.kills.outages.services import (
    DEAD_HOST,
    HOST_PREFIX,
    PARTITIONS,
    WRITE_S,
    Workload,
)
from tests.soak.kills.outages.waits import Probe

TUNED = {"socket.timeout.ms": 3_000, "topic.metadata.refresh.interval.ms": 1_000}
POLL_S = 0.1
RECORDS, TRANSACTIONS = "records", "transactions"


class StockClients(Workload):
    """Tuned librdkafka clients in both regions.

    Attributes:
        shown_hosts: By region, those that have a document in `dwcp.merged`.
        regions_with_dead_host: Those that have published `DEAD_HOST` as expired.
    """

    def __init__(self, tally, audit):
        super().__init__(tally)
        self._audit = audit
        self._acknowledged, self._received = defaultdict(set), defaultdict(Counter)  # by probe
        self.shown_hosts, self.regions_with_dead_host = defaultdict(set), set()

    async def start(self, region, peer):
        here, there = (StockKafka(each.broker.bootstrap, TUNED) for each in (region, peer))
        for topic in (RECORDS, TRANSACTIONS):
            here.create(topic, PARTITIONS, replication_factor=3)
        there.create(RECORDS, PARTITIONS)
        for kafka, probes in (
            (here, (Probe.STOCK_RECORD, Probe.MIRROR_OUT)),
            (there, (Probe.MIRROR_IN,)),
        ):
            producer = Producer(kafka.config | {"enable.idempotence": True})
            for partition in range(PARTITIONS):
                self._spawn(self._produce(producer, partition, probes))
        for probe, kafka, topic in (
            (Probe.STOCK_RECORD, here, RECORDS),
            (Probe.MIRROR_IN, here, await _mirror(peer, region, here)),
            (Probe.MIRROR_OUT, there, await _mirror(region, peer, there)),
        ):
            self._spawn(_consume(kafka, topic, functools.partial(self._receive, probe)))
        for name, kafka in ((region.name, here), (peer.name, there)):
            self._spawn(_consume(kafka, MERGED, functools.partial(self._note_host, name)))
        threads = self.enter_context(ThreadPoolExecutor(PARTITIONS))
        for partition in range(PARTITIONS):
            self._spawn(self._transact(here, partition, threads))

    async def audit(self, catch_up):
        """Compare what is acknowledged now with what has arrived once `catch_up` has returned."""
        acknowledged = {probe: {*records} for probe, records in self._acknowledged.items()}
        await catch_up()
        for probe, records in acknowledged.items():
            self._audit.compare(probe.value, records, self._received[probe])

    async def _produce(self, producer, partition, probes):
        def note_delivery(error, record):
            if error:
                self._tally.errors[f"{probes[0]}: {error.name()}"] += 1
                return
            for probe in probes:
                self._acknowledged[probe].add((record.partition(), int(record.value())))

        async for number in self._paced(WRITE_S):
            for probe in probes:
                self._tally.begin(probe, partition, number)
            producer.produce(RECORDS, b"%d" % number, None, partition, note_delivery)
            producer.poll(0)

    def _receive(self, probe, record):
        partition, number = record.partition(), int(record.value())
        self._received[probe][partition, number] += 1
        self._tally.end(probe, partition, number)

    def _note_host(self, region, record):
        host = record.key().decode()
        if not host.startswith(HOST_PREFIX):
            return
        if record.value() is not None:
            self.shown_hosts[region].add(host)
            return
        self.shown_hosts[region].discard(host)
        if dict(record.headers())["dwcp.absence"] == b"expired":
            if host == DEAD_HOST:
                self.regions_with_dead_host.add(region)
            else:
                self._tally.expired_hosts[region].add(host)

    async def _transact(self, kafka, partition, threads):
        async def finish(step):
            """Resume a blocking call each second, so that it can be cancelled."""
            while True:
                try:
                    return await asyncio.wrap_future(threads.submit(step, 1))
                except KafkaException as error:
                    if not error.args[0].retriable():
                        raise

        async def commit():
            producer.begin_transaction()
            try:
                producer.produce(TRANSACTIONS, b"", None, partition)
                await finish(producer.commit_transaction)
            except KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
                await finish(producer.abort_transaction)
                await commit()

        # Consecutive ids hash to consecutive partitions, so every broker coordinates one of them.
        config = {"transactional.id": f"stock-{partition}", "transaction.timeout.ms": 600_000}
        producer = Producer(kafka.config | config)
        with self._tally.waiting(Probe.STOCK_TRANSACTION, partition):
            await finish(producer.init_transactions)
        async for _ in self._paced(WRITE_S):
            with self._tally.waiting(Probe.STOCK_TRANSACTION, partition):
                await commit()


async def _mirror(source, target, target_kafka):
    async with Client(target.url) as client:
        topic = await client.copy(RECORDS, source.name)
    await until(lambda: topic in target_kafka.topics(), TIMEOUT_S, topic)
    return topic


async def _consume(kafka, topic, receive):
    config = {"enable.partition.eof": False, "fetch.wait.max.ms": 500}
    with kafka.consumer("outages", config) as consumer:
        consumer.assign([TopicPartition(topic, n, OFFSET_BEGINNING) for n in range(PARTITIONS)])
        while True:
            for record in consumer.consume(5_000, 0):
                if not record.error():  # librdkafka retries by itself
                    receive(record)
            await pause_s(POLL_S)
