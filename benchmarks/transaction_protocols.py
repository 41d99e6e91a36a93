"""How long a mirror transaction takes in Kafka's two transaction protocols, on three brokers.

    python -m benchmarks.transaction_protocols --round-trip-ms 0 --round-trip-ms 20

Protocol 2 (KIP-890) needs no AddPartitionsToTxn: the leader of a partition adds it at its first
Produce. The producer for it here is good for measuring only: it repeats no request, and restores
no lost marker. The protocols take turns, so that other load on the machine slows both alike.
"""

import asyncio
import itertools
import logging
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click
from aiokafka.protocol.types import Boolean, CompactBytes, Int16, Int32, Int64, Schema

from connectors.batches.record_batch import build_batch
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import Address, Lane
from connectors.kafka.log import KafkaLog
from connectors.kafka.producer.producer_errors import ProduceRow
from connectors.kafka.producer.transactions import Transactions
from connectors.kafka.producer.writer import KafkaWriter
from connectors.kafka.protocol.capabilities import Api
from connectors.kafka.protocol.requests import by_topic
from connectors.kafka.protocol.versioned import Version, VersionedRequest, schema
from connectors.log import Append, NewRecord, TopicPartition, TopicSpec
from connectors.throughput import Throughput
from tests.harness.three_brokers import REPLICATED, ThreeBrokers

BACKOFF: Final = "add.partitions.to.txn.retry.backoff.ms"
TIMEOUT_MS: Final = 30_000
TURN: Final = 10  # transactions in a row
RECORD: Final = NewRecord(b"key", b"value")
PAUSES_S: Final = {"paced": 0.1, "back to back": 0.0}  # after each transaction


class _Produce(VersionedRequest):
    API, VERSIONS, FLEXIBLE_FROM = Api.Produce, (12,), 9

    @staticmethod
    def request(v: Version) -> Schema:
        partitions = v.array(partition=Int32, records=CompactBytes, tags=v.tags)
        topics = v.array(topic=v.text, partitions=partitions, tags=v.tags)
        return schema(name=v.text, acks=Int16, timeout_ms=Int32, topics=topics, tags=v.tags)

    @staticmethod
    def response(v: Version) -> Schema:
        partitions = v.array(
            partition=Int32,
            error_code=Int16,
            base_offset=Int64,
            append_time_ms=Int64,
            start_offset=Int64,
            record_errors=v.array(index=Int32, message=v.text, tags=v.tags),
            message=v.text,
            tags=v.tags,
        )
        return schema(topics=v.array(topic=v.text, partitions=partitions, tags=v.tags))


class _EndTxn(VersionedRequest):
    API, VERSIONS, FLEXIBLE_FROM = Api.EndTxn, (5,), 3

    @staticmethod
    def request(v: Version) -> Schema:
        return schema(name=v.text, producer_id=Int64, epoch=Int16, commit=Boolean, tags=v.tags)

    @staticmethod
    def response(_v: Version) -> Schema:
        return schema(throttle_time_ms=Int32, error_code=Int16, producer_id=Int64, epoch=Int16)


class _Protocol2(Transactions):
    async def begin(self, partitions: Collection[TopicPartition], *, is_patient: bool) -> None:
        del partitions, is_patient
        self.receipts = {}

    async def end(self, *, commit: bool) -> None:
        response = await self._coordinate(_EndTxn(self.name, *self._identity, commit, {}))
        self._identity = (response.producer_id, response.epoch)
        self._sequences.clear()

    async def _produce(
        self,
        address: Address,
        batches: Mapping[TopicPartition, tuple[bytes, memoryview]],
        lane: Lane,
    ) -> dict[TopicPartition, ProduceRow]:
        rows = {tp: (tp[1], b"".join(parts), dict[int, bytes]()) for tp, parts in batches.items()}
        request = _Produce(self.name, -1, TIMEOUT_MS, [(*row, {}) for row in by_topic(rows)], {})
        response = await self._send(address, request, lane)
        return {(topic, row[0]): row[1:-1] for topic, rows, _ in response.topics for row in rows}


class _TimedWriter:
    """DWCP's writer over either producer, with a delay before each response."""

    def __init__(self, bootstrap: str, kind: type[Transactions], partitions: int) -> None:
        cluster = Cluster({"bootstrap_servers": bootstrap, "request_timeout_ms": TIMEOUT_MS})
        self.producer = kind(cluster, TIMEOUT_MS)
        self.round_trip_s = 0.0
        self._partitions = range(partitions)
        self.samples_s: dict[str, list[float]] = defaultdict(list)
        self._spans: dict[str, tuple[float, float]] = {}
        self._send = cluster.connections.send
        vars(cluster.connections)["send"] = self._timed_send

    async def start(self, name: str) -> None:
        await self.producer.start([name])
        self.writer = KafkaWriter(self.producer, TIMEOUT_MS / 1_000, Throughput())

    async def take_turn(self, pause_s: float) -> None:
        batches = [build_batch([RECORD])]
        appends = [Append("copy", partition, (), batches) for partition in self._partitions]
        for _ in range(TURN):
            self._spans, began_s = {}, time.monotonic()
            await self.writer.append_some(appends, [("positions", 0)], lambda _: [[RECORD]])
            self._spans["total"] = (began_s, time.monotonic())
            for step, (from_s, to_s) in self._spans.items():
                self.samples_s[step].append(to_s - from_s)
            await asyncio.sleep(pause_s)

    async def _timed_send(self, address: Address, request: Any, lane: Lane) -> Any:
        began_s = time.monotonic()
        response = await self._send(address, request, lane)
        await asyncio.sleep(self.round_trip_s)
        name = type(request).__name__.strip("_").removesuffix("Request")
        step = "positions" if lane is Lane.CHECKPOINTS else name
        first_s, _ = self._spans.get(step, (began_s, 0))
        self._spans[step] = (first_s, time.monotonic())
        return response


async def _measure(
    bootstrap: str, round_trips_ms: Sequence[float], turns: int, partitions: int
) -> None:
    async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
        await log.create_topics([TopicSpec("copy", partitions, 3), TopicSpec("positions", 1, 3)])
    writers = {
        1: _TimedWriter(bootstrap, Transactions, partitions),
        2: _TimedWriter(bootstrap, _Protocol2, partitions),
    }
    for protocol, timed in writers.items():
        await timed.start(f"protocol-{protocol}")
        for _ in range(2 * turns):  # until Java has compiled the brokers
            await timed.take_turn(0)
    for round_trip_ms, (load, pause_s) in itertools.product(round_trips_ms, PAUSES_S.items()):
        for timed in writers.values():
            timed.round_trip_s = round_trip_ms / 1_000
            timed.samples_s.clear()
        for timed in [*writers.values()] * turns:
            await timed.take_turn(pause_s)
        click.echo(f"{load}, round trip {round_trip_ms:g} ms; medians in ms")
        for protocol, timed in writers.items():
            steps = (
                f"{step} {1_000 * statistics.median(samples_s):.1f}"
                for step, samples_s in timed.samples_s.items()
                if len(samples_s) == turns * TURN
            )
            click.echo(f"  protocol {protocol}: {', '.join(steps)}")
    for timed in writers.values():
        await timed.writer.close()


@click.command(help=__doc__)
@click.option("--round-trip-ms", type=click.FloatRange(0), multiple=True, default=(0, 2, 20))
@click.option("--turns", type=click.IntRange(1), default=6, help=f"Of {TURN} transactions each.")
@click.option("--partitions", type=click.IntRange(1), default=6, help="In each transaction.")
@click.option("--backoff-ms", type=click.IntRange(1), default=20, help=f"The brokers' {BACKOFF}.")
def main(round_trip_ms: Sequence[float], turns: int, partitions: int, backoff_ms: int) -> None:
    """Print the time of each step."""

    async def run(kafka: ThreeBrokers) -> None:
        try:
            await kafka.start()
            await _measure(kafka.bootstrap, round_trip_ms, turns, partitions)
        finally:
            await kafka.stop()

    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # it reports each starting broker
    REPLICATED[BACKOFF] = str(backoff_ms)
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(ThreeBrokers(Path(folder))))


if __name__ == "__main__":
    main()
