"""Writes that share a round end as they would one after another, and hold up no other."""

import asyncio
import itertools
from random import Random
from typing import NamedTuple

import pytest

from streams import topics
from streams.state.partitions.appending.log_writer import OwnLogWriter
from streams.state.writes import rounds
from streams.state.writes.gathering import Gathering
from streams.state.writes.path import WritePath
from tests.harness.memory_region import new_cluster
from tests.harness.random_changes import any_change, vm_change
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import encrypted, one_node, one_region, put

KEYS = map(str, itertools.count())


def running(**sections):
    cluster = new_cluster(limits={topics.STATE: 100_000})
    return one_node(cluster=cluster, rare=Timers.BESIDE_STATE, **sections)


@pytest.fixture
async def node():
    async with running() as node:
        await post(node, {"changes": [put(name, {}) for name in "abcdefgh"]})
        node.region.kafka.delay_s = lambda: 0.002
        yield node


@pytest.fixture
def appends(monkeypatch):
    """The number of records in each fenced append."""
    counts, append = [], OwnLogWriter.append_fenced

    def counting(log_writer, records):
        counts.append(len(records))
        return append(log_writer, records)

    monkeypatch.setattr(OwnLogWriter, "append_fenced", counting)
    return counts


def new_key():
    return {"Idempotency-Key": next(KEYS)}


async def post(node, body, headers=None):
    return (await node.post("/state", body, new_key() if headers is None else headers))[0]


def add(entity="e"):
    return {"entity": entity, "add": {"/n": 1}}


class Request(NamedTuple):
    changes: list
    headers: dict

    @classmethod
    def any(cls, dice):
        changes = [dice.choice([any_change, vm_change, vm_change])(dice)]
        headers = dice.choice([{}, new_key(), new_key()])
        kind = dice.random()
        if kind < 0.15:
            changes.append(vm_change(dice))
        elif kind < 0.25:
            headers[dice.choice(["If-Match", "If-None-Match"])] = "*"
        elif kind < 0.35:
            changes = [{"ttl_s": 900}]
        return cls(changes, headers)

    async def send(self, node, entity, query=""):
        """Return the places of its changes, or the reason for its refusal."""
        body = {"changes": [{"entity": entity, **change} for change in self.changes]}
        status, answer = await node.post(f"/state{query}", body, self.headers)
        assert status in (200, 409, 412), answer
        if status != 200:
            return answer["error"]["reason"]
        return tuple((place["offset"], place["index"]) for place in answer["stored"])


async def check_against_twin(node, requests, outcomes):
    """Write a twin in the order of the log; each refusal must be its answer at some point."""
    pairs = [*zip(outcomes, requests, strict=True)]
    stored = {places: request for places, request in pairs if isinstance(places, tuple)}
    refused = [(reason, request) for reason, request in pairs if isinstance(reason, str)]
    assert len({*map(id, stored.values())}) == len(stored), "a key has stored twice"
    for places in [None, *sorted(stored)]:
        if places:
            assert isinstance(await stored[places].send(node, "twin"), tuple), stored[places]
        refused = [
            (reason, request)
            for reason, request in refused
            if await request.send(node, "twin", "?dry_run=true") != reason
        ]
    assert not refused
    assert await node.region.document("e") == await node.region.document("twin"), sorted(
        stored.items()
    )


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 6))]
)
async def test_concurrent_writes_equal_the_same_writes_one_after_another(seed):
    dice = Random(seed)
    acknowledged, acknowledged_before = [], {}

    async def send_soon(request):
        await asyncio.sleep(dice.choice([0, 0, dice.random() / 50]))
        earlier = acknowledged_before.setdefault(id(request), [*acknowledged])
        places = await request.send(node, "e")
        if isinstance(places, tuple):
            assert all(other < places for other in earlier), "it has overtaken one"
            acknowledged.append(places)
        return places

    async with running() as node:
        for _ in range(10):
            requests = [Request.any(dice) for _ in range(10)]
            requests += [request for request in requests if "Idempotency-Key" in request.headers][
                :2
            ]
            node.region.kafka.delay_s = lambda: dice.random() / 250
            outcomes = await asyncio.gather(*map(send_soon, requests))
            node.region.kafka.delay_s = lambda: 0
            await check_against_twin(node, requests, outcomes)
            acknowledged_before.clear()

        assert node.region.count(topics.DEADLETTER) == 0


async def test_duplicates_in_a_round_count_once(node, appends):
    keys = [new_key() for _ in range(8)] * 3

    assert await asyncio.gather(*(post(node, add(), key) for key in keys)) == [200] * 24

    assert await node.region.document("e") == {"n": 8}
    assert max(appends) > 1


async def test_a_patch_sees_a_put_that_a_short_transaction_hides():
    async with running() as node:
        cluster, tp = node.region.cluster, (topics.STATE, node.region.partition_of("e"))
        cluster.open_transactions[tp] = cluster.bounds(tp).high_watermark
        await post(node, put("e", {"s": [1]}), {})
        inserting = node.region.world.spawn(post(node, {"entity": "e", "insert": {"/s": [2]}}, {}))
        await asyncio.sleep(0.2)
        cluster.open_transactions.clear()
        # It wakes the consumer, as the commit's marker would.
        await node.manager.get(tp[1]).log_writer.mark()

        assert await inserting == 200
        assert await node.region.document("e") == {"s": [1, 2]}


@pytest.mark.parametrize("headers", [None, {}], ids=["key", "no key"])
async def test_a_refused_write_fails_no_other(node, headers):
    large = put("e", {"text": Random(0).randbytes(100_000).hex()})
    bodies = [put("e", {}), put("e", {}), large, {"entity": "none", "ttl_s": 9}, put("e", {})]

    statuses = await asyncio.gather(*(post(node, body, headers) for body in bodies))

    assert statuses == [200, 200, 413, 409, 200]


async def test_a_cancelled_handler_fails_no_other_and_its_write_counts_once(node, monkeypatch):
    write, handlers = WritePath.write, []

    def noting(*arguments):
        handlers.append(asyncio.current_task())
        if len(handlers) == 1:
            asyncio.get_running_loop().call_later(0.001, handlers[0].cancel)
        return write(*arguments)

    monkeypatch.setattr(WritePath, "write", noting)
    keys = [new_key() for _ in range(4)]
    for answered_count in (3, 4):
        posts = (post(node, add(), key) for key in keys)
        assert (await asyncio.gather(*posts, return_exceptions=True)).count(200) == answered_count
        assert await node.region.document("e") == {"n": 4}


@pytest.mark.long_except("open transaction")
@pytest.mark.parametrize("fault", ["no leader", "open transaction"])
async def test_a_stalled_partition_holds_up_no_other(node, fault):
    region, tp = node.region, (topics.STATE, node.region.partition_of("e"))
    other = next(name for name in "abcd" if region.partition_of(name) != tp[1])
    if fault == "no leader":
        region.cluster.leaderless.add(tp)
    else:
        region.cluster.open_transactions[tp] = region.cluster.bounds(tp).high_watermark
    stalled = []

    for limit_s in (1.5, 0.1, 0.1):  # at first, a shared request for offsets may have to time out
        for headers in (None, {}):
            stalled += [region.world.spawn(post(node, b, headers)) for b in (put("e", {}), add())]
        async with asyncio.timeout(limit_s):
            for headers in (None, {}):
                posts = (post(node, body, headers) for body in (put(other, {}), add(other)))
                assert await asyncio.gather(*posts) == [200, 200]
        await asyncio.sleep(0.5)

    assert not stalled[-1].done()
    region.cluster.leaderless.clear()
    region.cluster.open_transactions.clear()


@pytest.mark.long
@pytest.mark.parametrize("headers", [None, {}], ids=["open transaction", "slow leader"])
async def test_a_slow_partition_slows_no_other(node, headers):
    region, tp = node.region, (topics.STATE, node.region.partition_of("e"))
    other = next(name for name in "abcd" if region.partition_of(name) != tp[1])
    loop, times_s = asyncio.get_running_loop(), []

    async def append_slowly(call):
        if call.name == "append" and call.arguments[:2] == tp:
            await asyncio.sleep(0.04)

    if headers is None:
        region.cluster.open_transactions[tp] = region.cluster.bounds(tp).high_watermark
    else:
        node.on_call = append_slowly
    for _ in range(15):
        slow = region.world.spawn(post(node, put("e", {}), headers))
        await asyncio.sleep(0.01)
        began_s = loop.time()
        assert await post(node, put(other, {}), headers) == 200
        times_s.append(loop.time() - began_s)
        assert await slow == 200

    region.cluster.open_transactions.clear()
    assert max(times_s[5:]) < 0.015


async def test_a_patch_is_decided_again_if_its_partition_moves_in_its_round(monkeypatch):
    has_moved, prepare = asyncio.Event(), rounds.Rounds._prepare

    async def wait_for_others(own_rounds):
        monkeypatch.setattr(rounds.Rounds, "_prepare", prepare)
        parts = await prepare(own_rounds)
        await has_moved.wait()
        return parts

    async with one_region(shares=[(0, 1, 2), (3,)]) as region:
        old, new = region.nodes
        names = {region.partition_of(name): name for name in "abcdefghijkl"}
        await old.write(put(names[0], {"a": [0, 0]}))
        first, second = ({"entity": names[0], "patch": {path: 1}} for path in ("/a/0", "/a/1"))
        monkeypatch.setattr(rounds.Rounds, "_prepare", wait_for_others)
        late = region.world.spawn(post(old, first, {}))
        await asyncio.sleep(0.1)
        await region.move(0)
        await new.write(second)
        has_moved.set()

        assert await late == 200
        assert await region.document(names[0]) == {"a": [1, 1]}


@pytest.mark.parametrize("headers", [None, {}], ids=["key", "no key"])
async def test_only_encrypted_writes_wait_for_their_keys(tmp_path, headers):
    async with running(**encrypted(tmp_path, "user")) as node:
        node.region.cluster.leaderless.add((topics.KEYS, 0))
        secret = node.region.world.spawn(post(node, put("user/a", {"n": 1}), headers))
        await asyncio.sleep(0.5)

        async with asyncio.timeout(0.5):
            assert await post(node, {"changes": [*map(add, "abcdefgh")]}, headers) == 200
        assert not secret.done()
        node.region.cluster.leaderless.clear()
        assert await secret == 200


async def test_a_transaction_that_hangs_slows_no_later_one(node):
    number = node.region.partition_of("e")
    other = next(name for name in "abcd" if node.region.partition_of(name) != number)
    released = asyncio.Event()

    async def hang(call):
        if "append" in call.name and call.arguments[:2] == (topics.STATE, number):
            await released.wait()

    node.on_call = hang
    hanging = []
    for limit_s in (0.5, 0.1, 0.1):
        hanging.append(node.region.world.spawn(post(node, put("e", {}))))
        await asyncio.sleep(0.05)
        async with asyncio.timeout(limit_s):
            assert await post(node, put(other, {})) == 200
        await asyncio.sleep(0.5)

    assert not hanging[0].done()
    released.set()
    assert await asyncio.gather(*hanging) == [200] * 3


async def test_each_write_of_a_round_keeps_its_own_trace(node):
    traces = [f"00-{number:032}-{number:016}-01" for number in range(1, 7)]
    headers = [{"traceparent": t} | (new_key() if n % 2 else {}) for n, t in enumerate(traces)]

    answers = await asyncio.gather(*(node.post("/state", put("e", {}), own) for own in headers))

    records = {r.offset: r for r in node.region.stored(topics.STATE, node.region.partition_of("e"))}
    for trace, (_, answer) in zip(traces, answers, strict=True):
        assert ("traceparent", trace.encode()) in records[answer["stored"][0]["offset"]].headers


@pytest.mark.parametrize(("bound", "value"), [("CHANGES_MAX", 3), ("BYTES_MAX", 250)])
async def test_a_round_is_bounded(node, appends, monkeypatch, bound, value):
    monkeypatch.setattr(rounds, bound, value)

    await asyncio.gather(*(post(node, put("e", {"text": "x" * 100})) for _ in range(12)))

    assert (sum(appends), max(appends)) == (12, 3)


@pytest.mark.long_except("0.03-change0")
@pytest.mark.parametrize("change", [{"document": {}}, {"add": {"/n": 1}}, {"ttl_s": 9}])
@pytest.mark.parametrize("delay_s", [0.002, 0.03])
async def test_writers_that_come_back_join_in_one_round(node, appends, change, delay_s):
    node.region.kafka.delay_s = lambda: delay_s

    async def write(number):
        await asyncio.sleep(number * delay_s)
        for _ in range(14):
            await post(node, {"entity": "e", **change})
            await asyncio.sleep(number / 2_000)

    await asyncio.gather(*map(write, range(8)))

    assert appends.count(8) >= 4


def test_a_lone_writer_waits_for_nobody():
    gathering = Gathering()
    for number in range(200):
        gathering.note_answer(number / 100, took_s=0.01)
        gathering.note_request(number / 100)

        assert gathering.wait_s(number / 100) == 0


def test_a_quick_round_waits_only_briefly_for_a_crowd():
    gathering = Gathering()
    for _ in range(200):
        gathering.note_answer(0, took_s=0.002)
    for _ in range(100):
        gathering.note_request(0)

    assert gathering.wait_s(0) == pytest.approx(0.004)


@pytest.mark.parametrize("round_s", [0.005, 0.02, 0.05])
def test_no_round_waits_for_writers_that_come_at_random(round_s):
    dice, gathering, waits_s = Random(0), Gathering(), []
    next_s, taken_count = 0.0, 0
    for number in range(1, 500):
        now_s, arrived_count = number * round_s, 0
        while next_s < now_s:
            gathering.note_request(next_s)
            next_s += dice.expovariate(200)
            arrived_count += 1
        for _ in range(taken_count):
            gathering.note_answer(now_s, round_s)
        waits_s.append(gathering.wait_s(now_s))
        taken_count = arrived_count

    assert sum(map(bool, waits_s)) < 5
