"""An erasure removes a table's row everywhere, and the input's records do not bring it back."""

import asyncio
import json
from unittest.mock import patch

import pytest

from connectors.log import NewRecord
from schemas.clocks import COUNT_MAX, pack_stamp, stamp_wall_ms
from schemas.partitioning import partition_of
from streams.erasure.io.partitions import PartitionSweeper
from streams.state.admin.offset_reset import accept
from streams.state.tables.declarations import DataFormat, Envelope
from streams.state.tables.io.guard import OldRowGuard
from streams.state.tables.stamps import WINDOW_MS
from streams.topics import DEADLETTER, MERGED, SETTINGS, STATE, TABLES
from tests.harness.erasures import carried_out, erase, finished, request_erasure, run_erase
from tests.harness.simulated.tables import DAY_MS, TOPIC, event, sites

ANN = f"{TOPIC}/ann"
OUTPUT = TABLES + TOPIC
OLD, NEW = {"n": 1}, {"n": 2}


def places(report):
    return {(row["region"], row["topic"]) for row in report["readable"]}


async def erased(*each):
    await request_erasure(each[0].region.node, ANN)
    await finished([site.region for site in each])


@pytest.fixture
async def east():
    async with sites("east") as (east,):
        await east.region.start()
        east.create()
        yield east


async def test_a_backlog_brings_nothing_back_and_a_later_record_counts_whatever_its_time():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        for site in (east, west):
            site.create()
            site.produce("ann", OLD)
            await site.add()
        await west.shows({"ann": OLD})
        await west.remove()
        await asyncio.sleep(1)
        west.produce("ann", OLD, age_ms=-DAY_MS)
        west.produce("bob", OLD)

        code, report = await erase(east.region.node, ANN, 30)
        assert (code, report["waiting"], report["unsearched"]) == (1, [], [])
        assert {(name, t) for name in ("east", "west") for t in (TOPIC, OUTPUT)} <= places(report)
        await east.shows({})
        assert len(west.records(TOPIC)) == 3
        await west.add()
        for site in (east, west):
            await site.shows({"bob": OLD})

        west.produce("ann", NEW, age_ms=30 * DAY_MS)
        for site in (east, west):
            await site.shows({"ann": NEW, "bob": OLD})


async def test_a_second_reading_brings_nothing_back_when_the_request_is_forgotten(east):
    east.produce("ann", OLD)
    east.produce("ann/address", OLD, age_ms=-DAY_MS)
    await east.add()
    await east.shows({"ann": OLD, "ann/address": OLD})
    await erased(east)
    ledger = east.region.node.module("erasure").ledger
    await ledger.forget([*ledger.entries])
    assert not any(
        b"ann" in record.key + (record.value or b"") for record in east.records(SETTINGS)
    )

    await east.region.stop()
    await east.add(envelope=Envelope.DEBEZIUM)
    await east.region.start()
    await asyncio.sleep(3)
    assert not await east.letters(), "they would copy the erased records"
    east.produce("bob", OLD)
    await east.add()
    await east.shows({"bob": OLD})


async def test_a_table_that_is_added_after_an_erasure_goes_by_the_records_times(east):
    east.produce("ann", OLD, age_ms=1_000)
    await erased(east)
    await asyncio.sleep(1)
    east.produce("ann/new", NEW)
    await east.add()
    await east.shows({"ann/new": NEW})


async def test_the_search_reads_avro_keys_and_dead_letters_and_ends_with_compaction(east):
    schema_id = east.registry.register(f"{TOPIC}-key", json.dumps("string"))
    ann, bob = (b"\0" + schema_id.to_bytes(4) + b"\x06" + name for name in (b"ann", b"bob"))
    east.produce(ann, OLD)
    east.produce(ann, b"\xff no row")
    east.produce(bob, OLD)
    await east.add()
    await east.region.world.until(lambda: len(east.records()) == 2, 20, "the rows")

    _, printed = await run_erase(east.region.node, ANN)
    for topic in (TOPIC, OUTPUT, DEADLETTER):
        assert f"still readable in east: {topic} partition" in printed
    assert "orders is your topic" in printed

    east.produce(ann, None)
    await asyncio.sleep(1)  # for the tombstones
    for topic in (TOPIC, OUTPUT, MERGED):
        for partition in range(2):
            east.cluster.compact((topic, partition))
    _, report = await erase(east.region.node, ANN)
    assert places(report) == {("east", STATE), ("east", DEADLETTER)}


async def test_a_long_key_is_erased_by_its_decimal_text(east):
    key = (17).to_bytes(8)
    east.cluster.append(TOPIC, 0, NewRecord(key, b"{}", (("user", b"ann"),)))
    east.produce(key, b"{no row")
    await east.add(key_format=DataFormat.LONG, headers=("user",))
    await east.region.world.until(east.records, 20, "the row")

    _, report = await erase(east.region.node, f"{TOPIC}/17", 30)
    assert {("east", topic) for topic in (TOPIC, OUTPUT, DEADLETTER)} <= places(report)
    await east.add(key_format=DataFormat.LONG, value_format=DataFormat.BYTES)  # reads it again
    await asyncio.sleep(3)
    tombstone = east.records()[-1]
    assert (tombstone.key, tombstone.value, "user" in dict(tombstone.headers)) == (key, None, False)


async def test_an_old_row_that_arrives_during_an_erasure_has_no_row_written_again(east):
    east.produce("ann", OLD, age_ms=30 * DAY_MS)
    await east.add()
    await east.shows({"ann": OLD})
    await asyncio.sleep(0.5)
    node = east.region.node
    manager = node.manager
    guard = next(one for one in manager.context.guards if isinstance(one, OldRowGuard))
    owned = manager.get(partition_of(ANN, 2))
    own = owned.state.read(ANN).version.stamp
    arriving = pack_stamp(stamp_wall_ms(own) + WINDOW_MS - 24, own & COUNT_MAX)
    row = {"entity_id": ANN, "entity_type": "dwcp.row::", "hybrid_timestamp": arriving}
    row["region"] = "west"
    scrub_all = PartitionSweeper._scrub_all

    async def behind_the_cut(sweeper, entity_ids, new):
        if entity_ids and new:
            await guard.before_entities(owned.number, [row])
        await scrub_all(sweeper, entity_ids, new)

    with patch.object(PartitionSweeper, "_scrub_all", behind_the_cut):
        await erased(east)
    await east.shows({})
    # Another region would take it for a write that follows the erasure.
    assert not any(b"kept+" in (record.value or b"") for record in east.records(STATE))


async def test_a_row_that_an_erasure_writes_again_stays_a_row():
    async with sites("east", "west") as (east, west):
        world = east.region.world
        await world.start()
        for site in (east, west):
            site.create()
            await site.add()
        east.produce("ann", OLD)
        await west.shows({"ann": OLD})
        world.cut("east", "west")
        await carried_out(east.region, await request_erasure(east.region.node, ANN))
        east.produce("ann", NEW)
        await asyncio.sleep(1)
        west.produce("ann", OLD)
        await asyncio.sleep(1)
        world.heal()
        await finished([east.region, west.region])
        for site in (east, west):
            await site.shows({"ann": NEW})

        await east.remove()
        await asyncio.sleep(1)
        await east.add()
        east.produce("ann", {"n": 3}, age_ms=DAY_MS)
        for site in (east, west):
            await site.shows({"ann": {"n": 3}})


async def test_rows_that_the_state_topic_has_lost_are_loaded_again_but_no_erased_one(east):
    await east.add()
    east.produce("ann", OLD)
    await east.shows({"ann": OLD})
    await erased(east)
    await east.region.stop()
    await east.region.start()
    ends = [end for _, end in east.cluster.offsets(STATE)]
    east.produce("bob", OLD)
    await east.shows({"bob": OLD})
    for partition, end in enumerate(ends):
        east.cluster.cut_end(STATE, partition, end)
    east.produce("eve", OLD)
    await asyncio.sleep(10)
    await east.region.stop()
    for partition in range(2):
        await accept(east.region.open_log(), "east", partition, {}, has_peers=False)
    await east.region.start()
    await asyncio.sleep(5)
    await east.shows({"bob": OLD, "eve": OLD})


async def test_health_warns_of_an_output_that_would_not_be_compacted(east):
    east.produce("ann", OLD)
    await east.add()
    await east.shows({"ann": OLD})
    east.cluster.set_settings(OUTPUT, {"cleanup.policy": "delete"})
    own_topics = east.region.node.module("own_topics")
    await own_topics._check()
    assert [one.cause for one in own_topics.problems() if OUTPUT in one.cause]


async def test_neither_a_delayed_event_nor_a_snapshot_brings_a_row_back(east):
    east.produce("ann", event("c", OLD, age_ms=2_000))
    await east.add(envelope=Envelope.DEBEZIUM)
    await east.shows({"ann": OLD})
    delayed = event("u", OLD, age_ms=1_000)
    await erased(east)
    for change in (delayed, event("r", OLD)):
        east.produce("ann", change)
    east.produce("bob", event("r", OLD))
    await east.shows({"bob": OLD})
    east.produce("ann", event("u", NEW))
    await east.shows({"ann": NEW, "bob": OLD})


@pytest.mark.parametrize(
    ("key", "wrong", "form", "right"),
    [
        ('{"customer_id": 17}', "17", "customer_id=…", "customer_id=17"),
        ('{"id": 17}', "id=17", "…", "17"),
        ('{"b": 1, "a": "x"}', '{"b":1,"a":"x"}', '{"a":…,"b":…}', '{"a":"x","b":1}'),
        ('"ann"', "ann", '"…"', '"ann"'),
        ("Struct{id=17}", "17", "Struct{id=…}", "Struct{id=17}"),
    ],
)
async def test_a_subject_that_cannot_match_fails_with_the_form_of_the_ids(
    east, key, wrong, form, right
):
    node = east.region.node
    east.produce(key, OLD)
    await east.add()
    await east.shows({key: OLD})
    await asyncio.sleep(1)
    for options in ([], ["--dry-run"], []):
        code, printed = await run_erase(node, f"{TOPIC}/{wrong}", *options)
        assert (code, f"{TOPIC}/{form}" in printed) == (1, True), printed
    assert (await erase(node, f"{TOPIC}/{wrong}"))[1]["id_forms"] == [f"{TOPIC}/{form}"]

    for _ in range(2):
        assert (await erase(node, f"{TOPIC}/{right}", 30))[1]["id_forms"] == []
    await east.shows({})


async def test_a_subject_that_could_match_needs_no_row(east):
    east.produce('{"customer_id": 17}', OLD)
    await east.add()
    await east.shows({'{"customer_id": 17}': OLD})
    await asyncio.sleep(1)
    for _ in range(2):
        assert (await erase(east.region.node, f"{TOPIC}/customer_id=18", 30))[0] == 0
    east.produce("text", OLD)
    await east.region.world.until(lambda: len(east.rows()) == 2, 20, "both rows")
    assert (await erase(east.region.node, f"{TOPIC}/18", 30))[0] == 0


async def test_the_error_for_a_key_with_a_slash_says_to_produce_a_tombstone(east):
    for options in ([], ["--dry-run"]):
        code, printed = await run_erase(east.region.node, f"{TOPIC}/acme/17", "--json", *options)
        assert (code, "produce a tombstone" in printed) == (3, True), printed
