"""Sources that have no node. In virtual time."""

import pytest

from connectors.log import NewRecord, TopicAcl, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from schemas.access_errors import KafkaAccessError
from streams.mirror.rules.rule import Rule
from tests.harness.simulated.mirror_regions import COPY, SOURCE, reading
from tests.harness.waiting import pause_s


async def test_a_node_added_at_the_source_takes_over_and_hands_back(pair):
    await pair.stop(pair.source)
    async with reading(pair.target, "east", pair.east):
        assert (await pair.mirror("a b"))["state"] == "up"
        pair.source = pair.start("east")
        pair.link(pair.source, pair.target)
        pair.write("c")
        assert await pair.verdict() == ("up", "")
        assert [u.node.is_direct for u in pair.task().router.upstreams] == [False]
        await pair.stop(pair.source)
        pair.write("d")
        assert ((await pair.settled())["state"], pair.copied()) == ("up", "a b c d")


async def test_flows_both_ways_neither_loop_nor_undo_an_offset_reset(pair):
    await pair.stop(pair.source, pair.target)
    async with reading(pair.target, "east", pair.east), reading(pair.source, "west", pair.west):
        await pair.source.rule_store.save([Rule("west", "*")])
        await pair.mirror("a b c", "*")
        for offset in (2, 1):
            pair.east.group_offsets["g"] = {SOURCE: offset}
            await pause_s(30)
            assert pair.east.group_offsets["g"] == {SOURCE: offset}
            assert pair.west.group_offsets["g"] == {COPY: offset}
        assert await pair.source.group_sync.rows() == []
        assert "west.east.t" not in await MemoryLog(pair.east).list_topics()


async def test_a_same_named_copy_is_not_copied_back(pair):
    await pair.stop(pair.source, pair.target)
    async with reading(pair.target, "east", pair.east), reading(pair.source, "west", pair.west):
        await pair.source.rule_store.save([Rule("west", "*", same_name=True)])
        await pair.mirror("", same_name=True)
        pair.write("a")
        await pause_s(30)
        assert pair.copied(SOURCE) == "a"
        assert "copy" in pair.row(node=pair.source)["reason"]


async def test_a_group_of_the_same_name_is_carried_from_each_source(pair):
    await pair.stop(pair.source)
    north = MemoryCluster(lambda: 0)
    north.create(TopicSpec("t", 1))
    north.append(*SOURCE, NewRecord(b"k", b"n"))
    north.group_offsets["g"], pair.east.group_offsets["g"] = {SOURCE: 1}, {SOURCE: 2}
    async with reading(pair.target, "east", pair.east), reading(pair.target, "north", north, "g*"):
        await pair.target.rule_store.save([Rule("north", "t")])
        await pair.mirror("a b")
        assert pair.west.group_offsets["g"] == {COPY: 3, ("north.t", 0): 2}
        assert {row["home"] for row in await pair.target.group_sync.rows("g")} == {"east", "north"}
        assert await MemoryLog(north).list_topics() == ["t"]


@pytest.mark.parametrize("denied", ["topic_acls", "change_topic_acls"])
async def test_optional_acls_warn_until_they_can_be_copied(pair, denied, monkeypatch):
    async def deny(*_):
        raise KafkaAccessError("not allowed")

    await pair.stop(pair.source)
    pair.east.acls.add(
        acl := TopicAcl(
            "t", is_prefix=False, principal="User:x", host="*", operation="READ", is_allowed=True
        )
    )
    monkeypatch.setattr(MemoryLog, denied, deny)
    async with reading(pair.target, "east", pair.east):
        row = await pair.mirror("a", follow_acls=True, acls_optional=True)
        assert (row["state"], pair.copied()) == ("up", "a")
        assert "not allowed" in str(row["warnings"])
        monkeypatch.undo()
        assert not (await pair.settled())["warnings"]
        assert pair.west.acls == {acl._replace(topic="east.t")}
