"""`dwcp deadletter replay` loads a table's letters, and overwrites nothing newer."""

import asyncio
import contextlib
import io
import json
from unittest.mock import patch

import fastavro
import pytest
from click.testing import CliRunner

from dwcp.cli import main
from streams.state.tables.io import replay_requests
from streams.state.tables.replays import PREFIX
from streams.topics import DEADLETTER, DEADLETTER_VALUE_BYTES_MAX
from tests.harness.cli import typed
from tests.harness.simulated.tables import DAY_MS, HOUR_MS, TOPIC, sites

SCHEMA = {
    "type": "record",
    "name": "Order",
    "fields": [{"name": "n", "type": "long"}, {"name": "note", "type": "string"}],
}
MONTHS_MS = 90 * DAY_MS


def row(n, note=""):
    return {"n": n, "note": note}


def unknown(datum, schema=SCHEMA, schema_id=999):
    """Encode with an id that the registry does not have."""
    data = io.BytesIO()
    fastavro.schemaless_writer(data, schema, datum)
    return b"\0" + schema_id.to_bytes(4) + data.getvalue()


@pytest.fixture
def replay(tmp_path):
    (path := tmp_path / "order.avsc").write_text(json.dumps(SCHEMA))

    async def run(site, words="--reason UnknownSchema", *, has_schema=True):
        schema = f"--schema {path}" if has_schema else ""
        log = contextlib.nullcontext(site.region.open_log())
        with patch("connectors.kafka.log.KafkaLog", return_value=log):
            done = await typed(f"deadletter replay {words} {schema} --bootstrap kafka:9092 --json")
        result = json.loads(done.stdout.splitlines()[-1])
        assert done.exit_code == bool(result["refused"])
        return result

    return run


@pytest.mark.parametrize("option", ["--schema", "--key-schema"])
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('{"type": "long",}', "line 1 column 1"),
        ("", "Expecting value"),
        ('{"id": 7, "schema": "\\"long\\""}', "'type' is not defined"),
        ('{"type": "array", "items": "shop.Order"}', "'shop.Order' is not defined"),
        ('[["long"]]', "a union is a branch of another"),
    ],
    ids=["comma", "empty", "registry's answer", "reference", "union"],
)
def test_a_refused_schema_names_its_fault(tmp_path, option, text, cause):
    (path := tmp_path / "order.avsc").write_text(text)
    words = f"deadletter replay --reason X {option} {path} --bootstrap kafka:9092"

    done = CliRunner().invoke(main, words)

    assert done.exit_code == 2
    assert f"{option}: " in done.stderr
    assert cause in done.stderr


async def until_letters(site, count):
    await site.region.world.until(lambda: len(site.records(DEADLETTER)) >= count, 60, "letters")


def names(*offsets):
    return [f"{TOPIC}/0/{offset}/-1" for offset in offsets]


async def test_a_letter_wins_exactly_where_its_record_would_have(replay):
    async with sites("east", "west", node_count=2) as (east, west):
        west.region.node_count = 1
        await east.region.world.start()
        for site in (east, west):
            site.create(1)
        east.produce("old", row(1), schema=SCHEMA, age_ms=MONTHS_MS)
        east.produce("old", unknown(row(2)), age_ms=MONTHS_MS)  # in the same hour
        east.produce("slow clock", unknown(row(1)))
        east.produce("slow clock", row(2), schema=SCHEMA, age_ms=HOUR_MS)
        east.produce("deleted", unknown(row(1)), age_ms=MONTHS_MS)
        east.produce("deleted", None, age_ms=MONTHS_MS)
        east.produce("west later", unknown(row(1)), age_ms=HOUR_MS)
        west.produce("west later", row(2), schema=SCHEMA)
        west.produce("west earlier", row(1), schema=SCHEMA, age_ms=HOUR_MS)
        east.produce("west earlier", unknown(row(2)))
        east.produce("twice", unknown(row(1)))
        east.produce("twice", unknown(row(2)))
        east.produce("then garbage", unknown(row(2)))
        east.produce("then garbage", b"no JSON")
        for site in (east, west):
            await site.add()
        await until_letters(east, 9)

        refused = (await replay(east, names(1)[0], has_schema=False))["refused"]
        assert "is not in the registry" in refused[names(1)[0]]
        assert await replay(east) == {"replayed": 4, "refused": {}, "superseded": names(2, 4, 6, 8)}
        keys = ("old", "slow clock", "west later", "west earlier", "twice", "then garbage")
        for site in (east, west):
            await site.shows(dict.fromkeys(keys, row(2)))
        assert [*await east.letters()] == names(11)
        assert not east.region.nodes[0].module("tables").tables.context.settings.table(PREFIX)


@pytest.mark.parametrize("count", [60, pytest.param(12_000, marks=pytest.mark.long("60 letters"))])
async def test_many_letters_and_those_whose_records_are_large_or_gone(replay, count):
    key_count = count - 10
    large = row(1, "x" * DEADLETTER_VALUE_BYTES_MAX)
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1)
        east.produce("gone", unknown(large))
        east.produce("expired", unknown(row(1)), age_ms=HOUR_MS)
        east.produce("expired", row(2), schema=SCHEMA)
        east.produce("large", unknown(large))
        for n in range(count):
            east.produce(f"k{n % key_count}", unknown(row(n)))
        await east.add()
        await until_letters(east, count + 3)
        east.cluster.truncate(TOPIC, 0, 3)

        with patch.object(replay_requests, "REQUEST_LETTERS", count * 5 // 12):
            result = await replay(east)

        assert (result["replayed"], len(result["superseded"])) == (key_count + 1, 11)
        assert "no longer has it" in result["refused"].pop(names(0)[0])
        rows = {f"k{n % key_count}": row(n) for n in range(count)}
        await east.shows(rows | {"large": large, "expired": row(2)})


async def test_letters_stay_unless_a_node_has_loaded_them(replay, tmp_path):
    (path := tmp_path / "key.avsc").write_text('"long"')
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1)
        east.produce(unknown(7, "long", 998), unknown(row(1)))
        east.produce("loaded", row(1))
        await east.add()
        await until_letters(east, 1)
        await east.remove()
        await asyncio.sleep(1)
        (name,), words = names(0), f"--reason UnknownSchema --key-schema {path}"
        assert "is not loaded in this region" in (await replay(east, words))["refused"][name]

        east.produce("lost", row(1))
        east.cluster.truncate(TOPIC, 0, 3)
        await east.region.stop()
        await east.add()
        assert "a node that answers" in (await replay(east, words))["refused"][name]

        await east.region.start()
        await until_letters(east, 2)
        (why,) = (await replay(east, "--reason InputRecordsLost"))["refused"].values()
        assert "nothing to replay" in why
        assert (await replay(east, words))["replayed"] == 1
        assert (await east.region.node.read(f"/state/{TOPIC}/7"))["document"] == row(1)


async def test_the_console_replays_a_row_as_a_row():
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1)
        await asyncio.sleep(3)  # the node registers its own schemas
        next_id = len(east.registry.schemas) + 1
        east.produce("a", unknown(row(1), schema_id=next_id))
        await east.add()
        await until_letters(east, 1)
        assert east.registry.register("orders-value", json.dumps(SCHEMA)) == next_id
        await asyncio.sleep(1)  # for that long, the node trusts the registry's last answer

        answer = await east.region.node.post("/deadletters/0/replay")

        assert answer == (200, {"changes": 1, "is_superseded": False})
        await east.shows({"a": row(1)})


async def test_an_old_letter_is_refused_if_its_row_s_delete_may_be_forgotten(replay):
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1)
        await east.add()
        east.produce("kept", row(1), schema=SCHEMA)
        await east.shows({"kept": row(1)})
        await east.region.stop()
        await asyncio.sleep(16 * DAY_MS / 1_000)
        await east.region.start()
        east.produce("unknown", unknown(row(1)), age_ms=MONTHS_MS)
        east.produce("kept", unknown(row(2)), age_ms=MONTHS_MS)
        await until_letters(east, 2)
        result = await replay(east)
        assert (result["replayed"], [*result["refused"]]) == (1, names(1))
        assert "deleted and forgotten" in result["refused"][names(1)[0]]
        await east.shows({"kept": row(2)})
        assert [*await east.letters()] == names(1)
