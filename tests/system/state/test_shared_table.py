"""Stock producers write a table in two regions, and stock consumers read what the model allows."""

import asyncio
import datetime as dt
import decimal
import itertools
import json
import shutil
import time
import uuid
from collections import Counter, defaultdict
from random import Random

import pytest
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from dwcp.client.http import post_json
from dwcp.demo.registries import Registries
from schemas.state_records import changes_of
from tests.harness.applications import Applications
from tests.harness.asking import shown
from tests.harness.cli import typed
from tests.harness.oracles.shared_table import HOUR_MS, SharedTable, Write
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running, running_regions
from tests.harness.schema_registry import SchemaRegistry, unpack_registry
from tests.harness.simulated.nodes.world import LEAN
from tests.harness.stock import StockKafka

TOPIC = "orders"
OUTPUT = f"dwcp.table.{TOPIC}"
DAY_MS = 24 * HOUR_MS
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}
UUID = {"type": "string", "logicalType": "uuid"}


def record(name, **types):
    fields = [{"name": field, "type": kind} for field, kind in types.items()]
    return {"type": "record", "name": name, "namespace": "shop", "fields": fields}


KEY = record("OrderKey", tenant=UUID, number="long")
FIRST = record(
    "Order",
    serial="long",
    price={"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 4},
    placed={"type": "long", "logicalType": "timestamp-micros"},
    customer=UUID,
    signature="bytes",
    payment=["null", "long", "string", record("Card", digits="int")],
)
NOTE = {"name": "note", "type": ["null", "string"], "default": None}
SECOND = FIRST | {"fields": [*FIRST["fields"], NOTE]}
MONEY = 'syntax = "proto3"; message Money { sint64 cents = 1; }'
CUSTOMER = """syntax = "proto3"; import "money.proto";
message Lead {} message Customer { string name = 1; Money balance = 2; }"""


def now_ms():
    return time.time_ns() // 1_000_000


class Shop:
    """One region's services, with serializers at their defaults."""

    def __init__(self, region, model, partition_count):
        self.region, self.kafka = region, StockKafka(region.broker.bootstrap)
        self.registry = SchemaRegistryClient({"url": region.registry_url})
        self.kafka.create(TOPIC, partition_count, COMPACTED)
        self.use(FIRST)
        self._model = model
        self._dice = Random(region.name)
        self._producer = Producer({"bootstrap.servers": region.broker.bootstrap})
        self._write_key = AvroSerializer(self.registry, json.dumps(KEY))
        self._read = AvroDeserializer(self.registry)

    def use(self, schema):
        self._schema = schema
        self._write_value = AvroSerializer(self.registry, json.dumps(schema))

    def write(self, numbers, age_ms=0):
        """Write a new row for each key, and delete every eighth instead."""
        for number in numbers:
            key = {"tenant": uuid.UUID(int=number % 3), "number": 2**63 - 1 - number}
            row = self._row() if self._dice.randrange(8) else None
            write = Write(self.region.name, None, row, now_ms() - age_ms, now_ms())

            def note(error, message, number=number, write=write):
                assert error is None
                write.partition = message.partition()
                self._model.write(number, write)

            self._producer.produce(
                TOPIC,
                self._write_value(row, SerializationContext(TOPIC, MessageField.VALUE)),
                self._write_key(key, SerializationContext(TOPIC, MessageField.KEY)),
                on_delivery=note,
                timestamp=write.time_ms,
            )
        assert self._producer.flush(60) == 0

    def histories(self):
        """Return the rows that the output has had, by the key's number."""
        histories = defaultdict(list)
        for content in itertools.chain(*self.kafka.records(OUTPUT).values()):
            key = self._read(content.key, SerializationContext(OUTPUT, MessageField.KEY))
            row = self._read(content.value, SerializationContext(OUTPUT, MessageField.VALUE))
            number = 2**63 - 1 - key["number"]
            assert key["tenant"] == uuid.UUID(int=number % 3)
            histories[number].append(row)
        return histories

    def input_count(self):
        return sum(map(len, self.kafka.records(TOPIC).values()))

    def duplicates(self):
        """Return the input's records that are in `dwcp.state` more than once."""
        loads = Counter(
            change["change_id"].partition("+")[0]
            for content in itertools.chain(*self.kafka.records("dwcp.state").values())
            if b"dwcp.table" in (content.value or b"")
            for change in changes_of(content.value, self.region.name)[1]
        )
        assert loads
        return [place for place, count in loads.items() if count > 1 and "/" in place]

    def _row(self):
        dice = self._dice
        since = dt.timedelta(microseconds=dice.randrange(-(10**15), 10**16))
        row = {
            "serial": dice.randrange(-(2**63), 2**63),
            "price": decimal.Decimal(f"{dice.randrange(-(10**27), 10**27)}e-4"),
            "placed": dt.datetime(1970, 1, 1, tzinfo=dt.UTC) + since,
            "customer": uuid.UUID(int=dice.getrandbits(128)),
            "signature": dice.randbytes(dice.randrange(40)),
            "payment": dice.choice([None, 2**53 + 1, "9007199254740993", "ü", {"digits": 7}]),
        }
        return row | {"note": dice.choice([None, "new"])} if self._schema is SECOND else row


def until_agreed(model, shops):
    errors = []

    def agrees():
        tables = {}
        for shop in shops:
            histories = shop.histories()
            for number, rows in histories.items():
                model.note_history(number, rows)
            tables[shop.region.name] = {number: rows[-1] for number, rows in histories.items()}
        try:
            model.check(tables, now_ms())
        except AssertionError as error:
            errors.append(error)
            return False
        return True

    try:
        eventually(agrees, "agreement with the model")
    except AssertionError as error:
        raise error from errors[-1] if errors else None


async def write_meanwhile(shops, work):
    """Write in all regions until the work is done, sometimes with a wrong clock."""
    dice, working = Random(0), asyncio.ensure_future(work)
    while not working.done():
        shop = dice.choice(shops)
        age_ms = dice.choice((0, 0, 0, 5_000, -60_000, 40 * DAY_MS))
        await asyncio.to_thread(shop.write, dice.sample(range(200, 2_000), 20), age_ms)
        await asyncio.wait([working], timeout=0.1)
    await working


async def kill_and_restart(region):
    region.kill_node()
    await region.nodes[0].process.wait()
    await region.start_node(0)


@pytest.fixture
def shops(tmp_path):
    folder = unpack_registry(tmp_path / "registries")
    registries = {name: SchemaRegistry(folder) for name in ("east", "west")}
    with (
        running(*registries.values()),
        running_regions(
            tmp_path,
            node_count=2,
            partition_count=2,
            node_config=LEAN,
            make_broker=lambda region: new_broker(
                region.folder / "kafka", {"log.cleaner.backoff.ms": "500"}
            ),
            registries=Registries(urls={name: one.url for name, one in registries.items()}),
        ) as cluster,
    ):
        model = SharedTable()
        east, west = (
            Shop(cluster.regions[n], model, count) for n, count in (("east", 3), ("west", 5))
        )
        with east.registry, west.registry:
            for number in range(5):  # so that an id means another schema in each region
                west.registry.register_schema(
                    f"x{number}", Schema(json.dumps(record(f"X{number}")))
                )
            yield cluster, model, east, west


@pytest.mark.long("the next test, and simulation/test_table_faults.py")
async def test_two_regions_write_avro_through_a_cut_a_schema_change_and_kills(shops):
    cluster, model, east, west = shops
    for days in (200, 150, 100, 99):
        await asyncio.to_thread(east.write, range(300 if days > 99 else 30), days * DAY_MS)
    await asyncio.to_thread(eventually, lambda: east.input_count() < 400, "compaction")
    model.compact("east")
    for shop in (east, west):  # or Kafka removes records that the model expects to be loaded
        await asyncio.to_thread(shop.kafka.alter, TOPIC, {"min.cleanable.dirty.ratio": "1"})
    await asyncio.to_thread(west.write, range(100, 400), 120 * DAY_MS)
    assert (await typed(f"table add {TOPIC}", east.region)).exit_code == 0
    cluster.cut("east")
    assert (await typed(f"table add {TOPIC}", west.region)).exit_code == 0

    await write_meanwhile((east, west), kill_and_restart(east.region))
    west.use(SECOND)
    await asyncio.to_thread(west.write, range(200, 2_000, 10))
    cluster.heal("east")
    await write_meanwhile((east, west), kill_and_restart(west.region))

    await asyncio.to_thread(until_agreed, model, (east, west))
    for shop in (east, west):
        assert not await asyncio.to_thread(shop.duplicates)
        assert not any(shop.kafka.records("dwcp.deadletter").values())
        for node in shop.region.nodes:
            await shown(node.url, "/status", lambda status: status["health"] == "ok")


def customer(schema_id, name):
    """Return a value in Confluent's framing, whose indexes name the schema's second message."""
    return b"\0" + schema_id.to_bytes(4) + b"\2\2" + bytes([10, len(name)]) + name.encode()


@pytest.mark.long("simulation/test_tables.py, without Kafka Streams and a real registry")
@pytest.mark.skipif(not shutil.which("javac"), reason="needs javac")
async def test_a_ktable_finds_all_rows_with_long_keys_and_its_own_protobuf_ids(shops, tmp_path):
    _, _, east, west = shops
    keys = {number: number.to_bytes(8, signed=True) for number in (-(2**63), *range(-5, 300))}
    numbers, names, schema_ids = [*keys], {}, {}
    for shop, written in ((east, numbers[:200]), (west, numbers[100:])):
        shop.registry.register_schema("money.proto", Schema(MONEY, "PROTOBUF"))
        schema = Schema(CUSTOMER, "PROTOBUF", [SchemaReference("money.proto", "money.proto", 1)])
        schema_id = schema_ids[shop] = shop.registry.register_schema("customers-value", schema)
        names |= {number: f"{shop.region.name} {number}" for number in written}
        shop.kafka.create("customers", 3)
        shop.kafka.write("customers", [(keys[n], customer(schema_id, names[n])) for n in written])
        assert (await typed("table add customers --key-format long", shop.region)).exit_code == 0
    assert schema_ids[east] != schema_ids[west]

    def join(shop):
        rows = {number: customer(schema_ids[shop], name) for number, name in names.items()}

        def has_all_rows():
            records = itertools.chain(*shop.kafka.records("dwcp.table.customers").values())
            return {r.key: r.value for r in records} == {keys[n]: row for n, row in rows.items()}

        eventually(has_all_rows, f"the rows in {shop.region.name}")
        shop.kafka.create("visits", 3)
        shop.kafka.write("visits", [(key, b"visit") for key in keys.values()])
        assert applications.join_table(shop.kafka, "visits", "dwcp.table.customers") == rows

    applications = await asyncio.to_thread(Applications, tmp_path)
    for shop in (east, west):
        await asyncio.to_thread(join, shop)


async def test_committed_json_rows_arrive_and_leave_no_lag(east, west):
    topic = "shared-stock"
    source, target = (StockKafka(region.broker.bootstrap) for region in (east, west))
    source.create(topic, 2, {"cleanup.policy": "compact"})

    def write():
        source.write(topic, [(b"a", b'{"n":1}'), (b"b", b'{"n":2}')], 1, {"linger.ms": 0})
        for records, commit in (([(b"c", b'{"n":3}')], True), ([(b"c", b'{"n":4}')], False)):
            with source.transaction(topic, records, commit=commit):
                pass

    def rows():
        records = itertools.chain(*target.records(f"dwcp.table.{topic}").values())
        return {content.key: content.value for content in records}

    def has_no_lag(status):
        (table,) = (table for table in status["tables"] if table["topic"] == topic)
        return (table["input_size"], table["lag"]) == (6, 0)  # with two markers

    try:
        await asyncio.gather(*(post_json(r.url, "/tables", {"topic": topic}) for r in (east, west)))
        await asyncio.to_thread(write)
        expected = {b"a": b'{"n":1}', b"b": b'{"n":2}', b"c": b'{"n":3}'}
        await asyncio.to_thread(eventually, lambda: rows() == expected, "the rows")
        await shown(east.url, "/status", has_no_lag)
    finally:
        for region in (east, west):
            await post_json(region.url, "/tables/remove", {"topic": topic})
