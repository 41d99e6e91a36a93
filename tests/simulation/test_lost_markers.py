"""Each record takes effect once on a broker that completes transactions without their markers."""

import asyncio
import contextlib
from random import Random
from unittest.mock import AsyncMock, patch

import pytest

from connectors.errors import UndecidedTransactionError
from connectors.kafka.producer.commit_markers import CommitMarkers
from connectors.kafka.producer.outcomes import Purpose
from connectors.log import Append, NewRecord, Outcome, ReadStatus, TopicSpec
from connectors.memory import MemoryLog
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, NodeError, WriterFencedError
from streams import topics
from streams.security import audit
from tests.harness.simulated.broker import FakeBroker
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.simulated.mirror_commands import promote
from tests.harness.simulated.mirror_regions import Regions
from tests.harness.simulated.mirror_world import node_of
from tests.harness.waiting import pause_s, until

BOTH = CHANGES, NOTES = ("changes", 0), ("notes", 0)
COPY, SLOT = ("t", 0), (topics.MIRROR, 0)
OUTAGE_S = 22  # longer than the transaction timeout
BEFORE_2_8 = {"DescribeProducers", "DescribeTransactions", "ListTransactions"}


class Outage:
    """The broker stops at the next commit in a partition, and loses markers when it starts."""

    def __init__(self, broker, tp, unmarked, outcome):
        self.has_begun = False
        self._broker, self._tp, self._unmarked, self._outcome = broker, tp, unmarked, outcome
        broker.send = self._send

    async def _send(self, address, request, lane):
        broker = self._broker
        is_due = type(request).__name__ == "EndTxn" and not self.has_begun
        if is_due and self._tp in broker.cluster.open_transactions:
            self.has_begun = True
            broker.unmarked += self._unmarked
            asyncio.get_running_loop().call_later(OUTAGE_S, delattr, broker, "send")
            if self._outcome == "commit":
                await FakeBroker.send(broker, address, request, lane)
        if self.has_begun:
            raise ConnectionRefusedError
        return await FakeBroker.send(broker, address, request, lane)

    async def begun(self):
        await until(lambda: self.has_begun, 30, "the outage")


@pytest.fixture
def broker():
    cluster = Cluster()
    for topic, _ in BOTH:
        cluster.create(TopicSpec(topic, 1))
    return FakeBroker(cluster)


async def write(writer, text, partitions=BOTH):
    await writer.append_all([Append(*tp, [NewRecord(b"k", text.encode())]) for tp in partitions])


async def die_in_outage(broker, writer, outcome, unmarked=BOTH, partitions=BOTH):
    outage = Outage(broker, partitions[0], unmarked, outcome)
    writing = asyncio.ensure_future(write(writer, "b", partitions))
    await outage.begun()
    await writer.close()
    await asyncio.gather(writing, return_exceptions=True)
    await pause_s(OUTAGE_S)
    assert broker.cluster.open_transactions.keys() >= {*unmarked}


async def committed(broker):
    await pause_s(1)
    assert not broker.cluster.open_transactions
    return [broker.cluster.values(*tp) for tp in BOTH]


async def forget_outcomes(broker):
    """Successors take each id and die."""
    for name in [*broker._transactions] * 2:
        await broker.open_writer(name)


@contextlib.contextmanager
def as_release_0_5():
    """Its writers did not look for the markers of their commits."""
    with (
        patch.object(Purpose, "timeout_ms", lambda _, wanted_ms: wanted_ms),
        patch(
            "connectors.kafka.producer.transactions.missing_markers",
            AsyncMock(side_effect=lambda *_: set()),
        ),
    ):
        yield


async def commit_as_leader_stops(broker, writer):
    """A stopping broker gives up its partitions before it closes a connection."""
    broker.skips_leaderless = True
    await write(writer, "a")
    broker.cluster.leaderless.add(CHANGES)
    writing = asyncio.ensure_future(write(writer, "b"))
    await pause_s(1)
    await writer.close()
    await asyncio.gather(writing, return_exceptions=True)


@pytest.mark.parametrize("is_same_process", [False, True])
@pytest.mark.parametrize("outage_s", [1, OUTAGE_S])
async def test_a_commit_survives_the_stop_of_its_leader(broker, outage_s, is_same_process):
    process = broker.new_process()
    await commit_as_leader_stops(broker, await process.open_writer("id"))
    await pause_s(outage_s)
    broker.cluster.leaderless.clear()

    process = process if is_same_process else broker.new_process()
    await (await process.open_writer_of("id", BOTH)).close()

    assert await committed(broker) == ["a", "a"]


async def test_a_coordinator_that_completes_no_transaction_is_named(broker):
    broker._write_markers = lambda *_: None
    await write(await broker.open_writer("id"), "a")

    with pytest.raises(LogError, match=r"restart its coordinator, 127\.0\.0\.1:1"):
        await broker.open_writer("id")


async def test_the_abort_of_an_older_releases_writer_proves_nothing(broker):
    with as_release_0_5():
        await commit_as_leader_stops(broker, await broker.open_writer("id"))
    await pause_s(OUTAGE_S)
    broker.cluster.leaderless.clear()

    for _ in range(2):
        with pytest.raises(UndecidedTransactionError, match="changes/0 is stopped at offset 0"):
            await broker.new_process().open_writer_of("id", BOTH)

    assert broker.cluster.open_transactions == {CHANGES: 0}


@pytest.mark.parametrize("unsupported", [set(), BEFORE_2_8], ids=["current", "old"])
@pytest.mark.parametrize("outcome", ["abort", "commit"])
async def test_no_repair_ends_a_transaction_whose_outcome_is_forgotten(
    broker, outcome, unsupported
):
    broker.unsupported = unsupported
    await die_in_outage(broker, await broker.open_writer("id"), outcome)
    await forget_outcomes(broker)
    process = broker.new_process()

    with pytest.raises(UndecidedTransactionError):
        await process.open_writer_of("id", BOTH)
    with pytest.raises(UndecidedTransactionError):
        await write(await process.open_writer("id"), "c")
    with pytest.raises(UndecidedTransactionError):
        await process.restore_markers("id", BOTH)
    if not unsupported:
        await process.end_hanging_transactions(dict.fromkeys(BOTH), "id")
    await pause_s(OUTAGE_S)

    assert broker.cluster.open_transactions == dict.fromkeys(BOTH, 0)


@pytest.mark.parametrize("dead_s", [0, OUTAGE_S])
async def test_a_successor_finishes_the_repair_of_a_killed_node(broker, dead_s):
    await die_in_outage(broker, await broker.open_writer("id"), "commit")
    killed = broker.new_process()._markers.new_producer()
    await killed.start(["id"])
    killed._end = AsyncMock()
    await killed.write_markers(BOTH, Outcome.COMMIT)
    await pause_s(dead_s)

    await broker.open_writer("id")

    assert await committed(broker) == ["b", "b"]


@pytest.mark.parametrize("delay_ms", [*range(0, 40, 3), 200])
async def test_two_nodes_that_restore_a_commit_do_not_abort_each_other(broker, delay_ms):
    async def send(address, request, lane):
        is_late = type(request).__name__ == "InitProducerId" and delays_s
        await pause_s(delays_s.pop() if is_late else 0.003)
        return await FakeBroker.send(broker, address, request, lane)

    await die_in_outage(broker, await broker.open_writer("id"), "commit", [CHANGES])
    delays_s, broker.send = [delay_ms / 1_000], send

    repairs = (broker.new_process().end_hanging_transactions({CHANGES: None}, "id") for _ in "ab")
    await asyncio.gather(*repairs, return_exceptions=True)

    assert await committed(broker) == ["b", "b"]


@pytest.mark.parametrize(("outcome", "expected"), [("abort", ""), ("commit", "b")])
async def test_a_repair_covers_the_partitions_of_other_nodes(broker, outcome, expected):
    broker.cluster.create(TopicSpec("shared", 3))
    shared = [("shared", number) for number in range(3)]
    await die_in_outage(broker, await broker.open_writer("id"), outcome, shared, shared)

    for tp in shared:
        await broker.new_process().end_hanging_transactions({tp: None}, "id")

    assert not broker.cluster.open_transactions
    assert [broker.cluster.values(*tp) for tp in shared] == [expected] * 3


@pytest.mark.parametrize("second_fault", ["no leader", "lost again"])
@pytest.mark.parametrize(("outcome", "expected"), [("abort", ""), ("commit", "b")])
async def test_a_faust_worker_without_read_outlasts_a_second_fault(
    broker, outcome, expected, second_fault
):
    def drop_markers(transaction, _partitions):
        transaction.partitions.clear()
        del broker._write_markers

    async def send(address, request, lane):
        name = type(request).__name__
        if name == "DescribeProducers":
            raise KafkaAccessError("READ")
        if name == "InitProducerId" and stopping:
            broker.cluster.leaderless.add(stopping.pop())
        return await FakeBroker.send(broker, address, request, lane)

    await die_in_outage(broker, await broker.open_writer("id"), outcome, [CHANGES])
    stopping, broker.send, process = [], send, broker.new_process()
    if second_fault == "lost again":
        broker._write_markers = drop_markers
    else:
        stopping.append(NOTES)
        with pytest.raises(LogError):
            await process.restore_markers("id", BOTH)
        broker.cluster.leaderless.clear()

    await process.restore_markers("id", BOTH)

    assert await committed(broker) == [expected] * 2


@pytest.mark.parametrize("is_behind_other", [False, True])
@pytest.mark.parametrize("marker", ["written", "late", "no leader", "leader is back"])
async def test_a_faust_worker_needs_no_read_to_check_a_marker(broker, marker, is_behind_other):
    if is_behind_other:
        other = await broker.open_writer("other")
        other.transactional._end = AsyncMock()
        await write(other, "open")
    markers = await CommitMarkers.watch(broker._client(), "id", ["changes"])
    writer = await broker.open_writer("id")
    broker.skips_leaderless = True
    if marker == "late":
        broker._write_markers = lambda *_: None

    (offset,) = await writer.append(*CHANGES, [NewRecord(None, b"a")])
    if "leader" in marker:
        broker.cluster.leaderless.add(CHANGES)
        await pause_s(0.1)
    if marker == "leader is back":
        broker.cluster.leaderless.clear()
        broker.cluster.cut_end(*CHANGES, offset + 1)  # a new leader epoch, with all records
    broker.unsupported = {"DescribeProducers", "Fetch"}

    assert await markers.are_written({CHANGES: offset}) == (marker == "written")


@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(10))
async def test_transactions_stay_whole_while_leaders_stop_and_writers_die(broker, seed):
    dice, acknowledged, numbers = Random(seed), [], iter(range(100_000))
    broker.skips_leaderless = True
    broker.dice, broker.failures, broker.abort_losses = dice, 0.05, 0

    async def run_node():
        process = broker.new_process()
        while True:
            with contextlib.suppress(LogError):
                writer = await process.open_writer_of("id", BOTH)
                try:
                    for number in numbers:
                        await write(writer, str(number))
                        acknowledged.append(str(number))
                        if dice.random() < 0.1:
                            stop_leader()
                finally:
                    await writer.close()
            await pause_s(2)

    def stop_leader():
        broker.cluster.leaderless.add(tp := dice.choice(BOTH))
        outage_s = dice.choice((0.5, 5, OUTAGE_S))
        asyncio.get_running_loop().call_later(outage_s, broker.cluster.leaderless.discard, tp)

    for _ in range(4):
        node = asyncio.ensure_future(run_node())
        await pause_s(dice.uniform(0, 1))
        stop_leader()
        await pause_s(dice.uniform(0, 30))
        node.cancel()
        await asyncio.wait({node})
    broker.failures = 0
    await pause_s(2 * OUTAGE_S)
    with contextlib.suppress(UndecidedTransactionError):
        await (await broker.new_process().open_writer_of("id", BOTH)).close()

    changes, notes = unaborted = [broker.cluster.values(*tp).split() for tp in BOTH]
    assert acknowledged
    assert all({*acknowledged} <= {*values} for values in unaborted)
    assert changes == notes or broker.cluster.open_transactions


@pytest.mark.parametrize("unmarked", [BOTH, [NOTES]], ids=["both", "one"])
@pytest.mark.parametrize(
    ("outcome", "expected", "unsupported"),
    [("abort", "a c", ()), ("commit", "a b c", ()), ("commit", "a b c", BEFORE_2_8)],
)
async def test_a_successor_ends_the_transaction_as_it_was_decided(
    broker, outcome, expected, unmarked, unsupported
):
    broker.unsupported = unsupported
    writer = await broker.open_writer("id")
    await write(writer, "a")
    await die_in_outage(broker, writer, outcome, unmarked)

    successor = await broker.open_writer("id")
    for tp in BOTH:
        await write(successor, "c", [tp])

    assert await committed(broker) == [expected] * 2


@pytest.mark.parametrize(
    ("outcome", "expected", "second_fault"),
    [
        ("commit", "b", "killed successor"),
        *(
            (outcome, expected, fault)
            for outcome, expected in (("abort", ""), ("commit", "b"))
            for fault in ("none", "failed writers", "lost answer", "lost again")
        ),
    ],
)
async def test_an_owner_ends_it_before_it_reads(broker, outcome, expected, second_fault):
    await die_in_outage(broker, await broker.open_writer("id"), outcome)
    process = broker.new_process()
    match second_fault:
        case "killed successor":
            await broker.open_writer("id")
        case "failed writers":
            for _ in range(5):
                await (await process.open_writer("id")).close()
        case "lost answer":
            broker.unanswered.add("InitProducerId")
        case "lost again":
            broker.unmarked += [NOTES, NOTES]

    owner = await process.open_writer_of("id", BOTH)

    assert not broker.cluster.open_transactions
    assert await committed(broker) == [expected] * 2
    await owner.close()


async def test_an_abort_does_not_take_an_earlier_commit_with_it(broker):
    process = broker.new_process()
    writer = await process.open_writer("id")
    broker.unmarked.append(CHANGES)
    await write(writer, "a")
    await pause_s(1)
    broker.break_count = 0  # a broker that is stopping has closed no connection yet
    await die_in_outage(broker, writer, "abort", [NOTES], [NOTES])

    await (await process.open_writer_of("id", BOTH)).close()

    assert await committed(broker) == ["a", "a"]


async def test_a_commit_is_restored_although_its_writer_goes_on_elsewhere(broker):
    writer = await broker.open_writer("id")
    broker.unmarked.append(CHANGES)
    await write(writer, "a")

    await write(writer, "b", [NOTES])

    assert await committed(broker) == ["a", "a b"]


@pytest.mark.parametrize("idle_s", [0, 1])
async def test_a_writer_that_is_closed_while_it_restores_a_commit_finishes_that(broker, idle_s):
    async def answer_slowly(address, request, lane):
        response = await FakeBroker.send(broker, address, request, lane)
        if broker._transactions["id"].is_ongoing:
            await pause_s(5)
        return response

    writer = await broker.open_writer("id")
    broker.unmarked.append(CHANGES)
    await write(writer, "a")
    await pause_s(idle_s)
    broker.send = answer_slowly
    writing = asyncio.ensure_future(write(writer, "b"))
    await pause_s(1)

    await writer.close()
    await asyncio.gather(writing, return_exceptions=True)
    await pause_s(OUTAGE_S)

    assert await committed(broker) == ["a", "a"]


async def test_what_a_lost_claim_has_aborted_is_never_taken_for_a_commit(broker):
    stale, owner = [await broker.open_writer(name) for name in ("id", "other")]
    for writer in (stale, owner):
        await writer.claim(*NOTES, b"claim")
    await pause_s(1)
    broker.unmarked.append(CHANGES)
    with pytest.raises(WriterFencedError):
        await write(stale, "stale")
    await broker.open_writer("id")  # the coordinator forgets the abort

    with pytest.raises(UndecidedTransactionError):
        await write(await broker.open_writer("id"), "c", [CHANGES])

    assert broker.cluster.open_transactions == {CHANGES: 0}


async def test_a_users_transaction_and_one_in_progress_are_left_alone(broker):
    await die_in_outage(broker, await broker.open_writer("user"), "abort", [CHANGES], [CHANGES])
    writer = await broker.open_writer("dwcp-1")
    outage = Outage(broker, NOTES, [], "abort")
    writing = asyncio.ensure_future(write(writer, "a", [NOTES]))
    await outage.begun()
    broker.send = FakeBroker.send.__get__(broker)

    left = await broker.new_process().end_hanging_transactions(dict.fromkeys(BOTH), "dwcp-")
    await writing
    await pause_s(1)

    assert left == {NOTES: 0}
    assert broker.cluster.open_transactions == {CHANGES: 0}
    assert broker.cluster.values(*NOTES) == "a"


async def test_records_on_both_sides_of_a_stored_end_are_left_to_the_operator(broker):
    with as_release_0_5():
        writer = await broker.open_writer("id")
        broker.unmarked.append(CHANGES)
        await write(writer, "a")
        await pause_s(1)
        broker.break_count = 0
        await die_in_outage(broker, writer, "abort", [CHANGES])

    left = await broker.new_process().end_hanging_transactions({CHANGES: 1}, "id")

    assert left == broker.cluster.open_transactions == {CHANGES: 0}


@pytest.mark.parametrize(
    ("outcome", "expected", "was_taken"),
    [("abort", "", False), ("commit", "b", False), ("commit", "b", True)],
)
async def test_a_faust_workers_id_is_mended_before_aiokafka_takes_it(
    broker, outcome, expected, was_taken
):
    await die_in_outage(broker, await broker.open_writer("id"), outcome)
    if was_taken:
        await broker.open_writer("id")
    broker.unmarked.append(NOTES)

    await broker.new_process().restore_markers("id", BOTH)

    assert await committed(broker) == [expected] * 2


@pytest.mark.parametrize("outcome", ["abort", "commit"])
async def test_the_audit_log_has_each_act_once(broker, outcome):
    log = broker.attach(MemoryLog(broker.cluster))
    Outage(broker, (topics.AUDIT, 0), [(topics.AUDIT, 0)], outcome)

    for name in ("first", "second"):
        await audit.write_act(log, "west", 0, {"act": name}, None)
    await pause_s(1)

    assert [act["act"] for act in await audit.read_acts(log)] == ["first", "second"]
    assert len(broker.cluster.records(topics.AUDIT)) == 2


async def test_the_audit_log_keeps_an_entry_whose_outcome_is_forgotten(broker):
    broker.unmarked.append((topics.AUDIT, 0))
    for name in ("first", "second"):
        log = broker.attach(MemoryLog(broker.cluster))
        await audit.write_act(log, "west", 0, {"act": name}, None)
        await forget_outcomes(broker)

    assert [act["act"] for act in await audit.read_acts(log)] == ["first", "second"]


@contextlib.asynccontextmanager
async def mirror_in_outage(unmarked, outcome):
    """`a` is mirrored, and the transaction of `b` has just met the outage."""

    def start_target():
        regions.target = regions.start("west")

    async with Regions() as regions:
        regions.is_linked_back = False
        regions.configs["west"] = {"topics": [{"from": "east", "topic": "t", "same_name": True}]}
        broker = regions.world["west"].kafka.use_protocol()
        regions.east.create(TopicSpec("t", 1))
        regions.start_both()
        regions.east.write("t", "a")
        await pause_s(15)
        outage = Outage(broker, COPY, unmarked, outcome)
        regions.east.write("t", "b")
        await outage.begun()
        yield regions, broker, start_target


@pytest.mark.long_except("abort-copy-none", "abort-slot-same id", "abort-both-other id")
@pytest.mark.parametrize("successor", ["none", "same id", "other id"])
@pytest.mark.parametrize("unmarked", [[COPY], [SLOT], [COPY, SLOT]], ids=["copy", "slot", "both"])
@pytest.mark.parametrize("outcome", ["abort", "commit"])
async def test_the_mirror_copies_each_record_once(outcome, unmarked, successor):
    async with mirror_in_outage(unmarked, outcome) as (regions, broker, start_target):
        if successor != "none":
            await regions.stop(regions.target)
            if successor == "other id":
                broker._transactions = {f"{n}.1": t for n, t in broker._transactions.items()}
            start_target()
            regions.connect()
        await pause_s(OUTAGE_S + 20)
        assert (regions.west.values("t"), regions.west.open_transactions) == ("a b", {})

        regions.east.write("t", "c")
        await pause_s(10)

        assert regions.west.values("t") == "a b c"
        (row,) = regions.target.to_json()
        assert (row["state"], row["warnings"]) == ("up", [])


@pytest.mark.long_except("abort-copy-False", "abort-slot-True", "abort-both-False")
@pytest.mark.parametrize("is_same_id", [False, True])
@pytest.mark.parametrize("unmarked", [[COPY], [SLOT], [COPY, SLOT]], ids=["copy", "slot", "both"])
@pytest.mark.parametrize("outcome", ["abort", "commit"])
async def test_the_mirror_needs_no_coordinator_to_tell_an_outcome(outcome, unmarked, is_same_id):
    async with mirror_in_outage(unmarked, outcome) as (regions, broker, start_target):
        await regions.stop(regions.target)
        await pause_s(OUTAGE_S)
        await forget_outcomes(broker)
        if not is_same_id:
            broker._transactions = {f"{n}.1": t for n, t in broker._transactions.items()}
        start_target()
        regions.connect()
        regions.east.write("t", "c")
        await pause_s(30)

        assert (regions.west.values("t"), regions.west.open_transactions) == ("a b c", {})
        (row,) = regions.target.to_json()
        assert (row["state"], row["warnings"]) == ("up", [])


@pytest.mark.long_except("abort-a")
@pytest.mark.parametrize(("outcome", "expected"), [("abort", "a"), ("commit", "a b")])
async def test_a_promotion_leaves_no_transaction_open(outcome, expected):
    async with mirror_in_outage([COPY, SLOT], outcome) as (regions, _, start_target):
        await regions.stop()
        await pause_s(OUTAGE_S)
        start_target()
        await pause_s(5)

        await promote(regions, force=True)

        assert (regions.west.values("t"), regions.west.open_transactions) == (expected, {})


@pytest.mark.long_except("commit-log")
@pytest.mark.parametrize("settings", [{}, {"cleanup.policy": "compact"}], ids=["log", "table"])
@pytest.mark.parametrize("outcome", ["abort", "commit"])
async def test_a_failback_appends_each_record_once(mirrors, outcome, settings):
    loss = Loss(mirrors, is_direct=False)
    await loss.begin("x=old", settings)
    await loss.lose("x=1 y=1")
    broker = FakeBroker(mirrors.west)
    broker.attach(node_of(mirrors.target).log)
    outage = Outage(broker, COPY, [COPY, SLOT], outcome)

    with pytest.raises(NodeError):
        await loss.come_back(stranded="replay")
    await pause_s(OUTAGE_S)

    assert outage.has_begun
    assert (await loss.come_back()).ok
    await pause_s(0.1)  # for the marker of the last request's audit entry
    assert (loss.read("west"), mirrors.west.open_transactions) == ("x=old x=1 y=1", {})


async def test_a_commit_leaves_a_fetch_time_to_show_its_marker(broker):
    writer = await broker.open_writer("id")
    status = ReadStatus(0, 0, asyncio.get_running_loop().time())
    writer.transactional.read_status = lambda _: status
    await write(writer, "a", [CHANGES])

    with patch.object(broker, "send", wraps=broker.send) as send:
        await pause_s(1)
        status = ReadStatus(2, 2, asyncio.get_running_loop().time())
        await writer.transactional.check([CHANGES])

    send.assert_not_called()


@pytest.mark.parametrize(
    ("stable_offset", "fetched_after_s", "asks"),
    [(2, 1, False), (0, 1, True), (2, -1_000, True)],
    ids=["behind the marker", "held back", "before the commit"],
)
async def test_only_a_fetch_behind_its_marker_spares_a_commit_the_question(
    broker, stable_offset, fetched_after_s, asks
):
    writer = await broker.open_writer("id")
    await write(writer, "a", [CHANGES])
    status = ReadStatus(2, stable_offset, asyncio.get_running_loop().time() + fetched_after_s)
    writer.transactional.read_status = lambda _: status

    with patch.object(broker, "send", wraps=broker.send) as send:
        await pause_s(1)
        await writer.transactional.check([CHANGES])

    assert ("ListOffsets" in [type(call.args[1]).__name__ for call in send.call_args_list]) == asks
