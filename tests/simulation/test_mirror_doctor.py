"""What `dwcp mirror doctor` finds in a flow. In virtual time."""

import random
from collections import ChainMap, Counter

import pytest

from connectors.log import NewRecord, TopicAcl, TopicSpec
from connectors.memory import MemoryLog
from streams.mirror.doctor import excerpts
from streams.mirror.doctor.examination import Examination
from streams.mirror.doctor.preview import Flow
from streams.mirror.protocol.mirrormaker_records import (
    CheckpointKey,
    GroupCheckpoint,
    checkpoint_record,
)
from streams.security.residency import Residency
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.mirror_clusters import COPY, SLOTS, SOURCE
from tests.harness.simulated.mirror_files import IDENTITY, file_config
from tests.harness.simulated.mirrormaker import CHECKPOINTS, left_by_mirrormaker
from tests.harness.waiting import pause_s

ALIASES = ("east", "west")
SYNCED = "sync.group.offsets.enabled = true\n"
COMPACT = {"cleanup.policy": "compact"}
READS = (
    *("list_topics", "inspect_topics", "topic_ids", "cluster_id", "topic_acls", "open_batches"),
    *("start_offsets", "end_offsets", "partition_offsets", "offsets_at"),
)


class Reading:
    """A log that cannot write, and in which others go on between two requests."""

    def __init__(self, cluster):
        self._log = MemoryLog(cluster)
        self.tail, self.consumer_groups = self._log.tail, self._log.consumer_groups

    def __getattr__(self, name):
        assert name in READS

        async def request(*args, **options):
            await pause_s(0.3)
            return await getattr(self._log, name)(*args, **options)

        return request


@pytest.fixture
def sites(mirrors):
    mirrors.east.create(TopicSpec("t", 1))
    return mirrors


async def examine(sites, lines=SYNCED, window=None, aliases=ALIASES):
    (source, target), section = aliases, file_config(lines, aliases).mirror
    settings = section.settings(target, ChainMap(section.sources), SLOTS)
    logs = (Reading(sites.kafka[alias]) for alias in aliases)
    flow = Flow(source, *logs, settings, Residency(), section.rules(target), section.homes(), 1)
    examination = Examination(flow, window)
    await examination.run()
    return examination.report


def causes(report):
    return {problem.cause for problem in report.problems}


def counts(report, keys=("missing", "repeated")):
    (row,) = report.topics
    return (*(row[key] for key in keys),)


def moves(report):
    return {row["group"]: (row["would_skip"], row["would_repeat"]) for row in report.groups}


def commit(sites, at_source, at_target, group="g"):
    sites.east.group_offsets[group] = {SOURCE: at_source}
    if at_target is not None:
        sites.west.group_offsets[group] = {COPY: at_target}


def fill(sites, source, copy, stored=None):
    """Write records; a number stands for one with that value and timestamp."""
    left_by_mirrormaker(sites, "", "", stored)
    for cluster, tp, items in ((sites.east, SOURCE, source), (sites.west, COPY, copy)):
        for item in items:
            is_number = isinstance(item, int)
            cluster.append(*tp, NewRecord(b"k", b"%d" % item, (), item + 1) if is_number else item)


@pytest.mark.parametrize(
    ("source", "copy", "stored", "expected"),
    [
        ("a b c", "a b c", 3, (0, 0, 0, 0)),
        ("a b c d", "a b", 1, (0, 0, 0, 2)),
        ("a b", "", None, (0, 0, 0, 2)),
        ("a b", "", 2, (2, 0, 0, 0)),
        ("a b c d", "a d", 4, (2, 0, 0, 0)),
        ("a b c d", "c d", 4, (2, 0, 0, 0)),
        ("a b c d", "a b", 3, (1, 0, 0, 1)),
        ("a b c d", "a b c b c d", 4, (0, 2, 0, 0)),
        ("a b c d", "a b c a", 1, (0, 1, 0, 1)),
        ("a - b -", "a b - -", 4, (0, 0, 0, 0)),
        ("a - b", "a aborted b", 3, (0, 0, 1, 0)),
        ("a a a b", "a a a b", 4, (0, 0, 0, 0)),
        ("a a a b", "a a b", 4, (1, 0, 0, 0)),
        ("a a b", "a a a b", 3, (0, 1, 0, 0)),
        ("a b a b", "a a", 1, (None, 0, 0, 1)),
        ("a b", "x y", 2, (None, None, None, None)),
    ],
)
async def test_records_are_counted_by_content(sites, source, copy, stored, expected):
    left_by_mirrormaker(sites, source, copy, stored)
    report = await examine(sites)

    assert counts(report, ("missing", "repeated", "foreign", "lag")) == expected
    assert bool(report.problems) == (expected[:3] != (0, 0, 0))
    assert ("Unknown" in causes(report)) == (None in expected)


@pytest.mark.parametrize("seed", range(25))
async def test_counts_equal_what_a_consumer_would_get(sites, seed):
    dice, copy = random.Random(seed), []
    for number in range(280):
        copy += [number] * dice.choices((0, 1), (1, 30))[0]
        copy += copy[-dice.randint(1, 9) :] * dice.choices((1, 0), (1, 50))[0]
    fill(sites, range(300), copy, 280)
    expected = {}
    for group in "abcde":
        at_source, at_target = dice.randint(0, 300), dice.randint(0, len(copy))
        commit(sites, at_source, at_target, group)
        unread, read = Counter(range(at_source, 280)), Counter(copy[at_target:])
        expected[group] = ((unread - read).total(), (read - unread).total())
    report = await examine(sites)

    assert counts(report) == (280 - len({*copy}), len(copy) - len({*copy}))
    assert moves(report) == expected


@pytest.mark.parametrize("seed", range(40))
async def test_a_true_copy_never_has_a_count_above_zero(sites, seed, monkeypatch):
    """Whatever its equal records, timestamps, lag, retention and compaction."""
    monkeypatch.setattr(excerpts, "REACH", 400)
    dice = random.Random(seed)
    kinds, per_ms, skew = (dice.choice(c) for c in ((1, 3, 999), (1, 7, 999), (1, 50)))
    values = [b"%d" % dice.randrange(kinds) for _ in range(600)]
    records = [
        NewRecord(v, v, (), n // per_ms + dice.randint(1, skew)) for n, v in enumerate(values)
    ]
    end = dice.choice((600, dice.randint(400, 600)))
    fill(sites, records, records[:end], dice.randint(1, end))
    commit(sites, *[dice.randint(300, end)] * 2)
    is_compacted = dice.random() < 0.3
    for cluster, tp in ((sites.east, SOURCE), (sites.west, COPY)):
        cluster.set_settings(tp[0], COMPACT if is_compacted else {"retention.bytes": "9"})
        if not is_compacted:
            cluster.truncate(*tp, dice.choice((0, dice.randrange(300))))
        elif dice.random() < 0.6:
            cluster.compact(tp)
    report = await examine(sites, window=dice.choice((100, 1_000)))

    allowed = {0} if kinds > 3 and not is_compacted else {0, None}
    assert {*counts(report, ("missing", "repeated", "foreign")), *moves(report)["g"]} <= allowed


async def test_the_window_is_stated_and_groups_before_it_are_compared_too(sites):
    fill(sites, range(6_000), [n for n in range(6_000) if n not in (10, 5_950)], 6_000)
    commit(sites, 2_000, 2_006, "ahead")
    commit(sites, 6_000, 999, "far-behind")
    report = await examine(sites, window=100)

    assert counts(report) == (1, 0)
    assert report.topics[0]["partitions"][0]["source_offsets"] == (5_899, 6_000)
    assert moves(report) == {"ahead": (7 + 1, 0), "far-behind": (0, 4_999)}
    assert any(note.startswith("group ahead has a backlog") for note in report.notes)


async def test_a_window_that_begins_among_repeats_is_widened(sites):
    fill(sites, range(300), [*range(250), *range(210, 300)], 300)

    assert counts(await examine(sites, window=100)) == (0, 40)


async def test_a_gap_that_is_too_large_to_count_is_unknown(sites, monkeypatch):
    monkeypatch.setattr(excerpts, "REACH", 100)
    fill(sites, range(3_000), [*range(500), *range(2_950, 3_000)], 3_000)

    assert counts(await examine(sites, window=100))[0] is None


async def test_an_old_timestamp_does_not_lead_the_search_astray(sites, monkeypatch):
    monkeypatch.setattr(excerpts, "REACH", 100)
    old = NewRecord(None, b"old", (), 1)
    fill(sites, [*range(3_000), old], [*range(2_998), old], 3_001)

    assert counts(await examine(sites, window=100)) == (2, 0)


async def test_large_records_shorten_the_window(sites, monkeypatch):
    monkeypatch.setattr(excerpts, "WINDOW_BYTES_MIN", 1 << 20)
    records = [NewRecord(None, random.Random(n).randbytes(9_000), (), n + 1) for n in range(900)]
    fill(sites, records, records[:-2] + records[-1:], 900)
    missing, compared = counts(await examine(sites, window=900), ("missing", "compared"))

    assert missing == 1
    assert 0 < compared < 500


@pytest.mark.parametrize("restamped", [5, 9])
async def test_copies_with_other_timestamps_are_compared_without_them(sites, restamped):
    source = [NewRecord(b"k", b"%d" % n, (), -1 if n < restamped else n + 1) for n in range(9)]
    fill(sites, source, [0, 1, 3, 4, 5, 5, 6, 7, 8], 9)

    assert counts(await examine(sites), ("missing", "repeated", "foreign")) == (1, 1, 0)


@pytest.mark.parametrize(("copy", "missing"), [("a b c a d", 0), ("a b a d", 1)])
async def test_compaction_explains_only_superseded_records(sites, copy, missing):
    left_by_mirrormaker(sites, "a b c a d", copy, 5)
    sites.east.set_settings("t", COMPACT)
    sites.west.set_settings("east.t", COMPACT)
    sites.west.compact(COPY)

    assert counts(await examine(sites)) == (missing, 0)


async def test_a_copy_that_has_lost_its_start_lacks_what_the_source_must_keep(sites):
    fill(sites, range(9), range(9), 9)
    sites.east.set_settings("t", {"retention.ms": "-1"})
    sites.west.truncate(*COPY, 4)

    assert counts(await examine(sites)) == (4, 0)
    assert counts(await examine(sites, "east.consumer.auto.offset.reset = latest")) == (0, 0)


async def test_copies_of_an_open_transaction_are_no_finding_yet(sites):
    left_by_mirrormaker(sites, "a b c", "a b c", 1)
    sites.east.open_transactions[SOURCE] = 2
    report = await examine(sites)

    assert (counts(report), report.problems) == ((0, 0), [])


async def test_a_partition_without_a_leader_is_unknown(sites):
    fill(sites, range(3), range(3), 3)
    commit(sites, 1, 1)
    sites.east.leaderless.add(SOURCE)
    report = await examine(sites)

    assert (counts(report), moves(report)["g"], causes(report)) == (
        *[(None, None)] * 2,
        {"Unknown"},
    )


@pytest.mark.parametrize(
    ("at_target", "checkpoint", "lines", "expected", "cause"),
    [
        (5, None, SYNCED, (0, 0), None),
        (7, 7, SYNCED, (2, 0), "GroupWouldSkip"),
        (1, 3, SYNCED, (0, 4), "GroupWouldRepeat"),
        (3, 3, SYNCED, (0, 2), None),
        (None, 3, "", (0, 2), None),
        (None, 3, SYNCED, (None, None), "Unknown"),
        (10, None, SYNCED, (None, None), "Unknown"),
    ],
)
async def test_a_group_continues_at_its_commit_or_checkpoint(
    sites, at_target, checkpoint, lines, expected, cause
):
    fill(sites, range(9), range(9), 9)
    commit(sites, 5, at_target)
    if checkpoint:
        sites.west.create(TopicSpec(CHECKPOINTS, 1))
        record = checkpoint_record(CheckpointKey("g", *COPY), GroupCheckpoint(5, checkpoint))
        sites.west.append(CHECKPOINTS, 0, record)
    report = await examine(sites, f"{lines}emit.checkpoints.enabled = true")

    assert (moves(report)["g"], causes(report)) == (expected, {cause} - {None})


async def test_what_no_rule_covers_and_what_is_hidden_is_named(sites):
    for name in ("other", "west.t", "heartbeats", "mm2-status.west.internal"):
        sites.east.create(TopicSpec(name, 1))
    commit(sites, 0, None)
    sites.east.hidden_groups.add("secret")
    report = await examine(sites, f"{SYNCED}topics = t, typo\ngroups = secret")

    assert (report.uncovered_topics, report.uncovered_groups) == (["other"], ["g"])
    assert causes(report) == {"NoMatchingTopic", "Unknown"}
    assert moves(report) == {"secret": (None, None)}


async def test_run_makes_the_planned_changes_and_continues_where_predicted(sites, processes):
    left_by_mirrormaker(sites, "a b c d", "a b c", 1)
    for name in ("t", "new", "empty", "theirs"):
        sites.east.create(TopicSpec(name, 1))
        sites.east.grow(name, 2)
        sites.east.set_settings(name, {"segment.ms": "999999"})
        sites.east.acls.add(
            TopicAcl(name, is_prefix=False, principal="User:app", host="*", operation="READ")
        )
    for name in ("east.empty", "east.theirs"):
        sites.west.create(TopicSpec(name, 1))
    sites.west.write("east.theirs", "x")
    report = await examine(sites)

    processes.start(sites.east, sites.west, SYNCED, ALIASES)
    await pause_s(60)
    planned = [change._asdict() for change in report.changes]
    assert sorted(planned, key=str) == sorted(await sites.west.audited(), key=str)
    assert {change.topic for change in report.changes} == {"east.t", "east.new", "east.empty"}
    (first, _) = next(row["partitions"] for row in report.topics if row["topic"] == "t")
    assert (first["start"], first["continues_at"], sites.copied()) == ("takeover", 3, "a b c d")
    assert all("east.theirs" in problem.text for problem in report.problems)
    assert "UnknownPosition" in causes(report)
    assert (await examine(sites)).changes == []


@pytest.mark.parametrize("lines", ["", IDENTITY, "dwcp.topics.without.transactions = .*"])
async def test_a_running_dwcp_under_live_producers_has_no_finding(sites, processes, lines):
    async def produce():
        for number in range(10_000):
            sites.produce(sites.east, f"same same - {number}")
            await pause_s(0.2)

    sites.run(produce())
    processes.start(sites.east, sites.west, lines, ALIASES)
    await pause_s(20)
    report = await examine(sites, lines, window=100)

    assert (counts(report), report.problems, report.changes) == ((0, 0), [], [])
    assert report.topics[0]["lag"] > 0 < report.topics[0]["compared"]


@pytest.mark.parametrize("stored", [None, 1, 2])
@pytest.mark.parametrize("copy", ["a b", "a b a", "a b c", "a b b c", "a c"])
async def test_a_takeover_begins_at_the_predicted_offset(sites, processes, copy, stored):
    left_by_mirrormaker(sites, "a b - c -", copy, stored)
    offset = (await examine(sites)).topics[0]["partitions"][0]["continues_at"]
    sites.produce(sites.east, "d")
    await processes.rows(processes.start(sites.east, sites.west, "", ALIASES))

    added = "" if offset is None else f" {sites.read(sites.east, SOURCE, offset)}"
    assert sites.copied() == copy + added


async def test_a_running_mirrormaker_has_no_finding(sites):
    async def replicate():
        for number in range(10_000):
            left_by_mirrormaker(sites, str(number), str(number), number + 1)
            commit(sites, number, number)
            await pause_s(0.1)

    sites.run(replicate())
    await pause_s(5)
    report = await examine(sites)

    assert (counts(report), moves(report), report.problems) == ((0, 0), {"g": (0, 0)}, [])


@pytest.mark.parametrize(
    ("cause", "damage"),
    [
        ("TopicRecreated", lambda sites: sites.east.recreate("t")),
        ("LogTruncated", lambda sites: sites.east.cut_end(*SOURCE, 1)),
        ("TargetTruncated", lambda sites: sites.west.cut_end(*COPY, 1)),
        ("RetentionOverrun", lambda sites: sites.east.truncate(*SOURCE, 4)),
    ],
)
async def test_what_would_stop_dwcp_has_the_cause_of_its_status(sites, processes, cause, damage):
    sites.write("a b c")
    await processes.rows(processes.start(sites.east, sites.west, "", ALIASES))
    await processes.stop()
    sites.write("d e")
    damage(sites)

    assert cause in causes(await examine(sites))
    assert (await processes.states(processes.start(sites.east, sites.west, "", ALIASES)))[
        "t"
    ] == cause


async def test_a_flow_that_would_loop_is_refused(sites, processes):
    sites.write("a")
    await processes.rows(processes.start(sites.east, sites.west, IDENTITY, ALIASES))
    report = await examine(sites, IDENTITY, aliases=ALIASES[::-1])

    assert (causes(report), report.changes) == ({"Refused"}, [])


async def test_a_copy_without_any_position_is_given_its_offset(sites):
    sites.west.create(TopicSpec(COPY[0], 1))
    sites.produce(sites.east, "a - b c", time_ms=1)
    sites.produce(sites.west, "a b", COPY, time_ms=1)
    (problem,) = (await examine(sites)).problems
    assert problem.text.endswith("`dwcp mirror resume --at next` continues at offset 3")


@pytest.mark.long_except("skip-settings0")
@pytest.mark.parametrize("settings", [{}, COMPACT])
@pytest.mark.parametrize("choice", ["replay", "skip"])
async def test_the_stranded_records_of_a_failback_are_not_missing(mirrors, choice, settings):
    loss = Loss(mirrors, is_direct=True)
    await loss.begin("x=1", settings, billing=1)
    await loss.lose("x=2 y=2", "z=3", read_in_west=["billing"])
    await loss.come_back(stranded=choice)
    assert await loss.verdict() == "ready"

    assert (await examine(mirrors, SYNCED + IDENTITY)).problems == []


async def test_a_topic_that_residency_keeps_back_is_reported(sites):
    node = sites.start("east", residency={"topics": {"t": []}})
    await sites.joined()
    await sites.stop(node)

    assert "t never leaves" in str((await examine(sites)).problems)
