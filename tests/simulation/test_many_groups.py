"""`dwcp mirror failover` and `failback` with a glob or --all. In virtual time."""

import asyncio
import json
from unittest.mock import AsyncMock

import pytest

from connectors.log import TopicSpec
from dwcp.cli.mirror import groups as mirror_groups
from schemas.errors import InvalidChangeError
from streams import topics
from streams.mirror.groups.homes import Home
from streams.mirror.offset_sync import group_sync
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.simulated.synced_group import either_route, syncing
from tests.harness.waiting import pause_s

OPTIONS = {"dry_run": False, "force": False, "wait_s": 0, "source": None, "as_json": True}


@pytest.fixture
def move(capsys):
    """Run the command's logic; no `group` is --all. Returns its JSON, or else its text."""

    async def run(regions, group=None, *, back=False, **options):
        options = OPTIONS | options
        node, name = (regions.source, "failback") if back else (regions.target, "failover")

        async def post(fields, is_dry_run):
            path = f"/mirror/{name}?dry_run={str(is_dry_run).lower()}"
            return await regions.ask(node, path, fields | {"force": options["force"]})

        capsys.readouterr()
        is_ok = await mirror_groups._move(post, group, options)
        printed = capsys.readouterr().out
        if not options["as_json"]:
            return printed
        result = json.loads(printed.splitlines()[-1])
        assert is_ok == result.get("ok", is_ok)
        return result

    return run


def commit(cluster, *groups):
    for group in groups:
        cluster.group_offsets[group] = {SOURCE: 1}


def homes(node, *groups):
    return " ".join(map(node.homes.region_of, groups))


@pytest.mark.long_except("[*]-linked", "*regex-direct")
@either_route
@pytest.mark.parametrize("rule", ["*", ".* --regex"])
async def test_a_glob_moves_what_can_move_and_goes_on_later(regions, move, is_direct, rule):
    commit(regions.east, "ware-1", "ware-2", "ware-3")
    regions.east.groups_with_members.add("ware-2")
    regions.east.group_protocols["ware-idle"] = "consumer"
    async with syncing(regions, is_direct=is_direct, groups=rule):
        trial = await move(regions, "ware*", dry_run=True)
        assert (trial["movable"], trial["moved"], trial["ok"]) == (["ware-1", "ware-3"], [], False)
        first = await move(regions, "ware*", wait_s=3)
        assert (first["moved"], first["exact"], first["ok"]) == (*[trial["movable"]] * 2, False)
        assert [row["group"] for row in first["left_out"]] == ["ware-idle"]
        assert "has members" in first["refused"][0]["problems"][0]
        assert homes(regions.target, "ware-1", "ware-2", "billing") == "west east east"

        asyncio.get_running_loop().call_later(5, regions.east.groups_with_members.clear)
        second = await move(regions, "ware*", wait_s=60)
        assert (second["moved"], second["already_here"]) == (["ware-2"], first["moved"])
        assert second["ok"]
        assert (await move(regions, "ware*"))["ok"]
        assert homes(regions.target, "ware-later") == "east"
        with pytest.raises(InvalidChangeError, match="selects no synced group"):
            await move(regions, "wear*")


async def test_nothing_fails_over_past_a_silent_node_unless_it_is_forced(regions):
    await regions.add_node()
    regions.others[0].homes.learn(Home("*", "east"))

    async def fail_over(query="", **fields):
        return await regions.ask(regions.target, f"/mirror/failover{query}", fields)

    async with syncing(regions, is_direct=False):
        regions.silence(*regions.others)
        reports = [await fail_over(group="billing"), await fail_over(group="*")]
        reports += (await fail_over(all=True, only=["billing"]))["reports"]
        assert [report["moved"] for report in reports] == [False] * 3
        assert "does not answer" in str(reports[0]["problems"])
        for query in ("?dry_run=True", "?dry_run=false&dry_run=1"):
            await fail_over(query, group="billing", force=True)
        for wrong in ({"force": "false"}, {"force": 1}, {"force": True, "to": "east"}):
            with pytest.raises(InvalidChangeError):
                await fail_over(group="billing", **wrong)
        assert homes(regions.target, "billing") == "east"

        assert (await fail_over(group="billing", force=True))["moved"]
        assert "does not answer" in (await fail_over(all=True))["rules"][0]["problem"]
        await fail_over(all=True, only=[], force=True)
        assert homes(regions.target, "later") == "east"


async def test_resume_says_that_a_silent_node_may_have_stopped_partitions(regions):
    await regions.add_node()
    rule = {"from": "east", "topic": "t"}
    async with syncing(regions, is_direct=False):
        regions.silence(*regions.others)
        answer = await regions.ask(regions.target, "/mirror/resume", rule)
        assert "does not answer" in answer["warnings"][-1]
        with pytest.raises(InvalidChangeError, match="does not answer"):
            await regions.ask(regions.target, "/mirror/resume", rule | {"at": "latest"})


@pytest.mark.long
async def test_all_moves_the_rules_last_and_comes_back(regions, move):
    await regions.add_node()
    regions.east.create(TopicSpec("u", 2))
    commit(regions.east, "busy")
    regions.east.group_offsets["wide"] = {("u", 0): 0, ("u", 1): 0}
    regions.east.groups_with_members.add("busy")
    regions.east.group_protocols["workers"] = "connect"
    regions.others[0].homes.learn(Home("*", "east"))
    async with syncing(regions, is_direct=False, pattern="*"):
        first = await move(regions)
        assert (first["exact"], first["ok"]) == (["billing", "wide"], False)
        assert first["rules"][0]["problem"] == "1 of its groups must move first"
        assert homes(regions.target, "later") == "east"
        regions.east.groups_with_members.clear()
        await pause_s(15)
        assert (await move(regions, dry_run=True))["ok"]
        assert homes(regions.target, "later") == "east"
        assert (await move(regions))["rules"][0]["moved"]
        assert (await move(regions))["ok"]
        await pause_s(15)
        assert homes(regions.source, "busy", "later") == "west west"
        regions.link(regions.others[0], regions.source)
        await pause_s(15)
        back = await move(regions, back=True)
        assert (back["moved"], back["ok"]) == (["billing", "busy", "wide"], True)
        assert homes(regions.source, "wide", "later") == "east east"


@pytest.mark.long_except("direct")
@either_route
async def test_a_name_wins_over_a_rule_and_a_rule_over_a_glob(regions, move, is_direct):
    commit(regions.east, "a?c", "abc", "a*", "a[1]*")
    async with syncing(regions, is_direct=is_direct, groups="a*"):
        for name in ("a?c", "a*", "a[1]*"):
            report = await move(regions, name)
            assert (report["group"], report["moved"], report["exact"]) == (name, True, True)
            assert homes(regions.target, name, "abc", "a1") == "west east east"
        with pytest.raises(InvalidChangeError, match="at home in west already"):
            await move(regions, "a?c")


@pytest.mark.long
async def test_a_rule_as_typed_moves_as_a_whole(regions, move):
    commit(regions.east, "other")
    async with syncing(regions, is_direct=True, groups=".* --regex"):
        assert (await move(regions, "*", dry_run=True))["movable"] == ["billing", "other"]
        report = await move(regions, ".*")
        assert (report["name"], report["moved"], len(report["groups"])) == (".*", True, 2)
        assert homes(regions.target, "later") == "west"


async def test_a_lost_home_needs_force(regions, move):
    commit(regions.east, *(f"g{number}" for number in range(120)))
    async with syncing(regions, is_direct=False):
        await regions.stop(regions.source)
        refused = await move(regions)
        assert (len(refused["refused"]), refused["rules"][0]["moved"]) == (121, False)
        forced = await move(regions, force=True)
        assert (len(forced["moved"]), forced["exact"], forced["ok"]) == (121, [], True)
        assert homes(regions.target, "later") == "west"


@pytest.mark.long_except("east-north")
@pytest.mark.parametrize(("source", "other"), [("east", "north"), ("north", "east")])
async def test_from_leaves_the_other_source_alone(regions, move, source, other):
    await regions.stop()
    north = regions.add_region("north")
    north.create(TopicSpec("t", 1))
    for cluster, group in ((regions.east, "billing"), (north, "north-1")):
        regions.produce(cluster, "a b")
        commit(cluster, group)
    groups = {"east": "billing", "north": "north-1"}
    homes = {".*": {"home": "east", "regex": True}, "^.*": {"home": "north", "regex": True}}
    rules = [{"from": region, "topic": "t"} for region in groups]
    regions.target = regions.start_direct("west", *groups, topics=rules, groups=homes)
    await regions.settled()
    for region in (source, other):
        result = await move(regions, source=region)
        assert (result["moved"], result["ok"]) == ([groups[region]], True)
        assert [(rule["from"], rule["moved"]) for rule in result["rules"]] == [(region, True)]


async def test_groups_that_a_batch_had_no_time_for_are_compared_alone(regions, move, monkeypatch):
    commit(regions.east, "b2")
    check_move, calls = group_sync.check_move, []

    async def late_at_first(*arguments):
        calls.append(arguments)
        if len(calls) > 2:
            await check_move(*arguments)

    monkeypatch.setattr(group_sync, "check_move", late_at_first)
    async with syncing(regions, is_direct=False):
        assert (await move(regions, "b*"))["exact"] == ["b2", "billing"]


@pytest.mark.long
async def test_many_groups_share_rounds_and_leave_small_records(regions, move, monkeypatch):
    commit(regions.east, *(f"g{number}" for number in range(119)))
    async with syncing(regions, is_direct=True):
        sync = regions.target.group_sync
        homes = sync.stored_homes
        monkeypatch.setattr(homes, "read", reads := AsyncMock(side_effect=homes.read))
        monkeypatch.setattr(sync.remote, "fetch", asks := AsyncMock(side_effect=sync.remote.fetch))
        assert len((await move(regions))["exact"]) == 120
        assert max(reads.call_count, asks.call_count) < 30
        assert regions.west.group_offsets["g118"] == {COPY: 1}
        assert max(len(r.value) for r in regions.west.records(topics.SETTINGS)) < 1_000


@pytest.mark.long
async def test_the_summary_prints_names_as_text(regions, move):
    commit(regions.east, "b\n[red]\x1b")
    regions.east.groups_with_members.add("b\n[red]\x1b")
    async with syncing(regions, is_direct=False):
        text = await move(regions, "b*", as_json=False)
    assert "refused: b\\n[red]\\x1b: it has members in east" in text
    assert "1 group moved to west, 1 exact, 1 refused\n" in text


@pytest.mark.parametrize(
    "fields",
    [
        {"all": False},
        {"all": True, "select": "a"},
        {"select": ""},
        {"all": True, "only": [1]},
        {"all": True, "from": "west"},
        {"all": True, "group": "a"},
    ],
)
async def test_bad_selections_are_refused(regions, fields):
    with pytest.raises(InvalidChangeError):
        await regions.ask(regions.target, "/mirror/failover", fields)
