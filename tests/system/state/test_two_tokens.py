"""Every command and client call that asks a node, with a read token and a different write token."""

import asyncio
import contextlib
import inspect
import io
import json
import shlex
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import aiohttp
import click
import pytest
from click.testing import CliRunner
from dwcp_client import Client, DwcpError
from dwcp_client.keys import Keys

from dwcp.cli import main
from dwcp.testing import Regions
from tests.harness.repository import ROOT
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s, until, wait_until

TOKENS = {"read_token": "read-0123456789abcdef", "write_token": "write-0123456789abcdef"}
RULE = "orders --from east --to west --url {west}"
WAIT_S = 120

# A command, its exit code, and some of its output. DWCP_URL names east.
# Each is repeated until so, since many depend on how far the other region has got.
COMMANDS = [
    ("status", 0, "east"),
    ("support", 0, "files"),
    ("config diff {config} --url {east}", 0, ""),
    ("state put vm '{{\"n\": 1}}'", 0, "stored"),
    ("state patch vm /power='\"on\"'", 0, "stored"),
    ("state remove vm /n", 0, "stored"),
    ("state add vm /starts=1", 0, "stored"),
    ("state insert vm /tags=1", 0, "stored"),
    ("state discard vm /tags=1", 0, "stored"),
    ("state concurrent vm /owner=1", 0, "stored"),
    ("state get vm", 0, "owner"),
    ("state dump", 0, "vm"),
    ("state dump --at '0s ago'", 0, "vm"),
    ("state undo --prefix none/ --to '1s ago' --yes", 3, "no entity"),
    ("state dump --complete", 0, "vm"),
    ("state restore north.jsonl --config {config} --url {east}", 3, ""),
    ("federation sync vm", 0, "west"),
    ("state verify", 0, "west"),
    ("state watch --prefix tick --count 1", 0, "tick"),
    ("state delete vm", 0, "stored"),
    ('state put patients/1 \'{{"name": "Ann"}}\'', 0, "stored"),
    ("state get patients/1 --url {west}", 0, "Ann"),
    ("keys rewrap", 0, ""),
    ("erase patients/1 --wait-s 120", 0, "1 entities deleted"),
    ("kv put jobs/a 1", 0, ""),
    ("kv cas jobs/b 0 1", 0, ""),
    ("kv get jobs/a", 0, "1"),
    ("kv put jobs/c 1", 0, ""),
    ("kv delete jobs/c", 0, ""),
    ("kv get jobs/c", 0, "version 0"),
    ("kv put locks/held '\"first\"'", 0, ""),
    ("lock run held --wait-s 1 -- true", 3, "is held by 'first'"),
    ("kv put locks/held '\"first\"' --ttl-s 2", 0, ""),
    ("lock run held -- true", 0, ""),
    ("kv locks --check", 0, "lock"),
    ("kv load keys.jsonl", 0, "0 differing"),
    ("federation list", 0, "west"),
    ("federation metrics", 0, "west"),
    ("federation offer gpu 4", 0, ""),
    ("federation request gpu 1 --json", 0, "id"),
    ("federation grant {id} --region east", 0, "east"),
    ("federation accounts", 0, "gpu"),
    ("federation release {id}", 0, ""),
    ("hde baseline", 0, ""),
    ("link shape --mbit-s 100", 0, "100"),
    ("link status", 0, "west"),
    ("link plot", 0, "links.svg"),
    ("move disk.img --to west", 0, "sha256"),
    ("moves list", 0, "disk.img"),
    ("moves cancel 1f0c", 1, "no such move"),
    ("log list", 0, "raft"),
    ("log read raft", 0, "entries read in east"),
    ("log promote raft --to east", 0, "its origin already"),
    ("table add prices", 0, "is a table"),
    ("table list", 0, "prices"),
    ("table remove prices", 0, "prices"),
    ("table drop prices --yes", 3, "no region has a trace"),
    ("failover --from west --to east --url {east} --dry-run", 0, "Nothing was changed"),
    ("failback --from east --to west --url {west} --source-url {east}", 3, "failover"),
    (f"mirror add {RULE} --same-name", 0, "will be copied"),
    ("mirror add-group billing --home east --url {west}", 0, ""),
    ("mirror list --url {west}", 0, "orders"),
    (f"mirror verify {RULE} --source-url {{east}}", 0, ""),
    (f"mirror pause {RULE}", 0, ""),
    (f"mirror resume {RULE}", 0, ""),
    (f"mirror translate {RULE} 0:1", 0, ""),
    ("mirror status --url {west}", 0, "orders"),
    ("mirror groups --url {west}", 0, "billing"),
    ("mirror readiness --url {west}", 0, "ready"),
    ("mirror drill --from east --to west --url {west}", 0, "The drill passed"),
    ("mirror failover --all --dry-run --to west --url {west}", 0, ""),
    ("mirror failover billing --to west --url {west}", 0, "billing"),
    ("mirror failback billing --to east", 0, "billing"),
    ("mirror remove-group billing --url {west}", 0, ""),
    (f"mirror promote {RULE} --producers-stopped", 0, "promoted"),
    ("mirror reverse orders --from west --to east", 0, "now mirrored"),
    (
        "mirror cutover orders --from west --to east --producers-stopped --source-url {west}",
        0,
        "Cut over",
    ),
    ("mirror add spare --from east --to west --url {west}", 0, ""),
    ("mirror remove spare --from east --to west --url {west}", 0, ""),
    # These ask the node only where its Kafka is.
    ("produce --input changes.jsonl", 0, "1 changes stored"),
    ("deadletter list", 0, "0 dead letters"),
    ("deadletter show dwcp.state/0/0/0", 2, "there is no dead letter"),
    ("deadletter replay --reason none", 0, "0 changes replayed"),
    ("deadletter discard --reason none", 0, "0 dead letters discarded"),
    ("kv dump", 0, "jobs/a"),
    ("balance", 0, ""),
    ("quota set --client billing --produce-mib 1", 0, ""),
    ("quota list", 0, ""),
    ("state skip --partition 0 --offset 100000", 3, "100000"),
    ("topics accept --region east --partition 0", 0, ""),
    ("topics salvage", 2, "give --from"),
    ("forecast train --output missing/model.onnx", 3, "writable folder"),
    ("federation join north {north}", 0, "north"),
    ("federation leave north", 0, "north"),
    ("federation evict north", 0, "north"),
    ("audit list", 0, ""),
    ("audit verify", 0, ""),
    ("audit export", 0, "quota set"),
    ("context add east --url {east} --read-token {read_token} --write-token {write_token}", 0, ""),
]


async def first(lines):
    async with contextlib.aclosing(lines):
        return await anext(lines)


async def grant(client, _):
    return await client.grant(await client.request("cpu", 1), "east")


async def release(client, _):
    request = await client.request("cpu", 1)
    await client.grant(request, "east")
    assert await client.release(request)


async def health(client, _):
    report = await client.health()
    assert (report.region, report.modules["encoding"]["health"]) == ("east", "ok")


async def link_shapes(client, _):
    assert (await client.link_shapes())["west"]["pacing_mbit_s"] == 80


async def renew(keys, _):
    await keys.renew("jobs/lease", (await keys.put("jobs/lease", 1, ttl_s=600)).version, 600)


async def wait_for_lock(keys, _):
    await keys.put("locks/busy", "first", ttl_s=1)
    async with keys.lock("busy"):
        pass


CALLS = {
    Client: {
        "put": lambda client, _: client.put("py", {"n": 1}),
        "patch": lambda client, _: client.patch("py", {"/n": 2}),
        "add": lambda client, _: client.add("py", {"/starts": 1}),
        "insert": lambda client, _: client.insert("py", {"/tags": [1]}),
        "discard": lambda client, _: client.discard("py", {"/tags": [1]}),
        "concurrent": lambda client, _: client.concurrent("py", {"/owner": 1}),
        "get": lambda client, _: client.get("py"),
        "entities": lambda client, _: first(client.entities("tick")),
        "watch": lambda client, _: first(client.watch("tick")),
        "query": lambda client, _: first(client.query("tick")),
        "follow": lambda client, _: first(client.follow("tick")),
        "renew": lambda client, _: client.renew("py", 600),
        "write": lambda client, _: client.write([{"entity": "py", "add": {"/writes": 1}}]),
        "health": health,
        "shape_link": lambda client, _: client.shape_link("west", pacing_mbit_s=80),
        "link_shapes": link_shapes,
        "sync": lambda client, _: client.sync("py", ["west"], wait_s=50),
        "delete": lambda client, _: client.delete("py"),
        "peers": lambda client, _: client.peers(),
        "metrics": lambda client, _: client.metrics(),
        "refresh_baseline": lambda client, _: client.refresh_baseline(),
        "propagate_baseline": lambda client, _: client.propagate_baseline("vms", b"power on"),
        "append_log": lambda client, _: client.append_log(
            "raft", [(1, 1, b"")], regions=["west"], failover=True
        ),
        "read_log": lambda client, _: first(client.read_log("raft")),
        "follow_log": lambda client, _: first(client.follow_log("raft")),
        "describe_log": lambda client, _: client.describe_log("raft"),
        "put_log_snapshot": lambda client, _: client.put_log_snapshot("raft", b"", index=1, term=1),
        "get_log_snapshot": lambda client, _: client.get_log_snapshot("raft", io.BytesIO()),
        "promote_log": lambda client, _: client.promote_log("raft"),
        "offer": lambda client, _: client.offer("cpu", 9),
        "request": lambda client, _: client.request("cpu", 1),
        "grant": grant,
        "release": release,
        "account": lambda client, _: client.account("east", "cpu"),
        "copy": lambda client, _: client.copy("visits", "west"),
        "join": lambda client, address: client.join("south", [address]),
        "leave": lambda client, _: client.leave("south"),
        "evict": lambda client, _: client.evict("south"),
    },
    Keys: {
        "put": lambda keys, _: keys.put("jobs/c", 1),
        "add": lambda keys, _: keys.add("jobs/c", 1),
        "get": lambda keys, _: keys.get("jobs/c"),
        "scan": lambda keys, _: first(keys.scan("jobs/")),
        "renew": renew,
        "lock": wait_for_lock,
        "leader": lambda keys, _: keys.leader("busy"),
    },
}


def commands_with_url(command=main, words=()):
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands_with_url(command.get_command(context, name), (*words, name))
    elif any("--url" in option.opts for option in command.params):
        yield " ".join(words)


def test_every_command_and_call_has_a_case():
    lines = [f"{line} " for line, _, _ in COMMANDS]
    untested = [
        name
        for name in commands_with_url()
        if not any(line.startswith(f"{name} ") for line in lines)
    ]
    for kind, calls in CALLS.items():
        methods = {name for name, _ in inspect.getmembers(kind, callable) if name[0] != "_"}
        untested += methods - calls.keys()

    assert untested == []


@pytest.fixture
def regions(tmp_path):
    for name, token in TOKENS.items():
        (tmp_path / name).write_text(token)
    config = {
        "web": {name: {"file": str(tmp_path / name)} for name in TOKENS},
        "state": {"partition_count": 1},
        "encryption": {
            "keys": str(ROOT / "clients" / "go" / "testdata" / "master-keys.json"),
            "key_spaces": ["patients"],
        },
    }
    with Regions(tmp_path / "regions", config=config, backend="embedded") as running:
        yield running


@pytest.fixture
def methods(monkeypatch):
    """The HTTP methods of the requests that the test's own thread makes."""
    made, request = [], aiohttp.ClientSession._request

    def record(session, method, *args, **options):
        if threading.current_thread() is threading.main_thread():
            made.append(method)
        return request(session, method, *args, **options)

    monkeypatch.setattr(aiohttp.ClientSession, "_request", record)
    return made


async def succeeds(call, *args):
    try:
        await call(*args)
    except DwcpError as error:
        if error.status in (401, 403):
            raise
        print(error)  # noqa: T201 - shown if it never does
        return False
    return True


@contextlib.contextmanager
def ticking(url):
    """Keep changing an entity, for watches to see."""
    stop = threading.Event()

    async def tick():
        async with Client(url, **TOKENS, timeout_s=WAIT_S) as client:
            while not stop.is_set():
                await succeeds(client.add, "tick", {"/n": 1})
                await pause_s(0.2)

    with ThreadPoolExecutor(1) as pool:
        ticks = pool.submit(asyncio.run, tick())
        try:
            yield
        finally:
            stop.set()
        ticks.result()


def prepare(regions):
    east, west = (StockKafka(region.bootstrap) for region in regions.values())
    for kafka, topic in ((east, "orders"), (east, "spare"), (west, "visits")):
        kafka.create(topic)
    east.write("orders", [b"order"] * 3)
    east.commit("billing", "orders", 2)
    images = regions.folder / "east" / "images"
    images.mkdir(exist_ok=True)
    (images / "disk.img").write_bytes(b"disk" * 4_096)


def assert_reads_first(name, methods):
    """With one token lacking, it must be refused before it has changed anything."""
    assert methods, f"{name} asked no node"
    if "lock" not in name:  # one that may only write polls instead
        assert "GET" not in methods or methods[0] == "GET", f"{name} writes, and then reads"


def run_command(case, places, methods):
    line, exit_code, text = case
    words, results = shlex.split(line.format(**places)), []

    def is_as_expected():
        methods.clear()
        results.append(CliRunner().invoke(main, words, catch_exceptions=False))
        output = " ".join(results[-1].output.split())
        assert not any(token in output for token in TOKENS.values()), line
        assert "Bearer" not in output, f"{line}: {output}"
        return results[-1].exit_code == exit_code and text in output

    try:
        wait_until(is_as_expected, WAIT_S, line)
    except TimeoutError:
        pytest.fail(f"{line}: exit code {results[-1].exit_code}: {results[-1].output}")
    if words[0] != "context":
        assert_reads_first(words[0], methods)
    return results[-1].stdout


async def run_calls(url, address, methods):
    async with Client(url, **TOKENS, timeout_s=WAIT_S) as client:
        for caller in (client, client.keys):
            for name, call in CALLS[type(caller)].items():
                methods.clear()
                await until(partial(succeeds, call, caller, address), WAIT_S, name)
                assert_reads_first(name, methods)


@pytest.mark.long("simulation/test_every_operation.py")
def test_every_command_and_call_works_under_two_tokens(regions, methods, tmp_path, monkeypatch):
    east = regions["east"]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("DWCP_URL", east.url)
    monkeypatch.setattr("dwcp.cli.kafka_option.BOOTSTRAP", "no default")  # refused, never dialled
    for name, token in TOKENS.items():
        monkeypatch.setenv(f"DWCP_{name.upper()}", token)
    (tmp_path / "changes.jsonl").write_text('{"entity": "produced", "document": {}}\n')
    (tmp_path / "keys.jsonl").write_text('{"key": "jobs/loaded", "value": 1}\n')
    (tmp_path / "north.jsonl").write_text('{"entity": "vm", "document": {}, "region": "north"}\n')
    prepare(regions)
    places = {name: region.url for name, region in regions.items()}
    places |= {"config": east.config, **TOKENS}

    with socket.create_server(("127.0.0.1", 0)) as silent_peer:
        places["north"] = f"127.0.0.1:{silent_peer.getsockname()[1]}"
        with ticking(east.url):
            asyncio.run(run_calls(east.url, places["north"], methods))
        for case in COMMANDS:
            with ticking(east.url) if "watch" in case[0] else contextlib.nullcontext():
                output = run_command(case, places, methods)
            if case[0].startswith("federation request"):
                places["id"] = json.loads(output)["id"]

    for name in regions:  # some commands go on after a refusal
        status = run_command((f"status --json --url {{{name}}}", 0, ""), places, methods)
        assert [node["refused_requests"] for node in json.loads(status)["nodes"]] == [{}]
    logs = [path.read_text() for path in regions.folder.glob("*/node-*/*.log")]
    assert logs
    assert not any(token in log for log in logs for token in TOKENS.values())
