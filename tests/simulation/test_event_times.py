"""The later event wins, in whatever order, region and way its change is sent."""

import asyncio
import copy
import json
import time
from datetime import UTC, datetime, timedelta
from random import Random

import pytest
from dwcp_client import DwcpError, FakeClient

from connectors.log import NewRecord
from connectors.producer import ProducerSettings, StateProducer
from connectors.producing.batch_sender import batch_record
from schemas.clocks import pack_stamp
from schemas.errors import InvalidChangeError
from schemas.event_times import TIMED
from schemas.partitioning import partition_of
from schemas.registry import decode_event
from streams import topics
from streams.state.records.dead_letters import replayed
from tests.harness.simulated.nodes.world import LEAN, Timers, World

CHANGES = [
    {"document": {"power": "running", "cpu": {"count": 2}, "notes": "x" * 200}},
    {"document": {"power": "stopped", "cpu": {"count": 4}, "notes": "x" * 200}},
    {"document": None},
    {"patch": {"/power": "paused"}},
    {"patch": {"/cpu/count": 8, "/host": "h1"}},
    {"patch": {"/host": "h2"}, "remove": ["/power"]},
]


def ago(**span):
    return datetime.fromtimestamp(time.time(), UTC) - timedelta(**span)


def in_event_order(changes):
    """The model: a plain document, which no patch revives."""
    document = None
    for change in map(copy.deepcopy, changes):
        if "document" in change:
            document = change["document"]
        elif document is not None:
            for path, value in change["patch"].items():
                *parents, name = path.split("/")[1:]
                (document[parents[0]] if parents else document)[name] = value
            for path in change.get("remove", ()):
                document.pop(path[1:], None)
    return document


async def write(writer, entity, change, event_time):
    if "patch" in change:
        remove = change.get("remove", ())
        stored = await writer.patch(entity, change["patch"], remove=remove, event_time=event_time)
    elif change["document"] is None:
        stored = await writer.delete(entity, event_time=event_time)
    else:
        stored = await writer.put(entity, change["document"], event_time=event_time)
    if isinstance(writer, StateProducer):
        await stored


async def send_shuffled(writers, entity):
    """Returns what the entity has to be."""
    dice = Random(entity)
    changes = [CHANGES[0], *dice.choices(CHANGES, k=4)]
    first, step = ago(seconds=dice.choice([1, 6 * 86_400])), dice.choice([1, 1_000])
    events = [(one, first + timedelta(microseconds=n * step)) for n, one in enumerate(changes)]
    for change, event_time in dice.sample(events, len(events)):
        await write(dice.choice(writers), entity, change, event_time)
        await asyncio.sleep(dice.choice([0, 0.3]))
    return in_event_order(changes)


async def documents(client, entities):
    found = {entity.entity: entity.document async for entity in client.entities()}
    return [found.get(entity) for entity in entities]


def has_dead_letters(region):
    return any(end for _, end in region.cluster.offsets(topics.DEADLETTER))


def world_of(names):
    return World(names, settings=LEAN, rare=Timers.BESIDE_STATE)


@pytest.mark.long
async def test_the_later_event_wins():
    async with world_of(["east", "west"]) as world:
        await world.start()
        clients = [await world.enter_async_context(region.client()) for region in world]
        producers = [
            StateProducer(region.open_log(), name="vms", settings=ProducerSettings(diff_bytes=size))
            for region, size in zip(world, [1 << 20, 0], strict=True)
        ]
        writers = [*clients, *[await world.enter_async_context(one) for one in producers]]
        entities = [f"vm-{number}" for number in range(40)]
        groups = [writers, writers[::2]]  # in both regions, and in one

        expected = await asyncio.gather(
            *(send_shuffled(groups[n % 2], entity) for n, entity in enumerate(entities))
        )
        await asyncio.sleep(2)

        for client, region in zip(clients, world, strict=True):
            assert await documents(client, entities) == expected
            assert not has_dead_letters(region)


async def test_the_fake_client_orders_events_alike():
    fake, entities = FakeClient(), [f"vm-{number}" for number in range(60)]
    expected = [await send_shuffled([fake], entity) for entity in entities]
    assert await documents(fake, entities) == expected


async def test_limits_and_untimed_writes():
    async with world_of(["east"]) as world:
        await world.start()
        east = world["east"]
        client = await world.enter_async_context(east.client())
        producer = await world.enter_async_context(StateProducer(east.open_log(), name="vms"))
        for writer in (client, producer, FakeClient()):
            for change, event_time in [
                (CHANGES[0], ago(days=7)),
                (CHANGES[0], ago(seconds=-2)),
                (CHANGES[0], ago().replace(tzinfo=None)),
                (CHANGES[0], "2027-13-01T00:00:00Z"),
                ({"patch": {"/disks/0": 1}}, ago()),
            ]:
                with pytest.raises((DwcpError, InvalidChangeError), match="event_time"):
                    await write(writer, "vm", change, event_time)
        with pytest.raises(DwcpError, match="orders only document, patch and remove"):
            await client.add("vm", {"/n": 1}, event_time=ago())
        assert await client.get("vm", max_staleness_s=2) is None

        for number, writer in enumerate((client, producer)):
            await write(writer, "vm", CHANGES[0], ago(milliseconds=-400))
            await write(writer, "vm", {"document": {"n": number}}, None)
            await write(writer, "vm", CHANGES[1], ago(seconds=1))
            await asyncio.sleep(1)
            assert (await client.get("vm")).document == {"n": number}
        await client.put("host", {"n": 2}, ttl_s=60, event_time=ago(seconds=10))
        token = await client.put("host", {"n": 1}, ttl_s=90, event_time=ago(seconds=11))
        host = await client.get("host", token=token)
        assert (host.document, host.ttl_s) == ({"n": 2}, 60)
        assert host.expires_at_ms / 1_000 - time.time() == pytest.approx(50, abs=1)
        assert not has_dead_letters(east)

        # Older regions would refuse this record, so every region has to.
        value = json.dumps({"entity": "vm", "document": {}, "event_time": ago().isoformat()})
        record = NewRecord(b"vm", value.encode())
        await east.open_log().append(topics.STATE, partition_of("vm", 4), [record])
        await world.until(lambda: has_dead_letters(east), 5, "dead letter")


async def test_a_conditional_write_takes_effect_or_fails():
    async with world_of(["east"]) as world:
        await world.start()
        node = await world.enter_async_context(world["east"].client())
        for client in (node, FakeClient()):
            await client.put("vm", {"host": "h1"}, if_absent=True, event_time=ago(seconds=8))
            etag = (await client.get("vm", token=await client.patch("vm", {"/n": 1}))).etag
            with pytest.raises(DwcpError, match="give a later event_time"):
                await client.put("vm", {"host": "h2"}, if_match=etag, event_time=ago(seconds=9))
            await asyncio.sleep(1)
            await client.delete("vm", if_match=etag, event_time=ago())
            with pytest.raises(DwcpError, match="give a later event_time"):
                await client.put("vm", {"host": "h3"}, if_absent=True, event_time=ago(seconds=5))
            await asyncio.sleep(1)
            with pytest.raises(DwcpError, match="put it"):
                await client.patch("vm", {"/host": "h4"}, if_absent=True, event_time=ago())
            token = await client.put("vm", {"host": "h5"}, if_absent=True, event_time=ago())
            assert (await client.get("vm", token=token)).document == {"host": "h5"}


async def test_a_patch_with_a_lifetime_may_overtake_its_put():
    async with world_of(["east", "west"]) as world:
        await world.start()
        east, west = [await world.enter_async_context(region.client()) for region in world]
        for entity in ("before", "after", "untimed", "none"):
            await east.delete(entity, event_time=ago(seconds=9))
            await east.patch(entity, {"/n": 2}, ttl_s=12, event_time=ago(seconds=7))
        await east.patch("none", {"/n": 1}, ttl_s=1, event_time=ago(seconds=10))
        with pytest.raises(DwcpError):
            await east.patch("none", {}, ttl_s=60, event_time=ago())

        await east.put("before", {"n": 1}, ttl_s=90, event_time=ago(seconds=8))
        await east.put("after", {"n": 3}, event_time=ago(seconds=6))
        await east.put("untimed", {"n": 3})
        await asyncio.sleep(2)

        for client in (east, west):
            shown = {name: await client.get(name) for name in ("before", "after", "untimed")}
            assert {name: (one.document["n"], one.ttl_s) for name, one in shown.items()} == {
                "before": (2, 12),
                "after": (3, None),
                "untimed": (3, None),
            }
        await asyncio.sleep(5)
        assert (await west.get("none", with_absence=True)).absence == "deleted"
        assert await documents(west, ["before", "after", "untimed"]) == [None, {"n": 3}, {"n": 3}]


@pytest.mark.parametrize(
    ("ahead_ms", "is_kept"), [(-9, True), (0, True), (400, True), (900, False)]
)
def test_a_replayed_dead_letter_keeps_its_event_time(ahead_ms, is_kept):
    now_ms = 1_800_000_000_000
    change = {
        "change_id": f"vms/1{TIMED}",
        "entity_id": "vm",
        "entity_type": "",
        "operation": "put",
        "document": "{}",
        "deltas": [],
        "origin_region": "east",
        "hybrid_timestamp": pack_stamp(now_ms + ahead_ms, 7),
    }
    value = batch_record("vms", [change], []).value
    letter = {"origin_region": "east", "value": value, "value_bytes": len(value)}
    letter |= {"record_time_ms": now_ms, "partition": 0, "offset": 0}

    ((_, record),) = replayed(letter, "east", 1, now_ms + 5_000, ())

    (copied,) = decode_event(record.value)[1]["changes"]
    expected = change["hybrid_timestamp"] if is_kept else pack_stamp(now_ms)
    assert copied["hybrid_timestamp"] == expected
