"""Clusters whose topics have no ids, as before Kafka 2.8."""

import pytest

from connectors.memory.log import MemoryLog
from connectors.topic_ids import NO_TOPIC_ID
from streams import topics
from streams.mirror.groups.homes import Home
from streams.state.admin.offset_reset import accept
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.simulated.mirror_commands import (
    mirrored,
    promote,
    reverse,
    translated,
    verdict,
    verify,
)
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s


@pytest.fixture
async def old(regions):
    regions.east.topic_id = lambda _topic: NO_TOPIC_ID
    await regions.mirror("a b c")
    return regions


async def replace_topic(regions, words):
    await regions.stop()
    regions.east.recreate("t")
    regions.write(words)
    await regions.restart()


@pytest.mark.long_except("3")
@pytest.mark.parametrize("start_offset", [0, 2, 3])
async def test_the_same_topic_goes_on_whatever_retention_has_left(old, start_offset):
    await old.stop()
    old.east.truncate(*SOURCE, start_offset)
    old.write("d")
    await old.restart()
    assert await old.verdict() == ("up", "")
    assert old.copied() == "a b c d"


@pytest.mark.long
@pytest.mark.parametrize(("at", "copied"), [("earliest", "v w x y z"), ("latest", "z")])
async def test_a_recreated_topic_stops_until_an_operator_decides(old, at, copied):
    await replace_topic(old, "v w x y")
    assert await old.verdict() == ("stopped", "TopicRecreated")
    assert old.copied() == "a b c"
    await old.resume(at)
    await old.restart()
    old.write("z")
    assert (await old.verdict())[0] == "up"
    assert old.copied() == f"a b c {copied}"
    report = await verify(old)
    assert (report["different"], report["records"]) == ([], len(copied.split()))


@pytest.mark.parametrize("words", ["v w x y", "v"])
async def test_no_offset_of_a_new_topic_is_translated_by_the_old_map(old, words):
    async def synced():
        await pause_s(15)
        (group,) = await old.target.group_sync.rows()
        return group["partitions"][0]

    await replace_topic(old, words)
    assert (await old.verdict())[0] == "stopped"
    old.east.group_offsets["billing"] = {SOURCE: 1}
    for node in (old.source, old.target):
        node.homes.learn(Home("billing", "east"))
    assert (await synced())["target_offset"] is None

    old.write("skipped skipped skipped")
    await old.resume("latest")
    old.write("read unread")
    assert (await synced())["target_offset"] == 0
    old.east.group_offsets["billing"] = {SOURCE: old.east.bounds(SOURCE).high_watermark - 1}
    assert old.read(old.west, COPY, (await synced())["committed"]) == "unread"
    assert (await verify(old))["different"] == []


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_an_id_from_an_upgrade_is_adopted(old, is_restarted):
    del old.east.topic_id
    if is_restarted:
        await old.restart()
    old.write("d")
    assert await old.verdict() == ("up", "")
    assert old.copied() == "a b c d"
    assert (await verify(old))["records"] == 4


@pytest.mark.long_except("")
@pytest.mark.parametrize("words", ["v w x y", ""])
async def test_an_id_of_another_topic_is_not(old, words):
    del old.east.topic_id
    await replace_topic(old, words)
    assert await old.verdict() == ("stopped", "TopicRecreated")


def set_ids(cluster, *, has_ids):
    cluster.topic_id = lambda _topic: NO_TOPIC_ID
    if has_ids:
        del cluster.topic_id


@pytest.mark.long
@pytest.mark.parametrize("transactions", [False, True])
@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("gains", [False, True])
async def test_a_target_gains_or_loses_ids(regions, gains, is_restarted, transactions):
    set_ids(regions.west, has_ids=not gains)
    await regions.mirror("a b c", transactions=transactions)
    set_ids(regions.west, has_ids=gains)
    if is_restarted:
        await regions.restart()
    regions.write("d")
    assert await regions.verdict() == ("up", "")
    await regions.restart()
    assert await regions.verdict() == ("up", "")
    assert regions.copied() == "a b c d"
    assert (await verify(regions))["records"] == 4
    assert regions.read(regions.west, COPY, (await translated(regions, 1))["translated"]) == "b c d"


@pytest.mark.parametrize("is_adopted", [False, True])
async def test_a_mirror_topic_is_recreated_after_the_upgrade(regions, is_adopted):
    set_ids(regions.west, has_ids=False)
    await regions.mirror("a b c")
    set_ids(regions.west, has_ids=True)
    if is_adopted:
        await regions.settled()
    regions.west.recreate(COPY[0])
    if not is_adopted:
        assert await regions.verdict() == ("stopped", "TargetTruncated")
        await regions.resume("earliest")
    assert await regions.verdict() == ("up", "")
    assert regions.copied() == "a b c"


@pytest.mark.parametrize("upgraded", ["east", "west"])
async def test_a_failback_after_an_upgrade(regions, upgraded):
    set_ids(regions.kafka[upgraded], has_ids=False)
    await mirrored(regions, "a b")
    assert (await promote(regions))["promoted"]
    set_ids(regions.kafka[upgraded], has_ids=True)
    await regions.restart()
    regions.produce(regions.west, "c")
    await pause_s(15)
    await reverse(regions)
    assert (verdict(regions.source), regions.read(regions.east)) == (("up",), "a b c")


async def test_accepting_state_topics_that_gained_ids_applies_no_change_twice():
    async with World(["east"], settings=LEAN, rare=Timers.BESIDE_STATE) as world:
        east = world["east"]
        set_ids(east.cluster, has_ids=False)
        await world.start()
        async with east.client() as dwcp:
            await dwcp.add("host-1", {"/boots": 3})
        (node,) = east.nodes
        await node.stop()

        set_ids(east.cluster, has_ids=True)
        for partition, _ in enumerate(east.cluster.offsets(topics.STATE)):
            await accept(MemoryLog(east.cluster), "east", partition, {})
        await east.start()

        async with east.client() as dwcp:
            written = await dwcp.add("host-1", {"/boots": 1})
            assert (await dwcp.get("host-1", token=written)).document == {"boots": 4}
