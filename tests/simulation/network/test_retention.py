"""Time alone loses no change: nodes delete what is old and in a snapshot, and Kafka nothing."""

import asyncio
import contextlib
import shlex
import time

import pytest

from connectors.log import NewRecord
from schemas.errors import LogUnavailableError
from streams import topics
from streams.federation.levels import START
from streams.security.audit import write_act
from streams.state.partitions.appending.detour import Detour
from streams.state.records.dead_letters import read_dead_letter
from streams.state.retention import lifting, trimming
from tests.harness import virtual_time
from tests.harness.conversions import faust_json
from tests.harness.erasures import erase
from tests.harness.events import event, put
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import web_world

DAY_S = 86_400
WEEK = "604800000"
LIFTED = "9000000000168"
ROUND_S = 10
NEWER_SCHEMA = b"\xc3\x01" + bytes(range(8))


@pytest.fixture
def move_clocks(monkeypatch):
    """Return what moves the clocks of all nodes and brokers forward. Rounds are shorter, too."""
    monkeypatch.setattr(trimming, "INTERVAL_S", ROUND_S)
    monkeypatch.setattr(lifting, "INTERVAL_S", ROUND_S)

    def move(days):
        monkeypatch.setattr(virtual_time, "WALL_S", virtual_time.WALL_S + int(days * DAY_S))

    return move


pytestmark = pytest.mark.usefixtures("move_clocks")


@contextlib.asynccontextmanager
async def regions(names, prepare=lambda _region: None, partition_count=1, node_count=1):
    async with web_world(list(names), Timers.BESIDE_STATE, node_count=node_count) as world:
        for region in world:
            region.configure(state={"partition_count": partition_count, "snapshot_interval_s": 3})
            prepare(region)
        await world.start()
        yield world


async def rounds(count):
    await asyncio.sleep(count * ROUND_S + 1)


async def apply_kafkas_retention(region):
    for topic in topics.APPLIED:
        expired_ms = time.time() * 1_000 - int(retention(region, topic))
        numbers = range(len(region.cluster.offsets(topic)))
        ends = await region.open_log().offsets_at(topic, dict.fromkeys(numbers, expired_ms))
        for number, end in ends.items():
            region.cluster.truncate(topic, number, end)


def retention(region, topic=topics.STATE):
    return region.cluster.inspect(topic).effective_settings["retention.ms"]


async def set_retention(region, value):
    for topic in topics.APPLIED:
        await region.open_log().alter_topic_settings(topic, {"retention.ms": value})


def holds(region, text, topic=topics.STATE, partition=0):
    return any(text in (record.value or b"") for record in region.stored(topic, partition))


async def risks(region):
    _, status = await region.node.get("/status")
    return [one for one in status["problems"] if one["kind"] == "retention_risk"]


async def follow_remedy(region, problem):
    words = shlex.split(problem["remedy"].partition("kafka-configs.sh")[2])
    name, value = words[words.index("--add-config") + 1].split("=")
    topic = words[words.index("--entity-name") + 1]
    await region.open_log().alter_topic_settings(topic, {name: value})


@pytest.mark.parametrize("days", [8, 30])
async def test_a_new_region_that_was_off_starts_whole_and_its_peer_gets_all(move_clocks, days):
    async with regions("ab", partition_count=2) as world:
        a, b = world
        await b.node.write({"entity": "gone", "document": {}}, {"entity": "n", "add": {"/n": 1}})
        await asyncio.sleep(1)
        b.kill()
        await a.node.write(*({"entity": f"e/{n}", "document": {"n": n}} for n in range(10)))
        await a.node.write({"entity": "gone", "document": None}, {"entity": "n", "add": {"/n": 2}})
        a.kill()

        move_clocks(days)
        for region in world:
            await apply_kafkas_retention(region)
        await world.start()
        await asyncio.sleep(10)

        for region in world:
            documents = [await region.document(f"e/{n}") for n in range(10)]
            assert documents == [{"n": n} for n in range(10)]
            assert [await region.document(name) for name in ("gone", "n")] == [None, {"n": 3}]
            assert await risks(region) == []
        assert [entry for _, _, entry in world.events if entry["event"] == "topic.weaker"] == []


async def test_a_backlog_is_applied_but_a_conversion_after_a_week_is_set_aside(move_clocks):
    async with regions("a") as (a,):
        await a.stop()
        as_json = NewRecord(b"json", b'{"entity": "json", "document": {"name": "Ann"}}')
        unconverted = NewRecord(b"e", faust_json(document={"name": "Bo"}))
        await a.open_log().append(topics.STATE, 0, [as_json, unconverted])

        move_clocks(8)
        await a.start()
        await asyncio.sleep(1)

        (letter,) = (read_dead_letter(record.value) for record in a.stored(topics.DEADLETTER))
        assert (letter["reason"], b"Bo" in letter["value"]) == ("StampTooOld", True)
        assert await a.document("json") == {"name": "Ann"}


async def test_only_old_records_go_and_a_peer_that_was_behind_takes_the_state(move_clocks):
    async with regions("ab", lambda region: region.kafka.use_protocol()) as world:
        a, b = world
        await b.node.write({"entity": "theirs", "document": {"v": "copied"}})
        await asyncio.sleep(1)
        b.kill()
        await a.node.write({"entity": "old", "document": {"v": "older"}})
        move_clocks(2)
        await a.node.write({"entity": "new", "document": {"v": "newer"}})
        await rounds(2)
        assert holds(a, b"older")
        assert holds(a, b"copied", topics.REPLICA)

        move_clocks(5.1)
        await rounds(1)

        assert (holds(a, b"older"), holds(a, b"newer")) == (False, True)
        start, end = a.cluster.offsets(topics.REPLICA)[0]
        assert end == start + 1, "only the marker that closes the segment is left"
        await rounds(3)
        assert a.cluster.offsets(topics.REPLICA)[0][0] > start, "a marker expires, too"
        a.kill()
        await world.start()
        await b.node.write({"entity": "later", "document": {"v": "later"}})
        await asyncio.sleep(10)
        for region in world:
            found = [await region.document(name) for name in ("theirs", "old", "new", "later")]
            assert [one["v"] for one in found] == ["copied", "older", "newer", "later"]


async def test_a_snapshot_must_be_a_round_old(move_clocks):
    async with regions("a") as (a,):
        await a.node.write({"entity": "e", "document": {"v": "older"}})
        a.kill()
        move_clocks(8)
        await a.start()

        await rounds(1)
        assert holds(a, b"older")
        await rounds(1)
        assert not holds(a, b"older")


async def test_a_paused_partition_keeps_what_it_has_not_applied_and_says_so(move_clocks):
    async with regions("a") as (a,):
        await a.node.write({"entity": "e", "document": {"v": "applied"}})
        await a.open_log().append(topics.STATE, 0, [NewRecord(None, NEWER_SCHEMA)])
        await a.produce({"entity": "p/1", "document": {"v": "waiting"}})
        await rounds(1)
        move_clocks(8)
        await rounds(2)

        assert (holds(a, b"applied"), holds(a, NEWER_SCHEMA)) == (False, True)
        (problem,) = await risks(a)
        assert "stay in dwcp.state/0" in problem["cause"]


async def test_a_misplaced_change_stays_until_it_is_rerouted(move_clocks, monkeypatch):
    async def fail(_detour):
        raise LogUnavailableError("its target has no leader")

    monkeypatch.setattr(Detour, "_round", fail)
    async with regions("a", partition_count=2) as (a,):
        wrong = 1 - a.partition_of("astray")
        record = NewRecord(None, event(put("astray", origin_region="a", hybrid_timestamp=None)))
        (offset,) = await a.open_log().append(topics.STATE, wrong, [record])
        await rounds(1)
        move_clocks(8)
        await rounds(3)

        assert a.cluster.offsets(topics.STATE)[wrong][0] == offset


async def test_an_added_partition_is_trimmed_too(move_clocks):
    async with regions("a") as (a,):
        a.cluster.grow(topics.STATE, 2)
        record = NewRecord(None, event(put("astray", origin_region="a", hybrid_timestamp=None)))
        await a.open_log().append(topics.STATE, 1, [record])
        await rounds(2)
        assert holds(a, b"astray", partition=1)

        move_clocks(8)
        await rounds(1)

        assert not holds(a, b"astray", partition=1)
        assert await a.document("astray") is not None


async def test_a_zombie_deletes_nothing_that_its_successor_needs(move_clocks):
    async with regions("a", node_count=2) as (a,):
        zombie = a.owner(0).manager.get(0)
        await zombie.snapshot()
        await a.move(0, leaves_zombie=True)
        record = NewRecord(None, event(put("unsaved", origin_region="a", hybrid_timestamp=None)))
        await a.open_log().append(topics.STATE, 0, [record])
        await zombie.catch_up()
        move_clocks(8)
        await zombie.log_writer.mark()

        for _ in range(2):
            await zombie.trimmer.trim({topics.STATE: int(WEEK)})

        assert a.cluster.offsets(topics.STATE)[0][0] > 0
        assert holds(a, b"unsaved")


async def test_the_lift_waits_for_every_node_and_a_rollback_is_told_its_step():
    async def note_start(**level):
        await write_act(a.open_log(), "a", time.time(), {"node": "a-9", "act": START, **level}, {})
        await rounds(1)

    async with web_world(["a"]) as (a,):
        await a.open_log().create_topics(topics.topic_specs(topics.TopicSettings(4)))
        a.configure(state={"partition_count": 4})
        await note_start()
        await a.start()
        assert retention(a) == WEEK
        assert ["upgrade a-9" in one["cause"] for one in await risks(a)] == [True, True]

        await note_start(level=3)
        assert (retention(a), await risks(a)) == (LIFTED, [])

        await note_start()
        for problem in await risks(a):
            await follow_remedy(a, problem)
        await rounds(1)
        assert retention(a) == retention(a, topics.REPLICA) == WEEK


@pytest.mark.parametrize(
    ("obstacle", "names", "told"),
    [
        ("undeletable_topics", topics.APPLIED, "DELETE on topic dwcp.state"),
        ("refused_settings", ["retention.ms"], "retention.ms is not accepted"),
    ],
)
async def test_an_obstacle_keeps_the_retention_until_it_is_gone(obstacle, names, told):
    async with regions("a", lambda a: getattr(a.cluster, obstacle).update(names)) as (a,):
        problem, _ = await risks(a)
        assert (retention(a), problem["severity"]) == (WEEK, "warning")
        assert told in problem["cause"]
        assert "dwcp kafka acls" in problem["remedy"]

        getattr(a.cluster, obstacle).clear()
        await rounds(1)

        assert (retention(a, topics.REPLICA), await risks(a)) == (LIFTED, [])


async def test_an_erasure_has_its_date_until_trims_stop_working(move_clocks):
    async def days_left():
        _, report = await erase(a.node, "p/1")
        (row,) = (row for row in report["readable"] if row["topic"] == topics.STATE)
        return row["gone_by_s"] and round((row["gone_by_s"] - time.time()) / DAY_S)

    async with regions("a") as (a,):
        a.cluster.default_settings["segment.ms"] = WEEK
        await a.node.write({"entity": "p/1", "document": {"name": "Ann"}})
        assert (retention(a), await days_left()) == (LIFTED, 14)

        a.cluster.undeletable_topics.add(topics.STATE)
        await rounds(1)
        (problem,) = await risks(a)
        assert problem["cause"].startswith("dwcp.state grows and keeps erased data")
        assert problem["remedy"].endswith(f"retention.ms={WEEK}")
        move_clocks(8)
        assert await days_left() is None


@pytest.mark.parametrize(
    ("value", "problem_count"), [("-1", 0), ("2592000000", 2), ("86400000", 2), (WEEK, 2)]
)
async def test_an_operators_retention_stays_and_nodes_delete_nothing(
    move_clocks, value, problem_count
):
    async with regions("a") as (a,):
        await a.node.write({"entity": "e", "document": {"v": "older"}})
        await set_retention(a, value)
        if value != WEEK:  # a start cannot tell that from what every release has set
            await a.restart()
        move_clocks(8)
        await rounds(3)

        assert (retention(a), holds(a, b"older")) == (value, True)
        problems = await risks(a)
        assert len(problems) == problem_count
        for problem in problems:
            await follow_remedy(a, problem)
        await asyncio.sleep(61)
        assert (retention(a), await risks(a)) == (LIFTED if problems else value, [])


async def test_the_last_node_that_starts_sets_the_hours(move_clocks):
    async with regions("a") as (a,):
        await a.node.write({"entity": "e", "document": {"v": "older"}})
        a.launch(state={"retention_hours": 240})
        await a.settled()
        move_clocks(8)
        await rounds(3)

        assert (retention(a), holds(a, b"older")) == ("9000000000240", True)
