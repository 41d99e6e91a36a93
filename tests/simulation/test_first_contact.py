"""A target that is in use keeps what it has. In virtual time."""

import json
from dataclasses import replace

import pytest

from connectors.log import NewRecord, TopicAcl, TopicSpec
from connectors.memory import MemoryLog
from schemas.errors import LogUnavailableError
from streams import topics
from streams.mirror.rules.rule import Rule
from streams.mirror.topics import provisioner
from tests.harness.simulated.mirror_clusters import COPY, Cluster
from tests.harness.simulated.mirror_files import IDENTITY
from tests.harness.waiting import pause_s

COMPACT = {"cleanup.policy": "compact"}
DAY_MS = 86_400_000


def acl(topic, user, operation="READ", *, is_prefix=False, is_allowed=True):
    return TopicAcl(topic, is_prefix, f"User:{user}", "*", operation, is_allowed)


def left_by_mirrormaker(a, b, settings):
    """`orders` of A has two records, and MirrorMaker has copied the first."""
    b.create(TopicSpec("A.orders", 1, 1, settings))
    b.create(TopicSpec("mm2-offsets.A.internal", 1))
    a.append("orders", 0, NewRecord(b"k", b"old", (), 1))
    b.append("A.orders", 0, NewRecord(b"k", b"old", (), 1))
    a.write("orders", "new")
    key = ["MirrorSourceConnector", {"cluster": "A", "topic": "orders", "partition": 0}]
    b.append("mm2-offsets.A.internal", 0, NewRecord(json.dumps(key).encode(), b'{"offset": 0}'))


@pytest.mark.parametrize("lines", ["", "use.defaults.from = source"])
@pytest.mark.parametrize("where", ["topic", "broker"])
async def test_a_takeover_lowers_nothing_that_nobody_set_on_the_source(processes, lines, where):
    a, b = Cluster("orders"), Cluster()
    a.default_settings["retention.bytes"] = "1000"
    roomy = {"retention.ms": "-1", "retention.bytes": "-1", "min.insync.replicas": "3"}
    own = {"max.message.bytes": "99000000", **(roomy if where == "topic" else {})}
    b.default_settings |= roomy if where == "broker" else {}
    left_by_mirrormaker(a, b, own)

    assert await processes.states(processes.start(a, b, lines)) == {"orders": "up"}

    assert b.values("A.orders") == "old new"
    assert b.inspect("A.orders").effective_settings.items() >= (roomy | own).items()


async def test_a_retention_of_the_source_topic_is_followed_and_audited(processes):
    a, b = Cluster("orders"), Cluster()
    b.default_settings["retention.ms"] = "-1"
    left_by_mirrormaker(a, b, {})
    a.set_settings("orders", {"retention.ms": str(DAY_MS)})
    a.grow("orders", 2)

    assert await processes.states(processes.start(a, b)) == {"orders": "up"}

    assert await b.audited() == [
        {"topic": "A.orders", "change": "partitions", "old": 1, "new": 2},
        {"topic": "A.orders", "change": "retention.ms", "old": "-1", "new": str(DAY_MS)},
    ]


@pytest.mark.parametrize("held", ["records", "expired records", "an aborted record"])
@pytest.mark.parametrize(("lines", "name"), [(IDENTITY, "users"), ("", "A.users")])
async def test_a_topic_of_the_target_is_not_touched(processes, lines, name, held):
    a, b = Cluster("users", partitions=3), Cluster()
    a.write("users", "theirs")
    a.acls.add(acl("users", "reader"))
    settings = COMPACT | {"message.timestamp.type": "LogAppendTime"}
    b.create(TopicSpec(name, 2, 1, settings))
    b.append(name, 1, NewRecord(b"k", b"ours"), is_aborted=held == "an aborted record")
    b.truncate(name, 1, held == "expired records")

    (row,) = (await processes.rows(processes.start(a, b, lines))).values()

    assert (row["state"], row["cause"], row["warnings"]) == ("stopped", "UnknownPosition", [])
    assert (b.describe(name)[2:], b.acls, b.values(name)) == ((2, settings), set(), "")
    assert await b.audited() == []


async def test_a_policy_that_could_remove_records_is_left_to_the_operator(pair):
    await pair.mirror("a")
    pair.west.set_settings("east.t", COMPACT | {"retention.ms": "1"})
    await pause_s(10)
    pair.write("b")

    assert await pair.verdict() == ("stopped", "TopicMismatch")
    assert "--entity-name east.t --add-config cleanup.policy=delete" in pair.row()["reason"]
    assert (pair.copied(), pair.west.describe("east.t").settings["cleanup.policy"]) == (
        "a",
        "compact",
    )
    pair.west.set_settings("east.t", {})
    assert (await pair.verdict(), pair.copied()) == (("up", ""), "a b")


@pytest.mark.parametrize("is_refused", [False, True])
async def test_a_followed_policy_waits_for_its_retention(pair, is_refused):
    pair.east.set_settings("t", COMPACT)
    await pair.mirror("a", follow_settings=True)
    pair.west.refused_settings = {"retention.ms"} if is_refused else set()
    pair.east.set_settings("t", {"cleanup.policy": "delete", "retention.ms": "-1"})

    state, _ = await pair.verdict()

    policy = pair.west.describe("east.t").settings["cleanup.policy"]
    assert (state, policy) == (("stopped", "compact") if is_refused else ("up", "delete"))


async def test_an_old_source_cannot_say_what_is_a_default_so_nothing_is_lowered(pair):
    await pair.stop(pair.source, pair.target)
    pair.link(pair.source, pair.target, capabilities=frozenset())
    await pair.mirror("a", follow_settings=True)
    pair.east.default_settings["retention.ms"] = "1000"
    pair.east.set_settings("t", {"segment.ms": "5"})

    assert await pair.verdict() == ("up", "")

    settings = pair.west.describe("east.t").settings
    assert (settings["retention.ms"], settings["segment.ms"]) == (str(7 * DAY_MS), "5")


async def test_a_file_gets_only_literal_acls_and_revokes_none(processes):
    a, b = Cluster("orders"), Cluster()
    a.acls |= {
        *(acl("orders", "all", "ALL"), acl("orders", "writer", "WRITE")),
        *(acl("orders", "admin", "ALTER"), acl("orders", "eve", "ALL", is_allowed=False)),
        *(acl("or", "prefixed", is_prefix=True), acl("*", "everywhere")),
    }
    expected = {
        *(acl("A.orders", "all"), acl("A.orders", "admin", "ALTER")),
        acl("A.orders", "eve", "ALL", is_allowed=False),
    }
    mirror = processes.start(a, b)
    assert (await processes.states(mirror), b.acls) == ({"orders": "up"}, expected)
    a.acls.clear()
    assert (await processes.states(mirror), b.acls) == ({"orders": "up"}, expected)


async def test_nothing_changes_that_cannot_be_audited(processes):
    a, b = Cluster(), Cluster()
    mirror = processes.start(a, b)
    await processes.joined()  # a start would create the topic again
    b.delete(topics.AUDIT)
    a.create(TopicSpec("orders", 1))

    row = (await processes.rows(mirror))["orders"]

    assert (row["state"], b.user_topics()) == ("waiting", set())
    assert "cannot be audited" in row["reason"]
    b.create(TopicSpec(topics.AUDIT, 1))
    assert await processes.states(mirror) == {"orders": "up"}


@pytest.mark.long
async def test_a_refused_change_is_audited_once(pair):
    await pair.mirror("a", follow_settings=True)
    pair.west.refused_settings.add("segment.ms")
    pair.east.set_settings("t", {"segment.ms": "5"})
    await pause_s(120)

    change = {"topic": "east.t", "change": "segment.ms", "old": None, "new": "5"}
    assert (await Cluster.audited(pair.west))[1:] == [change]
    assert await Cluster.audited(pair.west, "mirror change failed") == [change]


async def test_a_capped_message_size_is_raised_to_the_source_s_and_then_left(pair, monkeypatch):
    alter, requests = MemoryLog.alter_topic_settings, []

    async def capped(log, topic, changes):
        requests.append(changes)
        if int(changes["max.message.bytes"]) > 20_000_000:
            return {"max.message.bytes": "too large"}
        return await alter(log, topic, changes)

    monkeypatch.setattr(MemoryLog, "alter_topic_settings", capped)
    monkeypatch.setattr(provisioner, "RETRY_HARMLESS_S", 30)
    pair.east.set_settings("t", {"max.message.bytes": "15000000"})
    pair.west.create(TopicSpec("east.t", 1, 1, {"max.message.bytes": "2000000"}))
    await pair.mirror("a", follow_settings=True)
    assert pair.west.size_limit("east.t") == 15_000_000

    pair.west.set_settings("east.t", {"max.message.bytes": "20000000"})
    await pause_s(2 * provisioner.RETRY_HARMLESS_S)
    assert (len(requests), pair.west.size_limit("east.t")) == (2, 20_000_000)
    assert pair.row()["warnings"] == []


@pytest.mark.parametrize(
    "rules",
    [
        [{"topic": "t", "as": "x"}, {"topic": "u", "as": "x"}],
        [{"topic": "t"}, {"topic": "u", "as": "east.t"}],
        [{"topic": "t", "as": "p.u"}, {"topic": "u*", "as": "p.*"}],
    ],
)
async def test_two_rules_never_fill_one_topic(pair, rules):
    pair.east.create(TopicSpec("u", 1))
    for topic in "tu":
        pair.produce(pair.east, f"{topic}1 {topic}2", (topic, 0))
    await pair.restart(west={"topics": [{"from": "east", **rule} for rule in rules]})
    await pause_s(30)

    assert pair.read(pair.west, (pair.row()["target"], 0)) == "t1 t2"
    assert (pair.row()["state"], pair.row("u")["state"]) == ("up", "stopped")
    assert "is the mirror topic of t from east" in pair.row("u")["reason"]


@pytest.mark.long
async def test_two_sources_never_fill_one_topic(processes):
    a, c, b = Cluster("orders"), Cluster("orders"), Cluster()
    mirrors = [processes.start(a, b, IDENTITY), processes.start(c, b, IDENTITY, ("C", "B"))]
    await pause_s(30)
    a.write("orders", "a")
    c.write("orders", "c")

    states = [(await processes.rows(mirror))["orders"]["state"] for mirror in mirrors]

    assert (sorted(states), b.values("orders")) == (["stopped", "up"], "ac"[states.index("up")])


async def test_a_topic_stays_ours_by_its_positions_when_it_has_no_mark(pair):
    await pair.mirror("a")
    await pair.stop(pair.target)
    pair.west.recreate(topics.SETTINGS)  # as after an upgrade
    pair.east.grow("t", 2)
    pair.start_target()
    await pair.target.rule_store.save([Rule("east", "t")])
    pair.write("b", ("t", 1))

    assert await pair.verdict() == ("up", "")
    assert (pair.copied(COPY), pair.copied(("east.t", 1))) == ("a", "b")


async def test_unreadable_marks_hold_up_only_new_topics(pair, monkeypatch):
    await pair.mirror("a", "*")
    append = MemoryLog.append

    async def fail(log, topic, *rest):
        if topic == topics.SETTINGS:
            raise LogUnavailableError("no broker")
        return await append(log, topic, *rest)

    monkeypatch.setattr(MemoryLog, "append", fail)
    pair.east.create(TopicSpec("new", 1))
    pair.write("b")
    await pause_s(30)

    assert (pair.row()["state"], pair.copied(), pair.row("new")["state"]) == (
        "up",
        "a b",
        "waiting",
    )
    assert "east.new" not in pair.west.topics()


async def test_an_operator_can_give_a_topic_to_another_alias(processes):
    a, b = Cluster("t"), Cluster()
    a.write("t", "x")
    await processes.states(processes.start(a, b, IDENTITY))
    await processes.stop()
    mirror = processes.start(a, b, IDENTITY, ("C", "B"))
    assert "it is the mirror topic of t from a" in (await processes.rows(mirror))["t"]["reason"]

    rule = replace(mirror.rules.covering("c", "t"), resume_at="latest", resumed_ms=1)
    await mirror.rule_store.save([rule])
    a.set_settings("t", {"compression.type": "zstd"})

    row = (await processes.rows(mirror))["t"]
    assert (row["state"], row["warnings"]) == ("up", [])
    assert b.describe("t").settings["compression.type"] == "zstd"


async def test_equal_records_alone_do_not_make_a_same_named_topic_ours(processes):
    a, b = Cluster("t"), Cluster("t", "mm2-offsets.A.internal")
    for cluster in (a, b):
        cluster.append("t", 0, NewRecord(b"k", b"x", (), 1))
    a.write("t", "y")
    mirror = processes.start(a, b, IDENTITY)

    reason = (await processes.rows(mirror))["t"]["reason"]

    assert (b.describe("t").settings, b.values("t")) == ({}, "x")
    for advice in ("going on is a loop", "to go on at offset 1"):
        assert advice in reason
    await mirror.rule_store.save(
        [replace(mirror.rules.covering("a", "t"), resume_at="next", resumed_ms=1)]
    )
    assert (await processes.states(mirror), b.values("t")) == ({"t": "up"}, "x y")
