"""After a restart with the source gone, reports rest on what the target stores. In virtual time."""

from dataclasses import replace

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryLog
from connectors.timing import wall_ms
from dwcp.cli.mirror.status import show_rows
from streams import topics
from streams.mirror.rules.rule import Rule
from streams.mirror.status.readiness import readiness
from streams.mirror.status.region_view import region_view
from streams.web.mirror.metrics import mirror_metrics
from tests.harness.simulated.mirror_clusters import COPY
from tests.harness.waiting import pause_s

OUTAGE_S = 600
OFFSETS = {"t": {"0": 3}, "u": {"0": 0, "1": 2, "2": 0}}
TRANSLATE = "/mirror/translate?from=east&topic=t&offsets=0:2"


async def mirror_all(regions, pattern="*", **options):
    regions.west._wall_ms = wall_ms
    regions.east.create(TopicSpec("u", 3))
    regions.write("x y", ("u", 1))
    await regions.mirror("a b c", pattern, **options)


async def restart_alone(regions, nodes=1):
    await regions.stop()
    await pause_s(OUTAGE_S)
    regions.target, *regions.others = (regions.start("west") for _ in range(nodes))
    await regions.joined()
    await pause_s(2)


async def status(regions):
    return {row["topic"]: row for row in (await regions.ask(regions.target, "/mirror"))["topics"]}


def offsets(rows):
    return {
        topic: {number: entry["offset"] for number, entry in row["partitions"].items()}
        for topic, row in rows.items()
    }


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize(
    ("options", "target"),
    [({}, "east.t"), ({"same_name": True}, "t"), ({"rename": "old-*"}, "old-t")],
)
async def test_each_topic_has_its_offsets_and_their_age(regions, nodes, options, target):
    regions.west.create(TopicSpec("own", 1))
    await mirror_all(regions, **options)
    await restart_alone(regions, nodes)
    rows = await status(regions)
    assert (offsets(rows), rows["t"]["target"]) == (OFFSETS, target)
    for row in rows.values():
        assert (row["state"], row["lag_records"], row["lag_s"]) == ("down", None, None)
        assert OUTAGE_S < row["stored_age_s"] < OUTAGE_S + 30
    (direction,) = readiness([region_view("west", rows.values(), (), (), "")])["directions"]
    assert (direction["verdict"], direction["records_at_risk"]) == ("at risk", None)
    assert direction["stored_age_s"] > OUTAGE_S
    (there,) = (await regions.ask(regions.target, TRANSLATE))["partitions"]
    (back,) = (await regions.ask(regions.target, f"{TRANSLATE}&back=true"))["partitions"]
    assert [(row["translated"], row["exact"]) for row in (there, back)] == [(2, True)] * 2
    assert there["stored_age_s"] > OUTAGE_S

    regions.silence(*regions.others)
    assert offsets(await status(regions)) == OFFSETS


async def test_a_directly_read_source_that_is_lost(regions, capsys):
    await mirror_all(regions)
    await regions.stop()
    await pause_s(OUTAGE_S)
    regions.set_reachable("east", is_reachable=False)
    regions.target = regions.start_direct("west", "east")
    await regions.joined()
    await regions.settled()
    rows = await status(regions)
    assert (offsets(rows), rows["u"]["state"]) == (OFFSETS, "down")
    show_rows([rows["u"]])
    assert "ago, up to the source offsets 0:0 1:2 2:0" in capsys.readouterr().out
    series = {s.name for m in mirror_metrics("west", [*rows.values()]) for s in m.samples}
    assert "dwcp_mirror_stored_age_seconds" in series
    assert "dwcp_mirror_lag_records" not in series


@pytest.mark.long
async def test_only_one_of_two_nodes_restarts(regions):
    await regions.add_node()
    await mirror_all(regions)
    await regions.stop(regions.source)
    await regions.stop(regions.target)
    regions.target = regions.start("west")
    await pause_s(15)
    rows = await status(regions)
    assert (offsets(rows), {row["state"] for row in rows.values()}) == (OFFSETS, {"down"})


@pytest.mark.long
async def test_it_writes_nothing_and_gives_way_to_the_source(regions):
    await mirror_all(regions)
    await regions.stop()
    before = await MemoryLog(regions.west).end_offsets(topics.MIRROR)
    await restart_alone(regions)
    assert offsets(await status(regions)) == OFFSETS
    assert await MemoryLog(regions.west).end_offsets(topics.MIRROR) == before
    regions.source = regions.start("east")
    regions.connect()
    row = await regions.settled()
    assert (row["state"], row["stored_age_s"]) == ("up", None)


async def test_commands_show_in_the_rows_and_claim_no_more_than_they_do(regions):
    await mirror_all(regions)
    regions.produce(regions.west, "foreign", COPY)
    await regions.mirror("d", "*")
    await restart_alone(regions)

    async def command(name, topic):
        answer = await regions.ask(regions.target, name, {"from": "east", "topic": topic})
        return answer.get("warnings"), {t: r["state"] for t, r in (await status(regions)).items()}

    assert await command("/mirror/pause", "t") == (None, {"t": "paused", "u": "down"})
    assert await command("/mirror/resume", "t") == (None, {"t": "down", "u": "down"})
    assert (await command("/mirror/resume", "t"))[0] == ["t is neither paused nor stopped"]
    assert (await status(regions))["t"]["warnings"][0].startswith("ForeignRecords")
    plan = await regions.ask(regions.target, "/mirror/ranges?from=east&topic=t")
    assert [(row["state"], row["copied_to"]) for row in plan["partitions"]] == [("down", 4)]
    assert (await command("/mirror/remove", "*"))[1] == {"t": "down"}


@pytest.mark.long
async def test_a_promoted_topic_hides_no_other(regions):
    await mirror_all(regions, same_name=True)
    rule = replace(Rule("east", "t", same_name=True), paused=True, promoted=True)
    await regions.target.rule_store.save([rule])
    await regions.stop()
    regions.target = regions.start("west")
    await pause_s(0.5)
    assert {t: r["state"] for t, r in (await status(regions)).items()} == {"*": "down", "t": "down"}
    await pause_s(2)
    rows = await status(regions)
    assert offsets(rows) == OFFSETS
    assert (rows["t"]["state"], rows["t"]["cause"]) == ("paused", "Promoted")


@pytest.mark.long
@pytest.mark.parametrize("is_recreated", [False, True])
async def test_a_mirror_topic_that_lost_records_has_no_offset(regions, is_recreated):
    await mirror_all(regions)
    await regions.stop()
    if is_recreated:
        regions.west.delete(COPY[0])
        regions.west.create(TopicSpec(COPY[0], 1))
    else:
        regions.west.cut_end(*COPY, 1)
    await restart_alone(regions)
    assert offsets(await status(regions)) == OFFSETS | {"t": {"0": None}}
    assert (await regions.ask(regions.target, TRANSLATE))["partitions"][0]["translated"] is None
