"""Each record takes effect once on a broker that completes transactions without their markers."""

import asyncio
import contextlib

import pytest

from connectors.log import Append, NewRecord, TopicSpec
from connectors.memory import MemoryLog
from schemas.errors import NodeError, WriterFencedError
from streams import topics
from streams.mirror.rules.rule import Rule
from streams.security import audit
from tests.harness.simulated.broker import FakeBroker
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.mirror_commands import promote
from tests.harness.simulated.mirror_regions import Cluster, Regions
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


@pytest.mark.parametrize("unsupported", [set(), BEFORE_2_8], ids=["current", "old"])
@pytest.mark.parametrize("unmarked", [BOTH, [NOTES]], ids=["both", "one"])
@pytest.mark.parametrize(("outcome", "expected"), [("abort", "a c"), ("commit", "a b c")])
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
    "second_fault", ["none", "killed successor", "failed writers", "lost answer", "lost again"]
)
@pytest.mark.parametrize(("outcome", "expected"), [("abort", ""), ("commit", "b")])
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

    await write(await broker.open_writer("id"), "c", [CHANGES])

    assert broker.cluster.values(*CHANGES) == "c"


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
    writer = await broker.open_writer("id")
    broker.unmarked.append(CHANGES)
    await write(writer, "a")
    await pause_s(1)
    broker.break_count = 0
    await die_in_outage(broker, writer, "abort", [CHANGES])

    left = await broker.new_process().end_hanging_transactions({CHANGES: 1}, "id")

    assert left == broker.cluster.open_transactions == {CHANGES: 0}


@pytest.mark.parametrize("was_taken", [False, True])
@pytest.mark.parametrize(("outcome", "expected"), [("abort", ""), ("commit", "b")])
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


@contextlib.asynccontextmanager
async def mirror_in_outage(unmarked, outcome):
    """`a` is mirrored, and the transaction of `b` has just met the outage."""
    regions = Regions()
    regions.is_linked_back = False
    broker = FakeBroker(regions.west)
    regions.east.create(TopicSpec("t", 1))

    def start_target():
        rules = [Rule("east", "t", same_name=True)]
        regions.target = regions.start("west", rules, log=lambda c: broker.attach(MemoryLog(c)))

    regions.source = regions.start("east")
    start_target()
    regions.connect()
    regions.east.write("t", "a")
    await pause_s(15)
    outage = Outage(broker, COPY, unmarked, outcome)
    regions.east.write("t", "b")
    await outage.begun()
    try:
        yield regions, broker, start_target
    finally:
        await regions.stop()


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


@pytest.mark.parametrize(("outcome", "expected"), [("abort", "a"), ("commit", "a b")])
async def test_a_promotion_leaves_no_transaction_open(outcome, expected):
    async with mirror_in_outage([COPY, SLOT], outcome) as (regions, _, start_target):
        await regions.stop()
        await pause_s(OUTAGE_S)
        start_target()
        await pause_s(5)

        await promote(regions, force=True)

        assert (regions.west.values("t"), regions.west.open_transactions) == (expected, {})


@pytest.mark.parametrize("settings", [{}, {"cleanup.policy": "compact"}], ids=["log", "table"])
@pytest.mark.parametrize("outcome", ["abort", "commit"])
async def test_a_failback_appends_each_record_once(mirrors, outcome, settings):
    loss = Loss(mirrors, is_direct=False)
    await loss.begin("x=old", settings)
    await loss.lose("x=1 y=1")
    broker = FakeBroker(mirrors.west)
    broker.attach(mirrors.target.log)
    outage = Outage(broker, COPY, [COPY, SLOT], outcome)

    with pytest.raises(NodeError):
        await loss.come_back(stranded="replay")
    await pause_s(OUTAGE_S)

    assert outage.has_begun
    assert (await loss.come_back()).ok
    assert (loss.read("west"), mirrors.west.open_transactions) == ("x=old x=1 y=1", {})
