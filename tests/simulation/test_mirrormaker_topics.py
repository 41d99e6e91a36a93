"""Heartbeats and checkpoints in MirrorMaker's format. In virtual time.

Kafka's own reader checks the encoding in tests/system/mirror/test_mirror_run.py.
"""

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from dwcp.config.mirror import MirrorConfig
from dwcp.mirrormaker.translation import translate
from schemas.errors import LogUnavailableError
from streams.mirror.rules.naming import target_name
from streams.mirror.rules.rules import match_rules
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.simulated.mirrormaker import CHECKPOINTS, checkpoints, unread
from tests.harness.waiting import pause_s

HEARTBEATS = ("heartbeats", "east.heartbeats")


async def begin(regions, offset=3, rule=None, **settings):
    """Mirror `a - b c`; the group `g` has read up to an offset."""
    regions.produce(regions.east, "a - b c")
    regions.east.group_offsets["g"] = {SOURCE: offset}
    groups = {"groups": {"*": "east"}}
    topics = [{"from": "east", "topic": "t", **(rule or {})}]
    west = groups | {"topics": topics, "mirrormaker": {"east": settings}}
    await regions.restart(east=groups, west=west)
    await pause_s(15)


async def written(regions, seconds, topics=HEARTBEATS):
    def counts():
        return [regions.west.offsets(topic)[0][1] for topic in topics]

    await pause_s(0.13)  # off the beat
    before = counts()
    await pause_s(seconds)
    return [after - earlier for after, earlier in zip(counts(), before, strict=True)]


@pytest.mark.long
async def test_aliases_separator_and_interval_shape_the_topics(regions):
    at_source = regions.east.topics()
    await begin(regions, source_alias="A", target_alias="B", separator="_", heartbeat_interval_s=5)
    assert await written(regions, 50, ("heartbeats", "A_heartbeats")) == [10, 10]
    assert regions.west.records("heartbeats")[0].key == b"\0\1A\0\1B"
    assert regions.west.records("A_heartbeats")[0].key == b"\0\1B\0\1A"
    assert checkpoints(regions, "A_checkpoints_internal")["g", *COPY][:2] == (3, 2)
    assert regions.west.describe("A_checkpoints_internal").settings["cleanup.policy"] == "compact"
    assert regions.east.topics() == at_source


@pytest.mark.long
@pytest.mark.parametrize(
    ("switch", "left"), [("heartbeats", {CHECKPOINTS}), ("checkpoints", {*HEARTBEATS})]
)
async def test_each_kind_can_be_turned_off(regions, switch, left):
    await begin(regions, **{switch: False})
    assert {CHECKPOINTS, *HEARTBEATS}.intersection(regions.west.topics()) == left


@pytest.mark.long
@pytest.mark.parametrize("trouble", ["link", "leader", "pause", "removal", "stop", "kafka"])
async def test_heartbeats_end_when_the_source_is_not_read(regions, trouble, monkeypatch):
    async def fail(*_):
        raise LogUnavailableError("no broker answers")

    await begin(regions, rule={"topic": "none-*"} if trouble == "kafka" else None)
    assert await written(regions, 10) == [10, 10]
    if trouble == "link":
        await regions.stop(regions.source, regions.target)
    elif trouble == "leader":
        regions.east.leaderless.add(SOURCE)
    elif trouble == "stop":
        regions.east.recreate("t")
    elif trouble == "kafka":
        monkeypatch.setattr(regions.source.log, "list_topics", fail)
    else:
        path = "/mirror/pause" if trouble == "pause" else "/mirror/remove"
        await regions.ask(regions.target, path, {"from": "east", "topic": "t"})
    await pause_s(15)
    assert await written(regions, 30) == [0, 0]


@pytest.mark.long
async def test_a_source_without_a_node_and_same_names(regions):
    await begin(regions, rule={"same_name": True})
    await regions.stop(regions.source)
    regions.east.group_offsets["h"] = {SOURCE: 1}
    async with regions.reading("east"):
        await pause_s(15)
        assert await written(regions, 10) == [10, 10]
        assert (unread(regions, SOURCE), unread(regions, SOURCE, "h")) == ("c", "b c")


@pytest.mark.long
async def test_wide_patterns_both_ways_do_not_mirror_into_these_topics(regions):
    def config(source):
        return {"topics": [{"from": source, "topic": "*"}], "mirrormaker": {source: {}}}

    await regions.restart(east=config("west"), west=config("east"))
    await pause_s(60)
    rows = [row for row in regions.target.to_json() if row["side"] == "target"]
    assert [(row["topic"], row["state"]) for row in rows] == [("t", "up")]


@pytest.mark.long
async def test_a_rule_that_names_heartbeats_gets_the_sources_own(regions):
    regions.east.create(TopicSpec("heartbeats", 1))
    regions.produce(regions.east, "beat", ("heartbeats", 0))
    await begin(regions, rule={"topic": "heartbeats"})
    assert regions.read(regions.west, ("east.heartbeats", 0)) == "beat"


@pytest.mark.long
async def test_checkpoints_follow_change_and_go_back_at_once(regions):
    await begin(regions, offset=1, checkpoint_interval_s=30)
    regions.east.group_offsets["g"] = {SOURCE: 3}
    regions.east.group_metadata["g", SOURCE] = "größe"
    await pause_s(10)
    assert unread(regions) == "b c"
    await pause_s(15)
    assert (unread(regions), checkpoints(regions)["g", *COPY].metadata) == ("c", "größe")
    regions.east.group_offsets["g"] = {SOURCE: 0}
    await pause_s(5)
    assert unread(regions) == "a b c"
    await regions.restart()
    assert await written(regions, 90, [CHECKPOINTS]) == [0]


@pytest.mark.long
async def test_a_checkpoint_does_not_pass_what_is_not_mirrored_or_not_from_the_source(regions):
    await begin(regions, checkpoint_interval_s=1)
    regions.produce(regions.west, "foreign", COPY)
    regions.produce(regions.east, "d")
    regions.east.group_offsets["g"] = {SOURCE: 5}
    await pause_s(20)
    assert unread(regions) == "foreign d"


@pytest.mark.long
@pytest.mark.parametrize("is_group_gone", [False, True])
async def test_a_rebuilt_mirror_topic_withdraws_its_checkpoints(regions, is_group_gone):
    await begin(regions, offset=4)
    if is_group_gone:
        regions.east.group_offsets.clear()
    await regions.stop()
    regions.east.truncate("t", 0, 3)
    regions.produce(regions.east, "d e f")
    regions.west.recreate("east.t")
    regions.west.group_offsets.clear()
    await regions.restart()
    await pause_s(90)
    assert unread(regions) == ("c d e f" if is_group_gone else "d e f")


async def test_a_truncated_mirror_topic_withdraws_its_checkpoints(regions):
    await begin(regions, offset=4)
    regions.west.cut_end(*COPY, 1)
    await pause_s(15)
    assert checkpoints(regions)["g", *COPY].downstream == 0


@pytest.mark.long
async def test_deleted_topics_come_back_and_stray_records_do_no_harm(regions):
    await begin(regions)
    for topic in (CHECKPOINTS, *HEARTBEATS):
        regions.west.delete(topic)
    await pause_s(70)
    assert (unread(regions), await written(regions, 10)) == ("c", [10, 10])
    key = regions.west.records(CHECKPOINTS)[0].key
    strays = [(None, None), (key, None), (key, b"\0\1" + bytes(18)), (b"\xff" * 9, b"x")]
    await MemoryLog(regions.west).append(CHECKPOINTS, 0, [NewRecord(*pair) for pair in strays])
    regions.east.group_metadata["g", SOURCE] = "x" * 40_000
    regions.east.group_offsets["g"] = {SOURCE: 4}
    await pause_s(70)
    assert unread(regions) == ""


async def test_a_refused_topic_holds_up_nothing_else(regions):
    regions.west.denied_topics.add("heartbeats")
    await begin(regions)
    assert (regions.row()["state"], unread(regions)) == ("up", "c")
    assert await written(regions, 10, ["east.heartbeats"]) == [10]
    assert [*regions.target.unwritten_topics()] == ["heartbeats"]
    regions.west.denied_topics.clear()
    await pause_s(70)
    assert not regions.target.unwritten_topics()
    assert await written(regions, 10) == [10, 10]


@pytest.mark.long
async def test_two_nodes_share_checkpoints_and_only_a_failover_commits(regions):
    regions.east.grow("t", 2)
    regions.produce(regions.east, "x y", ("t", 1))
    await begin(regions, sync_group_offsets=False)
    await regions.add_node()
    regions.east.group_offsets["g"] = {SOURCE: 4, ("t", 1): 1}
    assert await written(regions, 90, [CHECKPOINTS]) == [2]
    assert (unread(regions), unread(regions, ("east.t", 1))) == ("", "y")
    (row,) = (await regions.ask(regions.target, "/mirror/groups?commit=true"))["groups"]
    assert (row["state"], "only by a failover" in row["reason"]) == ("synced", True)
    trial = await regions.ask(regions.target, "/mirror/failover?dry_run=true", {"group": "g"})
    assert (trial["exact"], regions.west.group_offsets) == (True, {})
    assert (await regions.ask(regions.target, "/mirror/failover", {"group": "g"}))["exact"]
    assert regions.west.group_offsets == {"g": {COPY: 4, ("east.t", 1): 1}}


@pytest.mark.parametrize("policy", ["Default", "Identity"])
@pytest.mark.parametrize("topics", [".*", "orders"])
def test_a_chain_relays_heartbeats_so_that_hops_can_be_counted(tmp_path, policy, topics):
    path = tmp_path / "mm2.properties"
    path.write_text(
        "clusters = A, B, C\nA->B.enabled = true\nB->C.enabled = true\n"
        + "".join(f"{alias}.bootstrap.servers = {alias}:9092\n" for alias in "ABC")
        + f"replication.policy.class = org.apache.kafka.connect.mirror.{policy}ReplicationPolicy\n"
        + f"topics = {topics}\n"
    )
    config = MirrorConfig.model_validate(translate(path).configs["C"]["mirror"])
    at_b = ["heartbeats", "A.heartbeats", "C.heartbeats", "A.checkpoints.internal"]
    rules = match_rules(config.rules("c"), at_b)
    assert [target_name(rule, name) for name, rule in rules.items()] == ["B.A.heartbeats"]
