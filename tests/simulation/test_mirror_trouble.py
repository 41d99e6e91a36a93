"""Trouble with one topic or partition holds up nobody else, is named, and has a way out.

In virtual time: the product's loops, logs in memory.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

import pytest

from connectors.errors import for_partition
from connectors.log import Append, NewRecord, TopicAcl, TopicSpec
from connectors.memory import MemoryLog, MemoryWriter
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogUnavailableError, NoLeaderError
from streams import topics
from streams.mirror.groups.homes import Home
from streams.mirror.routes.fallback import take_from_kafka
from streams.mirror.rules.rule import Rule
from tests.harness.simulated.mirror_orders import (
    ORDERS,
    PARTITIONS,
    TOPICS,
    east_node,
    restart_target,
)
from tests.harness.simulated.mirror_sessions import ALL_SLOTS
from tests.harness.waiting import pause_s

SOME = ALL_SLOTS - {0}  # of a region that has several nodes
OTHERS = [(topic, partition) for topic in TOPICS for partition in range(PARTITIONS)][1:]


def write_elsewhere(copying):
    """Write to all partitions but `ORDERS`, which is in trouble."""
    for tp in OTHERS:
        copying.write("later", to=tp)


def assert_only_one_is_held_up(copying, state, reason):
    orders = copying.row()
    assert (orders["state"], orders["reason"].partition(":")[0]) == (state, reason)
    states = {number: entry["state"] for number, entry in orders["partitions"].items()}
    assert states == {"0": state, "1": "up", "2": "up", "3": "up"}
    assert copying.row("payments")["state"] == "up"
    for topic, partition in OTHERS:
        assert copying.copied((f"east.{topic}", partition)).split()[-1:] == ["later"]


@pytest.mark.parametrize(("at", "expected"), [("earliest", "a d e"), ("latest", "a e")])
async def test_what_retention_deleted_uncopied(copying, at, expected):
    copying.write("a")
    await copying.link_for(2)
    copying.write("b c d")
    copying.east.truncate(*ORDERS, 3)
    write_elsewhere(copying)
    await copying.link_for(2)
    assert_only_one_is_held_up(copying, "stopped", "RetentionOverrun")

    for no_way_out in ("", "next"):  # they say nothing of what is gone
        await copying.decide(no_way_out)
        await copying.link_for(2)
        assert copying.row()["state"] == "stopped"

    await copying.decide(at)
    await copying.link_for(2)
    copying.write("e")
    await copying.link_for(2)
    assert copying.copied() == expected
    assert copying.row()["state"] == "up"


async def test_a_topic_that_was_made_anew(copying):
    copying.write("a b")
    await copying.link_for(2)
    copying.east.recreate("orders")
    copying.write("c")
    copying.write("later", to=("payments", 0))
    await copying.link_for(2)
    row = copying.row()
    assert (row["state"], row["reason"].partition(":")[0]) == ("stopped", "TopicRecreated")
    assert "`dwcp mirror resume orders --from east --to west --at earliest`" in row["reason"]
    assert "recovery/state" not in row["reason"]
    assert copying.copied(("east.payments", 0)) == "later"

    await copying.decide("earliest")
    await copying.link_for(2)
    assert copying.copied() == "a b c"
    assert copying.row()["state"] == "up"


async def test_a_topic_that_is_made_anew_while_it_is_copied(copying):
    copying.write("a b")
    linked = asyncio.ensure_future(copying.link_for(40))
    await pause_s(5)
    copying.east.recreate("orders")
    copying.write("c")
    await pause_s(1)
    assert copying.row()["reason"].partition(":")[0] == "TopicRecreated"
    await copying.decide("earliest")
    await linked
    assert copying.copied() == "a b c"


async def test_a_log_whose_end_was_lost(copying):
    copying.write("a b c")
    await copying.link_for(2)
    copying.east.cut_end(*ORDERS, 1)
    write_elsewhere(copying)
    await copying.link_for(15)
    assert_only_one_is_held_up(copying, "stopped", "LogTruncated")
    await copying.decide("latest")
    linked = asyncio.ensure_future(copying.link_for(5))
    await pause_s(2)
    copying.write("d")
    await linked
    assert copying.copied() == "a b c d"


@pytest.mark.parametrize(("at", "expected"), [("earliest", 3), ("", 3), ("latest", 2)])
async def test_a_record_that_is_too_large_for_the_copy(copying, at, expected):
    def limit(largest):
        copying.west.set_settings("east.orders", {"max.message.bytes": str(largest)})

    copying.west.create(TopicSpec("east.orders", PARTITIONS))
    limit(100)
    copying.write("a")
    await copying.link_for(2)
    copying.write("b" * 200)
    write_elsewhere(copying)
    await copying.link_for(2)
    assert_only_one_is_held_up(copying, "stopped", "RecordTooLarge")

    if at != "latest":  # else it is passed over
        limit(1_000)
    await copying.decide(at)
    await copying.link_for(2)
    copying.write("c")
    await copying.link_for(2)
    assert len(copying.copied().split()) == expected
    assert copying.row()["state"] == "up"


@pytest.mark.parametrize("limited", ["link", "copy"])
async def test_only_records_that_are_too_large_are_left_out_one_at_a_time(
    copying, limited, monkeypatch
):
    small = " ".join(f"{number:050}" for number in range(20))  # too large as one batch

    if limited == "link":
        monkeypatch.setattr("streams.mirror.source.shipper.BATCH_BYTES_MAX", 300)
    settings = {"max.message.bytes": "300" if limited == "copy" else "9000"}
    copying.west.create(TopicSpec("east.orders", PARTITIONS, 1, settings))
    copying.write(f"{small} {'x' * 400} between {'y' * 400}")
    write_elsewhere(copying)
    await copying.link_for(3)
    assert_only_one_is_held_up(copying, "stopped", "RecordTooLarge")
    assert "at offset 20" in copying.row()["reason"]
    assert copying.copied() == small

    await copying.decide("next")
    for _ in range(2):  # the decision is not carried out again
        await copying.link_for(3)
        assert "at offset 22" in copying.row()["reason"]

    await copying.decide("next")
    await copying.link_for(3)
    await restart_target(copying)
    copying.write("last")
    await copying.link_for(3)
    assert (copying.copied(), copying.row()["state"]) == (f"{small} between last", "up")


@pytest.mark.parametrize("is_from_start", [True, False])
@pytest.mark.parametrize("topic", ["orders", "east.orders"])
async def test_a_partition_whose_broker_is_away(copying, topic, is_from_start):
    cluster = copying.east if topic == "orders" else copying.west
    linked = asyncio.ensure_future(copying.link_for(60))
    await pause_s(0 if is_from_start else 2)
    copying.write("a")
    cluster.leaderless.add((topic, 0))
    write_elsewhere(copying)
    await pause_s(15)
    assert_only_one_is_held_up(copying, "waiting", "NoLeader")
    cluster.leaderless.clear()
    cluster.appended.set()
    await linked
    assert copying.copied() == "a"
    assert copying.row()["state"] == "up"


@pytest.mark.parametrize(("hung_s", "away_s"), [(0, 10), (0, 22), (9, 10)])
async def test_copying_goes_on_soon_after_a_new_leader_is_elected(
    copying, monkeypatch, hung_s, away_s
):
    target = ("east.orders", 0)

    async def hang(*_: object) -> None:
        await pause_s(hung_s)
        copying.west.leaderless.add(target)
        raise for_partition(NoLeaderError("its broker has died"), target)

    linked = asyncio.ensure_future(copying.link_for(away_s + 5))
    await pause_s(2)
    monkeypatch.setattr(copying.store()._writer, "append_some", hang)
    copying.write("a")
    await pause_s(away_s)
    assert copying.copied() == ""
    copying.west.leaderless.clear()
    await linked
    assert copying.copied() == "a"


async def test_a_writer_that_reaches_no_broker_is_replaced(copying, monkeypatch):
    async def refuse(*_: object) -> int:
        raise NoLeaderError("all brokers have other addresses now")

    await copying.link_for(2)
    monkeypatch.setattr(copying.store()._writer, "check_partition", refuse)
    copying.write("a")
    await copying.link_for(5)
    assert copying.copied() == "a"


async def test_a_busy_topic(copying):
    linked = asyncio.ensure_future(copying.link_for(20))
    await pause_s(5)
    count = 0
    while copying.copied(("east.payments", 1)) != "now":
        for partition in range(PARTITIONS):
            copying.write(("x" * 50 + " ") * 20, to=("orders", partition))
        if count == 10:
            copying.write("now", to=("payments", 1))
        count += 1
        await pause_s(0.1)
    assert len(copying.copied().split()) < 20 * count  # it is still behind
    assert count < 25
    await linked


async def test_the_source_says_what_a_peer_lacks_while_it_is_away(copying):
    copying.run(copying.source.run(), copying.source)
    copying.write("a")
    await copying.link_for(2)
    copying.write("b c")
    await pause_s(10)
    row = copying.row(node=copying.source)
    assert (row["state"], row["lag_records"]) == ("down", 2)
    assert row["lag_s"] > 5
    assert copying.row()["state"] == "down"


async def test_the_lag_of_a_peer_that_is_away_outlives_the_node_that_counted_it(copying):
    copying.run(copying.source.run(), copying.source)

    async def restart() -> None:
        await copying.stop(copying.source)
        copying.write("while-no-node-runs")
        copying.source = east_node(copying)
        copying.source.hold(SOME)
        copying.run(copying.source.run(), copying.source)
        await pause_s(5)

    copying.write("a")
    await copying.link_for(2)
    copying.write("b c")
    await pause_s(40)
    await restart()
    assert [*copying.row(node=copying.source)["partitions"]] == ["1", "2"]

    copying.source.hold(frozenset({0}))
    await pause_s(5)
    row = copying.row(node=copying.source)
    assert (row["state"], row["lag_records"], [*row["partitions"]]) == ("down", 3, ["0", "3"])
    assert 47 < row["lag_s"] <= 50
    assert row["reason"] == "no link to west for at least 10 s"

    copying.source.hold(ALL_SLOTS)
    await copying.target.rule_store.remove("east", "orders")
    await copying.link_for(15)
    await restart()
    assert [row["topic"] for row in copying.source.to_json()] == ["payments"]


async def test_a_partition_without_a_leader_hides_no_lag_of_others(copying):
    await copying.link_for(2)
    copying.write("a b")
    copying.east.leaderless.add(("orders", 1))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(copying.source.run(), 7)
    row = copying.row(node=copying.source)
    assert [entry["lag_records"] for entry in row["partitions"].values()] == [2, None, 0, 0]
    assert row["lag_records"] is None


async def test_a_pattern_is_shown_while_its_region_has_not_answered(copying):
    await copying.target.rule_store.save([Rule("east", "new*")])
    await pause_s(1)
    assert copying.row("new*")["state"] == "down"
    await copying.link_for(2)
    row = copying.row("new*")
    assert (row["state"], row["cause"], row["lag_s"]) == ("waiting", "NoMatchingTopic", None)


async def test_a_first_transaction_that_was_aborted_is_no_foreign_record(copying):
    west = copying.west
    west.create(TopicSpec("east.orders", PARTITIONS))
    west.leaderless.update((topics.MIRROR, slot) for slot in ALL_SLOTS)  # so: no position
    await copying.link_for(2)
    west.leaderless.clear()
    copying.west.append("east.orders", 0, NewRecord(b"k", b"a"), is_aborted=True)
    copying.west.append("east.orders", 1, NewRecord(b"k", b"somebody else's"))
    copying.write("a")
    copying.write("b", to=("orders", 1))
    await copying.link_for(2)
    assert copying.copied() == "a"
    stopped = copying.row()["partitions"]["1"]
    assert (stopped["state"], stopped["reason"][:15]) == ("stopped", "UnknownPosition")
    await copying.decide("earliest")
    await copying.link_for(2)
    assert copying.copied(("east.orders", 1)) == "somebody else's b"


async def test_a_group_keeps_its_place_in_a_copy_that_another_mirror_began(copying):
    west = copying.west
    west.create(TopicSpec("east.orders", PARTITIONS))
    for text in (b"a", b"b", b"c"):
        west.append("east.orders", 0, NewRecord(b"k", text))
    west.truncate("east.orders", 0, 1)
    copying.write("a b c")
    copying.east.group_offsets["billing"] = {ORDERS: 2}
    west.group_offsets["billing"] = {("east.orders", 0): 2}
    for mirror in (copying.source, copying.target):
        mirror.homes.learn(Home("billing", "east"))
        mirror.homes.is_complete = True
    linked = asyncio.ensure_future(copying.link_for(10))
    await pause_s(2)
    await copying.decide("latest")
    await pause_s(2)
    copying.write("d")
    await pause_s(2)
    (row,) = await copying.target.group_sync.rows()
    assert [one["committed"] for one in row["partitions"]] == [2]
    await linked
    assert copying.copied() == "b c d"


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_copy_that_is_deleted_begins_anew(copying, is_paused):
    copying.write("a b")
    await copying.link_for(2)
    linked = asyncio.ensure_future(copying.link_for(30))
    await copying.change_rule(paused=is_paused)
    await pause_s(2)
    assert copying.row()["state"] == ("paused" if is_paused else "up")
    copying.west.delete("east.orders")
    copying.write("c")
    if is_paused:
        await copying.change_rule(paused=False)
    await linked
    assert copying.copied() == "a b c"
    assert copying.row()["state"] == "up"


@pytest.mark.long
async def test_a_topic_with_a_limit_is_copied_no_faster_and_holds_up_no_other(copying):
    await copying.change_rule(limit_mib_s=1 / 1_024)
    counts: list[int] = []

    async def write() -> None:
        for _ in range(30):  # 2 KiB a second of each topic, for 15 s
            for topic in ("orders", "payments"):
                copying.write("x" * 1_024, to=(topic, 0))
            await pause_s(0.5)
        counts.extend(
            len(copying.copied((f"east.{topic}", 0)).split()) for topic in ("orders", "payments")
        )

    await asyncio.gather(copying.link_for(50), write())
    assert 10 <= counts[0] <= 20  # what has gathered comes at once, then nothing for as long
    assert counts[1] >= 29
    assert len(copying.copied().split()) == 30


@pytest.mark.parametrize("follows", [True, False])
async def test_settings_of_a_topic_follow_if_wanted(copying, follows):
    await copying.change_rule(follow_settings=follows)
    await copying.link_for(2)
    copying.east.set_settings("orders", {"retention.ms": "7"})
    await copying.link_for(2)
    settings = copying.west.describe("east.orders").settings
    assert settings["retention.ms"] == ("7" if follows else "604800000")
    assert settings["message.timestamp.type"] == "CreateTime"


async def test_who_may_read_a_topic_may_read_its_copy_until_it_ends(copying):
    def acl(user: str, topic: str = "orders", operation: str = "READ", **more: bool) -> TopicAcl:
        kind = {"is_prefix": False, "is_allowed": True} | more
        return TopicAcl(topic, principal=f"User:{user}", host="*", operation=operation, **kind)

    east, west = copying.east, copying.west
    by_hand, other = acl("by-hand", "east.orders"), acl("other", "east.payments")
    west.acls |= {by_hand, other}
    east.acls |= {
        acl("alice"),
        acl("by-hand"),
        acl("bob", "or", "ALL", is_prefix=True),
        acl("eve", "*", "DESCRIBE", is_allowed=False),
        acl("carol", "order"),
    }
    await copying.change_rule(follow_acls=True)
    await copying.link_for(2, SOME)
    followed = {acl("alice", "east.orders"), acl("bob", "east.orders")}
    denied = acl("eve", "east.orders", "DESCRIBE", is_allowed=False)
    assert west.acls == {by_hand, other, denied, *followed}

    east.acls.clear()
    await copying.link_for(2, SOME)
    assert west.acls == {by_hand, other}

    west.acls |= followed  # by an operator now
    await copying.link_for(2, SOME)
    assert west.acls == {by_hand, other, *followed}


@pytest.mark.parametrize("what", ["topic_acls", "change_topic_acls"])
async def test_a_topic_whose_acls_cannot_follow_is_not_copied(copying, what, monkeypatch):
    async def refuse(*_: object) -> None:
        raise KafkaAccessError("ALTER on the cluster")

    monkeypatch.setattr(MemoryLog, what, refuse)
    copying.east.acls.add(TopicAcl("*", False, "User:a", "*", "READ"))  # noqa: FBT003
    rule = Rule("east", "*", follow_acls=True)  # `payments` has one of its own
    await copying.target.rule_store.save([rule])
    await copying.target.rule_store.save([replace(rule, topic="orders")])
    write_elsewhere(copying)
    await copying.link_for(2, SOME)
    assert copying.row()["state"] == "stopped"
    assert copying.row()["reason"].startswith("KafkaAccess: ")
    assert copying.row("payments")["state"] == "up"


async def test_no_copy_begins_before_its_acls_are_set(copying, monkeypatch):
    change = MemoryLog.change_topic_acls

    async def fail(*_: object) -> None:
        raise LogUnavailableError("no broker")

    monkeypatch.setattr(MemoryLog, "change_topic_acls", fail)
    copying.east.acls.add(TopicAcl("*", False, "User:a", "*", "READ", False))  # noqa: FBT003
    await copying.change_rule(follow_acls=True)
    copying.write("a")
    copying.write("b", to=("payments", 0))
    fallback = take_from_kafka(copying.target, "east", copying.source.log)
    with pytest.raises(TimeoutError):  # it does not tell ACLs
        await asyncio.wait_for(fallback, 2)
    assert copying.row()["state"] == "stopped"
    linked = asyncio.ensure_future(copying.link_for(10))
    await pause_s(5)
    assert "east.orders" not in copying.west.topics()
    assert copying.copied(("east.payments", 0)) == "b"

    monkeypatch.setattr(MemoryLog, "change_topic_acls", change)
    await linked
    assert (copying.copied(), copying.row()["state"]) == ("a", "up")
    assert {one.topic for one in copying.west.acls} == {"east.orders"}


async def test_a_decision_holds_for_the_trouble_that_it_was_made_for_only(copying):
    other = ("orders", 1)
    copying.write("a")
    copying.write("a", to=other)
    await copying.link_for(2)
    copying.write("b c")
    copying.east.truncate(*ORDERS, 3)
    await copying.link_for(2)
    await copying.decide("latest")
    await copying.link_for(2)
    assert copying.row()["state"] == "up"

    copying.write("b c d", to=other)
    copying.east.truncate(*other, 2)
    await copying.link_for(2)
    assert copying.row()["partitions"]["1"]["state"] == "stopped"
    await copying.decide("earliest")
    await copying.link_for(2)
    assert copying.copied(("east.orders", 1)) == "a c d"


async def test_the_lag_of_a_paused_topic_goes_on(copying):
    copying.write("a")
    await copying.link_for(2)
    await copying.change_rule(paused=True)
    copying.run(copying.source.run())
    linked = asyncio.ensure_future(copying.link_for(30))
    await pause_s(5)
    copying.write("b " * 50)
    await pause_s(20)
    row = copying.row()
    assert (row["state"], row["lag_records"], row["lag_s"] > 5) == ("paused", 50, True)
    await linked


async def test_a_copy_mixes_with_a_topic_of_its_region_only_if_an_operator_says_so(copying):
    copying.west.create(TopicSpec("orders", PARTITIONS))
    copying.west.append("orders", 1, NewRecord(b"k", b"ours"))
    await copying.change_rule(same_name=True)
    copying.write("theirs")
    await copying.link_for(2)
    states = {one["reason"][:15] for one in copying.row()["partitions"].values()}
    assert states == {"UnknownPosition"}
    assert copying.west.offsets("orders")[0] == (0, 0)

    await copying.decide("earliest")
    await copying.link_for(2)
    assert copying.row()["state"] == "up"


async def test_a_copy_that_kafka_created_for_a_consumer_gets_its_settings(copying):
    copying.east.set_settings("orders", {"segment.ms": "5"})
    copying.west.create(TopicSpec("east.orders", 1))
    copying.write("a")
    await copying.link_for(2)
    (found,) = await copying.target.log.describe_topics(["east.orders"])
    assert (found.partition_count, copying.copied()) == (PARTITIONS, "a")
    assert found.settings["segment.ms"] == "5"


@pytest.mark.long
async def test_new_topics_are_found_while_others_are_tried_again(copying, monkeypatch):
    append_all = MemoryWriter.append_all

    async def fail_some(self: MemoryWriter, appends: Sequence[Append]) -> list[list[int]]:
        if any(one.topic == "east.orders" for one in appends):
            raise LogUnavailableError("no broker for this topic")
        return await append_all(self, appends)

    monkeypatch.setattr(MemoryWriter, "append_all", fail_some)
    await copying.target.rule_store.save([Rule("east", "new*")])
    write_elsewhere(copying)
    linked = asyncio.ensure_future(copying.link_for(60))
    await pause_s(5)
    copying.east.create(TopicSpec("new", PARTITIONS))
    await pause_s(15)
    assert "east.new" in copying.west.topics()
    await linked
