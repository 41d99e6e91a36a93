"""How the nodes of a region share the partitions of mirrored topics."""

import asyncio
import contextlib

import pytest

from connectors.batches.record_batch import build_batch
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from schemas.errors import LogUnavailableError, WriterFencedError
from streams import topics
from streams.mirror.positions.records import Position
from streams.mirror.positions.slot_contents import PendingWrite
from streams.ownership.assignment import (
    CAPABILITIES,
    MIRROR,
    ROLES,
    STATE,
    Assignment,
    Member,
    assign,
    assign_state,
)
from tests.harness.position_stores import Writers

SMALL_TOPICS = {f"small-{number}": 1 for number in range(40)}


def members(roles):
    return {
        f"id-{number}": Member(f"node-{number}", "", frozenset(), CAPABILITIES, frozenset(role))
        for number, role in enumerate(roles)
    }


def rebalance(nodes):
    assignments = assign(members([ROLES] * len(nodes)), nodes[0].duty.slot_count)
    for node, assignment in zip(nodes, assignments.values(), strict=True):
        node.assign(assignment)


async def region(node_count, slot_count=4):
    log = MemoryLog(MemoryCluster(lambda: 0))
    await log.create_topics(topics.topic_specs(topics.TopicSettings(slot_count)))
    await log.create_topics([TopicSpec("copy", 2)])
    nodes = [Writers(log, "west", slot_count) for _ in range(node_count)]
    rebalance(nodes)
    return log, nodes


def owners(nodes, partition_counts):
    """Return the owner of each partition, which must have exactly one."""
    result = []
    for topic, count in partition_counts.items():
        for partition in range(count):
            (owner,) = (node for node in nodes if node.owns("east", topic, partition))
            result.append(owner)
    return result


@pytest.mark.parametrize(("node_count", "slot_count"), [(2, 4), (6, 4), (3, 1)])
@pytest.mark.parametrize("counts", [SMALL_TOPICS, {"wide": 6}, {"a": 4, "b": 1, "c": 2}])
async def test_nodes_differ_by_one_partition_at_most(node_count, slot_count, counts):
    _, nodes = await region(node_count, slot_count)

    async def discover(node, step):
        for topic in [*counts][::step]:
            await node.register("east", {topic: counts[topic]})

    await asyncio.gather(*(discover(node, (-1) ** n) for n, node in enumerate(nodes)))

    loads = [owners(nodes, counts).count(node) for node in nodes]
    assert max(loads) - min(loads) <= 1


async def test_new_topics_new_partitions_and_damaged_records_move_nothing():
    log, nodes = await region(2)
    await nodes[0].register("east", SMALL_TOPICS)
    await nodes[1].refresh()
    before = owners(nodes, SMALL_TOPICS)

    await log.append(topics.SETTINGS, 0, [NewRecord(b"topic-order/x", v) for v in (None, b"[]")])
    rebalance(nodes)
    for node in nodes:
        await node.register("east", {"a": 1, **SMALL_TOPICS, "small-0": 2})

    assert owners(nodes, SMALL_TOPICS) == before
    assert {*owners(nodes, {"small-0": 2})} == {*nodes}


async def test_after_the_settings_lost_records_new_topics_wait_for_a_rebalance():
    log, nodes = await region(2)
    await nodes[0].register("east", {"a": 1})
    log._cluster.cut_end(topics.SETTINGS, 0, 0)

    for _ in range(2):
        with pytest.raises(LogUnavailableError, match="restart one node"):
            await nodes[0].register("east", {"a": 1, "b": 1})

    rebalance(nodes)
    for node in nodes:
        await node.register("east", {"a": 1, "b": 1})
    assert {*owners(nodes, {"a": 1, "b": 1})} == {*nodes}


async def test_a_survivor_takes_over_positions_and_fences_the_expelled_node():
    _, nodes = await region(2, slot_count=1)
    stores = [node.stores.of("east") for node in nodes]
    writes = [PendingWrite(("orders", p), "copy", [], Position(7 + p, "", "")) for p in (0, 1)]
    for store in stores:
        await store.claim(0)
    for store, write in zip(stores, writes, strict=True):
        await store.commit([write])

    rebalance(nodes[:1])
    successor = await nodes[0].stores.of("east").claim(0)

    assert successor.positions == {write.tp: write.position for write in writes}
    with pytest.raises(WriterFencedError):
        await stores[1].commit(writes[1:])
    with pytest.raises(LogUnavailableError, match="revoked"):
        await stores[0].claim(0)


@pytest.mark.parametrize("held", [{0, 1, 2, 3}, {2, 3}])
async def test_a_node_fences_the_transactional_ids_of_its_slots_and_no_others(held):
    """Release 0.1.0 has an id for each slot, and an open transaction holds up committed readers."""
    log, (node,) = await region(1)
    node.assign(Assignment(frozenset(held)))
    old_writers = [await log.open_writer(f"dwcp-west-mirror-east-{n}") for n in range(4)]

    for number in held:
        await node.stores.of("east").claim(number)

    for number, writer in enumerate(old_writers):
        with pytest.raises(WriterFencedError) if number in held else contextlib.nullcontext():
            await writer.append("copy", 0, [NewRecord(None, b"late")])


async def test_after_a_rebalance_all_slots_save_their_maps_before_the_new_writer_fences_them():
    _, nodes = await region(1)
    for partition in (0, 1):
        store = nodes[0].stores.of("east")
        await store.claim(partition)
        batch = build_batch([NewRecord(None, b"v")])
        await store.commit(
            [PendingWrite(("orders", partition), "copy", [batch], Position(1, "", ""))]
        )

    rebalance(nodes)

    for partition in (0, 1):
        store = nodes[0].stores.of("east")
        await store.claim(partition)
        assert store.offset_map(("orders", partition)).spans


@pytest.mark.parametrize(
    ("roles", "state_counts", "slot_counts", "share_numbers"),
    [
        ([ROLES, {MIRROR}], [4, 0], [4, 0], [0, 1]),
        ([{STATE}, {MIRROR}], [4, 0], [0, 4], [None, 0]),
        ([{STATE}, ROLES], [2, 2], [0, 4], [None, 0]),
        ([{MIRROR}, {MIRROR}], [0, 0], [2, 2], [0, 1]),
    ],
)
def test_work_goes_only_to_nodes_with_its_role(roles, state_counts, slot_counts, share_numbers):
    assignments = assign(members(roles), 4).values()

    assert [*map(len, assign_state(members(roles), 4).values())] == state_counts
    assert [len(assignment.partitions) for assignment in assignments] == slot_counts
    assert [a.share and a.share.number for a in assignments] == share_numbers
