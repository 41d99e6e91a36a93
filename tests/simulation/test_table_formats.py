"""Tables whose keys and values are neither JSON nor Avro, and formats that are refused."""

import asyncio
import json

import pytest

from connectors.log import NewRecord
from streams.state.tables.declarations import DataFormat
from streams.topics import TABLES
from tests.harness.simulated.tables import TOPIC, sites

OUTPUT = TABLES + TOPIC
MONEY = 'syntax = "proto3"; package shop; message Money { int64 cents = 1; }'
ORDER = """syntax = "proto3"; package shop; import "money.proto";
message Key { int64 id = 1; } message Order { Money total = 1; }"""


def long(number):
    return number.to_bytes(8, signed=True)


def framed(schema_id, data):
    return b"\0" + schema_id.to_bytes(4) + data


def live(site):
    last = {record.key: record.value for record in site.records()}
    return {key: value for key, value in last.items() if value is not None}


async def shows(site, rows):
    await site.region.world.until(lambda: live(site) == rows, 30, f"rows {rows}")


async def has_trouble(site, words):
    await asyncio.sleep(1)  # until the node has heard of the table
    await site.region.world.until(lambda: words in str(site.troubles()), 30, words)


async def add(site, *, is_dry_run=False, **options):
    path = "/tables?dry_run=true" if is_dry_run else "/tables"
    return await site.region.node.post(path, {"topic": TOPIC, **options})


async def refusal(site, **options):
    """Return why `add` is refused, which a dry run says too."""
    status, answer = await add(site, is_dry_run=True, **options)
    assert status == 409, answer
    assert await add(site, **options) == (status, answer)
    return str(answer)


@pytest.fixture
async def pair():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        east.create(1)
        yield east, west


@pytest.fixture
async def east():
    async with sites("east") as (site,):
        await site.region.start()
        site.create(1)
        yield site


async def test_long_keys_and_protobuf_values_are_read_with_another_registry(pair):
    east, west = pair
    east.registry.register("money.proto", MONEY, schema_type="PROTOBUF")
    schema_id = east.registry.register(f"{TOPIC}-value", ORDER, ["money.proto"], "PROTOBUF")
    order = b"\2\2\x0a\2\x08\x07"  # the file's second message
    keys = [long(17), long(-1), long(schema_id << 24)]  # the last one seems to name the schema
    for key in (*keys, long(18)):
        east.produce(key, framed(schema_id, order))
    east.produce(long(18), None)
    assert (await add(east, key_format="long"))[0] == (await add(west))[0] == 200

    await west.region.world.until(lambda: len(live(west)) == 3, 30, "rows")
    (west_id,) = west.registry.subjects[f"{OUTPUT}-value"]
    assert live(west) == dict.fromkeys(keys, framed(west_id, order))
    stored = west.registry.schemas[west_id - 1]
    (imported,) = west.registry.subjects[stored["references"][0]["subject"]]
    assert (stored["schema"], west.registry.schemas[imported - 1]["schema"]) == (ORDER, MONEY)
    assert not west.registry.subjects["money.proto"]
    await shows(east, dict.fromkeys(keys, framed(schema_id, order)))

    async with west.region.client() as dwcp:
        assert (await dwcp.get(f"{TOPIC}/17")).document == {"value": "CgIIBw=="}
    west.cluster.append(OUTPUT, partition_with(west, keys[0]), NewRecord(keys[0], b"stray"))
    await shows(west, dict.fromkeys(keys, framed(west_id, order)))


def partition_with(site, key):
    numbers = range(len(site.cluster.offsets(OUTPUT)))
    return next(
        n for n in numbers if key in {one.key for one in site.cluster.read_uncommitted((OUTPUT, n))}
    )


async def test_a_protobuf_key_is_one_row_whatever_its_place_in_each_region_s_file(pair):
    east, west = pair
    west.create(1)
    files = {east: "message Key { int64 id = 1; }", west: "message A {} message Key {int64 n=1;}"}
    keys = {}
    for site, indexes in ((east, b"\0"), (west, b"\2\2")):
        schema_id = site.registry.register(f"{TOPIC}-key", files[site], schema_type="PROTOBUF")
        keys[site] = framed(schema_id, indexes + b"\x08\x11")
        site.produce(keys[site], {"n": 1 if site is east else 2}, age_ms=500 if site is east else 0)
        await site.add()
    for site in pair:
        await shows(site, {keys[site]: b'{"n": 2}'})


UNNAMED = {
    "small Longs": ([(long(n), b"{}") for n in (1, 2)], "--key-format long"),
    "Longs with a known id": ([(long(1 << 24 | 0x46162), b"{}")], "--key-format long"),
    "raw Protobuf": ([(b"a", b"\x0a\x03Ann\x10\x07")], "--value-format bytes"),
    "text": ([(b"a", b"true"), (b"b", b"on")], "--value-format"),
    "text that is JSON": ([(b"a", b"true"), (b"b", b"17")], "--value-format json or string"),
}


@pytest.mark.long_except("Longs with a known id", "text that is JSON")
@pytest.mark.parametrize("case", UNNAMED)
async def test_a_format_is_never_guessed(east, case):
    records, option = UNNAMED[case]
    east.registry.lose_data()
    east.registry.register("other", '"string"')  # which reads that Long as "ab"
    for key, value in records:
        east.produce(key, value)
    assert option in await refusal(east)

    await east.add()  # as by a file
    await has_trouble(east, option)
    assert not live(east)
    assert not await east.letters()

    formats = {"key_format": "long"} if "key" in option else {"value_format": "bytes"}
    assert (await add(east, **formats))[0] == 200
    await shows(east, dict(records))


async def test_avro_keys_of_eight_bytes_need_no_name_if_their_subject_has_the_schema(east):
    key = framed(east.registry.register(f"{TOPIC}-key", json.dumps("string")), b"\4ab")
    east.produce(key, b"{}")
    assert (await add(east))[0] == 200
    await shows(east, {key: b"{}"})


async def test_add_refuses_what_it_cannot_read(east):
    east.produce("a", b"{broken")
    assert "has 1 bytes, not 8" in await refusal(east, key_format="long")
    assert "no sampled value can be read" in await refusal(east)
    assert "cannot be opened" in await refusal(east, value_format="bytes", envelope="debezium")


async def test_formats_that_give_a_key_two_ids_are_refused(pair):
    east, west = pair
    rows = {b"k%d" % number: b"{}" for number in range(4)}
    for key, value in rows.items():
        east.produce(key, value)
    await east.add()
    await shows(east, rows)
    assert "other ids" in await refusal(east, key_format="bytes")
    await asyncio.sleep(2)
    assert "two ids" in await refusal(west, key_format="bytes")

    west.create(1)
    west.produce(b"k9", b"{}")
    await west.add(key_format=DataFormat.BYTES)  # as by a file
    await has_trouble(west, "two ids")
    assert (await add(west, key_format="string"))[0] == 200
    for site in pair:
        await shows(site, rows | {b"k9": b"{}"})


@pytest.mark.long_except("value")
@pytest.mark.parametrize("part", ["key", "value"])
async def test_a_row_of_bytes_is_never_converted(pair, part):
    east, west = pair
    west.create(1)
    await east.add(**{f"{part}_format": DataFormat.BYTES})
    await west.add()
    await asyncio.sleep(3)
    east.produce("a", b"{}")
    west.produce("b", b"{}")
    for site, key in ((east, b"a"), (west, b"b")):
        await has_trouble(site, f"--{part}-format")
        assert live(site) == {key: b"{}"}


async def test_another_value_format_reads_the_input_again(east):
    for key, value in (("a", b"{}"), ("b", b"[] "), ("c", b"on")):
        east.produce(key, value)
    await east.add()
    await shows(east, {b"a": b"{}", b"b": b"[]"})
    assert (await add(east, value_format="string"))[0] == 200
    await shows(east, {b"a": b"{}", b"b": b"[] ", b"c": b"on"})
