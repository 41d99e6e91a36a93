"""What NovaCron's services call, from Go and Python, against three real regions."""

import asyncio
import contextlib
import json
import os
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import aiohttp
import pytest
from confluent_kafka import Producer
from dwcp_client import Client, DwcpError

from connectors.encrypted_key_spaces import ENCRYPTED_KEY
from dwcp.client.http import NodeAccess, get_json, get_text, post_json
from dwcp.testing import Regions
from schemas.errors import NodeError
from schemas.registry import decode_event
from streams.links.baselines import Directory
from streams.move.host.qmp import monitor
from tests.harness.asking import shown
from tests.harness.described import Description
from tests.harness.fleet_hosts import FleetHost
from tests.harness.guest import BOOT_SECTOR, why_missing
from tests.harness.markdown import fenced, transcript
from tests.harness.repository import ROOT
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

GO = ROOT / "clients" / "go"
TOKENS = {"read_token": "read-0123456789abcdef", "write_token": "write-0123456789abcdef"}
VARIABLES = {f"DWCP_{name.upper()}": token for name, token in TOKENS.items()}
ACCESS = NodeAccess(**TOKENS)


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    folder = tmp_path_factory.mktemp("regions")
    for name, token in TOKENS.items():
        (folder / name).write_text(token)
    config = {
        "web": {name: {"file": str(folder / name)} for name in TOKENS},
        "state": {"partition_count": 2},
        "encryption": {
            "keys": str(GO / "testdata" / "master-keys.json"),
            "key_spaces": ["patients"],
        },
    }
    with Regions(folder, ("east", "west", "south"), config=config, backend="embedded") as running:
        yield running


def client(region):
    return Client(region.url, **TOKENS, timeout_s=90)


async def shows(region, path, holds):
    await shown(region.url, path, holds, ACCESS)


def dwcp(region, *words):
    command = [sys.executable, "-m", "dwcp", *words, "--url", region.url]
    return subprocess.run(
        command, env=os.environ | VARIABLES, capture_output=True, text=True, check=False
    )


def go(regions, folder, *words, **options):
    variables = dict(VARIABLES)
    for name, region in regions.items():
        variables |= {f"{name.upper()}_URL": region.url, f"{name.upper()}_KAFKA": region.bootstrap}
        variables[f"{name.upper()}_IMAGES"] = str(regions.folder / name / "images")
    command = ["go", *words]
    return subprocess.Popen(command, cwd=folder, env=os.environ | variables, text=True, **options)


def topics_with(region, text):
    """Search all records, aborted ones too. Only `dwcp.baselines` holds them encoded."""
    kafka, baselines, found = StockKafka(region.bootstrap), Directory(1 << 30), set()
    names = [name for name in kafka.topics() if not name.startswith("__")]
    with ThreadPoolExecutor(len(names)) as threads:
        contents = threads.map(partial(kafka.read, committed=False, is_live=True), names)
    for topic, partitions in zip(names, contents, strict=True):
        for records in partitions.values():
            for record in records.values():
                parts = [record.key, record.value, *(value for _, value in record.headers)]
                if topic == "dwcp.baselines" and record.value:
                    _, baseline = decode_event(record.value)
                    baselines.take(baseline)
                    parts.append(baselines.content(int.from_bytes(baseline["name"])))
                if text.encode() in b"".join(filter(None, parts)):
                    found.add(topic)
    return found


@pytest.mark.long("simulation/network/test_keyless_writers.py")
async def test_a_backup_of_an_encrypted_key_space_is_restored_only_as_ciphertext(regions, tmp_path):
    """It comes first, because it restores all that the region holds."""

    def typed(line):
        line = line.replace("eu-west.yaml", str(east.config)).replace("eu-west", "east")
        line = re.sub(r"\bdwcp ", f"{sys.executable} -m dwcp ", line)
        variables = os.environ | VARIABLES | {"XDG_DATA_HOME": str(tmp_path)}
        options = {"cwd": tmp_path, "env": variables, "capture_output": True, "text": True}
        return subprocess.run(["/bin/sh", "-c", line], **options, check=False)

    east, west = regions["east"], regions["west"]
    guide = (ROOT / "docs" / "backup.md").read_text()
    dump, restore, nightly = (command for command, _ in transcript(guide))
    (restore_with_key,) = fenced(guide, "sh")
    assert not typed(f"dwcp context add eu-west --url {east.url}").returncode
    async with client(east) as writer:
        await writer.put("patients/17", {"name": "Annabel Lee"})
        assert [typed(line).returncode for line in (dump, nightly)] == [0, 0]
        await writer.put("patients/17", {"name": "a wrong write"})

    refused = [typed(restore.replace("--region eu-west", f"--bootstrap {east.bootstrap}"))]
    StockKafka(east.bootstrap).write("dwcp.region", [(ENCRYPTED_KEY, None)])  # as under 0.8.0
    refused.append(typed(restore))
    for result in refused:
        assert (result.returncode, "--config" in result.stdout) == (1, True), result
    assert not typed(restore_with_key).returncode

    await shows(west, "/state/patients/17", lambda row: row["document"] == {"name": "Annabel Lee"})
    assert "nothing readable" in dwcp(east, "erase", "patients/17").stdout
    for region in (east, west):
        assert not topics_with(region, "Annabel Lee")


async def test_clear_text_is_reported_withheld_and_found_by_erase(regions):
    east, west = regions["east"], regions["west"]
    StockKafka(east.bootstrap).create("visits")
    await post_json(west.url, "/mirror", {"from": "east", "topic": "visits"}, ACCESS)
    producer = Producer({"bootstrap.servers": east.bootstrap, "partitioner": "murmur2_random"})
    for topic in ("dwcp.state", "visits"):
        change = {"entity": "patients/18", "document": {"name": f"Ann of {topic}"}}
        producer.produce(topic, json.dumps(change), "patients/18")
    assert producer.flush(60) == 0

    await shows(east, "/status", lambda status: "clear text" in status["modules"]["state"]["cause"])
    metrics = await get_text(east.url, "/metrics", ACCESS)
    assert 'dwcp_clear_text_changes_total{key_space="patients"} 1.0' in metrics
    await shows(
        west, "/mirror", lambda m: any(r["topic"] == "visits" and r["records"] for r in m["topics"])
    )
    erased = dwcp(east, "erase", "patients/18", "--json")

    report = json.loads(erased.stdout)
    places = {(row["region"], row["topic"]) for row in report["readable"]}
    assert (erased.returncode, report["unsearched"]) == (1, [])
    assert places - {("east", "dwcp.snapshots"), ("east", "dwcp.merged")} == {
        ("east", "dwcp.state"),
        ("east", "visits"),
        ("west", "east.visits"),
    }
    assert not (await get_json(west.url, "/status", ACCESS))["contradictions"]
    assert "dwcp.state" in topics_with(east, "Ann of dwcp.state")
    assert not topics_with(west, "Ann of dwcp.state")


async def test_one_log_name_in_two_regions_does_not_degrade_health(regions):
    """Passes on 0.4.0 too."""
    async with client(regions["east"]) as east, client(regions["west"]) as west:
        for name, writer in {"east": east, "west": west}.items():
            await writer.append_log("namesake", [(1, 1, name.encode())], wait="all", wait_s=50)
        for name in ("east", "west"):
            assert (await anext(east.read_log("namesake", origin=name))).data == name.encode()

    for region in regions.values():
        await shows(region, "/status", lambda status: "namesake" not in str(status["modules"]))


async def test_50_concurrent_requests_never_overdraw_an_offer(regions):
    async with client(regions["east"]) as east, client(regions["west"]) as west:
        await west.offer("gpu", 20)

        async def borrow():
            request = await east.request("gpu", 3)
            try:
                return await east.grant(request, "west")
            except DwcpError as error:
                return error.reason

        outcomes = await asyncio.gather(*(borrow() for _ in range(50)))

    assert sorted(outcomes) == ["NotEnoughFree"] * 44 + ["west"] * 6
    await shows(regions["south"], "/federation/accounts/west/gpu", lambda row: row["free"] == 2)
    table = dwcp(regions["south"], "federation", "accounts").stdout
    assert ["west", "gpu", "20", "18", "2"] in [line.split() for line in table.splitlines()]


async def test_faust_s_pages_show_every_agent_and_need_a_token(regions):
    east = regions["east"]
    StockKafka(east.bootstrap).write("dwcp.tasks", [(b"graph", None)] * 3)

    def counts_all(stats):
        received = {row["agent"]: row["received"] for row in stats["nodes"][0]["agents"]}
        del received["load_tables"]  # these regions have no table
        return received["place_tasks"] == 3 and all(received.values())

    await shows(east, "/stats?scope=node", counts_all)
    assert (await get_json(east.url, "/assignment/", ACCESS))["actives"]["dwcp.state"] == [0, 1]
    assert "place_tasks" in await get_text(east.url, "/graph/?format=dot", ACCESS)
    for path in ("/assignment/", "/graph/"):
        with pytest.raises(NodeError, match="Bearer"):
            await get_text(east.url, path)


async def test_a_filling_consensus_group_shows_in_health_and_metrics(regions):
    south = regions["south"]
    async with client(south) as dwcp:
        for number in range(14):
            await dwcp.keys.put(f"bulk/{number}", "x" * 250_000)
        health = (await dwcp.health()).modules["consensus"]
        metrics = await get_text(south.url, "/metrics", ACCESS)
        async for key, _ in dwcp.keys.scan("bulk/"):
            await dwcp.keys.put(key, None)

        assert (await dwcp.health()).modules["consensus"]["health"] == "ok"
    assert health["health"] == "degraded"
    assert re.match("regional-0 is 83 % full.* bulk/ takes", health["cause"])
    assert 'dwcp_consensus_used_chars{group="regional-0"} 3.50' in metrics


@pytest.mark.long("service_calls/test_raft_adapter.py")
def test_go_raft_log_is_equal_after_a_cut_and_a_leader_change(regions):
    urls, lines = [region.url for region in regions.values()], []
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 1}
    with go(regions, GO / "examples" / "raft", "run", ".", "-manual", *urls, **pipes) as example:
        for line in example.stdout:
            lines.append(line.strip())
            if switch := {"cut south": regions.cut, "heal south": regions.heal}.get(lines[-1]):
                switch("south")
                example.stdin.write("\n")

    assert example.returncode == 0, lines
    assert "term 2: 11 new, last index 113, held by [west]" in lines
    assert lines[-3:] == [f"{name}: 117 entries, equal to the Raft log" for name in regions]


def test_go_client(regions):
    with go(regions, GO, "test", "-tags=live", "-count=1", "-timeout=4m", "-v") as tests:
        assert tests.wait() == 0

    regions.heal()  # waits for the links that the Go tests had cut
    erased = dwcp(regions["east"], "erase", "patients/go")
    assert erased.returncode == 0, erased.stdout
    assert "nothing readable" in erased.stdout


def test_go_fleet_runs_a_guest_once_whenever_its_service_dies():
    with go({}, GO, "test", "-count=1", "./examples/fleet") as tests:
        assert tests.wait() == 0


@pytest.fixture
def fleet_hosts(regions, tmp_path):
    def host(name, *disk_start):
        place = (name, regions[name].url, regions.folder / name / "images")
        return contextlib.closing(FleetHost(program, *place, os.environ | VARIABLES, *disk_start))

    program = tmp_path / "fleet"
    with go({}, GO, "build", "-o", program, "./examples/fleet") as build:
        assert build.wait() == 0
    with host("east", BOOT_SECTOR) as east, host("west") as west:
        yield east, west


@pytest.mark.skipif(why_missing() is not None, reason=str(why_missing()))
@pytest.mark.long("the test above, and link/test_move_guest.py")
async def test_go_fleet_moves_a_supervised_guest_while_its_service_is_dead(regions, fleet_hosts):
    async def reaches(*wanted):
        def is_reached(row):
            custody = row["document"]["custody"]
            return (custody["phase"], custody["host"].split("@")[0], custody["outcome"]) == wanted

        for region in (regions["east"], regions["west"]):
            await shows(region, "/state/guests/web", is_reached)

    async def orders(count):
        def is_listed(answer):
            return [move["path"] for move in answer["moves"]].count("web/qmp.sock") == count

        await until(lambda: east.accepts("move", "web", "west"), 90, "the request")
        await shows(regions["east"], "/moves", is_listed)
        return (await get_json(regions["east"].url, "/moves", ACCESS))["moves"][-1]["id"]

    east, west = fleet_hosts
    await until(lambda: east.accepts("boot", "web", "east"), 90, "the host")
    await until(east.counted, 90, "the guest")
    async with monitor(east.monitor):  # which keeps a move in its first phase
        await post_json(regions["east"].url, "/moves/cancel", {"id": await orders(1)}, ACCESS)
    await reaches("settled", "east", "stayed")

    async with monitor(east.monitor) as qemu:
        await qemu.set_capability("multifd", is_on=True)
        await orders(2)
        east.kill_service()
        west.kill_service()
    await shows(regions["east"], "/moves", lambda answer: answer["moves"][-1]["state"] == "done")
    east.start_service()
    west.start_service()
    await reaches("settled", "west", "arrived")
    await until(west.counted, 90, "the guest to count on")
    assert min(west.counted()) > max(east.counted())

    west.kill_qemu()
    await until(lambda: 1 in west.counted(), 90, "a boot from the moved disk")

    east.kill_service()
    assert west.accepts("move", "web", "east")
    await reaches("offered", "west", "unknown")
    assert not west.accepts("settle", "web", "east")
    assert west.accepts("settle", "web", "west")
    await reaches("settled", "west", "stayed")

    east.start_service()
    assert west.accepts("move", "web", "east")
    await reaches("settled", "east", "arrived")
    assert (east.launches(), west.launches()) == (["boot", "wait"], ["wait", "wait", "boot"])


def calls_of_services(silent_address):
    """Return the expected status, path, body and headers of each call."""
    vm, key = {"entity": "api/vm", "add": {"/n": 1}}, {"Idempotency-Key": "api"}
    amount, grant = {"region": "west", "kind": "ram", "amount": 1}, {"id": "api", "region": "west"}
    entries, graph = [{"term": 1, "index": 1}], {"name": "shop", "tasks": [{"name": "db"}]}
    lists = "status ready federation federation/metrics logs consensus links/shape baselines moves"
    lists += " events deadletters failovers consensus/dump"
    failover = {"from": "lost", "revision": 1, "parts": {"topics": {"stage": "returned"}}}
    return [
        (200, "/state", {"entity": "api/vm", "document": {"host": "h1"}, "ttl_s": 600}),
        (200, "/state", vm, key),
        (200, "/state?dry_run=true", vm),
        (400, "/state", {}),
        (409, "/state", vm | {"add": {"/host": 1}}),
        (412, "/state", vm, {"If-None-Match": "*"}),
        (422, "/state", vm | {"add": {"/n": 2}}, key),
        (401, "/state", vm, {"Authorization": ""}),
        (200, "/federation/sync/api/vm?wait_s=50"),
        (404, "/federation/sync/api/none"),
        (200, "/state/api/vm?versions=5"),
        (404, "/state/api/none"),
        (503, "/state/api/vm?max_staleness_s=0&on_stale=fail"),
        (200, "/state?where=/host=h1&limit=1"),
        (200, "/state?deleted=true"),
        (200, "/state?merged=true"),
        (400, "/state?where=host"),
        (200, "/past?prefix=api/&at=0s%20ago"),
        (200, "/undo?dry_run=true", {"prefix": "api/none", "to": "1s ago"}),
        (200, "/watch?from=start"),
        (200, "/entities?limit=1"),
        (200, "/placements?dry_run=true", graph),
        (202, "/placements", graph),
        (200, "/sessions/api", {}),
        (200, "/kv/api/lease", {"value": "a", "ttl_ms": 600_000}),
        (409, "/kv/api/lease", {"value": "b", "expected": 0}),
        (200, "/kv/api/lease?stale=true"),
        (200, "/kv/api/none"),
        (200, "/kv?prefix=api/"),
        (409, "/kv/api/lease?waiter=b", {"value": "b", "expected": 0, "ttl_ms": 1_000}),
        (404, "/federation/grant", grant),
        (200, "/state", {"entity": "requests/api", "document": amount}),
        (200, "/federation/sync/requests/api?wait_s=50"),
        (409, "/federation/grant", grant),
        (200, "/state", {"entity": "offers/west/ram", "document": amount}),
        (200, "/federation/sync/offers/west/ram?wait_s=50"),
        (200, "/federation/grant", grant),
        (200, "/federation/accounts/west/ram"),
        (200, "/federation/release", {"id": "api"}),
        (200, "/logs/api?dry_run=true", {"entries": entries}),
        (200, "/logs/api", {"entries": entries}),
        (409, "/logs/api", {"entries": [{"term": 1, "index": 5}]}),
        (200, "/logs/api"),
        (200, "/links/shape", {"pacing_mbit_s": 0}),
        (200, "/links/probe", {"peer": "east"}),
        (400, "/links/probe", {"peer": ["mars"]}),
        (200, "/baselines", {}),
        (200, "/baselines", {"id": "api", "data": "power on"}),
        (409, "/tables/drop", {"topic": "api-dropped"}),
        (200, "/state", {"entity": "api-dropped/key", "document": None}),
        (200, "/tables/drop", {"topic": "api-dropped"}),
        (200, "/federation/join", {"region": "north", "addresses": [silent_address]}),
        (
            503,
            "/logs/api",
            {"entries": entries, "regions": ["north"], "wait": "all", "wait_s": 0.1},
        ),
        (200, "/logs/api/regions"),
        (200, "/logs/api-home", {"entries": entries, "regions": []}),
        (409, "/logs/api-home/promote", {}),
        (200, "/logs/api-failover", {"entries": entries, "failover": True, "regions": []}),
        (404, "/logs/api-failover/snapshot"),
        (200, "/logs/api-failover/snapshot?index=1&term=1&trim=true", "state", None, "PUT"),
        (410, "/logs/api-failover?from=1"),
        (200, "/logs/api-failover/promote?dry_run=true", {}),
        (200, "/logs/api-failover/promote", {}),
        (200, "/tables", {"topic": "api-table"}),
        (200, "/tables"),
        (200, "/tables/left-out?topic=api-table"),
        (200, "/tables/remove", {"topic": "api-table"}),
        (200, "/deadletters/replay", {"reason": "UnknownSchema"}),
        (200, "/deadletters/discard", {"reason": "UnknownSchema"}),
        (200, "/failovers/pages", {"from": "lost", "rows": ["orders"]}),
        (200, "/failovers", failover),
        (200, "/moves", {"path": "disk.img", "to": "north"}),
        *((200, f"/{name}") for name in (*lists.split(), "forecasts", "placements")),
        (200, "/federation/retire", {"nodes": ["gone"]}),
        (200, "/federation/leave", {"region": "north"}),
        (200, "/federation/evict", {"region": "north"}),
    ]


async def test_answers_match_the_openapi_description(regions):
    url, images = regions["west"].url, regions.folder / "west" / "images"
    images.mkdir(exist_ok=True)
    (images / "disk.img").write_bytes(b"disk" * 1_024)
    description = Description(await get_json(url, "/openapi.json", ACCESS))

    async def check(status, path, body=None, headers=None, write_method="POST"):
        method, text = "GET" if body is None else write_method, ""
        headers = ACCESS.headers(method) | (headers or {})
        async with aiohttp.request(method, url + path, json=body, headers=headers) as answer:
            async for line in answer.content.iter_any():
                text += line.decode("latin-1")
                if re.search(r'"caught_up": ?true', text) and text.endswith("\n"):
                    break
        assert answer.status == status, (path, text)
        description.check(method, path, status, answer.headers, text)
        return text

    async def knows_north():
        known = (await get_json(url, "/federation", ACCESS))["regions"]
        return any(row["region"] == "north" for row in known)

    async def placed_graphs():
        return (await get_json(url, "/placements", ACCESS))["placements"]

    with socket.create_server(("127.0.0.1", 0)) as silent_peer:
        for call in calls_of_services(f"127.0.0.1:{silent_peer.getsockname()[1]}"):
            text = await check(*call)
            if call[:2] == (200, "/federation/join"):  # nodes learn it from dwcp.settings
                await until(knows_north, 30, "the join")
            if call[1] == "/failovers/pages":
                await check(200, f"/failovers/pages?from=lost&page={json.loads(text)['page']}")
            if call[1] == "/moves" and "id" in (move := json.loads(text)):
                await check(200, "/moves/cancel", {"id": move["id"]})
    await until(placed_graphs, 60, "a placement")
    graph_path = f"/placements/{(await placed_graphs())[0]['graph']}"
    await check(200, graph_path)
    await check(200, graph_path, {}, None, "DELETE")

    # For the others, see tests/simulation/test_mirror_answers.py.
    assert not [path for _, path in description.unchecked if not path.startswith("/mirror")]
