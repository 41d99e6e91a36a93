"""Unusual inputs of a table, and those that are partly out of order."""

import asyncio
import io
import json
from datetime import UTC, datetime

import fastavro
import pytest

from connectors.ciphertext.jwe import Key
from connectors.log import NewRecord
from connectors.timing import wall_ms
from streams.topics import TABLES
from tests.harness.simulated.tables import HOUR_MS, TOPIC, sites
from tests.harness.web_node import encrypted

OUTPUT = TABLES + TOPIC


@pytest.fixture
async def east():
    async with sites("east") as (site,):
        await site.region.start()
        site.create(2)
        yield site


def record_schema(name):
    return {"type": "record", "name": name.title(), "fields": [{"name": name, "type": "long"}]}


def framed(schema_id, data):
    return b"\0" + schema_id.to_bytes(4) + data


def avro_key(site, name, number):
    data, schema = io.BytesIO(), record_schema(name)
    fastavro.schemaless_writer(data, schema, {name: number})
    return framed(site.registry.register(f"{TOPIC}-key", json.dumps(schema)), data.getvalue())


def last_values(site):
    return {record.key: record.value for record in site.records()}


@pytest.mark.parametrize("fraction_ns", [262_144, 600_000])
async def test_a_put_with_an_event_time_is_compared_by_that_time(east, fraction_ns):
    await east.add()
    second = datetime.fromtimestamp(wall_ms() // 1_000 - 60, UTC)
    event_time = f"{second:%Y-%m-%dT%H:%M:%S}.{fraction_ns:09}Z"
    east.produce("a", {"n": 0}, age_ms=2 * HOUR_MS, partition=1)
    await east.shows({"a": {"n": 0}})
    async with east.region.client() as dwcp:
        for key in "ab":
            await dwcp.put(f"{TOPIC}/{key}", {"n": 2}, event_time=event_time)
    east.produce("a", {"n": 1}, age_ms=HOUR_MS)
    east.produce("b", {"n": 3})
    await east.shows({"a": {"n": 2}, "b": {"n": 3}})


async def test_a_partition_without_a_leader_holds_up_no_other(east):
    east.produce("a", {"n": 1}, age_ms=-HOUR_MS)
    await east.add()
    await east.shows({"a": {"n": 1}})
    await east.remove()
    await asyncio.sleep(1)
    east.produce("b", {"n": 2})
    east.cluster.leaderless.add((TOPIC, 0))
    east.produce("c", {"n": 3}, partition=1)
    await east.add()
    await east.shows({"a": {"n": 1}, "c": {"n": 3}})
    assert f"{TOPIC}/0 is not loaded" in east.troubles()[0]
    assert east.status()[0]["lag"] is east.status()[0]["loaded_age_s"] is None

    east.cluster.leaderless.clear()
    await east.shows({"a": {"n": 1}, "b": {"n": 2}, "c": {"n": 3}})
    assert not east.troubles()
    assert sum((one.value or b"").count(b"orders/a") for one in east.records("dwcp.state")) == 1


async def test_the_rows_of_other_partitions_do_not_hide_one_without_a_leader(east):
    await east.add()
    await asyncio.sleep(3)
    east.cluster.leaderless.add((TOPIC, 0))
    await asyncio.sleep(3)
    for number in range(3):
        east.produce("a", {"n": number}, partition=1)
        await east.shows({"a": {"n": number}})
        assert east.troubles()


async def test_a_corrupt_batch_holds_up_only_its_partition(east):
    for key in "abc":
        east.produce(key, {})
    east.cluster.corrupt(TOPIC, 0, 1)
    await east.add()
    await asyncio.sleep(3)
    east.produce("d", {}, partition=1)
    await east.shows({"a": {}, "d": {}})
    await asyncio.sleep(35)
    (trouble,) = east.troubles()
    assert "offsets 1 to 1 is corrupt" in trouble
    assert "kafka-delete-records" in trouble

    east.cluster.truncate(TOPIC, 0, 2)
    await east.shows({"a": {}, "c": {}, "d": {}}, 40)
    (trouble,) = east.troubles()
    assert "it has dead letters" in trouble
    assert [*await east.letters()] == [f"{TOPIC}/0/1/-1"]


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_key_that_two_schemas_can_read_is_repaired_and_not_deleted(east, is_restarted):
    await east.add()
    for name in ("user", "order"):
        east.produce(avro_key(east, name, 17), b"{}")
    await east.region.world.until(lambda: len(east.records()) == 2, 20, "rows")
    keys = [*last_values(east)]
    if is_restarted:
        await east.region.stop()
        east.registry.delay_s = 0.3
    for number in range(2):
        if keys[0] in {one.key for one in east.cluster.read_uncommitted((OUTPUT, number))}:
            east.cluster.append(OUTPUT, number, NewRecord(keys[0], b"[]"))
    if is_restarted:
        await east.region.start()
    await asyncio.sleep(25)
    assert last_values(east) == dict.fromkeys(keys, b"{}")


async def test_a_schema_that_the_registry_refuses_holds_up_no_other(east):
    first, second = record_schema("first"), record_schema("second")
    east.registry.invalid_words.add("First")
    east.produce("a", {"first": 1}, schema=first, age_ms=1_000)
    east.produce("b", {"second": 2}, schema=second)
    await east.add()
    await east.shows({"b": {"second": 2}})
    assert "its schemas wait" in east.troubles()[0]
    east.registry.invalid_words.clear()
    await east.shows({"a": {"first": 1}, "b": {"second": 2}})


async def test_json_with_a_json_schema_is_published_with_an_id_of_each_registry():
    schemas = {"key": '{"type":"string"}', "value": '{"title":"Order","type":"object"}'}
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        east.create()
        key_id, value_id = (
            east.registry.register(f"{TOPIC}-{part}", text, schema_type="JSON")
            for part, text in schemas.items()
        )
        east.produce(framed(key_id, b'"a"'), framed(value_id, b'{"n": 1}'))
        for site in (east, west):
            await site.add()
        await east.region.world.until(lambda: east.records() and west.records(), 20, "rows")
        for site in (east, west):
            (record,) = site.records()
            assert (record.key[5:], record.value[5:]) == (b'"a"', b'{"n": 1}')
            for part, data in (("key", record.key), ("value", record.value)):
                schema_id = int.from_bytes(data[1:5])
                assert site.registry.subjects[f"{OUTPUT}-{part}"] == [schema_id]
                stored = site.registry.schemas[schema_id - 1]
                assert (stored["schema"], stored["schemaType"]) == (schemas[part], "JSON")


async def test_a_key_space_that_another_region_encrypts_gets_no_table(tmp_path):
    async with sites("east", "west") as (east, west):
        east.region.configure(**encrypted(tmp_path, TOPIC))
        await east.region.world.start()
        await asyncio.sleep(3)
        west.create()

        status, answer = await west.region.node.post("/tables", {"topic": TOPIC})

        assert (status, "is encrypted" in str(answer)) == (409, True)


async def test_an_encrypted_row_is_left_out():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        west.create()
        await west.add()
        west.produce("a", {"n": 1})
        await west.shows({"a": {"n": 1}})
        sealed = {"jwe": Key("k", bytes(32)).encrypt(b'{"n": 2}')}
        await east.region.node.post("/state", {"entity": f"{TOPIC}/a", "document": sealed})
        await asyncio.sleep(3)
        assert west.rows() == {"a": {"n": 1}}
        assert "is encrypted" in west.troubles()[0]


@pytest.mark.parametrize("kept_count", [1, 3])
async def test_an_election_while_the_table_is_stopped_skips_no_record(east, kept_count):
    for key in "abc":
        east.produce(key, {"n": 1})
    await east.add()
    await east.shows({key: {"n": 1} for key in "abc"})
    await east.region.stop()
    east.cluster.cut_end(TOPIC, 0, kept_count)
    for key in "def":
        east.produce(key, {"n": 2})
    await east.region.start()
    await east.shows({key: {"n": 1} for key in "abc"} | {key: {"n": 2} for key in "def"})
    if kept_count == 3:  # nothing was lost, so nothing is read again
        changes = b"".join(record.value or b"" for record in east.records("dwcp.state"))
        assert changes.count(b"orders/a") == 1


FOREIGN = {
    "small Long key": (
        (17).to_bytes(8),
        b"{}",
        "key seems to be a binary number from Kafka's LongSer",
    ),
    "large Long key": ((1 << 40).to_bytes(8), b"{}", "key is a binary number from Kafka's LongSer"),
    "negative Long key": (b"\xff" * 8, b"{}", "LongSerializer"),
    "Integer key": ((17).to_bytes(4), b"{}", "IntegerSerializer"),
    "Protobuf key": (b"\x08\x96\x01", b"{}", "key seems to be Protobuf"),
    "Long value": (
        b"a",
        (17).to_bytes(8),
        "value seems to be a binary number from Kafka's LongSer",
    ),
    "Protobuf": (b"a", b"\x0a\x03Ann\x10\x07", "value seems to be Protobuf"),
    "text": (b"a", b"in stock", "plain text"),
    "XML": (b"a", b"<a/>", "XML"),
    "MessagePack": (b"a", b"\x81\xa2id\x01", "MessagePack"),
}


@pytest.mark.parametrize("has_registry", [True, False])
async def test_a_letter_names_the_format_that_tables_lack(has_registry):
    async with sites("east") as (east,):
        if not has_registry:
            east.region.configure(state={"schema_registry": {"url": None}})
        await east.region.start()
        east.create(1)
        for key, value, _ in FOREIGN.values():
            east.produce(key, value)
        east.produce("last", {})
        await east.add()
        await east.shows({"last": {}}, 60)
        for letter, (_, _, words) in zip(
            (await east.letters()).values(), FOREIGN.values(), strict=True
        ):
            assert words in letter["detail"]
