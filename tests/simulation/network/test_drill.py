"""`dwcp mirror drill` and the rights in `readiness`, on a standby of two nodes."""

import copy

import pytest

from connectors.log import NewRecord, TopicSpec
from dwcp.cli.mirror import drill as mirror_drill
from dwcp.cli.mirror.drill_report import html_report, show_report
from dwcp.cli.mirror.readiness import _show
from dwcp.client.http import NodeAccess, get_json, post_json
from schemas.errors import NodeError
from streams.mirror.cutover import rehearsal
from streams.web.mirror.metrics import drill_metrics
from tests.harness.acls import APPLICATIONS, acls, enforce, of_rows, stored
from tests.harness.console_nodes import Regions
from tests.harness.memory_region import in_background
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.waiting import pause_s

FIRST, SECOND = ("t", 0), ("t", 1)
RULE = {"from": "east", "topic": "t"}


def write(cluster, tp, count):
    for _ in range(count):
        cluster.append(*tp, NewRecord(b"k", b"%d" % cluster.bounds(tp).high_watermark))
    cluster.appended.set()


@pytest.fixture
async def regions(request):
    async with Regions(getattr(request, "param", Timers.ALL)) as regions:
        regions.west, regions.url = regions.kafka["west"], regions.targets[0].url
        regions.east.create(TopicSpec("t", 2))
        for tp in (FIRST, SECOND):
            write(regions.east, tp, 50)
        regions.east.group_offsets["billing"] = {FIRST: 10, SECOND: 20}
        for cluster in regions.kafka.values():
            await enforce(cluster, *APPLICATIONS)
        await post_json(regions.url, "/mirror", RULE | {"same_name": True})
        await post_json(regions.url, "/mirror/groups", {"group": "billing", "home": "east"})
        await pause_s(15)
        yield regions


async def drill(regions, **options):
    defaults = {"source": "east", "target": "west", "url": regions.url, "access": NodeAccess()}
    hints = {"grant": False, "ignore": [], "open": [], "closed": []}
    return await mirror_drill._ask(defaults | hints | options)


def counts(report):
    (group,) = report["groups"]
    return report["ok"], report["lost"], group["would_skip"], group["would_repeat"]


async def test_a_sound_standby_passes_and_stays_as_it_is(regions):
    def state():
        return [(k.group_offsets, k.acls, k.bounds(FIRST)) for k in regions.kafka.values()]

    regions.east.group_offsets["<b>\x1b"] = {FIRST: 1}
    await pause_s(5)
    await post_json(regions.url, "/mirror/groups/remove", {"group": "<b>\x1b"})
    await pause_s(1)
    before = copy.deepcopy(state())

    report = await drill(regions)

    assert (counts(report), state()) == ((True, 0, 0, 0), before)
    assert r"group &lt;b&gt;\x1b reads these topics, but no rule syncs" in html_report(report)
    await pause_s(60)
    age, verdict = drill_metrics(regions.targets[1].mirror.journal.drills())
    assert (60 < age.samples[0].value < 80, verdict.samples[0].value) == (True, 1)


async def test_it_counts_what_is_lost_skipped_and_repeated(regions):
    await post_json(regions.url, "/mirror/pause", RULE)
    write(regions.east, FIRST, 7)
    regions.east.append(*FIRST, NewRecord(b"k", b"aborted"), is_aborted=True)
    regions.west.groups_with_members.add("billing")  # so the sync does not repair it
    regions.west.group_offsets["billing"][FIRST] += 3
    regions.west.group_offsets["billing"][SECOND] -= 5

    assert counts(await drill(regions)) == (False, 7, 3, 5)


@pytest.mark.long
async def test_with_the_sync_off_it_commits_nothing(regions):
    for node in regions.targets:
        node.mirror.group_sync.unsynced = {"east"}
    regions.west.group_offsets.clear()

    assert counts(await drill(regions)) == (True, 0, 0, 0)
    assert not regions.west.group_offsets.get("billing")


async def test_a_backlog_beyond_the_window_is_named(regions, monkeypatch):
    monkeypatch.setattr(rehearsal, "RECORDS_AHEAD", 20)
    for _ in range(30):
        write(regions.east, FIRST, 100)
        await pause_s(0.3)

    report = await drill(regions)

    assert counts(report) == (True, 0, 0, 0)
    assert "were not compared" in report["warnings"][0]


@pytest.mark.long
async def test_under_load_it_bounds_a_real_loss(regions):
    def produce_and_commit():
        write(east, FIRST, 5)
        east.group_offsets["billing"][FIRST] = east.bounds(FIRST).high_watermark - 5

    async def load():
        while True:
            produce_and_commit()
            await pause_s(0.1)

    east, west = regions.east, regions.west
    east.groups_with_members.add("billing")
    async with in_background(load()):
        await pause_s(5)
        is_ok, lost, skipped, repeated = counts(await drill(regions))
        await pause_s(1.37)
        produce_and_commit()  # so that the standby is behind, whenever it synced last
        regions.source.kill()
    assert counts(await drill(regions)) == (False, None, None, None)
    await post_json(regions.url, "/mirror/failover", {"group": "billing", "force": True})

    records = west.read(*FIRST, 0, west.bounds(FIRST).high_watermark).records
    passed = sum(record.offset < west.group_offsets["billing"][FIRST] for record in records)
    assert (is_ok, skipped) == (True, 0)
    assert 0 < east.bounds(FIRST).high_watermark - len(records) <= lost
    assert 0 < east.group_offsets["billing"][FIRST] - passed <= repeated


@pytest.mark.long_except("billing READ topic t")
@pytest.mark.parametrize("right", APPLICATIONS)
async def test_each_missing_right_fails_drill_and_readiness(regions, right, capsys):
    await enforce(regions.west, *{*APPLICATIONS} - {right})
    await pause_s(36)
    readiness, report = await get_json(regions.url, "/mirror/readiness"), await drill(regions)
    show_report(report)

    assert (readiness["verdict"], report["ok"]) == ("at risk", False)
    assert of_rows(readiness["missing_rights"]) == of_rows(report["missing_rights"]) == acls(right)
    assert f"--allow-principal User:{right.split()[0]}" in capsys.readouterr().out
    assert (await drill(regions, grant=True))["ok"]
    assert await stored(regions.west) == acls(*APPLICATIONS)


@pytest.mark.long
@pytest.mark.parametrize("regions", [Timers.BESIDE_STATE], indirect=True)  # state needs its marks
async def test_unknown_rights_are_not_ready_until_a_drill_ignores_them(regions):
    async def verdict():
        await pause_s(36)
        return (await get_json(regions.targets[1].url, "/mirror/readiness"))["verdict"]

    regions.east.has_authorizer = False
    assert (await verdict(), (await drill(regions))["ok"]) == ("unknown", False)
    assert ((await drill(regions, ignore=["User:*"]))["ok"], await verdict()) == (True, "ready")


@pytest.mark.long
async def test_a_direction_without_a_mirror_is_refused(regions):
    with pytest.raises(NodeError, match="standby for none"):
        await drill(regions, source="west", target="east", url=regions.source.url)


async def test_every_node_reports_a_stray_group_and_a_lost_grant(regions, capsys):
    await enforce(regions.west)
    await drill(regions, grant=True)
    await enforce(regions.west)
    await post_json(regions.url, "/mirror/failover", {"group": "billing"})
    regions.east.group_offsets["billing"][SECOND] += 1
    await pause_s(40)

    for node in (*regions.targets, regions.bystander):
        _show(await get_json(node.url, "/mirror/readiness"))
        text = capsys.readouterr().out
        assert "group billing, east to west: not exact: it consumes in east" in text
        assert "a grant has disappeared from west: ALLOW WRITE on topic t for User:shop" in text
