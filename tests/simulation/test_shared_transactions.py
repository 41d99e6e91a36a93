"""Partitions share a transaction, and each is fenced and fails as if it had its own."""

import asyncio
import contextlib
import itertools
import math
from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest
from aiokafka import errors

from connectors.errors import LogDivergedError
from connectors.kafka.connections import Lane
from connectors.kafka.producer.writer import SHARING_S
from connectors.kafka.protocol.fetch import PartitionData
from connectors.kafka.protocol.group_requests import FindCoordinator
from connectors.kafka.protocol.requests import InitProducerId, Produce
from connectors.log import Append, NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from connectors.shared_transactions import RETRY_S, SharedTransactions
from connectors.transactional_ids import _java_hash
from schemas.errors import (
    LogError,
    LogUnavailableError,
    OutcomeUnknownError,
    RecordTooLargeError,
    WriterFencedError,
)
from streams.state.partitions.owning.manager import shared_id_prefix
from streams.state.partitions.owning.transaction_monitor import TransactionMonitor
from streams.topics import STATE
from tests.harness.simulated.broker import CODES, FakeBroker
from tests.harness.waiting import pause_s, until

PARTITIONS = range(4)
SHARED_PREFIX = shared_id_prefix("a")
SHARED_ID = "dwcp-a-shared-0-ackdcnlud"
TAKEOVER_ID = "dwcp-a-shared-takeovers"


class Broker(FakeBroker):
    """Counts requests by name; the next one named in `held` waits until `holding` is reset."""

    def __init__(self):
        super().__init__(MemoryCluster(lambda: 0))
        self.cleanups = contextlib.AsyncExitStack()
        self.cluster.create(TopicSpec(STATE, len(PARTITIONS), 1, {"max.message.bytes": "10000"}))
        self.requests, self.held, self.holding = Counter(), set(), 0
        self._outdated_rows = {}

    def replace_coordinator(self, name):
        """From now on, a replaced broker describes an id to its owner as it is now."""
        (row,) = self._describe_transactions(SimpleNamespace(ids=[name])).transactions
        self._outdated_rows[name] = row

    async def send(self, address, request, lane):
        name = type(request).__name__
        self.requests[name] += 1
        if name in self.held:
            self.held.remove(name)
            self.holding += 1
            await until(lambda: not self.holding, 600, "the release")
        if name == "OffsetForLeaderEpoch":
            return self._epoch_ends(request)
        response = await super().send(address, request, lane)
        if name == "DescribeTransactions" and request.ids[0].startswith(SHARED_PREFIX):
            rows = response.transactions
            response.transactions = [self._outdated_rows.get(row[1], row) for row in rows]
        for fetch in request.partitions if name == "Fetch" else ():
            if fetch[3] < len(self._epoch_starts(*fetch[:2])) - 1:
                fenced = PartitionData(CODES["FENCED_LEADER_EPOCH"], -1, -1, [], b"", None)
                response.partitions[fetch[:2]] = fenced
        return response

    def elect(self, partition, end):
        """Begin a leader epoch, with a log that ends at `end` at the latest."""
        tp = (STATE, partition)
        self.cluster.cut_end(*tp, end)
        self._headers[tp] = {at: header for at, header in self._headers[tp].items() if at < end}
        self._markers[tp] = [marker for marker in self._markers[tp] if marker.offset < end]

    def _epoch_starts(self, topic, partition):
        return self.cluster._partition(topic, partition).epoch_starts

    def _epoch_ends(self, request):
        def row(topic, partition, _current_epoch, epoch):
            end = self.cluster.bounds((topic, partition)).high_watermark
            later_starts = self._epoch_starts(topic, partition)[epoch + 1 :]
            return 0, partition, epoch, min([*later_starts, end])

        topics = [(topic, [row(topic, *one) for one in rows]) for topic, rows in request.topics]
        return SimpleNamespace(topics=topics)

    def committed(self, partition):
        end = self.cluster.bounds((STATE, partition)).last_stable_offset
        return [r.value.decode() for r in self.cluster.read(STATE, partition, 0, end).records]

    async def decided(self, partition):
        """Return what a successor sees before its first decision."""
        tp = (STATE, partition)
        end = self.cluster.bounds(tp).high_watermark
        await until(lambda: self.cluster.bounds(tp).last_stable_offset >= end, 120, "a marker")
        return self.committed(partition)


class Node:
    def __init__(self, broker):
        self.log = broker.attach(MemoryLog(broker.cluster))
        self.shared = SharedTransactions(self.log, STATE, len(PARTITIONS), SHARED_PREFIX)
        self.writers, self._cleanups = {}, broker.cleanups
        self._cleanups.push_async_callback(self.shared.close)
        self._topic_id = broker.cluster.topic_id(STATE)

    async def take(self, partition):
        self.writers[partition] = await self.log.open_writer_of(
            f"dwcp-a-{partition}", [(STATE, partition)]
        )
        self._cleanups.push_async_callback(self.writers[partition].close)
        await self.shared.take_over(partition)

    async def write(self, partition, text):
        append = Append(STATE, partition, [NewRecord(None, text.encode())], topic_id=self._topic_id)
        return await self.shared.append(self.writers[partition], append)

    def write_all(self, text):
        writes = (self.write(partition, text) for partition in PARTITIONS)
        return asyncio.gather(*writes, return_exceptions=True)


@pytest.fixture
async def broker():
    async with (broker := Broker()).cleanups:
        yield broker


@pytest.fixture
async def node(broker):
    """It has written `a` and `b` to each partition, and shares its transactions from now on."""
    node = Node(broker)
    for partition in PARTITIONS:
        await node.take(partition)
    await node.write_all("a")
    node.shared._begin_opening(0)
    await pause_s(0.1)
    await node.write_all("b")
    await pause_s(0.1)
    broker.requests.clear()
    return node


async def hold(broker, request_name, writing):
    broker.held.add(request_name)
    task = asyncio.ensure_future(writing)
    await until(lambda: broker.holding, 1, request_name)
    return task


async def test_all_that_waits_takes_one_transaction(broker, node):
    await node.write_all("c")
    await pause_s(0.1)
    broker.requests.clear()

    offsets = await asyncio.gather(*(node.write_all(text) for text in "defghij"))

    await pause_s(0.1)
    assert broker.requests == dict.fromkeys(
        ("ListOffsets", "AddPartitionsToTxn", "Produce", "DescribeTransactions", "EndTxn"), 1
    )
    assert offsets == [[[offset]] * 4 for offset in range(6, 13)]
    assert [broker.committed(p) for p in PARTITIONS] == [[*"abcdefghij"]] * 4


async def test_a_lone_append_needs_no_question_about_its_owner(broker, node):
    await node.write(2, "c")
    await pause_s(0.1)

    assert broker.requests == dict.fromkeys(
        ("ListOffsets", "AddPartitionsToTxn", "Produce", "EndTxn"), 1
    )


async def test_an_old_commit_does_not_vouch_for_its_coordinator(broker, node):
    await pause_s(SHARING_S)

    await node.write_all("c")

    assert (broker.requests["EndTxn"], broker.requests["DescribeTransactions"]) == (4, 0)


@pytest.mark.parametrize("step", ["AddPartitionsToTxn", "Produce", "DescribeTransactions"])
async def test_a_zombie_loses_only_the_partition_that_was_taken(broker, node, step):
    writing = await hold(broker, step, node.write_all("c"))
    await broker.open_writer("dwcp-a-2")  # a successor that announces no takeover
    broker.holding = 0

    results = await writing

    assert [isinstance(result, WriterFencedError) for result in results] == [0, 0, 1, 0]
    await pause_s(0.1)
    assert [broker.committed(p) for p in PARTITIONS] == [[*"abc"], [*"abc"], [*"ab"], [*"abc"]]


@pytest.mark.parametrize("step", ["AddPartitionsToTxn", "Produce", "DescribeTransactions"])
async def test_a_replaced_coordinator_does_not_hide_a_successor(broker, node, step):
    """In each case the answer about the takeover id is as old as Kafka allows."""
    broker.replace_coordinator("dwcp-a-2")
    if step != "AddPartitionsToTxn":
        broker.replace_coordinator(TAKEOVER_ID)
    writing = await hold(broker, step, node.write_all("c"))
    await Node(broker).take(2)
    seen = await broker.decided(2)
    broker.holding = 0

    results = await writing

    await pause_s(0.1)
    assert broker.committed(2) == seen == [*"ab"]
    assert isinstance(results[2], WriterFencedError | OutcomeUnknownError)


async def test_in_a_keyed_topic_a_successor_waits_for_a_transaction_in_any_partition(broker, node):
    def write_to_0(number):
        append = Append(STATE, 0, [NewRecord(None, b"c")])
        return node.shared.append_once(node.writers[number], number, [append])

    writing = await hold(broker, "EndTxn", asyncio.gather(*map(write_to_0, (1, 2))))
    taking = asyncio.ensure_future(Node(broker).shared.take_over(2, len(PARTITIONS)))
    await pause_s(0.3)
    assert not taking.done()
    broker.holding = 0

    await taking

    assert await writing == [[[4]], [[5]]]
    assert await broker.decided(0) == [*"abcc"]


async def test_a_zombie_cannot_share_through_a_new_writer(broker, node):
    broker.replace_coordinator("dwcp-a-2")
    await Node(broker).take(2)
    node.shared.release(0)
    await asyncio.gather(node.write(0, "c"), node.write(1, "c"))
    await pause_s(0.1)

    results = await node.write_all("d")

    assert isinstance(results[2], WriterFencedError)
    assert await broker.decided(2) == [*"ab"]


async def test_a_nodes_own_takeover_aborts_nothing(broker, node):
    await node.take(2)
    for text in "cdef":
        await node.write_all(text)
        await pause_s(0.1)
    broker.requests.clear()

    await node.write_all("g")

    assert (broker.requests["EndTxn"], node.shared.abort_count) == (1, 0)


@pytest.mark.parametrize("step", ["AddPartitionsToTxn", "DescribeTransactions"])
async def test_a_node_shares_again_at_once_if_its_own_takeover_aborts(broker, node, step):
    writing = await hold(broker, step, asyncio.gather(node.write(0, "c"), node.write(1, "c")))

    async def send(address, request, lane):
        response = await Broker.send(broker, address, request, lane)
        if lane is Lane.ADMIN:  # the new epoch is stored
            broker.holding = 0
            await writing
        return response

    broker.send = send
    await node.take(2)
    for text in "def":
        await node.write_all(text)
        await pause_s(0.1)
    broker.requests.clear()

    await node.write_all("g")

    assert (broker.requests["EndTxn"], node.shared.abort_count) == (1, 2)


async def test_a_nodes_own_takeover_does_not_give_up_a_commit_whose_coordinator_moves(broker, node):
    writing = await hold(broker, "EndTxn", asyncio.gather(node.write(0, "c"), node.write(1, "c")))
    broker.held.add("InitProducerId")
    taking = asyncio.ensure_future(node.shared.take_over(2))
    await pause_s(5)
    broker.holding = 0

    await taking

    assert await writing == [[4], [4]]


def slow_down_takeovers(broker, storing_s):
    """A coordinator waits for its followers only as long as the id's transaction timeout."""

    async def send(address, request, lane):
        if isinstance(request, InitProducerId) and request.transactional_id == TAKEOVER_ID:
            assert lane is not Lane.QUICK, "it would hold up the questions of all partitions"
            await pause_s(min(storing_s, request.timeout_ms / 1_000))
            if storing_s > request.timeout_ms / 1_000:
                return SimpleNamespace(error_code=errors.CoordinatorNotAvailableError.errno)
        return await Broker.send(broker, address, request, lane)

    broker.send = send


async def test_partitions_that_move_together_share_their_fence(broker):
    slow_down_takeovers(broker, 0.05)
    broker.cluster.create(TopicSpec("wide", 500, 1))
    shared = SharedTransactions(Node(broker).log, "wide", 500, SHARED_PREFIX)
    broker.cleanups.push_async_callback(shared.close)

    await asyncio.gather(*map(shared.take_over, range(500)))

    assert broker.requests["InitProducerId"] == 2


async def test_a_takeover_does_not_rely_on_a_fence_that_began_before_it(broker):
    node = Node(broker)
    first = await hold(broker, "DescribeTransactions", node.shared.take_over(0))
    second = asyncio.ensure_future(node.shared.take_over(1))
    await pause_s(0.1)
    broker.holding = 0

    await asyncio.gather(first, second)

    assert broker.requests["InitProducerId"] == 2


async def test_a_takeover_is_as_patient_with_its_coordinator_as_a_writer(broker):
    slow_down_takeovers(broker, 3)

    await Node(broker).take(2)


async def test_a_failed_coordinator_delays_only_the_takeovers_of_its_topic(broker):
    slow_down_takeovers(broker, math.inf)
    node = Node(broker)
    other = SharedTransactions(node.log, STATE, len(PARTITIONS), "dwcp-a-merged-shared-")
    broker.cleanups.push_async_callback(other.close)
    blocked = asyncio.gather(*map(node.shared.take_over, (0, 1)), return_exceptions=True)

    await asyncio.wait_for(other.take_over(0), 1)

    assert {*map(type, await blocked)} == {LogUnavailableError}
    del broker.send
    await node.take(0)


@pytest.mark.parametrize("has_lost_leader", [False, True])
async def test_successors_abort_a_transaction_without_records_once(broker, node, has_lost_leader):
    """A dead node's transaction has begun, and the partitions' readers cannot see that."""
    dead = node.shared._writer.transactional
    await dead.begin([(STATE, partition) for partition in PARTITIONS], is_patient=True)
    if has_lost_leader:
        broker.cluster.leaderless.add((STATE, 0))
        asyncio.get_running_loop().call_later(3, broker.cluster.leaderless.clear)

    async with asyncio.timeout(4):
        await asyncio.gather(*map(Node(broker).shared.take_over, PARTITIONS))

    await pause_s(1)
    assert broker._transactions[SHARED_ID].epoch == dead.epoch + 2  # the abort, and the new owner


@pytest.mark.parametrize("denied", [SHARED_PREFIX, TAKEOVER_ID])
async def test_nothing_is_shared_without_access_to_the_takeover_id(broker, denied):
    code = CODES["TRANSACTIONAL_ID_AUTHORIZATION_FAILED"]

    async def send(address, request, lane):
        if isinstance(request, FindCoordinator) and request.key.startswith(denied):
            return SimpleNamespace(error_code=code)
        return await Broker.send(broker, address, request, lane)

    broker.send = send
    node = Node(broker)
    for partition in PARTITIONS:
        await node.take(partition)
    for text in "abcde":
        await node.write_all(text)
        await pause_s(0.1)

    assert broker.requests["EndTxn"] == 5 * len(PARTITIONS)
    assert [broker.committed(p) for p in PARTITIONS] == [[*"abcde"]] * 4


async def test_a_cancelled_caller_fails_no_other(broker, node):
    writes = [asyncio.ensure_future(node.write(partition, "c")) for partition in PARTITIONS]
    others = await hold(broker, "Produce", asyncio.gather(*writes[1:]))
    writes[0].cancel()
    broker.holding = 0

    assert await others == [[4]] * 3


async def test_a_transaction_that_fails_while_closing_leaves_no_task(broker, node):
    broker.held.add("InitProducerId")  # the abort
    writing = await hold(broker, "DescribeTransactions", node.write_all("c"))
    for writer in node.writers.values():
        await writer.close()

    await node.shared.close()

    await writing
    assert not node.shared._tasks


async def test_no_append_waits_long_for_a_commit_that_hangs(broker, node):
    hanging = await hold(broker, "EndTxn", asyncio.gather(node.write(0, "c"), node.write(1, "c")))

    for limit_s in (0.3, 0.05):
        async with asyncio.timeout(limit_s):
            await asyncio.gather(node.write(2, "c"), node.write(3, "c"))

    broker.holding = 0
    assert await hanging == [[4], [4]]


async def test_an_append_that_is_prepared_late_does_not_wait_for_a_commit_that_hangs(broker, node):
    writer = node.shared._writer
    prepare = writer._part

    async def prepare_slowly(append):
        await pause_s(0.3)  # as for a question about the size limit
        return await prepare(append)

    hanging = asyncio.gather(node.write(0, "c"), node.write(1, "c"))
    hanging = await hold(broker, "EndTxn", hanging)
    writer._part = prepare_slowly

    await asyncio.wait_for(node.write(2, "c"), 0.4)

    broker.holding = 0
    await hanging


def test_the_shared_ids_have_the_coordinator_of_the_takeover_id():
    """Nodes of all later releases must agree on these names."""
    shared = SharedTransactions(None, STATE, 12, SHARED_PREFIX)

    assert (shared._takeover_id, shared._shared_ids[0]) == (TAKEOVER_ID, SHARED_ID)
    assert {*map(_java_hash, shared._shared_ids)} == {_java_hash(shared._takeover_id)}


async def test_a_successor_sees_what_is_committed_after_it_took_the_id(broker, node):
    writing = await hold(broker, "EndTxn", node.write_all("c"))
    await broker.open_writer("dwcp-a-2")
    reading = asyncio.ensure_future(broker.decided(2))
    await pause_s(1)
    broker.holding = 0

    assert await writing == [[4]] * 4
    assert await reading == [*"abc"]


async def test_a_successor_does_not_wait_for_the_timeout_of_a_dead_node(broker, node):
    writing = await hold(broker, "EndTxn", node.write_all("c"))

    await Node(broker).take(2)
    await pause_s(1)

    assert not broker.cluster.open_transactions
    broker.holding = 0
    assert {*map(type, await writing)} == {OutcomeUnknownError}
    assert [broker.committed(p) for p in PARTITIONS] == [[*"ab"]] * 4


async def test_a_successor_aborts_a_shared_transaction_that_follows_no_takeovers(broker, node):
    del node
    other = await broker.open_writer(f"{SHARED_PREFIX}0")
    writing = await hold(broker, "EndTxn", other.append(STATE, 2, [NewRecord(None, b"c")]))

    await Node(broker).take(2)
    await pause_s(1)

    assert not broker.cluster.open_transactions
    broker.holding = 0
    with pytest.raises(WriterFencedError):
        await writing


async def test_a_successor_leaves_a_users_transaction_alone(broker, node):
    del node
    stranger = await broker.open_writer("orders")
    writing = await hold(broker, "EndTxn", stranger.append(STATE, 2, [NewRecord(None, b"c")]))

    await Node(broker).take(2)
    await pause_s(2)
    broker.holding = 0

    assert await writing == [4]


async def test_a_partition_without_a_leader_stops_no_other(broker, node):
    broker.cluster.leaderless.add((STATE, 0))
    stuck = asyncio.ensure_future(node.write(0, "c"))

    async with asyncio.timeout(5):
        for text in "cdefg":
            await asyncio.gather(*(node.write(p, text) for p in PARTITIONS[1:]))
        assert [await broker.decided(p) for p in PARTITIONS[1:]] == [[*"abcdefg"]] * 3
    broker.cluster.leaderless.clear()
    await stuck
    assert await broker.decided(0) == [*"abc"]


@pytest.mark.parametrize(("usual_s", "abort_count"), [(0.0, 4), (0.4, 0)])
async def test_only_an_unusually_slow_leader_is_left_behind(broker, node, usual_s, abort_count):
    delay_s = usual_s

    async def send(address, request, lane):
        if isinstance(request, Produce) and (STATE, 0) in request.partitions:
            await pause_s(delay_s)
        response = await Broker.send(broker, address, request, lane)
        if hasattr(response, "brokers"):
            response.brokers.append((2, *address))
        return response

    broker.send = send
    await node.shared._writer.transactional.cluster.refresh([STATE])
    for _ in range(22):
        await node.write_all("c")
    delay_s = 1.2
    slow = asyncio.ensure_future(node.write(0, "d"))

    async with asyncio.timeout(0.35 if abort_count else 2):
        await asyncio.gather(*(node.write(p, "d") for p in PARTITIONS[1:]))
        assert (await broker.decided(1))[-2:] == ["c", "d"]

    await slow
    assert (await broker.decided(0))[-2:] == ["c", "d"]
    assert node.shared.abort_count == abort_count


async def test_a_leader_that_goes_with_the_answer_to_a_commit_fails_no_partition(broker, node):
    broker.unanswered.add("EndTxn")
    broker.on_unanswered = lambda: broker.cluster.leaderless.add((STATE, 0))

    assert await asyncio.wait_for(node.write_all("c"), 2) == [[4]] * 4

    assert await asyncio.gather(*(node.write(p, "d") for p in PARTITIONS[1:])) == [[6]] * 3
    broker.cluster.leaderless.clear()
    assert await broker.decided(0) == [*"abc"]


async def test_an_abort_that_a_lost_coordinator_missed_is_made_up_for(broker, node):
    back_s = asyncio.get_running_loop().time() + 6

    async def send(address, request, lane):
        is_for_coordinator = type(request).__name__.endswith(("Transactions", "InitProducerId"))
        if is_for_coordinator and asyncio.get_running_loop().time() < back_s:
            raise errors.RequestTimedOutError
        return await Broker.send(broker, address, request, lane)

    broker.send = send
    writing = node.write_all("c")
    await pause_s(8)  # less than the transaction timeout

    assert [broker.committed(p) for p in PARTITIONS] == [[*"abc"]] * 4
    await writing


async def test_sharing_resumes_after_a_failure(broker, node):
    broker.produce_errors.append("INVALID_TXN_STATE")
    await node.write_all("c")
    await pause_s(RETRY_S)
    for text in "def":
        await node.write_all(text)
        await pause_s(0.1)
    broker.requests.clear()

    await node.write_all("g")

    assert broker.requests["EndTxn"] == 1
    assert [await broker.decided(p) for p in PARTITIONS] == [[*"abcdefg"]] * 4


async def test_a_record_that_is_too_large_fails_alone(broker, node):
    results = await asyncio.gather(
        node.write_all("c"), node.write(1, "x" * 20_000), return_exceptions=True
    )

    assert isinstance(results[1], RecordTooLargeError)
    assert [await broker.decided(p) for p in PARTITIONS] == [[*"abc"]] * 4


@pytest.mark.parametrize("is_writer_gone", [False, True])
async def test_a_lost_commit_marker_is_restored(broker, node, is_writer_gone):
    broker.unmarked.append((STATE, 3))
    await node.write_all("c")
    if is_writer_gone:
        await node.shared.close()
        node = Node(broker)
    await pause_s(1)
    assert broker.committed(3) == [*"ab"]

    monitor = asyncio.ensure_future(TransactionMonitor("a", node.log, lambda: [3]).run())
    await pause_s(10)
    monitor.cancel()

    assert broker.committed(3) == [*"abc"]


async def test_status_names_the_way_on_from_an_undecided_shared_transaction(broker, node):
    broker.unmarked.append((STATE, 3))
    await node.write_all("c")
    await pause_s(1)
    for _ in range(2):  # the coordinator forgets the commit
        await broker.open_writer(SHARED_ID)
    monitor = TransactionMonitor("a", Node(broker).log, lambda: [3])

    running = asyncio.ensure_future(monitor.run())
    await pause_s(20)
    running.cancel()

    (row,) = monitor.to_json()
    assert row["state"] == "held_back"
    assert f"accept --transactional-id {SHARED_ID}" in row["message"]


async def test_records_that_were_lost_fail_the_next_append(broker, node):
    await node.write_all("c")
    await pause_s(0.1)
    broker.elect(1, 4)

    with pytest.raises(LogError):
        await node.write(1, "d")


@pytest.mark.parametrize("is_shared", [False, True], ids=["own", "shared"])
async def test_an_aborted_round_does_not_cover_up_lost_records(broker, node, is_shared):
    """Its records and its marker take just the offsets that were lost."""
    await (node.write_all("c") if is_shared else node.write(1, "c"))
    await pause_s(0.1)
    broker.elect(1, 4)

    results = await node.write_all("d")

    assert [isinstance(result, LogDivergedError) for result in results] == [0, 1, 0, 0]


async def test_another_producer_does_not_cover_up_lost_records(broker, node):
    await node.write_all("c")
    await pause_s(0.1)
    broker.elect(1, 4)
    for _ in range(3):
        broker.cluster.append(STATE, 1, NewRecord(None, b"plain"))

    with pytest.raises(LogDivergedError):
        await node.write(1, "d")


@pytest.mark.parametrize("is_expired", [False, True])
@pytest.mark.parametrize("elected_before", "cd")
async def test_an_election_that_loses_nothing_fails_nothing(
    broker, node, elected_before, is_expired
):
    for text in "cd":
        if text == elected_before:
            broker.elect(1, 99)
        await node.write(1, text)
        await pause_s(SHARING_S if text == "c" and is_expired else 0.1)
    if is_expired:
        broker.cluster.truncate(STATE, 1, 8)
    broker.elect(1, 99)
    await pause_s(SHARING_S)

    assert await node.write(1, "e") == [8]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
async def test_nothing_is_committed_twice_or_behind_a_successors_back(broker, seed):
    """Two nodes take partitions from each other and never notice, while requests get lost."""
    dice = broker.dice = Random(seed)
    broker.failures = dice.choice([0.002, 0.02, 0.1])
    broker.abort_losses = 0
    nodes, numbers = [Node(broker), Node(broker)], itertools.count()
    acknowledged, written_by, seen_by = set(), {}, []

    async def keep_writing(node, partition):
        writer = node.writers[partition]
        with contextlib.suppress(LogError):
            while node.writers[partition] is writer:
                text = str(next(numbers))
                written_by[text] = writer
                await node.write(partition, text)
                acknowledged.add(text)
                await pause_s(dice.choice([0, 0, 0.3]))

    async def own_in_turns(partition):
        predecessors, writing = [], []
        for _ in range(3):
            with contextlib.suppress(LogError):
                await (node := dice.choice(nodes)).take(partition)
                seen_by.append((partition, [*predecessors], await broker.decided(partition)))
                predecessors.append(node.writers[partition])
                writing += (asyncio.ensure_future(keep_writing(node, partition)) for _ in "ab")
            await pause_s(dice.uniform(1, 4))
        return writing

    writing = await asyncio.gather(*map(own_in_turns, PARTITIONS))
    for task in itertools.chain(*writing):
        task.cancel()
    await pause_s(200)

    committed = [broker.committed(partition) for partition in PARTITIONS]
    counts = Counter(itertools.chain(*committed))
    assert acknowledged <= counts.keys()
    assert {*counts.values()} == {1}
    for partition, predecessors, seen in seen_by:
        assert {text for text in committed[partition] if written_by[text] in predecessors} <= {
            *seen
        }
