"""A producer's own CPU for a put: `StateProducer`, beside librdkafka with orjson and fastavro.

All start from the same documents as dictionaries, take turns in this process, and stop the clock
once Kafka has acknowledged everything. librdkafka has no delivery callback. No node runs.
"""

import contextlib
import enum
import io
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import fmean, median
from typing import Any, Final, NamedTuple

import fastavro
import orjson
from confluent_kafka import Consumer
from rich.console import Console
from rich.table import Table

from benchmarks.state_rates.fleet import Fleet, Message
from benchmarks.state_rates.stock import merged_consumer, produce, stock_producer, until_the_end
from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec
from connectors.producer import STATE_TOPIC, StateProducer
from connectors.regions import REGION_TOPIC
from schemas.partitioning import partition_of
from schemas.registry import MAGIC, decode_event, event_header, schema

REGION: Final = "eu-west"
PARTITION_COUNT: Final = 4
QUIET_S: Final = 1.0  # without a record; then all have been read


class Writer(enum.StrEnum):
    """Who produces."""

    DWCP = "StateProducer"
    AVRO = "librdkafka, orjson and fastavro"
    AVRO_ZSTD = "the same with zstd, as StateProducer"
    JSON = "librdkafka and orjson"


class Put(NamedTuple):
    """A VM's next document."""

    vm: str
    document: dict[str, Any]


async def run(fleet_size: int, put_count: int, rounds: int) -> dict[str, Any]:
    """Measure, print and return the report."""
    fleet = Fleet(fleet_size, REGION, PARTITION_COUNT)
    puts = [Put(vm, orjson.loads(fleet.move(vm))) for vm in fleet.at_random(put_count)]
    with tempfile.TemporaryDirectory(prefix="dwcp-producers-") as folder:
        async with KafkaBroker(Path(folder), port=free_port()) as broker:
            rows = await _measure(broker.bootstrap, puts, rounds)
    document_bytes = round(fmean(len(orjson.dumps(put.document)) for put in puts))
    title = f"{put_count:,} puts of {document_bytes} bytes"
    table = Table(title, "CPU, us", "range", "times fastavro's", "wrong", box=None)
    for row in rows:
        span = f"{min(row['rounds_cpu_us'])} to {max(row['rounds_cpu_us'])}"
        table.add_row(row["name"], str(row["cpu_us"]), span, str(row["ratio"]), str(row["wrong"]))
    Console(stderr=True, width=100).print(table)
    return {"document_bytes": document_bytes, "rows": rows}


async def _measure(bootstrap: str, puts: Sequence[Put], rounds: int) -> list[dict[str, Any]]:
    settings = {"message.timestamp.type": "LogAppendTime"}
    state_topic = TopicSpec(STATE_TOPIC, PARTITION_COUNT, settings=settings)
    async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
        await log.create_topics([state_topic, TopicSpec(REGION_TOPIC, 1)])
    wrong_counts = {}
    for writer in Writer:  # also warms the broker up
        consumer = merged_consumer(bootstrap, PARTITION_COUNT, from_start=False, topic=STATE_TOPIC)
        with contextlib.closing(consumer):
            list(until_the_end(consumer, PARTITION_COUNT))
            await _cpu_s(writer, bootstrap, puts)
            wrong_counts[writer] = _wrong_count(consumer, puts)

    cpu_us: dict[Writer, list[float]] = {writer: [] for writer in Writer}
    for writer in [*Writer] * rounds:
        cpu_s = await _cpu_s(writer, bootstrap, puts)
        cpu_us[writer].append(round(cpu_s / len(puts) * 1e6, 1))
    return [
        {
            "name": writer,
            "cpu_us": median(cpu_us[writer]),
            "rounds_cpu_us": cpu_us[writer],
            "ratio": round(median(cpu_us[writer]) / median(cpu_us[Writer.AVRO]), 2),
            "wrong": wrong_counts[writer],
        }
        for writer in Writer
    ]


async def _cpu_s(writer: Writer, bootstrap: str, puts: Sequence[Put]) -> float:
    if writer is not Writer.DWCP:
        compression = "zstd" if writer is Writer.AVRO_ZSTD else "none"
        producer = stock_producer(bootstrap, STATE_TOPIC, compression)
        began_s = time.process_time()
        produce(producer, STATE_TOPIC, _as_json(puts) if writer is Writer.JSON else _as_avro(puts))
        return time.process_time() - began_s
    partition_of.cache_clear()  # as in a new process
    async with (
        KafkaLog({"bootstrap_servers": bootstrap}) as log,
        StateProducer(log, name="bench", region=REGION) as states,
    ):
        began_s = time.process_time()
        for vm, document in puts:
            await states.put(vm, document, entity_type="vm")
        await states.flush()
        return time.process_time() - began_s


def _as_avro(puts: Sequence[Put]) -> Iterator[Message]:
    header, parsed = event_header("StateChange"), schema("StateChange")
    for number, (vm, document) in enumerate(puts):
        change = {
            "change_id": f"bench/{number}",
            "entity_id": vm,
            "entity_type": "vm",
            "operation": "put",
            "document": orjson.dumps(document).decode(),
            "deltas": [],
            "origin_region": REGION,
        }
        value = io.BytesIO()
        value.write(header)
        fastavro.schemaless_writer(value, parsed, change)
        yield Message(vm.encode(), value.getvalue())


def _as_json(puts: Sequence[Put]) -> Iterator[Message]:
    for vm, document in puts:
        yield Message(vm.encode(), orjson.dumps({"entity": vm, "type": "vm", "document": document}))


def _wrong_count(consumer: Consumer, puts: Sequence[Put]) -> int:
    """Count the VMs whose new records do not hold exactly their documents, in order."""
    written: dict[str, list[Any]] = {vm: [] for vm, _ in puts}
    stored: dict[str, list[Any]] = {vm: [] for vm in written}
    for vm, document in puts:
        written[vm].append(document)
    while records := consumer.consume(10_000, timeout=QUIET_S):
        for record in records:
            for vm, document in [] if record.error() else _puts_in(record.value()):
                stored[vm].append(document)
    return sum(stored[vm] != documents for vm, documents in written.items())


def _puts_in(value: bytes) -> list[Put]:
    if not value.startswith(MAGIC):
        change = orjson.loads(value)
        return [Put(change["entity"], change["document"])]
    _, event = decode_event(value)
    changes = event.get("changes", [event])
    return [Put(change["entity_id"], orjson.loads(change["document"])) for change in changes]
