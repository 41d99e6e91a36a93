"""Every new change follows merge rules 2, and what was logged before a switch keeps its meaning."""

import asyncio
import contextlib

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.amendments import SWITCH
from schemas.errors import ConfigError
from schemas.registry import decode_event
from streams import topics
from streams.ownership.assignment import MERGE_RULES_2
from streams.state.admin.offset_reset import accept
from streams.state.admin.operators import skip_record
from tests.harness.events import event
from tests.harness.reviewed_regions import avro_change
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.simulated.topology import enter, federate, simulated

PUT = {"document": {"left": 100, "disks": [{"gb": 10}, {"gb": 20}]}}
EDIT = {"add": {"/left": -1}, "patch": {"/disks/0/gb": 50}}
UNDER_RULES_1 = {"left": -1, "disks": {"0": {"gb": 50}}}
UNDER_RULES_2 = {"left": 99, "disks": [{"gb": 50}, {"gb": 20}]}


async def new_regions(*names):
    return await enter(World(names, settings=LEAN | {"state": {"partition_count": 1}}))


async def upgraded_regions(*names):
    """Return regions that no node runs, whose logs have no switch, and an entity `old` in each."""
    world = await new_regions(*names)
    for region in world:
        for spec in topics.topic_specs(topics.TopicSettings(1)):
            region.cluster.create(spec)
        produce(region, f"old/{region}", PUT, EDIT)
    return world


def produce(region, entity, *changes):
    for change in changes:
        value = event(avro_change(region.name, {"entity": entity, **change}))
        region.cluster.append(topics.STATE, 0, NewRecord(entity.encode(), value))


def logged(region):
    return region.cluster.read(topics.STATE, 0, *region.cluster.offsets(topics.STATE)[0]).records


async def document(region, entity):
    await asyncio.sleep(2)
    return (await region.node.read(f"/state/{entity}"))["document"]


@contextlib.asynccontextmanager
async def before_it_joins(region):
    """Start a node, which gets its partitions only after the block."""
    is_joining, may_join = asyncio.Event(), asyncio.Event()

    async def delay_joining(call):
        if call.name == "group.join":
            is_joining.set()
            await may_join.wait()

    node = region.launch()
    node.on_call = delay_joining
    await is_joining.wait()
    yield node
    may_join.set()
    await region.settled()


@pytest.mark.parametrize("is_killed", [False, True])
@simulated
async def test_a_producer_need_not_wait_for_the_first_owner_of_a_new_log(is_killed):
    (region,) = await new_regions("a")

    async with before_it_joins(region):
        produce(region, "vm", PUT, EDIT)
        if is_killed:
            region.kill()
            region.launch()

    assert await document(region, "vm") == UNDER_RULES_2


@simulated
async def test_an_empty_log_that_an_administrator_has_created_is_switched_as_early():
    (region,) = await new_regions("a")
    for spec in topics.topic_specs(topics.TopicSettings(1)):
        region.cluster.create(spec)

    async with before_it_joins(region):
        produce(region, "vm", PUT, EDIT)

    assert await document(region, "vm") == UNDER_RULES_2


@simulated
async def test_an_old_log_switches_while_its_peer_is_down_and_keeps_its_meaning():
    a, b = world = await upgraded_regions("a", "b")

    await a.start()
    produce(a, "new", PUT, EDIT)

    assert await document(a, "new") == UNDER_RULES_2
    await b.start()
    for region in world:
        assert await document(region, "old/a") == UNDER_RULES_1
        assert await document(region, "old/b") == UNDER_RULES_1
        assert await document(region, "new") == UNDER_RULES_2
    rules = (await a.node.read("/status"))["merge_rules"]
    assert (rules["in_force"], rules["origins"]) == (2, {"b": 2})


@simulated
async def test_a_restart_appends_no_second_switch():
    (region,) = await upgraded_regions("a")
    await region.start()

    region.kill()
    await region.start()

    assert [record.value for record in logged(region)].count(SWITCH) == 1


@simulated
async def test_a_write_that_has_no_owner_yet_follows_rules_2():
    (region,) = await upgraded_regions("a")

    async with before_it_joins(region) as node:
        for change in (PUT, {"add": {"/left": -1}}):
            status, answer = await node.post("/state", {"entity": "vm", **change})
            assert status == 200, answer

    assert (await document(region, "vm"))["left"] == 99
    assert await document(region, "old/a") == UNDER_RULES_1


@simulated
async def test_an_open_transaction_delays_neither_the_start_nor_the_switch():
    (region,) = await upgraded_regions("a")
    cluster = region.cluster
    offset = cluster.append(topics.STATE, 0, NewRecord(None, b""), is_aborted=True)
    cluster.open_transactions[topics.STATE, 0] = offset

    await region.start()
    assert await document(region, "old/a") == UNDER_RULES_1
    status, answer = await region.node.post("/state", {"entity": "vm", **PUT})
    produce(region, "vm", EDIT)
    cluster.open_transactions.clear()
    cluster.appended.set()

    assert status == 200, answer
    assert await document(region, "vm") == UNDER_RULES_2


@simulated
async def test_changes_are_not_reviewed_again_when_the_snapshots_are_lost():
    (region,) = await new_regions("a")
    await region.start()
    produce(region, "vm", PUT, EDIT)
    await asyncio.sleep(2)
    region.kill()
    region.cluster.delete(topics.SNAPSHOTS)

    await region.start()

    assert await document(region, "vm") == UNDER_RULES_2
    assert [decode_event(record.value)[0] for record in logged(region)].count("Amendment") == 1


@simulated
async def test_a_log_that_was_replaced_is_switched_again():
    (region,) = await upgraded_regions("a")
    await region.start()
    await region.stop()
    region.cluster.delete(topics.STATE)
    specs = topics.topic_specs(topics.TopicSettings(1))
    region.cluster.create(next(spec for spec in specs if spec.name == topics.STATE))
    await accept(MemoryLog(region.cluster), "a", 0, {}, has_peers=False)

    await region.start()
    produce(region, "vm", PUT, EDIT)

    assert await document(region, "vm") == UNDER_RULES_2


@simulated
async def test_neither_the_switch_nor_an_amendment_can_be_skipped():
    (region,) = await new_regions("a")
    await region.start()
    produce(region, "vm", PUT, EDIT)
    await asyncio.sleep(2)
    await region.stop()
    records = logged(region)
    offsets = {decode_event(record.value)[0]: record.offset for record in records}

    for name in ("RulesSwitch", "Amendment"):
        with pytest.raises(ConfigError, match="upgrade the nodes"):
            await skip_record(MemoryLog(region.cluster), 0, offsets[name])

    assert logged(region) == records


@simulated
async def test_peers_hear_of_rules_2_also_beside_a_sibling_that_does_not_ask_for_them():
    a, b = world = await federate(["ab"])
    await world.start()
    b.launch().lacking = {MERGE_RULES_2}

    await world.sleep(10)

    entry = a.node.membership.directory.entries["b"]
    assert (entry.merge_rules, entry.notes_reviews) == (2, True)
