"""What a `Change` takes, and how an `exactly_once` function is tested without Kafka."""

import asyncio
import io
import json
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from unittest.mock import AsyncMock
from uuid import UUID

import fastavro
import faust
import pytest

from connectors.memory import MemoryCluster, MemoryLog
from dwcp.faust import App, Change
from schemas.errors import InvalidChangeError, LogUnavailableError
from schemas.partitioning import partition_of
from schemas.state_records import changes_of
from streams import topics

ID = "12345678-1234-5678-1234-567812345678"
PRICE = "12345678901234567890.123456789"


def written(change):
    """Return the JSON of a change, which a node has to accept."""
    value = change.dumps()
    changes_of(value, "west")
    return json.loads(value)


def as_avro_reads(kind, value):
    schema, data = fastavro.parse_schema(kind), io.BytesIO()
    fastavro.schemaless_writer(data, schema, value)
    return fastavro.schemaless_reader(io.BytesIO(data.getvalue()), schema)


def logical(base, name, **attributes):
    return {"type": base, "logicalType": name, **attributes}


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (logical("bytes", "decimal", precision=29, scale=9), Decimal(PRICE), PRICE),
        (logical("bytes", "decimal", precision=9, scale=8), Decimal(0), "0.00000000"),
        (logical("long", "timestamp-micros"), 1, "1970-01-01T00:00:00.000001Z"),
        (logical("long", "local-timestamp-millis"), 1, "1970-01-01T00:00:00.001000"),
        (logical("int", "date"), date(2026, 2, 3), "2026-02-03"),
        (logical("long", "time-micros"), time(4, 5, 6, 7), "04:05:06.000007"),
        (logical("string", "uuid"), ID, ID),
        ("bytes", b"\0\xff", "AP8="),
        ("double", float("nan"), "NaN"),
        ("double", float("-inf"), "-Infinity"),
        (
            None,
            datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=2))),
            "2026-01-01T00:00:00+02:00",
        ),
        (None, timedelta(days=400_000, microseconds=1), "PT34560000000.000001S"),
        (None, timedelta(seconds=-1.5), "-PT1.5S"),
        (None, ("shop.Price", Decimal("19.99")), ["shop.Price", "19.99"]),
        (None, {UUID(ID): bytearray(b"a")}, {ID: "YQ=="}),
    ],
)
def test_what_an_avro_reader_returns_is_written_whole(kind, value, text):
    value = as_avro_reads(kind, value) if kind else value

    put = written(Change("a", document={"rows": [{"v": value}], "n": 1.5}))
    patch = written(Change("a", patch={"/v": value}, insert={"/s": (value,)}, remove=("/x",)))

    assert put["document"] == {"rows": [{"v": text}], "n": 1.5}
    assert (patch["patch"], patch["insert"]) == ({"/v": text}, {"/s": [text]})


@pytest.mark.parametrize(
    ("amount", "text"),
    [(Decimal("19.99"), "19.99"), (Decimal("-20.00"), "-20"), (timedelta(seconds=90.5), "90.5")],
)
def test_a_counter_gets_a_number(amount, text):
    assert json.dumps(written(Change("a", add={"/n": amount}))["add"]["/n"]) == text


def test_a_lifetime_may_be_a_duration():
    assert written(Change("a", document={}, ttl_s=timedelta(minutes=2)))["ttl_s"] == 120


@pytest.mark.parametrize(
    "amount", [Decimal(PRICE), Decimal("NaN"), Decimal("1e999999"), datetime.now(UTC), b"1"]
)
def test_a_counter_rounds_nothing(amount):
    with pytest.raises(InvalidChangeError, match="/n = "):
        Change("a", add={"/n": amount}).dumps()


def test_what_json_cannot_hold_is_still_named():
    endless = {"price": Decimal(1)}
    endless["self"] = endless["again"] = endless

    for document in (endless, {"price": Decimal(1), "other": object()}):
        with pytest.raises(InvalidChangeError, match="document = "):
            Change("a", document=document).dumps()


@pytest.mark.parametrize(("key", "entity_id"), [(UUID(ID), ID), (42, "42")])
async def test_a_rows_key_names_the_entity(key, entity_id):
    app = App("test")
    app._kafka_log = MemoryLog(MemoryCluster(lambda: 0))
    await app._kafka_log.create_topics(topics.topic_specs(topics.TopicSettings()))

    await app.write(Change(key, delete=True))

    (record,) = (await app._kafka_log.read(topics.STATE, partition_of(entity_id, 4), 0, 1)).records
    assert (record.key.decode(), json.loads(record.value)["entity"]) == (entity_id, entity_id)


def yields(order):
    if order is None:
        yield Change(faust.current_event().key.decode(), delete=True)
    elif order:
        yield Change("tea", add={"/sold": order["quantity"]})


async def returns(order):
    return [*yields(order)] or None


async def yields_later(order):
    for change in yields(order):
        yield change


def once(function):
    app = App("test")
    return app.exactly_once(app.topic("orders"))(function)


@pytest.mark.parametrize("function", [yields, returns, yields_later])
async def test_an_exactly_once_function_runs_in_fausts_test_context(function):
    async with once(function).test_context() as agent:
        await agent.put({"quantity": 2})
        await agent.put({})
        await agent.put(None, key=b"tea")

    assert agent.results == {
        0: [Change("tea", add={"/sold": 2})],
        1: [],
        2: [Change("tea", delete=True)],
    }


@pytest.mark.parametrize(
    ("order", "error"), [({"quantity": "2"}, InvalidChangeError), ({"count": 2}, KeyError)]
)
async def test_what_would_end_the_worker_fails_the_test(order, error):
    async with once(yields).test_context() as agent:
        with pytest.raises(error):
            await agent.put(order)


async def test_an_exactly_once_function_can_be_called():
    order, changes = {"quantity": 2}, [Change("tea", add={"/sold": 2})]

    assert [*once(yields)(order)] == [*once(yields)(order=order)] == changes
    assert await once(returns)(order) == changes


async def test_the_first_write_reports_an_outage():
    app = App("test")
    app._kafka_log = MemoryLog(MemoryCluster(lambda: 0))
    app._kafka_log.end_offsets = AsyncMock(side_effect=LogUnavailableError("no broker answers"))

    with pytest.raises(LogUnavailableError):
        await asyncio.wait_for(app.write(Change("a", document={})), 10)
