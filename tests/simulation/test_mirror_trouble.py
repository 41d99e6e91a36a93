"""Trouble with one topic or partition holds up nobody else, is named, and has a way out.

In virtual time: the product's loops, logs in memory.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

import pytest

from connectors.log import Append, NewRecord, TopicAcl, TopicSpec
from connectors.memory import MemoryLog, MemoryWriter
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogUnavailableError, NoLeaderError
from streams import topics
from streams.mirror.groups import Home
from streams.mirror.io.mirror import Mirror
from streams.mirror.rules import Rule
from tests.harness.simulated.mirror import PARTITIONS, SLOTS, Schedule, World, _link
from tests.harness.virtual_time import run

EVERYTHING = frozenset(range(SLOTS))
SOME = EVERYTHING - {0}  # of a region that has several nodes
ORDERS = ("orders", 0)  # the partition that is in trouble


class Copying:
    """`orders` and `payments` of `east`, copied to `west`, with nothing left to chance."""

    def __init__(self) -> None:
        self.world = World(Schedule(0, failures=0, records=0))
        self.source = self.world.node("east", "west", self.world.east)
        self.target = self.world.node("west", "east", self.world.west)
        self._running = asyncio.ensure_future(self.target.run())
        self._decisions = 0

    def write(self, *texts: str, to: tuple[str, int] = ORDERS) -> None:
        for text in texts:
            self.world.east.append(*to, NewRecord(b"k", text.encode(), (), 0))
        self.world.east.appended.set()

    async def link(self, seconds: float, partitions: frozenset[int] = EVERYTHING) -> None:
        """Let both regions be connected for a while."""
        await _link(self.world, seconds, [(self.source, self.target, partitions)], is_calm=True)

    async def resume(self, at: str = "") -> None:
        """Do as `dwcp mirror resume orders --at ...`."""
        self._decisions += 1
        rule = replace(self.target.rule("east", "orders"), resume_at=at)
        await self.target.change("east", "orders", replace(rule, resumed_ms=self._decisions))

    def copied(self, place: tuple[str, int] = ORDERS) -> list[str]:
        return [(value or b"").decode() for value in self.world.copied(place)]

    def row(self, topic: str = "orders", mirror: Mirror | None = None) -> dict[str, Any]:
        """Return what `GET /mirror` says of a topic."""
        rows = (mirror or self.target).to_json()
        return next(row for row in rows if row["topic"] == topic)

    def assert_only_one_is_held_up(self, state: str, reason: str) -> None:
        """Check that one partition says so, and that all others carry records."""
        orders = self.row()
        assert (orders["state"], orders["reason"].partition(":")[0]) == (state, reason)
        states = {number: one["state"] for number, one in orders["partitions"].items()}
        assert states == {"0": state, "1": "up", "2": "up", "3": "up"}
        assert self.row("payments")["state"] == "up"
        others = [(topic, p) for topic in ("orders", "payments") for p in range(PARTITIONS)]
        for place in others[1:]:
            assert self.copied(place)[-1:] == ["later"]

    def write_elsewhere(self) -> None:
        """Write to all partitions but the one in trouble."""
        for topic in ("orders", "payments"):
            for partition in range(PARTITIONS):
                if (topic, partition) != ORDERS:
                    self.write("later", to=(topic, partition))

    async def restart(self) -> None:
        """Kill the target node, and start one that knows only what Kafka holds."""
        self.target._slots._slots.clear()  # it has no time to close them
        await self.close()
        self.target = self.world.node("west", "east", self.world.west)
        self._running = asyncio.ensure_future(self.target.run())

    async def close(self) -> None:
        self._running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._running


def simulated(test: Callable[[Copying], Coroutine[Any, Any, None]]) -> None:
    """Run a test in virtual time."""

    async def whole() -> None:
        copying = Copying()
        try:
            await test(copying)
        finally:
            await copying.close()

    run(whole())


@pytest.mark.parametrize(("at", "expected"), [("earliest", "a d e"), ("latest", "a e")])
def test_what_retention_deleted_uncopied(at: str, expected: str) -> None:
    async def test(copying: Copying) -> None:
        copying.write("a")
        await copying.link(2)
        copying.write("b", "c", "d")
        copying.world.east.truncate(*ORDERS, 3)
        copying.write_elsewhere()
        await copying.link(2)
        copying.assert_only_one_is_held_up("stopped", "RetentionOverrun")

        for no_way_out in ("", "next"):  # they say nothing of what is gone
            await copying.resume(no_way_out)
            await copying.link(2)
            assert copying.row()["state"] == "stopped"

        await copying.resume(at)
        await copying.link(2)
        copying.write("e")
        await copying.link(2)
        assert copying.copied() == expected.split()
        assert copying.row()["state"] == "up"

    simulated(test)


def test_a_topic_that_was_made_anew() -> None:
    async def test(copying: Copying) -> None:
        copying.write("a", "b")
        await copying.link(2)
        copying.world.east.recreate("orders")
        copying.write("c")
        copying.write("later", to=("payments", 0))
        await copying.link(2)
        row = copying.row()
        assert (row["state"], row["reason"].partition(":")[0]) == ("stopped", "TopicRecreated")
        assert "`dwcp mirror resume orders --from east --to west --at earliest`" in row["reason"]
        assert "log-trouble" not in row["reason"]
        assert copying.copied(("payments", 0)) == ["later"]

        await copying.resume("earliest")
        await copying.link(2)
        assert copying.copied() == ["a", "b", "c"]
        assert copying.row()["state"] == "up"

    simulated(test)


def test_a_topic_that_is_made_anew_while_it_is_copied() -> None:
    async def test(copying: Copying) -> None:
        copying.write("a", "b")
        linked = asyncio.ensure_future(copying.link(40))
        await asyncio.sleep(5)
        copying.world.east.recreate("orders")
        copying.write("c")
        await asyncio.sleep(1)
        assert copying.row()["reason"].partition(":")[0] == "TopicRecreated"
        await copying.resume("earliest")
        await linked
        assert copying.copied() == ["a", "b", "c"]

    simulated(test)


def test_a_log_whose_end_was_lost() -> None:
    async def test(copying: Copying) -> None:
        copying.write("a", "b", "c")
        await copying.link(2)
        copying.world.east.cut_end(*ORDERS, 1)
        copying.write_elsewhere()
        await copying.link(15)
        copying.assert_only_one_is_held_up("stopped", "LogTruncated")
        await copying.resume("latest")
        linked = asyncio.ensure_future(copying.link(5))
        await asyncio.sleep(2)
        copying.write("d")
        await linked
        assert copying.copied() == ["a", "b", "c", "d"]

    simulated(test)


@pytest.mark.parametrize(("at", "expected"), [("earliest", 3), ("", 3), ("latest", 2)])
def test_a_record_that_is_too_large_for_the_copy(at: str, expected: int) -> None:
    def limit(copying: Copying, largest: int) -> None:
        settings = {"max.message.bytes": str(largest)}
        copying.world.west._specs["east.orders"] = TopicSpec("east.orders", PARTITIONS, 1, settings)

    async def test(copying: Copying) -> None:
        copying.world.west.create(TopicSpec("east.orders", PARTITIONS))
        limit(copying, 100)
        copying.write("a")
        await copying.link(2)
        copying.write("b" * 200)
        copying.write_elsewhere()
        await copying.link(2)
        copying.assert_only_one_is_held_up("stopped", "RecordTooLarge")

        if at != "latest":  # else it is passed over
            limit(copying, 1_000)
        await copying.resume(at)
        await copying.link(2)
        copying.write("c")
        await copying.link(2)
        assert len(copying.copied()) == expected
        assert copying.row()["state"] == "up"

    simulated(test)


@pytest.mark.parametrize("limited", ["link", "copy"])
def test_only_records_that_are_too_large_are_left_out_one_at_a_time(
    limited: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    small = [f"{number:050}" for number in range(20)]  # too large as one batch

    async def test(copying: Copying) -> None:
        settings = {"max.message.bytes": "300" if limited == "copy" else "9000"}
        copying.world.west.create(TopicSpec("east.orders", PARTITIONS, 1, settings))
        copying.write(*small, "x" * 400, "between", "y" * 400)
        copying.write_elsewhere()
        await copying.link(3)
        copying.assert_only_one_is_held_up("stopped", "RecordTooLarge")
        assert "at offset 20" in copying.row()["reason"]
        assert copying.copied() == small

        await copying.resume("next")
        for _ in range(2):  # the decision is not carried out again
            await copying.link(3)
            assert "at offset 22" in copying.row()["reason"]

        await copying.resume("next")
        await copying.link(3)
        await copying.restart()
        copying.write("last")
        await copying.link(3)
        assert (copying.copied(), copying.row()["state"]) == ([*small, "between", "last"], "up")

    if limited == "link":
        monkeypatch.setattr("streams.mirror.io.shipper.BATCH_BYTES_MAX", 300)
    simulated(test)


@pytest.mark.parametrize("is_from_start", [True, False])
@pytest.mark.parametrize("topic", ["orders", "east.orders"])
def test_a_partition_whose_broker_is_away(topic, is_from_start):
    async def test(copying: Copying) -> None:
        cluster = copying.world.east if topic == "orders" else copying.world.west
        linked = asyncio.ensure_future(copying.link(60))
        await asyncio.sleep(0 if is_from_start else 2)
        copying.write("a")
        cluster.leaderless.add((topic, 0))
        copying.write_elsewhere()
        await asyncio.sleep(15)
        copying.assert_only_one_is_held_up("waiting", "NoLeader")
        cluster.leaderless.clear()
        cluster.appended.set()
        await linked
        assert copying.copied() == ["a"]
        assert copying.row()["state"] == "up"

    simulated(test)


def test_a_writer_that_reaches_no_broker_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> int:
        raise NoLeaderError("all brokers have other addresses now")

    async def test(copying: Copying) -> None:
        await copying.link(2)
        monkeypatch.setattr(copying.target._slots.get("east", 0)._writer, "check_partition", refuse)
        copying.write("a")
        await copying.link(5)
        assert copying.copied() == ["a"]

    simulated(test)


def test_a_busy_topic() -> None:
    async def test(copying: Copying) -> None:
        linked = asyncio.ensure_future(copying.link(20))
        await asyncio.sleep(5)
        count = 0
        while copying.copied(("payments", 1)) != ["now"]:
            for partition in range(PARTITIONS):
                copying.write(*(["x" * 50] * 20), to=("orders", partition))
            if count == 10:
                copying.write("now", to=("payments", 1))
            count += 1
            await asyncio.sleep(0.1)
        assert len(copying.copied()) < 20 * count  # it is still behind
        assert count < 25
        await linked

    simulated(test)


def test_the_source_says_what_a_peer_lacks_while_it_is_away() -> None:
    async def test(copying: Copying) -> None:
        running = asyncio.ensure_future(copying.source.run())
        copying.write("a")
        await copying.link(2)
        copying.write("b", "c")
        await asyncio.sleep(10)
        row = copying.row(mirror=copying.source)
        assert (row["state"], row["lag_records"]) == ("down", 2)
        assert row["lag_s"] > 5
        assert copying.row()["state"] == "down"
        running.cancel()
        await asyncio.wait([running])

    simulated(test)


def test_the_lag_of_a_peer_that_is_away_outlives_the_node_that_counted_it() -> None:
    async def test(copying: Copying) -> None:
        running = asyncio.ensure_future(copying.source.run())

        async def restart() -> None:
            nonlocal running
            running.cancel()
            await asyncio.wait([running])
            copying.write("while no node runs")
            copying.source = copying.world.node("east", "west", copying.world.east)
            copying.source.hold(SOME)
            running = asyncio.ensure_future(copying.source.run())
            await asyncio.sleep(5)

        copying.write("a")
        await copying.link(2)
        copying.write("b", "c")
        await asyncio.sleep(40)
        await restart()
        assert [*copying.row(mirror=copying.source)["partitions"]] == ["1", "2"]

        copying.source.hold(frozenset({0}))
        await asyncio.sleep(5)
        row = copying.row(mirror=copying.source)
        assert (row["state"], row["lag_records"], [*row["partitions"]]) == ("down", 3, ["0", "3"])
        assert 47 < row["lag_s"] <= 50
        assert row["reason"] == "no link to west for at least 10 s"

        copying.source.hold(EVERYTHING)
        await copying.target.change("east", "orders", None)
        await copying.link(15)
        await restart()
        assert [row["topic"] for row in copying.source.to_json()] == ["payments"]
        running.cancel()
        await asyncio.wait([running])

    simulated(test)


def test_a_partition_without_a_leader_hides_no_lag_of_others() -> None:
    async def test(copying: Copying) -> None:
        await copying.link(2)
        copying.write("a", "b")
        copying.world.east.leaderless.add(("orders", 1))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(copying.source.run(), 7)
        row = copying.row(mirror=copying.source)
        assert [entry["lag_records"] for entry in row["partitions"].values()] == [2, None, 0, 0]
        assert row["lag_records"] is None

    simulated(test)


def test_a_pattern_is_shown_while_its_region_has_not_answered() -> None:
    async def test(copying: Copying) -> None:
        await copying.target.change("east", "new*", Rule("east", "new*"))
        await asyncio.sleep(1)
        assert copying.row("new*")["state"] == "down"
        await copying.link(2)
        row = copying.row("new*")
        assert (row["state"], row["cause"], row["lag_s"]) == ("waiting", "NoMatchingTopic", None)

    simulated(test)


def test_a_first_transaction_that_was_aborted_is_no_foreign_record() -> None:
    async def test(copying: Copying) -> None:
        west = copying.world.west
        west.create(TopicSpec("east.orders", PARTITIONS))
        west.leaderless.update((topics.MIRROR, slot) for slot in EVERYTHING)  # so: no position
        await copying.link(2)
        west.leaderless.clear()
        copying.world.west.append("east.orders", 0, NewRecord(b"k", b"a"), is_aborted=True)
        copying.world.west.append("east.orders", 1, NewRecord(b"k", b"somebody else's"))
        copying.write("a")
        copying.write("b", to=("orders", 1))
        await copying.link(2)
        assert copying.copied() == ["a"]
        stopped = copying.row()["partitions"]["1"]
        assert (stopped["state"], stopped["reason"][:15]) == ("stopped", "UnknownPosition")
        await copying.resume("earliest")
        await copying.link(2)
        assert copying.copied(("orders", 1)) == ["somebody else's", "b"]

    simulated(test)


def test_a_group_keeps_its_place_in_a_copy_that_another_mirror_began() -> None:
    async def test(copying: Copying) -> None:
        west = copying.world.west
        west.create(TopicSpec("east.orders", PARTITIONS))
        for text in (b"a", b"b", b"c"):
            west.append("east.orders", 0, NewRecord(b"k", text))
        west.truncate("east.orders", 0, 1)
        copying.write("a", "b", "c")
        copying.world.east.group_offsets["billing"] = {ORDERS: 2}
        west.group_offsets["billing"] = {("east.orders", 0): 2}
        for mirror in (copying.source, copying.target):
            mirror.homes.learn(Home("billing", "east"))
            mirror.homes.is_complete = True
        linked = asyncio.ensure_future(copying.link(10))
        await asyncio.sleep(2)
        await copying.resume("latest")
        await asyncio.sleep(2)
        copying.write("d")
        await asyncio.sleep(2)
        (row,) = await copying.target.groups()
        assert [one["committed"] for one in row["partitions"]] == [2]
        await linked
        assert copying.copied() == ["b", "c", "d"]

    simulated(test)


@pytest.mark.parametrize("is_paused", [True, False])
def test_a_copy_that_is_deleted_begins_anew(*, is_paused: bool) -> None:
    async def test(copying: Copying) -> None:
        copying.write("a", "b")
        await copying.link(2)
        rule = copying.target.rule("east", "orders")
        linked = asyncio.ensure_future(copying.link(30))
        await copying.target.change("east", "orders", replace(rule, paused=is_paused))
        await asyncio.sleep(2)
        assert copying.row()["state"] == ("paused" if is_paused else "up")
        copying.world.west.delete("east.orders")
        copying.write("c")
        if is_paused:
            await copying.target.change("east", "orders", rule)
        await linked
        assert copying.copied() == ["a", "b", "c"]
        assert copying.row()["state"] == "up"

    simulated(test)


def test_a_topic_with_a_limit_is_copied_no_faster_and_holds_up_no_other() -> None:
    async def test(copying: Copying) -> None:
        limited = replace(copying.target.rule("east", "orders"), limit_mib_s=1 / 1_024)
        await copying.target.change("east", "orders", limited)
        counts: list[int] = []

        async def write() -> None:
            for _ in range(30):  # 2 KiB a second of each topic, for 15 s
                for topic in ("orders", "payments"):
                    copying.write("x" * 1_024, to=(topic, 0))
                await asyncio.sleep(0.5)
            counts.extend(len(copying.copied((topic, 0))) for topic in ("orders", "payments"))

        await asyncio.gather(copying.link(50), write())
        assert 10 <= counts[0] <= 20  # what has gathered comes at once, then nothing for as long
        assert counts[1] >= 29
        assert len(copying.copied()) == 30

    simulated(test)


@pytest.mark.parametrize("follows", [True, False])
def test_settings_of_a_topic_follow_if_wanted(follows: bool) -> None:  # noqa: FBT001 - pytest's
    async def test(copying: Copying) -> None:
        rule = replace(copying.target.rule("east", "orders"), follow_settings=follows)
        await copying.target.change("east", "orders", rule)
        await copying.link(2)
        copying.world.east.set_settings("orders", {"retention.ms": "7"})
        await copying.link(2)
        settings = copying.world.west.describe("east.orders").settings
        assert settings["retention.ms"] == ("7" if follows else "604800000")
        assert settings["message.timestamp.type"] == "CreateTime"

    simulated(test)


def test_who_may_read_a_topic_may_read_its_copy_until_it_ends() -> None:
    def acl(user: str, topic: str = "orders", operation: str = "READ", **more: bool) -> TopicAcl:
        kind = {"is_prefix": False, "is_allowed": True} | more
        return TopicAcl(topic, principal=f"User:{user}", host="*", operation=operation, **kind)

    async def test(copying: Copying) -> None:
        east, west = copying.world.east, copying.world.west
        by_hand, other = acl("by-hand", "east.orders"), acl("other", "east.payments")
        west.acls |= {by_hand, other}
        east.acls |= {
            acl("alice"),
            acl("by-hand"),
            acl("bob", "or", "ALL", is_prefix=True),
            acl("eve", "*", "DESCRIBE", is_allowed=False),
            acl("carol", "order"),
        }
        rule = replace(copying.target.rule("east", "orders"), follow_acls=True)
        await copying.target.change("east", "orders", rule)
        await copying.link(2, SOME)
        followed = {acl("alice", "east.orders"), acl("bob", "east.orders")}
        denied = acl("eve", "east.orders", "DESCRIBE", is_allowed=False)
        assert west.acls == {by_hand, other, denied, *followed}

        east.acls.clear()
        await copying.link(2, SOME)
        assert west.acls == {by_hand, other}

        west.acls |= followed  # by an operator now
        await copying.link(2, SOME)
        assert west.acls == {by_hand, other, *followed}

    simulated(test)


@pytest.mark.parametrize("what", ["topic_acls", "change_topic_acls"])
def test_a_topic_whose_acls_cannot_follow_is_not_copied(
    what: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object) -> None:
        raise KafkaAccessError("ALTER on the cluster")

    async def test(copying: Copying) -> None:
        copying.world.east.acls.add(TopicAcl("*", False, "User:a", "*", "READ"))  # noqa: FBT003
        rule = Rule("east", "*", follow_acls=True)  # `payments` has one of its own
        await copying.target.change("east", "*", rule)
        await copying.target.change("east", "orders", replace(rule, topic="orders"))
        copying.write_elsewhere()
        await copying.link(2, SOME)
        assert copying.row()["state"] == "stopped"
        assert copying.row()["reason"].startswith("KafkaAccess: ")
        assert copying.row("payments")["state"] == "up"

    monkeypatch.setattr(MemoryLog, what, refuse)
    simulated(test)


def test_no_copy_begins_before_its_acls_are_set(monkeypatch: pytest.MonkeyPatch) -> None:
    change = MemoryLog.change_topic_acls

    async def fail(*_: object) -> None:
        raise LogUnavailableError("no broker")

    async def test(copying: Copying) -> None:
        copying.world.east.acls.add(TopicAcl("*", False, "User:a", "*", "READ", False))  # noqa: FBT003
        rule = replace(copying.target.rule("east", "orders"), follow_acls=True)
        await copying.target.change("east", "orders", rule)
        copying.write("a")
        copying.write("b", to=("payments", 0))
        fallback = copying.target.take_from_kafka("east", copying.source._log)
        with pytest.raises(TimeoutError):  # it does not tell ACLs
            await asyncio.wait_for(fallback, 2)
        assert copying.row()["state"] == "stopped"
        linked = asyncio.ensure_future(copying.link(10))
        await asyncio.sleep(5)
        assert "east.orders" not in copying.world.west.topics()
        assert copying.copied(("payments", 0)) == ["b"]

        monkeypatch.setattr(MemoryLog, "change_topic_acls", change)
        await linked
        assert (copying.copied(), copying.row()["state"]) == (["a"], "up")
        assert {one.topic for one in copying.world.west.acls} == {"east.orders"}

    monkeypatch.setattr(MemoryLog, "change_topic_acls", fail)
    simulated(test)


def test_a_decision_holds_for_the_trouble_that_it_was_made_for_only() -> None:
    async def test(copying: Copying) -> None:
        other = ("orders", 1)
        copying.write("a")
        copying.write("a", to=other)
        await copying.link(2)
        copying.write("b", "c")
        copying.world.east.truncate(*ORDERS, 3)
        await copying.link(2)
        await copying.resume("latest")
        await copying.link(2)
        assert copying.row()["state"] == "up"

        copying.write("b", "c", "d", to=other)
        copying.world.east.truncate(*other, 2)
        await copying.link(2)
        assert copying.row()["partitions"]["1"]["state"] == "stopped"
        await copying.resume("earliest")
        await copying.link(2)
        assert copying.copied(other) == ["a", "c", "d"]

    simulated(test)


def test_the_lag_of_a_paused_topic_goes_on() -> None:
    async def test(copying: Copying) -> None:
        copying.write("a")
        await copying.link(2)
        rule = copying.target.rule("east", "orders")
        await copying.target.change("east", "orders", replace(rule, paused=True))
        watching = asyncio.ensure_future(copying.source.run())
        linked = asyncio.ensure_future(copying.link(30))
        await asyncio.sleep(5)
        copying.write(*["b"] * 50)
        await asyncio.sleep(20)
        row = copying.row()
        assert (row["state"], row["lag_records"], row["lag_s"] > 5) == ("paused", 50, True)
        await linked
        watching.cancel()

    simulated(test)


def test_a_copy_mixes_with_a_topic_of_its_region_only_if_an_operator_says_so() -> None:
    async def test(copying: Copying) -> None:
        copying.world.west.create(TopicSpec("orders", PARTITIONS))
        copying.world.west.append("orders", 1, NewRecord(b"k", b"ours"))
        rule = replace(copying.target.rule("east", "orders"), same_name=True)
        await copying.target.change("east", "orders", rule)
        copying.write("theirs")
        await copying.link(2)
        states = {one["reason"][:15] for one in copying.row()["partitions"].values()}
        assert states == {"UnknownPosition"}
        assert copying.world.west.offsets("orders")[0] == (0, 0)

        await copying.resume("earliest")
        await copying.link(2)
        assert copying.row()["state"] == "up"

    simulated(test)


def test_a_copy_that_kafka_created_for_a_consumer_gets_its_settings() -> None:
    async def test(copying: Copying) -> None:
        copying.world.east.set_settings("orders", {"segment.ms": "5"})
        copying.world.west.create(TopicSpec("east.orders", 1))
        copying.write("a")
        await copying.link(2)
        (found,) = await copying.target._log.describe_topics(["east.orders"])
        assert (found.partition_count, copying.copied()) == (PARTITIONS, ["a"])
        assert found.settings["segment.ms"] == "5"

    simulated(test)


def test_new_topics_are_found_while_others_are_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    append_all = MemoryWriter.append_all

    async def fail_some(self: MemoryWriter, appends: Sequence[Append]) -> list[list[int]]:
        if any(one.topic == "east.orders" for one in appends):
            raise LogUnavailableError("no broker for this topic")
        return await append_all(self, appends)

    async def test(copying: Copying) -> None:
        await copying.target.change("east", "new*", Rule("east", "new*"))
        copying.write_elsewhere()
        linked = asyncio.ensure_future(copying.link(60))
        await asyncio.sleep(5)
        copying.world.east.create(TopicSpec("new", PARTITIONS))
        await asyncio.sleep(15)
        assert "east.new" in copying.world.west.topics()
        await linked

    monkeypatch.setattr(MemoryWriter, "append_all", fail_some)
    simulated(test)
