"""One cutover brings the applications back to a region that was lost, in virtual time."""

import stat
from functools import partial

import pytest

from connectors.log import NewRecord
from schemas.errors import ConfigError, NodeError, OutcomeUnknownError
from streams.security.gate import Restrictions
from tests.harness.oracles.round_trip import saved_records
from tests.harness.simulated.lost_region import Loss, around_appends, run_round_trips
from tests.harness.simulated.mirror_world import node_of
from tests.harness.simulated.synced_group import either_route
from tests.harness.waiting import pause_s

COMPACTED = {"cleanup.policy": "compact"}
SHORT_LIVED = COMPACTED | {"delete.retention.ms": "3000"}
either_choice = pytest.mark.parametrize("choice", ["replay", "skip"])


@pytest.fixture
def is_direct():
    return False


@pytest.fixture
def loss(mirrors, is_direct):
    return Loss(mirrors, is_direct=is_direct)


def effects(report, choice):
    groups = report.stranded.choices[choice].groups
    return {name: (effect.would_repeat, effect.would_skip) for name, effect in groups.items()}


@pytest.mark.long_except("5")
@pytest.mark.parametrize("seed", [4, 5, 9, 10, 17, 22])
def test_random_round_trips_keep_their_promises(seed):
    assert run_round_trips(seed)[1] == ""


@pytest.mark.long_except("replay-*-linked", "skip-*-direct")
@either_route
@pytest.mark.parametrize(
    ("choice", "table"), [("replay", "w=lost x=lost z=away"), ("skip", "x=old y=old z=away")]
)
async def test_the_tables_end_equal_and_no_older_value_wins(loss, choice, table):
    await loss.begin("x=old y=old z=old", COMPACTED)
    await loss.lose("x=first x=lost y= z=lost w=lost", "z=away")

    report = await loss.come_back(stranded=choice)

    assert report.ok
    assert report.stranded.partitions[0].differing_keys.first == ["w", "x", "y"]
    assert await loss.verdict() == "ready"
    assert loss.table("east") == loss.table("west") == table
    assert not [row for row in loss.regions.source.to_json() if row.get("warnings")]
    (audited,) = (c for c in await loss.regions.west.audited() if c["change"] == "stranded")
    assert f"append {report.stranded.appended} records" in audited["new"]


@pytest.mark.long
@either_route
@either_choice
async def test_groups_read_what_the_plan_says_and_not_the_outage(loss, choice):
    await loss.begin("a b", billing=2, audit=2, batch=1)
    groups = {"read_in_east": ["billing", "batch"], "read_in_west": ["billing", "audit", "new"]}
    await loss.lose("S T", "c d e", **groups)
    plan = (await loss.planned()).report

    assert (await loss.come_back(stranded=choice)).ok

    replayed = " S T" * (choice == "replay")
    assert loss.read("west") == "a b c d e" + replayed
    assert {loss.read("east", group) for group in groups["read_in_west"]} == {replayed.strip()}
    assert loss.read("east", "batch") == "b S T c d e" + replayed
    assert effects(plan, "replay") == {
        "audit": (0, 0),
        "billing": (2, 0),
        "new": (0, 0),
        "batch": (5, 0),
    }
    assert effects(plan, "skip") == {
        "audit": (0, 2),
        "billing": (0, 0),
        "new": (0, 2),
        "batch": (3, 0),
    }


async def test_without_a_choice_it_saves_the_records_and_changes_nothing(loss, tmp_path):
    await loss.begin("a")
    odd = NewRecord(None, b"\xff", (("trace", b"7"),), 1234)
    await loss.lose("S", "b", meanwhile=partial(loss.regions.east.append, "t", 0, odd))
    (path := tmp_path / "saved.jsonl").write_text("of an earlier loss")

    for _ in range(2):
        report = (await loss.planned(path)).report

    assert "--stranded replay" in report.problems[0]
    assert (loss.read("west"), loss.regions.source.rules.all()) == ("a b", [])
    assert path.read_text() == "of an earlier loss"
    assert report.stranded.file == str(saved := tmp_path / "saved-2.jsonl")
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    assert [*saved_records(saved)[1].values()] == [
        "t",
        0,
        2,
        1234,
        None,
        {"base64": "/w=="},
        [["trace", "7"]],
    ]
    with pytest.raises(ConfigError, match="--stranded-file"):
        await loss.planned(tmp_path / "missing" / "saved.jsonl")

    await loss.come_back(stranded="replay")
    assert loss.regions.west.records("t")[-1][1:] == (1234, *odd[:3])


@pytest.mark.long
@either_route
async def test_without_stranded_records_it_asks_for_nothing(loss):
    await loss.begin("a b", billing=1)
    await loss.lose("", "c", read_in_east=["billing"])
    assert (await loss.come_back()).ok
    assert loss.read("east", "billing") == "b c"


@pytest.mark.long
@either_route
@pytest.mark.parametrize(("choice", "unread"), [("replay", "x=lost"), ("skip", "x=old")])
async def test_a_rule_without_transactions_comes_back_as_it_was(loss, choice, unread):
    loss.options |= {"transactions": False, "limit_mib_s": 5.0}
    await loss.begin("x=old", COMPACTED, audit=1)
    rules = loss.regions.target.rules.all()
    await loss.lose("x=lost", "y=away", read_in_west=["audit"])

    assert (await loss.come_back(stranded=choice)).ok

    assert loss.read("east", "audit") == unread
    assert (await loss.verdict(), loss.regions.target.rules.all()) == ("ready", rules)


@pytest.mark.long
@either_route
async def test_it_refills_a_region_that_has_lost_records_or_a_topic(loss):
    def damage():
        loss.regions.east.cut_end("t", 0, 1)
        loss.write("east", "S")
        loss.regions.east.delete("u")

    loss.kafka["east"].create("u", 1, {})
    loss.regions.east.write("u", "kept")
    await loss.begin("a b c", billing=3)
    await loss.lose("", "d", meanwhile=damage)

    assert (await loss.come_back(stranded="replay")).ok

    assert (loss.read("east"), loss.read("east", "billing")) == ("a S b c d S", "d S")
    assert (loss.regions.east.values("u"), await loss.verdict()) == ("kept", "ready")


@pytest.mark.long
async def test_it_appends_nothing_before_the_consumers_have_stopped(loss):
    await loss.begin("x=old", COMPACTED, billing=1)
    await loss.lose("x=lost y=lost")
    loss.regions.west.groups_with_members.add("billing")
    assert (await loss.come_back(10, stranded="replay")).step == "consumers"
    assert loss.read("west") == "x=old"
    assert await loss.verdict() == "at risk"

    loss.write("west", "x=late")
    loss.regions.west.groups_with_members.clear()
    assert (await loss.come_back()).ok
    assert loss.table("east") == loss.table("west") == "x=late y=lost"


@pytest.mark.long_except("skip-w= x=old y=old")
@pytest.mark.parametrize(
    ("choice", "appended"), [("replay", "x=1 y=1 x=2 w=1"), ("skip", "w= x=old y=old")]
)
async def test_each_record_is_appended_once_if_no_commit_is_answered(
    loss, monkeypatch, choice, appended
):
    def lose_answer():
        raise OutcomeUnknownError("no answer")

    await loss.begin("x=old y=old", SHORT_LIVED)
    await loss.lose("x=1 y=1 x=2 w=1")
    monkeypatch.setattr("streams.mirror.inspection.inspector.PAGE_BYTES", 1)
    monkeypatch.setattr("streams.mirror.stranded.reconciler.REQUEST_S", 0)
    around_appends(monkeypatch, after=lose_answer)
    for _ in appended.split():
        with pytest.raises(NodeError, match="no answer"):
            await loss.come_back(stranded=choice, accept_warnings=True)  # a restart outlasts 3 s
        await loss.restart()
    other = "skip" if choice == "replay" else "replay"
    assert "finish with that" in (await loss.planned(stranded=other)).report.problems[0]

    assert (await loss.come_back()).ok
    assert loss.read("west") == f"x=old y=old {appended}"


@pytest.mark.long
async def test_a_replay_does_not_take_a_transaction_s_own_offsets_for_a_write(loss):
    await loss.begin("x=old", COMPACTED)
    await loss.lose("x=lost")
    loss.regions.kafka["west"].opening_offsets = 1

    assert (await loss.come_back(stranded="replay")).ok
    assert loss.table("east") == loss.table("west") == "x=lost"


@pytest.mark.long
@either_choice
async def test_a_write_that_passes_the_fence_is_not_overwritten(loss, monkeypatch, choice):
    await loss.begin("x=old", COMPACTED)
    await loss.lose("x=lost")
    around_appends(monkeypatch, before=partial(loss.write, "west", "x=newest"))
    with pytest.raises(NodeError, match="passed the fence"):
        await loss.come_back(stranded=choice)

    assert (await loss.come_back()).ok
    assert loss.table("east") == loss.table("west") == "x=newest"


@pytest.mark.long
@either_route
@pytest.mark.parametrize(
    ("choice", "unknown", "appended"), [("replay", "uy", "x=lost v="), ("skip", "u", "y= x=old v=")]
)
async def test_after_expired_tombstones_it_writes_nothing_for_keys_in_doubt(
    loss, choice, unknown, appended
):
    await loss.begin("u=old v=old x=old y=old", SHORT_LIVED)
    await loss.lose(
        "u= x=lost y=lost", "v= y= z=away", meanwhile=lambda: [*map(loss.clean, loss.kafka)]
    )

    report = await loss.come_back(stranded=choice, delete_missing_keys=True)

    assert report.ok, report.waiting
    assert report.stranded.partitions[0].outcomes[choice].unknown_keys.first == [*unknown]
    assert any(", ".join(unknown) in text for text in report.warnings)
    assert loss.read("west") == f"u=old x=old z=away {appended}"
    assert await loss.verdict() == "at risk"


@pytest.mark.long_except("direct")
@either_route
async def test_records_that_have_expired_in_the_survivor_need_the_operators_word(loss):
    await loss.begin("x=old", {"cleanup.policy": "compact,delete"})
    trim = partial(loss.regions.west.truncate, "t", 0, 3)
    await loss.lose("x=lost", "x=away z=away", meanwhile=trim)
    assert "have expired in west" in (await loss.planned(stranded="replay")).report.problems[0]

    report = await loss.come_back(stranded="replay", accept_warnings=True)

    assert report.ok, report.waiting
    assert report.stranded.choices["replay"].unknown_keys == 1
    assert (loss.read("west"), loss.read("east")) == ("z=away", "x=old x=lost z=away")


@pytest.mark.long
async def test_a_key_that_has_moved_to_a_new_partition_is_not_replayed(loss):
    def grow():
        loss.regions.west.grow("t", 2)
        loss.write("west", "x=away", partition=1)

    await loss.begin("x=old", COMPACTED)
    await loss.lose("x=lost y=lost", meanwhile=grow)

    report = await loss.come_back(stranded="replay")

    assert report.ok
    assert "t has 2 partitions in west" in report.notes[0]
    assert loss.read("west") == "x=old y=lost"


async def test_the_plan_lists_other_topics_and_settings(loss):
    def change():
        loss.regions.west.delete("gone")
        loss.kafka["west"].create("new", 1, {})
        loss.regions.west.set_settings("t", {"retention.ms": "9000000"})

    loss.kafka["east"].create("gone", 1, {})
    await loss.begin("a")
    await loss.lose("", meanwhile=change)

    notes = "\n".join((await loss.planned()).report.notes)

    for text in ("gone is only in east", "new is only in west", "-1 in east, and 9000000 in west"):
        assert text in notes


async def keep_writing(loss):
    while True:
        loss.write("east", "again")
        await pause_s(1)


OBSTACLES = {
    "producers write to t in east": lambda loss: loss.regions.run(keep_writing(loss)),
    "has consumers in east": lambda loss: loss.regions.east.groups_with_members.add("billing"),
    "add the others there": lambda loss: loss.regions.east.grow("t", 2),
    "is too large": lambda loss: loss.regions.west.set_settings("t", {"max.message.bytes": "9"}),
    "need transactions": lambda loss: setattr(loss.regions.west, "has_transactions", False),
    "a transaction is open": lambda loss: loss.regions.east.open_transactions.update({("t", 0): 1}),
}


@pytest.mark.long_except("*-direct")
@either_route
@pytest.mark.parametrize("obstacle", OBSTACLES)
async def test_what_would_stop_it_later_is_in_the_plan(loss, obstacle):
    await loss.begin("a", billing=1)
    await loss.lose("S")
    OBSTACLES[obstacle](loss)
    assert obstacle in "\n".join((await loss.planned(stranded="replay")).report.problems)


async def test_after_reverse_and_resume_no_group_or_table_suffers_unasked(loss):
    await loss.begin("x=old", COMPACTED, audit=1)
    await loss.lose("x=lost", "y=1 y=2", read_in_west=["audit"])
    order = {"from": "west", "topic": "t"}
    assert "keys such as x" in (await loss.post("east", "/mirror/reverse", order))["warnings"][0]
    await loss.post("east", "/mirror/resume", order)
    await pause_s(10)

    tables, group = (await loss.planned()).report.problems
    assert "differ in 1 key (x)" in tables
    assert "audit would read 2 records of the outage again" in group
    assert (await loss.planned(accept_warnings=True)).report.ok

    loss.write("west", "x=old")
    loss.write("east", "", audit=2)
    await pause_s(15)
    assert (await loss.come_back(reverse=False)).ok
    assert loss.read("east", "audit") == "x=old"


async def test_the_routes_reach_only_stranded_records_that_may_leave(loss):
    await loss.begin("a")
    await loss.lose("S")
    order = {"from": "west", "topic": "t"}
    await loss.post("east", "/mirror/reverse", order)
    (divergence,) = (await loss.planned())._plan.to_json()["divergences"]
    request = {"home": "east", "choices": ["replay"], "partitions": [divergence]}

    page = await loss.post("east", "/mirror/stranded", order | {"offset": 0})
    assert [record["value"] for record in page["records"]] == ["S"]
    for path, body, field in (
        ("stranded", order | {"topic": "dwcp.settings"}, "topic"),
        ("stranded", order | {"partition": -1}, "partition"),
        ("reconcile", request | {"partitions": [divergence | {"from_offset": 0}]}, "partitions"),
        ("reconcile?only=schema", request, "only"),
        ("reconcile", request | {"choices": ["keep"]}, "choices"),
        ("reconcile", request | {"partitions": [{}]}, r"partitions\[0\]\.topic"),
    ):
        with pytest.raises(NodeError, match=f"^{field} = "):
            await loss.post("east" if path == "stranded" else "west", f"/mirror/{path}", body)
    node_of(loss.regions.source).restrict(Restrictions({"t": []}))
    await pause_s(10)  # its links reconnect
    with pytest.raises(NodeError, match="never leaves"):
        await loss.post("west", "/mirror/reconcile", request)
    assert loss.read("west") == "a"


@pytest.mark.long_except("direct")
@either_route
async def test_stranded_records_that_expire_meanwhile_need_the_operators_word(loss):
    await loss.begin("a", billing=1)
    await loss.lose("S T", "b")
    loss.regions.west.groups_with_members.add("billing")
    await loss.come_back(20, stranded="replay", accept_warnings=True)
    loss.regions.east.truncate("t", 0, 2)
    loss.regions.west.groups_with_members.clear()

    assert "stranded offsets 1 to 1 have expired" in str((await loss.planned()).report.problems)
    await pause_s(15)
    assert "delete the topic" not in str((await loss.planned()).report.problems)
    loss.write("west", "", billing=loss.regions.west.offsets("t")[0][1])
    await pause_s(15)
    assert (await loss.come_back(accept_warnings=True)).ok
    assert loss.read("west") == "a b T"


async def test_it_stops_if_fewer_records_are_replayed_than_its_plan_said(loss, monkeypatch):
    # Otherwise TargetTrimmed may stop the command first.
    monkeypatch.setattr("streams.mirror.target.trim_check.CHECK_S", 3_600)
    await loss.begin("a")
    await loss.lose("S T", "b")
    command = await loss.planned(stranded="replay")
    loss.regions.east.truncate("t", 0, 3)
    loss.regions.west.truncate("t", 0, 1)

    with pytest.raises(NodeError, match="t/0: the plan had 2 records to append, and 0 were"):
        await command.run(60)

    assert not command.report.promoted


@pytest.mark.long_except("tombstone")
@pytest.mark.parametrize("fault", ["end", "middle", "tombstone"])
async def test_records_that_vanish_during_the_appends_are_not_passed_over(loss, monkeypatch, fault):
    faults = {
        "end": partial(loss.regions.east.truncate, "t", 0, 4),
        "middle": partial(loss.regions.east.truncate, "t", 0, 3),
        "tombstone": partial(loss.clean, "east"),
    }
    await loss.begin("y=old", COMPACTED if fault == "tombstone" else {})
    await loss.lose("x=1 y= z=1")
    monkeypatch.setattr("streams.mirror.inspection.inspector.PAGE_BYTES", 1)
    around_appends(monkeypatch, after=faults[fault])

    with pytest.raises(NodeError, match="offset 2 has been removed in east"):
        await loss.come_back(stranded="replay")

    assert loss.read("west") == "y=old x=1"


@pytest.mark.long
async def test_compaction_of_superseded_stranded_records_stops_nothing(loss, monkeypatch):
    await loss.begin("y=old", COMPACTED)
    await loss.lose("x=1 y=1 y=2")
    monkeypatch.setattr("streams.mirror.inspection.inspector.PAGE_BYTES", 1)
    around_appends(monkeypatch, after=partial(loss.clean, "east"))

    report = await loss.come_back(stranded="replay")

    assert report.ok
    assert "the plan had 3 records to append, and 2 were" in str(report.warnings)
    assert loss.table("west") == "x=1 y=2"


@pytest.mark.long_except("direct")
@either_route
async def test_a_topic_that_never_left_is_not_taken_for_its_namesake(loss):
    await loss.begin("a")
    async with loss.outage():
        await loss.fail_over()
        for region in ("east", "west"):
            loss.kafka[region].create("twin", 1, {})
            loss.kafka[region].write("twin", [(None, region.encode())])
    if not loss.is_direct:
        await loss.post("east", "/mirror", {"from": "west", "topic": "twin"} | loss.options)
    await pause_s(15)

    report = (await loss.planned(stranded="replay")).report

    assert not report.ok
    assert "twin is in both regions, but the two are unrelated" in " ".join(report.notes)
