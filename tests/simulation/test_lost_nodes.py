"""What one node answers while its sibling, its writer or its place in the group is lost."""

import asyncio
import time

import pytest

from schemas.errors import LogUnavailableError, OutcomeUnknownError
from schemas.log_trouble import LogTruncatedError
from schemas.partitioning import partition_of
from streams import topics
from streams.state.queries.search import Search
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.waiting import pause_s

REPLACED_S = 8  # the session timeout, a rebalance and a recovery
IDS = [next(id_ for id_ in "abcdefgh" if partition_of(id_, 2) == number) for number in (0, 1)]
VM = IDS[1]
ADD = {"entity": VM, "add": {"/n": 1}}
KEYED = {"Idempotency-Key": "once"}


@pytest.fixture
async def east():
    settings = LEAN | {"state": {"partition_count": 2, "indexes": ["/on"]}}
    async with World(["east"], node_count=2, settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        await pause_s(2)
        changes = [{"entity": id_, "document": {"on": True, "n": 0}} for id_ in IDS]
        await world["east"].node.post("/state", {"changes": changes})
        await pause_s(0.5)
        yield world["east"]


def other_and_owner(east):
    return sorted(east.nodes, key=lambda node: 1 in node.manager.assigned)


async def counts_at(node):
    """Return the VM's counter as a read, a list, a page and an indexed query show it."""
    paths = ("/state", "/state?limit=5", "/state?where=/on=true")
    read, *lists = await asyncio.gather(node.read(f"/state/{VM}"), *map(node.lines, paths))
    for lines in lists:
        assert sorted(line.get("entity", "") for line in lines) == sorted(IDS), lines
    found = [read, *(line for lines in lists for line in lines if line["entity"] == VM)]
    return {one["document"]["n"] for one in found}


def delay(node, name, seconds):
    async def on_call(call):
        if call.name == name and not call.is_done:
            await pause_s(seconds)

    node.on_call = on_call


@pytest.mark.parametrize("fault", ["pause", "unplug"])
async def test_requests_to_a_silent_node_end_when_it_is_replaced(east, fault):
    other, owner = other_and_owner(east)
    both = {"changes": [{"entity": id_, "add": {"/m": 1}} for id_ in IDS]}
    getattr(owner, fault)()

    async with asyncio.timeout(REPLACED_S):
        counts, (status, _), _ = await asyncio.gather(
            counts_at(other), other.post("/state", both), other.post("/state/verify")
        )

    assert (counts, status) == ({0}, 200)
    await pause_s(1)
    assert [line["document"]["m"] for line in await other.lines("/state")] == [1, 1]


@pytest.mark.parametrize("headers", [{}, KEYED])
async def test_a_write_that_a_silent_node_may_have_stored_is_not_sent_again(east, headers):
    other, owner = other_and_owner(east)

    async def freeze_once_stored(call):
        if "append" in call.name and call.is_done and "/n" in repr(call.arguments):
            owner.pause()

    owner.on_call = freeze_once_stored
    async with asyncio.timeout(REPLACED_S):
        _, body = await other.post("/state", ADD, headers)

    assert (body["error"]["reason"], body["maybe_stored"]) == ("OutcomeUnknown", [0])
    assert await counts_at(other) == {1}


@pytest.mark.long
async def test_a_watch_ends_at_a_node_whose_own_partitions_stay(east):
    _, owner = other_and_owner(east)
    stateless = east.launch(state={"enabled": False})
    await east.settled()
    async with east.world.http.get(f"{stateless.url}/watch?partitions=1") as watch:
        owner.pause()
        async with asyncio.timeout(REPLACED_S):
            assert "watch again" in await watch.text()


@pytest.mark.long
async def test_requests_are_held_during_a_recovery(east):
    other, owner = other_and_owner(east)
    delay(other, "open_writer_of", 2)
    await owner.stop()

    counts, (status, _) = await asyncio.gather(counts_at(other), other.post("/state", ADD, KEYED))

    assert counts <= {0, 1}
    assert status == 200


async def test_held_requests_are_bounded_and_leave_room_for_other_partitions(east):
    other, owner = other_and_owner(east)
    delay(other, "open_writer_of", 20)
    await owner.stop()
    began_s = time.monotonic()
    crowd = asyncio.gather(*(other.get(f"/state/{VM}") for _ in range(80)))
    await pause_s(1)

    await asyncio.wait_for(other.read(f"/state/{IDS[0]}"), 0.5)

    assert {body["error"]["reason"] for _, body in await crowd} == {"PartitionNotHeld"}
    assert time.monotonic() - began_s < 5


@pytest.mark.long
async def test_reads_go_on_without_kafka_but_keep_their_bounds(east):
    other, owner = other_and_owner(east)
    east.kafka.outage = Outage.SILENT
    owner.manager.get(1)._lifecycle.lose(OutcomeUnknownError("the transaction timed out"))

    for node in [other, owner] * 3:
        await pause_s(3)
        assert await asyncio.wait_for(counts_at(node), 0.5) == {0}
    _, body = await other.get(f"/state/{VM}?max_staleness_s=5&on_stale=fail")
    assert body["error"]["reason"] == "NotYet"
    other.pause()
    await asyncio.wait_for(owner.read(f"/state/{VM}"), 1)
    east.kafka.outage = None


@pytest.mark.long
async def test_after_a_timeout_conditions_wait_for_the_group_and_for_the_log(east):
    _, owner = other_and_owner(east)
    condition = {"If-Match": (await owner.read(f"/state/{VM}"))["etag"]}
    calls = []

    async def lose_answers(call):
        calls.append(call.name)
        if call.is_done and call.name == "group.heartbeat":
            raise LogUnavailableError("the coordinator is silent")
        if call.is_done and "append" in call.name and "/n" in repr(call.arguments):
            raise OutcomeUnknownError("the transaction timed out")

    owner.on_call = lose_answers
    answers = [await owner.post("/state", ADD, condition) for _ in range(2)]
    await pause_s(3)

    assert [body["error"]["reason"] for _, body in answers] == [
        "OutcomeUnknown",
        "PartitionNotHeld",
    ]
    assert "open_writer_of" not in calls
    assert await counts_at(owner) <= {0, 1}
    delay(owner, "open_writer_of", 1)
    assert (await owner.post("/state", ADD, condition))[0] == 412
    assert await counts_at(owner) == {1}


async def test_a_partition_whose_log_is_in_trouble_is_not_read(east):
    _, owner = other_and_owner(east)

    await owner.manager.get(1).checks.stop(LogTruncatedError(topics.STATE, 1, 9, 5))

    assert (await owner.get(f"/state/{VM}"))[0] == 503


async def write_at_successor(other):
    await pause_s(REPLACED_S)
    assert (await other.post("/state", ADD, KEYED))[0] == 200
    assert await counts_at(other) == {1}


async def test_a_replaced_node_that_resumes_does_not_answer_from_old_memory(east):
    other, owner = other_and_owner(east)
    await counts_at(owner)
    owner.pause()
    await write_at_successor(other)
    east.kafka.delay_s = lambda: 0.02

    owner.resume()

    assert await counts_at(owner) == {1}


@pytest.mark.long
async def test_a_replaced_node_without_kafka_ends_its_watches_and_forwards(east):
    other, owner = other_and_owner(east)
    async with east.world.http.get(f"{owner.url}/watch?partitions=1") as watch:
        owner.reaches_kafka = False
        await write_at_successor(other)
        assert "watch again" in await asyncio.wait_for(watch.text(), 2)

    assert await counts_at(owner) == {1}
    assert (await owner.post("/state", ADD, {"Idempotency-Key": "again"}))[0] == 200
    owner.reaches_kafka = True
    await east.settled()
    assert await counts_at(owner) == {2}


async def test_a_replaced_node_that_gets_its_partition_back_recovers_it_first(east, monkeypatch):
    other, owner = other_and_owner(east)
    owner.pause()
    await write_at_successor(other)

    async def reach_only_the_group(call):
        if not call.name.startswith("group."):
            await has_rejoined.wait()

    has_rejoined = asyncio.Event()
    owner.on_call = reach_only_the_group
    monkeypatch.setattr(owner.manager.view.staleness, "age_s", lambda *_: 0)  # so it asks nobody
    east.group.place({other.name: [0], owner.name: [1]})
    owner.resume()
    await pause_s(2)
    asyncio.get_running_loop().call_later(1, has_rejoined.set)

    assert await counts_at(owner) == {1}


async def test_a_node_gets_back_what_it_gave_up_on_wrong_news(east):
    other, owner = other_and_owner(east)
    assignor = other.app.transport.assignor
    assignor.owners = dict.fromkeys((0, 1), assignor.owners[0])
    other.manager.generation += 100  # as if of a group that has been recreated since
    delay(owner, "group.heartbeat", 0.3)

    assert await counts_at(owner) == {0}
    assert "partitions.replaced" in [entry["event"] for _, _, entry in east.world.events]


async def test_a_batch_whose_gap_cannot_be_read_is_applied_by_a_recovery(east):
    _, owner = other_and_owner(east)
    partition = owner.manager.active[1]

    async def time_out(*_):
        raise LogUnavailableError("Kafka did not answer")

    partition._applier._apply_run = time_out
    _, answer = await owner.post("/state", ADD)
    await pause_s(3)

    east.world.check()
    assert answer["error"]["reason"] == "OutcomeUnknown"
    assert await counts_at(owner) == {1}


async def test_a_snapshot_from_a_clock_that_was_ahead_hides_no_live_entity(east, monkeypatch):
    other, owner = other_and_owner(east)
    host = {"entity": VM, "document": {"on": True, "n": 1}}
    await owner.post("/state", host | {"ttl_s": 10_000})
    with monkeypatch.context() as ahead:
        ahead.setattr(east.cluster, "_wall_ms", lambda: int(time.time() + 3_600) * 1_000)
        await pause_s(3)
        await owner.manager.active[1].snapshot()
    await pause_s(3)
    entity = next(id_ for id_ in "stuvwxyz" if partition_of(id_, 2) == 1)
    await owner.post("/state", host | {"entity": entity, "ttl_s": 3_000})

    owner.kill()
    await pause_s(REPLACED_S)

    assert (await other.get(f"/state/{entity}"))[0] == 200


@pytest.mark.long_except("limit=20000-30")
@pytest.mark.parametrize(("query", "count"), [("limit=20", 20), ("limit=20000", 30)])
async def test_a_page_goes_on_when_a_node_is_lost_midway(east, monkeypatch, query, count):
    other, owner = other_and_owner(east)
    ids = [f"vm-{number:02}" for number in range(30)]
    await other.post("/state", {"changes": [{"entity": id_, "document": {}} for id_ in ids]})
    await pause_s(0.5)
    find = Search.find

    async def find_until_lost(search, *arguments):
        async for entity in find(search, *arguments):
            if search._view is owner.manager.view and entity.entity_id > "vm-10":
                await pause_s(0.1)
                owner.unplug()
            yield entity

    monkeypatch.setattr(Search, "find", find_until_lost)
    monkeypatch.setattr("streams.web.state.listing.CHUNK_BYTES", 1)
    lines = await asyncio.wait_for(other.lines(f"/state?prefix=vm-&{query}"), REPLACED_S)

    assert [line.get("entity") for line in lines] == ids[:count]
