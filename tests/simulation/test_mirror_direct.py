"""Sources that have no node. In virtual time."""

import pytest

from connectors.log import NewRecord, TopicAcl, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from schemas.access_errors import KafkaAccessError
from streams.mirror.rules.rule import Rule
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.waiting import pause_s


async def test_a_node_added_at_the_source_takes_over_and_hands_back(regions):
    await regions.stop()
    regions.target = regions.start("west", mirror={"sources": regions.addresses("east")})
    assert (await regions.mirror("a b"))["state"] == "up"
    regions.source = regions.start("east")
    regions.link(regions.source, regions.target)
    regions.write("c")
    assert await regions.verdict() == ("up", "")
    assert [u.node.is_direct for u in regions.task().router.upstreams] == [False]
    await regions.stop(regions.source)
    regions.write("d")
    assert ((await regions.settled())["state"], regions.copied()) == ("up", "a b c d")


@pytest.mark.long
async def test_flows_both_ways_neither_loop_nor_undo_an_offset_reset(regions):
    await regions.stop(regions.source, regions.target)
    async with regions.reading("east"), regions.reading("west"):
        await regions.source.rule_store.save([Rule("west", "*")])
        await regions.mirror("a b c", "*")
        for offset in (2, 1):
            regions.east.group_offsets["g"] = {SOURCE: offset}
            await pause_s(30)
            assert regions.east.group_offsets["g"] == {SOURCE: offset}
            assert regions.west.group_offsets["g"] == {COPY: offset}
        assert await regions.source.group_sync.rows() == []
        assert "west.east.t" not in await MemoryLog(regions.east).list_topics()


@pytest.mark.long
async def test_a_same_named_copy_is_not_copied_back(regions):
    await regions.stop(regions.source, regions.target)
    async with regions.reading("east"), regions.reading("west"):
        await regions.source.rule_store.save([Rule("west", "*", same_name=True)])
        await regions.mirror("", same_name=True)
        regions.write("a")
        await pause_s(30)
        assert regions.copied(SOURCE) == "a"
        assert "copy" in regions.row(node=regions.source)["reason"]


@pytest.mark.long
async def test_a_group_of_the_same_name_is_carried_from_each_source(regions):
    await regions.stop()
    north = regions.kafka["north"] = MemoryCluster(lambda: 0)
    north.create(TopicSpec("t", 1))
    north.append(*SOURCE, NewRecord(b"k", b"n"))
    north.group_offsets["g"], regions.east.group_offsets["g"] = {SOURCE: 1}, {SOURCE: 2}
    homes = {"*": "east", "g*": "north"}
    regions.target = regions.start_direct("west", "east", "north", groups=homes)
    await regions.target.rule_store.save([Rule("north", "t")])
    await regions.mirror("a b")
    assert regions.west.group_offsets["g"] == {COPY: 3, ("north.t", 0): 2}
    assert {row["home"] for row in await regions.target.group_sync.rows("g")} == {"east", "north"}
    assert await MemoryLog(north).list_topics() == ["t"]


@pytest.mark.parametrize("denied", ["topic_acls", "change_topic_acls"])
async def test_optional_acls_warn_until_they_can_be_copied(regions, denied, monkeypatch):
    async def deny(*_):
        raise KafkaAccessError("not allowed")

    await regions.stop(regions.source)
    regions.east.acls.add(
        acl := TopicAcl(
            "t", is_prefix=False, principal="User:x", host="*", operation="READ", is_allowed=True
        )
    )
    monkeypatch.setattr(MemoryLog, denied, deny)
    async with regions.reading("east"):
        row = await regions.mirror("a", follow_acls=True, acls_optional=True)
        assert (row["state"], regions.copied()) == ("up", "a")
        assert "not allowed" in str(row["warnings"])
        monkeypatch.undo()
        assert not (await regions.settled())["warnings"]
        assert regions.west.acls == {acl._replace(topic="east.t")}
