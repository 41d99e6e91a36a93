"""The headers of a table's rows, and the exact bytes of their keys."""

import asyncio
import json

import pytest

from connectors.log import NewRecord
from connectors.timing import wall_ms
from streams.federation.io.levels import Levels
from streams.state.tables.declarations import DataFormat
from tests.harness.simulated.tables import TOPIC, sites

SPRING = (("__TypeId__", b"shop.Order"), ("__Key_TypeId__", b"shop.Key"))


@pytest.fixture
async def pair():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        east.create(1)
        yield east, west


def produce(site, key, value, *headers):
    site.cluster.append(TOPIC, 0, NewRecord(key, value, headers, wall_ms()))


def last(site):
    """Return each key's last value, and its headers that are not DWCP's."""
    return {
        one.key: (one.value, *(each for each in one.headers if not each[0].startswith("dwcp.")))
        for one in site.records()
    }


async def shows(site, records):
    await site.region.world.until(lambda: last(site) == records, 30, f"records {records}")


async def test_a_row_keeps_spring_s_headers_and_the_named_ones(pair):
    east, west = pair
    named = (("tenant", b"ann"), ("tenant", b"\xff"))
    produce(east, b"a", b' { "n": 1 }', *SPRING, *named, ("traceparent", b"00"))
    await east.add(headers=("tenant",))
    await west.add()
    await shows(west, {b"a": (b' { "n": 1 }', *SPRING, *named)})

    produce(east, b"a", b' { "n": 1 }', *SPRING, ("tenant", b"bob"))
    await shows(west, {b"a": (b' { "n": 1 }', *SPRING, ("tenant", b"bob"))})
    count = len(west.records())
    await west.region.stop()
    await west.region.start()
    await asyncio.sleep(5)
    assert len(west.records()) == count

    async with west.region.client() as dwcp:  # an erasure leaves the type, too
        assert "bob" not in (await dwcp.get(f"{TOPIC}/a")).type
        await dwcp.delete(f"{TOPIC}/a")
    await shows(west, {b"a": (None, SPRING[1])})

    status, answer = await east.region.node.post(
        "/tables", {"topic": TOPIC, "headers": ["apicurio.value.globalId"]}
    )
    assert (status, "schema's id" in str(answer)) == (409, True)


async def test_rows_stay_as_older_regions_can_publish_them(pair, monkeypatch):
    async def is_lacking(_levels, _feature):
        return True

    east, west = pair
    monkeypatch.setattr(Levels, "is_lacking", is_lacking)
    produce(east, b'{ "id":1}', b"{}", *SPRING)
    for site in pair:
        await site.add()
    await shows(west, {b'{"id":1}': (b"{}",)})


async def test_a_key_that_is_spelled_anew_has_one_live_record(pair):
    east, west = pair
    spellings = [b'{\n  "id" : "a\\/b"\n}', b'{"id":"a/b"}', b'{"id":"\\u0061/b"}']
    for site in pair:
        await site.add()
    for count, key in enumerate(spellings):
        produce(east, key, b"{}")
        await shows(west, dict.fromkeys(spellings[:count], (None,)) | {key: (b"{}",)})
    produce(east, spellings[0], None)
    await shows(west, dict.fromkeys(spellings, (None,)))


async def test_an_avro_key_has_the_id_that_each_region_s_producers_get(pair):
    east, west = pair
    fields = [{"name": "id", "type": "long", "doc": "Of the order"}]
    text = json.dumps({"type": "record", "name": "Key", "fields": fields})

    def key(site):
        return b"\0" + site.registry.register(f"{TOPIC}-key", text).to_bytes(4) + b"\2"

    produce(east, key(east), b"{}")
    for site in pair:
        await site.add()
    await west.region.world.until(west.records, 30, "rows")
    for site in pair:
        await shows(site, {key(site): (b"{}",)})


async def test_a_long_that_differs_from_its_echo_is_loaded(pair):
    east, _ = pair
    produce(east, b"a", (1).to_bytes(8))
    await east.region.node.post("/tables", {"topic": TOPIC, "value_format": "long"})
    await east.region.world.until(east.records, 20, "rows")
    changed = (1 + (1 << 32)).to_bytes(8)
    produce(east, b"a", changed, *east.records()[0].headers)
    await shows(east, {b"a": (changed,)})


async def test_a_tombstone_with_an_empty_row_s_headers_is_no_echo(pair):
    east, _ = pair
    produce(east, b"a", b"")
    await east.add(value_format=DataFormat.STRING)
    await shows(east, {b"a": (b"",)})
    for value in (None, b""):  # as from Kafka Streams, which passes headers on
        produce(east, b"a", value, *east.records()[-1].headers)
        await shows(east, {b"a": (value,)})


async def test_a_second_reading_undoes_no_write_that_has_replaced_a_fast_clock_s_row(pair):
    east, west = pair
    tenant = ("tenant", b"ann")
    west.create(1)
    for site in pair:
        await site.add()
    for key in (b"deleted", b"changed", b"kept"):
        east.cluster.append(TOPIC, 0, NewRecord(key, b"{}", (tenant,), wall_ms() + 60_000))
    await west.region.world.until(lambda: len(last(west)) == 3, 30, "rows")
    produce(west, b"deleted", None)
    produce(west, b"changed", b'{"n":2}')
    rows = {b"deleted": (None,), b"changed": (b'{"n":2}',), b"kept": (b"{}",)}
    await shows(east, rows)

    await east.add(headers=("tenant",))
    rows[b"kept"] = (b"{}", tenant)
    await shows(east, rows)
    produce(east, b"deleted", b"{}")
    await shows(east, rows | {b"deleted": (b"{}",)})
