"""Files that share a target, and commands that contradict a file. In virtual time."""

from dataclasses import replace

import pytest

from connectors.memory import MemoryLog
from schemas.errors import InvalidChangeError
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.stored import stored_rule
from streams.settings_topic import save_setting
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.simulated.mirror_files import IDENTITY
from tests.harness.waiting import pause_s

PARTITIONS = range(4)


def write(cluster, word):
    for topic in cluster.user_topics():
        for partition in PARTITIONS:
            cluster.write(topic, word, partition)


def copied(cluster, topic):
    return [cluster.values(topic, partition) for partition in PARTITIONS]


def owned(mirror):
    return {row["topic"]: len(row["partitions"]) for row in mirror.to_json() if row["partitions"]}


async def pause_and_resume(mirror, topic, source="a"):
    for paused in (True, False):
        rule = replace(mirror.rules.covering(source, topic), paused=paused)
        await mirror.rule_store.save([rule])


@pytest.mark.long
async def test_each_partition_goes_to_a_process_whose_file_selects_it(processes):
    a, b = Cluster("x", "y", "both", partitions=4), Cluster()
    write(a, "1")
    group = [processes.start(a, b, f"topics = {topic}, both") for topic in "xy"]
    await processes.joined()

    assert await processes.states(group[0]) == {"x": "up", "y": "up", "both": "up"}

    assert [*map(owned, group)] == [{"x": 4, "both": 2}, {"y": 4, "both": 2}]
    assert [copied(b, f"A.{topic}") for topic in ("x", "y", "both")] == [["1"] * 4] * 3


@pytest.mark.long
async def test_a_rolling_change_of_the_file_loses_and_repeats_nothing(processes):
    a, b = Cluster("kept", "added", "dropped", partitions=4), Cluster()
    group = [processes.start(a, b, "topics = kept, dropped") for _ in range(2)]
    await processes.joined()
    for step in range(2):
        write(a, str(step))
        await pause_s(10)
        await processes.stop(group.pop(0))
        group.append(processes.start(a, b, "topics = kept, added"))
        await processes.joined()
        assert {*(await processes.states(group[0])).values()} == {"up"}
    write(a, "2")
    await pause_s(10)

    assert copied(b, "A.kept") == copied(b, "A.added") == ["0 1 2"] * 4
    assert copied(b, "A.dropped") == ["0 1"] * 4


@pytest.mark.long_except("A.bootstrap.servers = elsewhere:1-source brokers")
@pytest.mark.parametrize(
    ("lines", "difference"),
    [
        (IDENTITY, "differ in as"),
        ("sync.topic.acls.enabled = false", "follow_acls"),
        ("A.bootstrap.servers = elsewhere:1", "source brokers"),
    ],
)
async def test_of_conflicting_files_the_longest_running_counts(processes, lines, difference):
    a, b = Cluster("x", partitions=4), Cluster()
    write(a, "1")
    senior = processes.start(a, b)
    await pause_s(1)
    junior = processes.start(a, b, lines)

    (warning,) = (await processes.rows(junior))["x"]["warnings"]

    assert warning.startswith("RuleConflict: the files of node-0 and node-1 both select x")
    assert difference in warning
    assert (owned(senior), b.user_topics(), copied(b, "A.x")) == ({"x": 4}, {"A.x"}, ["1"] * 4)


@pytest.mark.long
async def test_a_process_does_not_report_the_rules_of_another_source(processes):
    a, c, b = Cluster("x"), Cluster("y"), Cluster()
    from_a, from_c = processes.start(a, b), processes.start(c, b, aliases=("C", "B"))
    await pause_s(10)
    await pause_and_resume(from_a, "x")
    await from_a.rule_store.save([Rule("a", "z")])

    assert await processes.states(from_c) == {"y": "up"}


@pytest.mark.long
@pytest.mark.parametrize("paused", ["private", ".*"])
async def test_a_pause_that_has_ended_does_not_outlive_the_file(processes, paused):
    a, b = Cluster("private", "public"), Cluster()
    mirror = processes.start(a, b)
    await pause_s(10)
    await pause_and_resume(mirror, paused)
    await processes.stop(mirror)
    a.write("private", "secret")

    mirror = processes.start(a, b, "topics.exclude = private")

    assert await processes.states(mirror) == {"public": "up"}
    assert (b.values("A.private"), mirror.rule_store.overrides()) == ("", [])


async def test_a_pause_holds_when_the_file_changes(processes):
    a, b = Cluster("x"), Cluster()
    mirror = processes.start(a, b)
    await pause_s(10)
    await mirror.rule_store.save([replace(mirror.rules.covering("a", "x"), paused=True)])
    await processes.stop(mirror)

    mirror = processes.start(a, b, "topics = x.*\nsync.topic.acls.enabled = false")

    assert (await processes.states(mirror))["x"] == "paused"
    assert not mirror.rules.get("a", "x").follow_acls


@pytest.mark.parametrize(
    ("topic", "rule", "text"),
    [
        ("private", Rule("a", "private"), "mirrors private, which the file excludes"),
        ("public", Rule("a", "public"), "differs from the file's in follow_settings"),
        ("other", Rule("a", "other"), "which the file does not select"),
        ("p.*", None, "has removed the file's rule p.*"),
    ],
)
async def test_a_command_that_contradicts_the_file_is_reported(processes, topic, rule, text):
    a, b = Cluster("private", "public", "other"), Cluster()
    mirror = processes.start(a, b, "topics = p.*\ntopics.exclude = private")
    await pause_s(10)
    await (mirror.rule_store.save([rule]) if rule else mirror.rule_store.remove("a", topic))

    rows = await processes.rows(mirror)

    (override,) = mirror.rule_store.overrides()
    assert text in override.text
    warnings = [warning for row in rows.values() for warning in row["warnings"]]
    assert warnings == [f"RuleConflict: {override.text}"] * (topic == "private")
    await mirror.rule_store.follow_file("a", topic)
    assert (await processes.states(mirror), mirror.rule_store.overrides()) == ({"public": "up"}, [])
    with pytest.raises(InvalidChangeError, match="no command has stored"):
        await mirror.rule_store.follow_file("a", "unknown")


async def test_a_file_with_other_sources_for_the_same_pair_is_reported(processes):
    a, b = Cluster("x"), Cluster()
    for group in ("dwcp-b-from-a", "dwcp-b-from-a.c", "dwcp-b-from-c"):
        b.group_offsets[group] = {}
        b.groups_with_members.add(group)

    (warning,) = (await processes.rows(processes.start(a, b)))["x"]["warnings"]

    assert warning.startswith("RuleConflict: the processes of group dwcp-b-from-a.c mirror a too")


async def test_a_pause_by_the_last_release_gets_the_newer_options(processes):
    a, b = Cluster("x"), Cluster()
    mirror = processes.start(a, b)
    await processes.stop(mirror)
    rule = replace(mirror.rules.covering("a", "x"), paused=True)
    newer = ("defaults_from", "exclude_settings", "literal_acls", "from_file")
    for key, value in stored_rule(rule.key, rule).items():
        await save_setting(MemoryLog(b), key, value and {k: value[k] for k in value.keys() - newer})

    mirror = processes.start(a, b)

    assert (await processes.states(mirror), mirror.rule_store.overrides()) == ({"x": "paused"}, [])
    assert mirror.rules.get("a", "x").literal_acls
