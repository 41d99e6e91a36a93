"""Many partitions share transactions, and trouble with one of them or with one slot stays there."""

import pytest
from structlog.testing import capture_logs

from connectors.log import TopicSpec
from connectors.memory import MemoryLog, MemoryWriter
from dwcp.config.mirror import MirrorConfig
from schemas.errors import LogUnavailableError
from streams import topics
from streams.mirror.rules.rule import Rule
from streams.mirror.target.committer import SUSPECT_GROUPS
from streams.mirror.target.copier import LOGGED_MAX
from tests.harness.simulated.mirror_clusters import SLOTS
from tests.harness.waiting import pause_s, until

WIDE = 200
NARROW = 12  # where it only matters that each slot has several partitions


@pytest.fixture
def transactions(monkeypatch):
    """The partitions of each transaction. One that includes a `poisoned` partition fails."""
    append_all = MemoryWriter.append_all

    class Transactions(list):
        poisoned = None

    async def recording(writer, appends):
        recorded.append({append[:2] for append in appends})
        if recorded.poisoned in recorded[-1]:
            raise LogUnavailableError("no partition is named")
        return await append_all(writer, appends)

    recorded = Transactions()
    monkeypatch.setattr(MemoryWriter, "append_all", recording)
    return recorded


async def mirror_wide(pair, width=WIDE):
    pair.east.create(TopicSpec("wide", width))
    await pair.mirror("", "wide")


def partitions(pair):
    return range(len(pair.east.offsets("wide")))


def write_all(pair, word):
    for partition in partitions(pair):
        pair.write(word, ("wide", partition))


def lacking(pair, words):
    return [p for p in partitions(pair) if pair.copied(("east.wide", p)) != words]


async def test_one_transaction_carries_all_slots(pair, transactions):
    await mirror_wide(pair)
    transactions.clear()

    write_all(pair, "a")
    await pause_s(2)

    assert lacking(pair, "a") == []
    (with_records,) = (tps for tps in transactions if any(tp[0] == "east.wide" for tp in tps))
    assert {(topics.MIRROR, number) for number in range(SLOTS)} <= with_records


@pytest.mark.long_except("True-0", "False-2")
@pytest.mark.parametrize("slot", [0, SLOTS - 1])
@pytest.mark.parametrize("is_from_start", [True, False])
async def test_a_slot_without_a_leader_holds_up_no_other(pair, transactions, slot, is_from_start):
    if is_from_start:
        pair.west.leaderless.add((topics.MIRROR, slot))
    await mirror_wide(pair, NARROW)
    pair.west.leaderless.add((topics.MIRROR, slot))

    write_all(pair, "a")
    row = await pair.settled("wide")

    assert lacking(pair, "a") == [*range(slot, NARROW, SLOTS)]
    held_up = [int(p) for p, copy in row["partitions"].items() if copy["state"] != "up"]
    assert (sorted(held_up), row["cause"]) == (lacking(pair, "a"), "NoLeader")
    await pause_s(15)
    transactions.clear()
    await pause_s(15)
    assert transactions == []  # the other slots are not claimed again at each retry

    pair.west.leaderless.clear()
    assert (await pair.settled("wide"))["state"] == "up"
    assert lacking(pair, "a") == []


@pytest.mark.long
async def test_a_culprit_that_kafka_does_not_name_is_found_in_few_transactions(pair, transactions):
    await mirror_wide(pair)
    transactions.clear()
    transactions.poisoned = ("east.wide", 77)

    write_all(pair, "a")
    row = await pair.settled("wide")

    assert lacking(pair, "a") == [77]
    assert [p for p, copy in row["partitions"].items() if copy["state"] != "up"] == ["77"]
    with_records = [tps for tps in transactions if any(tp[0] == "east.wide" for tp in tps)]
    assert len(with_records) < 3 * SUSPECT_GROUPS

    transactions.poisoned = None
    await until(lambda: pair.copied(("east.wide", 77)), 60, "the culprit's record")
    assert lacking(pair, "a") == []


@pytest.mark.long
async def test_thin_traffic_over_many_partitions_is_committed_less_often(sessions, transactions):
    pair, defaults = sessions, MirrorConfig()
    pair.is_linked_back = False
    pair.source = pair.start("east", flush_s=defaults.flush_ms / 1_000)
    pair.target = pair.start("west", commit_s=defaults.commit_ms / 1_000)
    pair.connect()
    await mirror_wide(pair, 2 * WIDE)
    transactions.clear()

    for _ in range(20):
        write_all(pair, "a")
        await pause_s(0.05)
    await pause_s(1)

    assert lacking(pair, " ".join("a" * 20)) == []
    assert len(transactions) <= 6  # with few partitions there would be 10


async def test_a_service_log_neither_waits_for_other_topics_nor_hurries_them(
    sessions, transactions
):
    log = "dwcp.wal.raft"
    sessions.east.create(TopicSpec(log, 1))
    sessions.source = sessions.start("east", flush_s=1)
    sessions.target = sessions.start("west", [Rule("east", log, priority="control")], commit_s=0.5)
    sessions.connect()
    await mirror_wide(sessions, 2)
    transactions.clear()

    for count in range(1, 41):
        write_all(sessions, "a")
        sessions.east.write(log, "entry")
        await pause_s(0.05)
        assert len(sessions.west.records(f"east.{log}")) == count

    assert sum(("east.wide", 0) in tps for tps in transactions) <= 4
    assert (await sessions.settled(log))["lag_records"] == 0
    assert sessions.row(log, sessions.source)["lag_records"] == 0


async def test_at_the_pace_for_many_partitions_status_neither_flaps_nor_is_late(pair, monkeypatch):
    monkeypatch.setattr("streams.mirror.source.lag_reporter.EXAMINED_MAX", 1)
    monkeypatch.setattr("streams.mirror.target.copier.REST_S", 1)
    pair.east.create(TopicSpec("wide", 8))
    await pair.mirror("", "wide")
    for _ in range(40):
        await pause_s(0.45)
        assert [pair.row("wide", node)["state"] for node in (pair.source, pair.target)] == [
            "up"
        ] * 2

    pair.east.leaderless.add(("wide", 7))

    assert await pair.verdict("wide") == ("waiting", "NoLeader")


async def test_many_topics_that_are_held_up_are_counted_in_the_log(pair):
    for number in range(30):
        pair.east.create(TopicSpec(f"many-{number}", 1))
    await pair.mirror("", "many-*")

    with capture_logs() as lines:
        pair.east.leaderless.update((f"many-{number}", 0) for number in range(30))
        await pause_s(15)

    assert sum(line["event"] == "mirror.held_up" for line in lines) == LOGGED_MAX
    (summary,) = (line for line in lines if line["event"] == "mirror.more_held_up")
    assert summary["topics_by_cause"] == {"NoLeader": 30 - LOGGED_MAX}


async def test_verify_is_planned_within_a_few_transactions_of_a_backlog(
    pair, transactions, monkeypatch
):
    def slowed(method, delay_s):
        async def slow(*arguments):
            await pause_s(delay_s)
            return await method(*arguments)

        return slow

    await mirror_wide(pair, 4 * NARROW)
    monkeypatch.setattr(MemoryWriter, "append_all", slowed(MemoryWriter.append_all, 1))
    monkeypatch.setattr(MemoryLog, "end_offsets", slowed(MemoryLog.end_offsets, 0.001))
    pair.west.batches_per_transaction = 1
    for _ in range(20):
        write_all(pair, "a")
        await pause_s(0.4)
    transactions.clear()

    plan = await pair.target.verification_plan("east", "wide")

    assert len(plan["partitions"]) == 4 * NARROW
    assert len(transactions) <= SLOTS


async def test_verify_covers_records_whose_offset_map_a_failed_transaction_lost(
    pair, transactions, monkeypatch
):
    end_offsets = MemoryLog.end_offsets

    async def during_a_commit(*arguments):
        pair.write("busy", ("wide", 0))
        await pause_s(1)
        return await end_offsets(*arguments)

    await mirror_wide(pair, NARROW)
    await pair.mirror("a b c")
    pair.write("d e")
    await pause_s(1)
    transactions.poisoned = ("east.wide", 0)
    pair.write("fails", ("wide", 0))
    await pause_s(1)
    transactions.poisoned = None
    await pair.settled()
    monkeypatch.setattr(MemoryLog, "end_offsets", during_a_commit)

    ranges = (await pair.target.verification_plan("east", "t"))["ranges"]

    assert (ranges[0]["from_offset"], ranges[-1]["to_offset"]) == (0, 5)
    assert ranges[-1]["target_to"] >= 5
