"""`dwcp mirror verify` compares all that was copied, whatever happened meanwhile.

In virtual time: the command and the product's loops, logs in memory.
"""

import asyncio

import pytest

from connectors.log import NewRecord, TopicSpec
from dwcp.cli.mirror import verify as mirror_verify
from schemas.errors import InvalidChangeError, LogUnavailableError
from streams.mirror.inspection.verification import equal_ranges
from streams.mirror.positions.offset_map import OffsetMap
from streams.mirror.positions.slot_contents import SlotContents
from streams.mirror.registry.client import Registry
from streams.mirror.rules.rule import Rule
from tests.harness.simulated.mirror_commands import verify
from tests.harness.simulated.mirror_orders import ORDERS, PARTITIONS, TOPICS
from tests.harness.simulated.mirror_sessions import SlowLog
from tests.harness.waiting import pause_s


@pytest.fixture
async def copying(mirrors):
    """West has rules for `orders` and `payments` of east, and no link until a test opens one."""
    mirrors.topic = ORDERS[0]
    for topic in TOPICS:
        mirrors.east.create(TopicSpec(topic, PARTITIONS))
    rules = [{"from": "east", "topic": t, "schema_ids": t == mirrors.topic} for t in TOPICS]
    mirrors.configs["west"] = {"topics": rules}
    mirrors.use_registries(Registry)  # no record names a schema, so they are never asked
    mirrors.world["west"].make_log = SlowLog
    mirrors.source, mirrors.target = map(mirrors.start, mirrors.kafka)
    await mirrors.joined()
    return mirrors


async def restart_target(copying):
    await copying.kill(copying.target)
    copying.target = copying.start("west")
    await copying.joined()


async def verified(copying, topic=None, source="east"):
    return await verify(copying, topic, source, (copying.source, copying.target))


@pytest.mark.long
async def test_patterns_are_expanded_and_unknown_topics_refused(copying):
    copying.write("a b")
    copying.write("c", to=("payments", 1))
    await copying.link_for(2)
    assert (await verified(copying))["records"] == 2
    plan = await copying.target.verification_plan("east", "orders")
    assert {row["to_offset"] for row in plan["ranges"]} == {0, 2}
    for source, topic in (("eats", "orders"), ("east", "order"), ("east", "x*")):
        with pytest.raises(InvalidChangeError, match="no such mirror"):
            await verified(copying, topic, source)
    assert (await verified(copying, "*"))["records"] == 3
    await copying.target.rule_store.save([Rule("east", "*")])
    await copying.link_for(2)
    assert (await verified(copying, "*"))["records"] == 3


@pytest.mark.long
@pytest.mark.parametrize("at", ["earliest", "latest"])
async def test_what_a_topic_held_before_it_was_made_anew_is_no_difference(copying, at):
    copying.write("a")
    copying.write("b", to=("orders", 1))
    await copying.link_for(2)
    copying.east.recreate("orders")
    copying.write("c")  # the other partition stays empty
    await copying.link_for(2)
    await copying.decide(at)
    await copying.link_for(2)
    assert (await verified(copying))["different"] == []
    map_ = copying.store().offset_map(("orders", 1))
    assert map_.to_target(0) > 0  # a consumer group does not read the old records
    copying.write("d", to=("orders", 1))
    await copying.link_for(2)
    found = await verified(copying)
    assert (found["records"], found["different"]) == (2 if at == "earliest" else 1, [])


@pytest.mark.long
async def test_after_a_kill_it_is_known_where_records_stand_though_none_came_since(copying):
    for texts, quiet_s in (("a", 3), ("b c", 15)):
        copying.write(texts)
        await copying.link_for(quiet_s)
        await restart_target(copying)
        await copying.link_for(2)
        assert (await verified(copying))["records"] == len(copying.copied().split())
    map_ = copying.store().offset_map(ORDERS)
    end = copying.west.offsets("east.orders")[0][1]
    assert map_.to_target(3) == end - 1  # a consumer group that has read all stays there


@pytest.mark.long
async def test_records_of_others_at_the_end_of_a_copy_are_a_difference(copying):
    copying.write("a")
    await copying.link_for(2)
    copying.west.append("east.orders", 0, NewRecord(b"k", b"somebody else's"))
    (found,) = (await verified(copying))["different"]
    assert (found["partition"], found["source"][0], found["copy"][0]) == (0, 1, 2)


async def kill_after_next_commit(copying, monkeypatch):
    """Restart the target with no transaction after the next one that has records."""
    with monkeypatch.context() as patch:
        patch.setattr(SlotContents, "due_maps", lambda *_: [])
        await copying.link_for(2)
        await restart_target(copying)


@pytest.mark.long
@pytest.mark.parametrize("later", ["", "c"])
async def test_a_kill_after_the_first_transaction_hides_no_record(copying, later, monkeypatch):
    copying.write("a b")
    await kill_after_next_commit(copying, monkeypatch)
    copying.write(later)
    await copying.link_for(2)
    result = await verified(copying)
    assert (result["records"], result["not_compared"]) == (2 + len(later), [])


@pytest.mark.long
async def test_a_kill_after_a_resume_does_not_revive_the_map_of_a_recreated_topic(
    copying, monkeypatch
):
    copying.write("a b")
    await copying.link_for(2)
    copying.east.recreate("orders")
    copying.write("c")
    await copying.link_for(2)
    await copying.decide("earliest")
    await kill_after_next_commit(copying, monkeypatch)
    await copying.link_for(2)
    result = await verified(copying)
    assert (result["records"], result["different"]) == (1, [])


@pytest.mark.parametrize("later", ["", "c"])
async def test_offsets_whose_map_an_older_release_lost_are_named(copying, later):
    copying.write("a b")
    await copying.link_for(2)
    copying.store().contents[0].maps[ORDERS] = OffsetMap()
    copying.write(later)
    await copying.link_for(2)
    result = await verified(copying)
    assert result["records"] == len(later)
    line = "orders/0: offsets before 2 were not compared (no-offset-map)"
    assert line in mirror_verify._lines(result)


async def test_a_position_of_an_older_release_is_compared_to_its_end_on_a_busy_node(copying):
    for texts in ("a", "b c"):
        copying.write(texts)
        await copying.link_for(3)
    await restart_target(copying)
    await copying.link_for(2)
    store = copying.store()
    positions = store.contents[0].positions
    positions[ORDERS] = positions[ORDERS]._replace(target_end=None)
    store.transactions[0] = asyncio.ensure_future(pause_s(1))

    ranges = await equal_ranges(copying.target.log, store, ORDERS, "east.orders")

    end = copying.west.offsets("east.orders")[0][1]
    assert ranges[-1][1::2] == (3, end)


async def test_records_before_their_commit_marker_are_no_difference(regions):
    await regions.mirror("a b")
    regions.west.open_transactions["east.t", 0] = 1
    with pytest.raises(LogUnavailableError, match="open transaction"):
        await verified(regions)
    asyncio.get_running_loop().call_later(3, regions.west.open_transactions.clear)
    assert (await verified(regions))["records"] == 2
