"""Records that Debezium has unwrapped count by their events' times, where they carry them."""

import asyncio
import json

import pytest

from connectors.log import NewRecord
from connectors.timing import wall_ms
from streams.state.tables.io import catalog
from tests.harness.simulated.tables import HOUR_MS, TOPIC, sites
from tests.harness.table_formats import enveloped, record, struct

CONTEXT = "__debezium.context.connectorName", b"postgresql"


def in_fields(operation, row, time_ms):
    return row and row | {"__op": operation, "__source_ts_ms": time_ms}, ()


def in_headers(operation, row, time_ms):
    return row, (("__op", operation.encode()), ("__source_ts_ms", b"%d" % time_ms))


def in_json_headers(operation, row, time_ms):
    """With `header.converter` set to the `JsonConverter`."""
    operation = enveloped({"type": "string"}, operation)
    return row, (("__op", operation), ("__source_ts_ms", enveloped({"type": "int64"}, time_ms)))


def with_a_prefix(operation, row, time_ms):
    return row, (("cdc.op", operation.encode()), ("cdc.source_ts_us", b"%d705" % time_ms))


def send(site, key, row, headers):
    """As Debezium 3.4 does with `schemas.enable=false`, where a delete is JSON's null."""
    value = json.dumps(row).encode()
    site.cluster.append(TOPIC, 0, NewRecord(key.encode(), value, (CONTEXT, *headers), wall_ms()))


def numbers(site):
    return {key: row and row.get("n") for key, row in site.rows().items()}


@pytest.fixture
async def pair():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        for site in (east, west):
            site.create()
            await site.add()
        yield east, west


@pytest.mark.parametrize("form", [in_fields, in_headers, in_json_headers, with_a_prefix])
async def test_a_paused_connector_and_a_snapshot_overwrite_nothing_later(pair, form):
    east, west = pair
    kept = "updated", "deleted", "deleted too", "deleted next", "snapshot"
    for key in kept:
        send(west, key, *form("u", {"n": 2}, wall_ms() - 60_000))
    send(west, "deleted later", *form("u", {"n": 2}, wall_ms() - 2 * HOUR_MS))
    await asyncio.sleep(5)
    paused_ms = wall_ms() - HOUR_MS
    send(east, "snapshot", *form("r", {"n": 1}, wall_ms()))
    for key in ("updated", "new"):
        send(east, key, *form("u", {"n": 1}, paused_ms))
    for key in ("deleted", "deleted too", "deleted later"):
        send(east, key, *form("d", None, paused_ms))
    await asyncio.sleep(5)
    send(east, "deleted next", *form("d", None, paused_ms))
    await asyncio.sleep(10)
    for site in pair:
        assert numbers(site) == dict.fromkeys(kept, 2) | {"new": 1}


async def test_the_time_is_read_in_a_schema_s_field_and_in_a_rewritten_delete(pair):
    east, west = pair
    for key in ("avro", "connect", "rewritten", "column"):
        west.produce(key, {"n": 2}, age_ms=60_000)
    old = {"n": 1, "__source_ts_ms": wall_ms() - HOUR_MS}
    east.produce("avro", old, schema=record(n="long", __source_ts_ms="long"))
    east.produce("connect", enveloped(struct(n="int64", __source_ts_ms="int64"), old))
    east.produce("rewritten", old | {"__deleted": "true"})
    east.produce("rewritten", None)
    east.produce("column", {"n": 1, "source_ts_ms": 1, "inner": old})
    await asyncio.sleep(10)
    assert numbers(west) == {"avro": 2, "connect": 2, "rewritten": 2, "column": 1}
    assert not await east.letters()


async def test_a_service_that_succeeds_a_paused_connector_deletes_by_its_timestamps(pair):
    east, west = pair
    west.produce("a", {"n": 2}, age_ms=60_000)
    send(east, "b", *in_fields("u", {"n": 1}, wall_ms() - HOUR_MS))
    for key, row in (("b", {"n": 3}), ("a", None)):
        await asyncio.sleep(5)
        east.produce(key, row)
    await west.shows({"b": {"n": 3}})


async def test_the_remedy_for_too_many_schemas_works(pair, monkeypatch):
    east, _ = pair
    monkeypatch.setattr(catalog, "SHAPES_MAX", 2)
    for name in "abc":
        east.produce(name, enveloped(struct(**{name: "int64"}), {name: 1}))
    await asyncio.sleep(10)
    assert "value.converter.schemas.enable=false" in str(await east.letters())
    east.produce("c", {"c": 1})
    await asyncio.sleep(10)
    assert east.rows()["c"] == {"c": 1}
