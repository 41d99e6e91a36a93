"""A node's restrictions bind its whole region, until it announces others or is retired."""

import asyncio
import json
import time

import pytest
from click.testing import CliRunner
from dwcp_client import Client

from connectors.log import NewRecord, TopicSpec
from dwcp.cli import main
from streams import topics
from streams.security.announcements import PREFIX
from streams.security.gate import Restrictions
from streams.security.io.lease import LEASE_S, NOTICE_S
from tests.harness.simulated.nodes.world import LEAN, OFF, Timers, World, merged

STRICT = {"residency": {"key_spaces": {"patients": []}}}
PRIVATE = {"state": {"replicated": False}}
PAYMENTS = {"residency": {"topics": {"payments": []}}}
ON = {"enabled": True}
SMALL = merged(LEAN, {"state": {"partition_count": 2}})
SIMILAR = pytest.mark.long("the same test with its first parameter")


@pytest.fixture
async def world():
    async with World(["a", "b"], settings=SMALL, rare=Timers.BESIDE_STATE) as world:
        yield world


async def add_node(region, slot=None, **sections):
    node = region.launch(slot, **sections)
    await region.settled()
    return node


async def write(node, *key_spaces):
    async with Client([node.url]) as dwcp:
        for key_space in key_spaces:
            for number in range(4):
                await dwcp.put(f"{key_space}/{number}", {"name": "Ann"}, type="person")


async def served(region):
    await asyncio.sleep(3)
    return {line["entity"] for line in await region.node.lines("/state")}


def ids(*key_spaces):
    return {f"{key_space}/{number}" for key_space in key_spaces for number in range(4)}


def problems(node):
    rows = node.product.verdict()["problems"]
    return [row for row in rows if row["kind"].startswith("restriction")]


def restricts(node):
    return bool(node.membership.residency.key_spaces)


def hold_settings(node):
    """Let a node read all topics but `dwcp.settings`, until the returned event is set."""
    released = asyncio.Event()

    async def on_call(call):
        if topics.SETTINGS in call.arguments:
            await released.wait()

    node.on_call = on_call
    return released


@pytest.mark.long
async def test_a_node_whose_file_lacks_a_rule_follows_it(world):
    a, b = world
    await world.start()
    strict = await add_node(a, **STRICT)
    await write(strict, "patients", "orders")

    assert await served(b) == ids("orders")
    assert b.node.membership.directory.entries["a"].key_spaces == {"patients": ()}
    for node in a.nodes:
        assert node.product.verdict()["health"] == "ok"
        assert [row["cause"] for row in problems(node)] == [
            "the stricter restrictions of a-1 (residency.key_spaces.patients) bind a-0",
            "the rules of a differ from those of b: residency.key_spaces.patients",
        ]


async def test_state_waits_while_one_node_keeps_it_private(world):
    a, b = world
    await world.start()
    private = await add_node(a, **PRIVATE)
    await write(private, "orders")
    assert await served(b) == set()
    for node in (*a.nodes, b.node):
        assert (await node.post("/state/verify"))[0] == 200
    assert await served(b) == set()

    await private.stop()
    await add_node(a)
    await asyncio.sleep(3)
    assert await served(b) == ids("orders")


@pytest.mark.long
@pytest.mark.parametrize("file", [STRICT, pytest.param(PRIVATE, marks=SIMILAR)])
async def test_a_node_that_cannot_read_the_announcement_ships_no_change(world, file):
    a, b = world
    await world.start()
    released = hold_settings(a.node)
    strict = await add_node(a, **file)
    await write(strict, "patients")
    assert await served(b) == set()

    released.set()
    await write(strict, "orders")
    assert await served(b) == (ids("orders") if file is STRICT else set())


async def test_a_node_that_cannot_read_the_announcement_mirrors_no_record(world):
    a, b = world
    world.settings = merged(SMALL, {"mirror": {"enabled": True}})
    b.configure(mirror={"topics": [{"from": "a", "topic": name} for name in ("payments", "news")]})
    log = a.open_log()
    await log.create_topics([TopicSpec("payments", 1, 1, {}), TopicSpec("news", 1, 1, {})])
    await log.append("payments", 0, [NewRecord(None, b"before")])

    def copied(topic):
        return [record.value for record in b.cluster.read_uncommitted((f"a.{topic}", 0))]

    await world.start()
    await world.until(lambda: b.cluster.has("a.payments", 0) and copied("payments"), 30, "copy")
    released = hold_settings(a.node)
    await add_node(a, **PAYMENTS, link=OFF, state=OFF, mirror=OFF)  # so that the session stays
    await log.append("payments", 0, [NewRecord(None, b"after")])
    await asyncio.sleep(5)
    released.set()
    await log.append("news", 0, [NewRecord(None, b"after")])
    await world.until(lambda: copied("news"), 30, "copy")
    await asyncio.sleep(2)
    assert copied("payments") == [b"before"]


async def test_a_starting_node_follows_a_dead_one_until_that_is_retired(world):
    a, b = world
    await asyncio.gather(add_node(a, 1, **STRICT), b.start())
    a.kill()
    loose = await add_node(a, 0)
    await write(loose, "patients")
    assert await served(b) == set()
    assert "`dwcp federation leave --node a-1`" in problems(loose)[0]["remedy"]

    words = ["federation", "leave", "--node", "a-1", "--url", loose.url, "--json"]
    result = await asyncio.to_thread(CliRunner().invoke, main, words)
    assert json.loads(result.stdout) == {"region": "a", "retired": ["a-1"]}
    await write(loose, "patients")
    assert await served(b) == ids("patients")
    assert problems(loose) == []


async def test_a_running_node_cannot_be_retired(world):
    a = world["a"]
    loose, _ = await asyncio.gather(add_node(a), add_node(a, **STRICT))
    status, answer = await loose.post("/federation/retire", {"nodes": ["a-1"]})
    assert (status, "it runs" in json.dumps(answer)) == (400, True)
    assert restricts(loose)


@pytest.mark.long
async def test_a_rolling_restart_loosens_a_rule(world):
    a, b = world
    first, second, _ = await asyncio.gather(add_node(a, **STRICT), add_node(a, **STRICT), b.start())
    await first.stop()
    first = await add_node(a)
    await second.stop()
    await a.settled()
    assert restricts(first)

    await add_node(a)
    await write(first, "patients")
    assert await served(b) == ids("patients")
    assert [problems(node) for node in (*a.nodes, b.node)] == [[], [], []]


@pytest.mark.parametrize(
    ("slot", "name"),
    [(0, "a-0"), pytest.param(1, "a-0", marks=SIMILAR), pytest.param(0, "renamed", marks=SIMILAR)],
    ids=["restarted", "moved", "renamed"],
)
async def test_the_only_node_loosens_at_once(world, slot, name):
    """Also for what was written while it was down, which a gap would withhold for good."""
    a, b = world
    a.listed = [f"{a.subnet}.{host}:7400" for host in (1, 2)]
    await add_node(a, **STRICT)
    await write(a.node, "patients")
    await a.stop()
    await b.start()

    async def retire_slowly(call):
        if call.name == "append" and call.arguments[0] == topics.SETTINGS and not call.is_done:
            await asyncio.sleep(2)

    a.launch(slot, node=name).on_call = retire_slowly
    await a.settled()
    assert await served(b) == ids("patients")


async def test_nodes_with_one_name_do_not_replace_each_other(world):
    a = world["a"]
    strict = await add_node(a, node="twin", **STRICT)
    loose = await add_node(a, node="twin")
    assert restricts(loose)
    await a.stop()
    loose = await add_node(a, loose.slot, node="twin")
    assert restricts(loose)

    await add_node(a, strict.slot, node="twin")
    await world.until(lambda: not restricts(loose), 1, "looser rule")


async def test_a_mirror_in_another_group_replaces_no_node(world):
    a = world["a"]
    await (await add_node(a, **STRICT)).stop()
    a.peers = []
    alone = {"group": {"id": "dwcp-a-mirror"}, "state": {"enabled": False}}
    await add_node(a, node="a-0", mirror={"enabled": True}, **alone)
    assert restricts(await add_node(a))


async def test_running_nodes_store_lost_announcements_again(world):
    a = world["a"]
    loose, strict = await asyncio.gather(add_node(a), add_node(a, **STRICT))
    await strict.stop()
    a.cluster.recreate(topics.SETTINGS)
    await asyncio.sleep(10)
    assert restricts(loose)
    await loose.stop()
    assert restricts(await add_node(a))


async def test_changes_flow_while_the_settings_are_deleted(world):
    a, b = world
    await asyncio.gather(add_node(a, **STRICT), b.start())
    await asyncio.sleep(1)
    a.cluster.delete(topics.SETTINGS)
    await asyncio.sleep(LEASE_S)
    await write(a.node, "patients", "orders")
    assert await served(b) == ids("orders")


async def test_only_a_new_rule_delays_a_start(world):
    async def start_s():
        began_s = time.monotonic()
        node = await world["a"].launch(**STRICT).ready()
        ready_s = time.monotonic()
        await node.stop()
        return ready_s - began_s

    assert await start_s() - await start_s() == pytest.approx(NOTICE_S, abs=0.5)


async def test_changes_cost_no_request_for_the_settings(world):
    await world.start()
    calls = []

    async def note(call):
        calls.append(call)

    world["a"].node.on_call = note
    began_s = time.monotonic()
    for _ in range(10):
        await write(world["a"].node, "orders")
        await asyncio.sleep(0.1)
    asked = [call for call in calls if call == ("end_offsets", (topics.SETTINGS,), True)]
    assert len(asked) <= (time.monotonic() - began_s) / LEASE_S + 2


async def test_changes_flow_while_no_broker_leads_the_settings(world):
    a, b = world
    await (await add_node(a, **PAYMENTS)).stop()  # its successor retires its rule
    await asyncio.gather(add_node(a, **STRICT), b.start())
    await asyncio.sleep(1)
    a.cluster.leaderless.add((topics.SETTINGS, 0))
    await asyncio.sleep(LEASE_S)
    await write(a.node, "orders")
    await asyncio.sleep(10)  # one request for the topic's end has to fail
    assert await served(b) == ids("orders")


@pytest.mark.parametrize("is_deleted", [False, pytest.param(True, marks=SIMILAR)])
async def test_a_node_that_missed_a_rule_sends_nothing_while_the_settings_are_closed(
    world, is_deleted
):
    """The announcer is in another group, so that no rebalance tells of it either."""
    a, b = world
    await world.start()
    released = hold_settings(a.node)
    alone = {"group": {"id": "dwcp-a-mirror"}, "state": OFF, "link": OFF, "mirror": ON}
    await add_node(a, **STRICT, **alone)
    await write(a.node, "patients")
    if is_deleted:
        a.cluster.delete(topics.SETTINGS)
    else:
        a.cluster.leaderless.add((topics.SETTINGS, 0))
    released.set()
    await asyncio.sleep(9)
    assert await served(b) == set()


async def damage_announcement(region, change):
    log = region.open_log()
    stored = region.cluster.read_uncommitted((topics.SETTINGS, 0))
    *_, last = (record for record in stored if record.key.startswith(PREFIX.encode()))
    await log.append(topics.SETTINGS, 0, [NewRecord(last.key, change(last.value))])
    region.cluster.compact((topics.SETTINGS, 0))


async def test_an_unreadable_announcement_stops_everything_until_it_is_retired(world):
    a, b = world
    await (await add_node(a, 1, **STRICT)).stop()
    await damage_announcement(a, lambda value: value[:-1])
    await world.start()
    await write(a.node, "patients", "orders")
    assert await served(b) == set()
    (row,) = problems(a.node)[:1]
    assert (row["kind"], row["severity"]) == ("restrictions_unshared", "degraded")
    assert "`dwcp federation leave --node a-1`" in row["remedy"]

    assert (await a.node.post("/federation/retire", {"nodes": ["a-1"]}))[0] == 200
    assert await served(b) == ids("patients", "orders")
    assert problems(a.node) == []


async def test_a_running_node_mends_an_announcement_that_has_become_unreadable(world):
    a = world["a"]
    loose, strict = await asyncio.gather(add_node(a), add_node(a, **STRICT))
    await strict.stop()
    await damage_announcement(a, lambda value: value.replace(b"key_spaces", b"key_space"))
    await asyncio.sleep(1)
    await loose.stop()
    restrictions = (await add_node(a)).exchange.membership.residency.restrictions
    assert restrictions == Restrictions(key_spaces={"patients": ()})
