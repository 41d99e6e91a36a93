"""Several nodes in each region: partitions shared, moved, handed over; readers ask anyone."""

import asyncio
import contextlib
import json
import uuid
from typing import Any

import pytest
from click.testing import CliRunner
from dwcp_client import Client

from connectors.kafka.log import KafkaLog
from connectors.producer import StateProducer
from dwcp.cli.erase import erase
from dwcp.client.http import NodeAccess, get_json, get_lines
from dwcp.client.writes import write_changes
from dwcp.demo.cluster import DemoRegion
from dwcp.demo.node import NodeProcess
from streams.state.records.replication import Origin, read_origin
from streams.topics import REPLICA
from tests.harness.asking import WAIT_S, eventually, increment, until_document
from tests.harness.faults.signals import pause, resume
from tests.harness.regions import running_regions
from tests.harness.repository import ROOT
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s, until

PARTITIONS = 4
KEYS = ROOT / "clients" / "go" / "testdata" / "master-keys.json"
CONFIG = {
    "encryption": {"keys": str(KEYS), "key_spaces": ["patients"]},
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, broker_pool):
    folder = tmp_path_factory.mktemp("nodes")
    with running_regions(
        folder, node_count=2, make_broker=broker_pool.lend, node_config=CONFIG
    ) as cluster:
        yield cluster


async def ownership(node: NodeProcess) -> dict[str, Any]:
    found: dict[str, Any] = (await get_json(node.url, "/status"))["ownership"]
    return found


async def until_shared(nodes: list[NodeProcess], *counts: int) -> list[list[int]]:
    """Wait until the nodes hold so many partitions each, all of them together, and return which."""
    found: list[list[int]] = []

    async def are_shared() -> bool:
        found[:] = [(await ownership(node))["holds"] for node in nodes]
        is_whole = sorted(p for held in found for p in held) == list(range(PARTITIONS))
        return is_whole and sorted(map(len, found)) == sorted(counts)

    await eventually(are_shared, f"{counts} partitions at {[n.name for n in nodes]}", refusals=())
    return found


async def write(region: DemoRegion, prefix: str, count: int, value: Any) -> None:
    log = KafkaLog({"bootstrap_servers": region.broker.bootstrap})
    producer = StateProducer(log, region=region.name, name="test")
    async with producer as states:
        stored = [await states.put(f"{prefix}{i}", {"v": value}) for i in range(count)]
        await asyncio.gather(*stored)
    await log.close()


async def documents(node: NodeProcess, prefix: str) -> dict[str, Any]:
    lines = get_lines(node.url, "/state", {"prefix": prefix})
    return {line["entity"]: line["document"]["v"] async for line in lines}


async def until_all(node: NodeProcess, prefix: str, count: int, value: Any) -> None:
    expected = {f"{prefix}{i}": value for i in range(count)}

    async def are_there() -> bool:
        return await documents(node, prefix) == expected

    await eventually(are_there, f"{count} entities {prefix} = {value} at {node.name}")


def assert_in_order(region: DemoRegion) -> None:
    """Check the region's replica topic; a record may stand there again, for `merge` to drop."""
    for partition, records in StockKafka(region.broker.bootstrap).records(REPLICA).items():
        seen: set[Origin] = set()
        last: dict[str, int] = {}
        for record in records:
            origin = read_origin(record.headers)
            assert origin.partition == partition
            assert origin in seen or origin.offset > last.get(origin.region, -1)
            seen.add(origin)
            last[origin.region] = max(origin.offset, last.get(origin.region, -1))


@contextlib.asynccontextmanager
async def counting_exactly(node, peer):
    """Add under keys and increment under conditions during the block, then repeat every add."""
    register, *counters = (f"count/{uuid.uuid4()}" for _ in range(13))
    adds, keys, is_over = [{"entity": name, "add": {"/n": 1}} for name in counters], [], False

    async def count():
        while not is_over:
            keys.append(key := str(uuid.uuid4()))
            await write_changes(node.url, adds, NodeAccess(), key=key)
            await increment(node.url, register)
            await pause_s(0.1)

    await write_changes(node.url, [{"entity": register, "document": {"n": 0}}], NodeAccess())
    async with asyncio.TaskGroup() as clients:
        for _ in range(3):
            clients.create_task(count())
        await until(lambda: len(keys) > 6, WAIT_S, "the first counts")
        yield
        is_over = True
    for key in keys:
        token = (await write_changes(node.url, adds, NodeAccess(), key=key))["token"]
    for name in (register, *counters):
        await until_document(peer, f"{name}?token={token}", {"n": len(keys)})


async def test_nodes_share_partitions_and_each_answers_for_all(
    east: DemoRegion, west: DemoRegion
) -> None:
    held = await until_shared(east.nodes, 2, 2)
    await until_shared(west.nodes, 2, 2)
    await write(east, "a/", 40, 1)
    for node in (*east.nodes, *west.nodes):
        await until_all(node, "a/", 40, 1)
    for node in west.nodes:
        for i in range(8):
            assert (await get_json(node.url, f"/state/a/{i}"))["document"] == {"v": 1}

    owners = (await ownership(east.nodes[0]))["owners"]
    assert {p: owner["node"] for p, owner in owners.items()} == {
        str(p): node.name for node, held_ in zip(east.nodes, held, strict=True) for p in held_
    }
    assert owners == (await ownership(east.nodes[1]))["owners"]


async def test_a_watcher_at_one_node_sees_what_the_others_fold(west: DemoRegion) -> None:
    lines = get_lines(west.nodes[0].url, "/watch", {"prefix": "w/"})
    seen: set[str] = set()

    async def watch() -> None:
        async for line in lines:
            seen.add(line["entity"])

    watching = asyncio.ensure_future(watch())

    async def has_all() -> bool:
        await write(west, "w/", 12, 1)
        return len(seen) == 12

    await until(has_all, WAIT_S, "the watched entities")
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)


async def test_a_node_that_stops_hands_over_and_comes_back(
    east: DemoRegion, west: DemoRegion
) -> None:
    first, second = west.nodes
    await write(east, "b/", 40, 1)
    await until_all(first, "b/", 40, 1)
    before = (await get_json(first.url, "/status"))["restored"]
    await second.stop()
    await until_shared([first], 4)
    status = await get_json(first.url, "/status")
    assert status["restored"]["records_replayed"] <= before["records_replayed"] + 2  # snapshots
    await write(east, "b/", 40, 2)
    await until_all(first, "b/", 40, 2)

    await west.start_node(1)
    await until_shared(west.nodes, 2, 2)
    await write(east, "b/", 40, 3)
    for node in west.nodes:
        await until_all(node, "b/", 40, 3)
    assert_in_order(west)


@pytest.mark.long("the next test, and simulation/network/test_guarded_writes.py")
async def test_a_node_that_is_killed_is_replaced(east: DemoRegion, west: DemoRegion) -> None:
    first, second = west.nodes
    await write(east, "c/", 40, 1)
    async with counting_exactly(second, east):
        first.kill()
        await write(east, "c/", 40, 2)
        await until_shared([second], 4)
    await until_all(second, "c/", 40, 2)

    await first.stop()  # lets go of what is left of it
    async with counting_exactly(second, east):
        await west.start_node(0)
        await until_shared(west.nodes, 2, 2)
    await until_all(first, "c/", 40, 2)
    assert_in_order(west)


async def test_a_zombie_that_wakes_up_is_shut_out_and_joins_again(
    east: DemoRegion, west: DemoRegion
) -> None:
    first, second = west.nodes
    await until_shared(west.nodes, 2, 2)
    await write(east, "d/", 40, 1)
    pid = second.process.pid
    second_before = await ownership(second)
    async with counting_exactly(first, east):
        writing = asyncio.ensure_future(write(east, "d/", 400, 2))
        pause(pid)
        await until_shared([first], 4)
        await writing
        await write(east, "d/", 400, 3)
        resume(pid)
        await until_shared(west.nodes, 2, 2)
    for node in west.nodes:
        await until_all(node, "d/", 400, 3)
    assert second_before["holds"]
    assert_in_order(west)
    for node in (*east.nodes, *west.nodes):
        assert (await get_json(node.url, "/status"))["contradictions"] == {}


async def follow(entities, table, wanted):
    """Apply changes to a table until it is as wanted; return the last one's position."""
    async for change in entities:
        assert change.version > table.get(change.entity, (0, None))[0]
        is_ours = change.entity.startswith(("vm-", "patients/"))
        table[change.entity] = change.version, change.document if is_ours else None
        if {name: document for name, (_, document) in table.items() if document} == wanted:
            return change.position
    raise AssertionError("the watch ended")


async def test_a_watch_goes_on_at_another_node_and_misses_no_delete(west):
    first, second = west.nodes
    await until_shared(west.nodes, 2, 2)
    wanted, table = {f"vm-{number}": {"n": number} for number in range(12)}, {}

    async def can_search_east():
        lines = get_lines(second.url, "/keys/remains", {"subject": "patients/2"})
        return [line["unsearched"] async for line in lines] == [[]]

    async with Client(first.url) as before, Client(second.url) as after:
        for name, document in wanted.items():
            await before.put(name, document)
        await before.put("patients/1", {"name": "Ann", "city": "Ghent"})
        await before.patch("patients/1", {"/stay/ward": 4}, remove=["/city"])
        wanted["patients/1"] = {"name": "Ann", "stay": {"ward": 4}}
        async with contextlib.aclosing(before.watch(start="start")) as entities:
            position = await follow(entities, table, wanted)
            await first.stop()  # with the watch open
        await until_shared([second], 4)

        for number in range(6):
            await after.delete(f"vm-{number}")
            del wanted[f"vm-{number}"]
        await eventually(can_search_east, "the link from east after the rebalance")
        arguments = ["patients/1", "--wait-s", "120", "--json", "--url", second.url]
        done = await asyncio.to_thread(CliRunner().invoke, erase, arguments)
        report = json.loads(done.stdout.splitlines()[-1])
        assert (report["readable"], report["unsearched"], done.exit_code) == ([], [], 0)
        del wanted["patients/1"]

        async with contextlib.aclosing(after.watch(start=position)) as entities:
            await follow(entities, table, wanted)
