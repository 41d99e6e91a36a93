"""Which token clients, commands and nodes send, and what a refusal tells them."""

import asyncio
import contextlib
import json
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import click
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from click.testing import CliRunner
from dwcp_client import Client, DwcpError

from dwcp.certs.authority import Authority
from dwcp.cli import main
from dwcp.cli.client import access_options
from dwcp.client.contexts import Context, SavedAccess
from dwcp.client.http import NodeAccess, get_json
from dwcp.client.keys import key_commands
from dwcp.config.region import parse_config
from dwcp.node.access import neighbours_of, web_credentials, web_guard
from schemas.consensus_errors import AnswerLostError, UnavailableError
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.web.api.node import LOG_IN
from streams.web.leader_calls import LeaderCalls
from streams.web.server.dispatcher import bind, dispatcher_of
from streams.web.server.forwarding import Forwarder, Neighbours
from streams.web.server.residency import ClosedGate
from tests.harness.client_keys import client_keys

READ, WRITE = "r" * 32, "w" * 32
PAIR = {"DWCP_READ_TOKEN": READ, "DWCP_WRITE_TOKEN": WRITE}
OTHERS = {"DWCP_READ_TOKEN": "another node's", "DWCP_WRITE_TOKEN": "another node's too"}
BOTH = ("hde", "baseline")  # reads and writes
KAFKA = {"bootstrap": "kafka.invalid:1", "client": {"security_protocol": "PLAINTEXT"}}


@pytest.fixture(autouse=True)
def _environment(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("NODE_READ", READ)
    monkeypatch.setenv("NODE_WRITE", WRITE)


def configured(**settings):
    tokens = {"read_token": {"env": "NODE_READ"}, "write_token": {"env": "NODE_WRITE"}}
    web_settings = {name: value for name, value in (tokens | settings).items() if value}
    return parse_config({"region": "east", "web": web_settings})


@contextlib.asynccontextmanager
async def serving(**settings):
    """A node's guard before one answer for all; a lock is held for `held_count` tries."""
    config = configured(**settings)
    access = web_guard(config, web_credentials(config.web)).access
    node = SimpleNamespace(writes=[], held_count=0, refused=access.refused)

    async def answer(request):
        if request.method == "POST":
            node.writes.append(request.path)
        if request.path.startswith("/kv/") and node.held_count:
            node.held_count -= 1
            conflict = {"error": {"reason": "Conflict", "message": "held"}, "version": 1}
            return web.json_response(conflict, status=409)
        fields = {
            "held": [],
            "moves": [],
            "region": "east",
            "token": "",
            "document": {},
            "type": "",
        }
        fields |= {"staleness_s": 0, "session": 1, "value": "", "version": 2, "kafka": KAFKA}
        fields["encryption"] = {"key_spaces": []}
        return web.json_response(fields)

    app = web.Application()
    dispatcher_of(app).access = access
    bind(app, LOG_IN, access.log_in)
    app.router.add_route("*", "/{path:.*}", answer)
    async with TestServer(app) as server:
        node.url = str(server.make_url("")).rstrip("/")
        yield node


async def dwcp(*words, **variables):
    result = await asyncio.to_thread(CliRunner().invoke, main, words, env=variables)
    assert READ not in result.output
    assert WRITE not in result.output
    return result.exit_code, " ".join(result.output.split())


@pytest.mark.parametrize(
    ("flags", "variables"),
    [
        ((), PAIR),
        ((), {name: f"{token}\n" for name, token in PAIR.items()} | {"DWCP_TOKEN": "\n"}),
        (("--read-token", f"{READ}\r\n", "--token", f" {WRITE}\n"), {}),
        (("--read-token", READ, "--write-token", WRITE), OTHERS | {"DWCP_TOKEN": "stale"}),
        (("--read-token", READ, "--token", WRITE), OTHERS),
        (("--write-token", WRITE), {"DWCP_READ_TOKEN": READ}),
        ((), {"DWCP_READ_TOKEN": READ, "DWCP_TOKEN": WRITE}),
    ],
)
async def test_a_command_takes_both_tokens(flags, variables):
    async with serving() as node:
        exit_code, output = await dwcp(*BOTH, "--url", node.url, *flags, **variables)
    assert (exit_code, node.refused) == (0, {}), output


@pytest.mark.parametrize("way", ["flag", "variable", "context"])
async def test_a_single_token_goes_before_the_variables_of_another_node(way):
    async with serving(write_token_reads=True) as node:
        if way == "context":
            await dwcp("context", "add", "east", "--url", node.url, "--token", WRITE)
        flags = ("--token", WRITE) if way == "flag" else ()
        variables = OTHERS | ({"DWCP_TOKEN": WRITE} if way == "variable" else {})
        assert (await dwcp(*BOTH, "--url", node.url, *flags, **variables))[0] == 0


def test_a_chosen_token_keeps_the_authority_of_its_context(tmp_path):
    authority, url = Authority(tmp_path).init("acme").path, "https://127.0.0.1:6066"
    adding = ["context", "add", "east", "--url", url, "--token", WRITE, "--ca", str(authority)]
    assert CliRunner().invoke(main, adding).exit_code == 0
    found = []
    command = click.command()(access_options(lambda access: found.append(access.at(url))))
    CliRunner().invoke(command, ["--token", READ])

    assert [(one.token, one.ca) for one in found] == [(READ, authority)]


async def test_a_context_holds_both_tokens_in_a_form_that_releases_read(tmp_path):
    async with serving() as node:
        tokens = ("--read-token", READ, "--write-token", WRITE)
        await dwcp("context", "add", "east", "--url", node.url, *tokens)
        assert (await dwcp(*BOTH, **OTHERS))[0] == 0
        await dwcp("context", "list", "--json")
        stored = json.loads(next(tmp_path.rglob("contexts.json")).read_text())
        assert stored["contexts"]["east"].keys() == {"url", "token", "ca", "cert", "key"}

        await dwcp("context", "add", "east", "--url", node.url)
        assert (await dwcp(*BOTH))[0] == 3
        assert (await dwcp(*BOTH, **PAIR))[0] == 0


@pytest.mark.parametrize(
    ("token", "lacking"), [(READ, "write"), (WRITE, "read"), ("wrong", "read")]
)
@pytest.mark.parametrize(
    "words", [BOTH, ("move", "disk.img", "--to", "west"), ("federation", "offer", "gpu", "1")]
)
async def test_a_refusal_names_the_lacking_token_and_nothing_has_changed(words, token, lacking):
    async with serving() as node:
        exit_code, output = await dwcp(*words, "--url", node.url, "--token", token)
    assert (exit_code, node.writes) == (3, [])
    assert f"--{lacking}-token or DWCP_{lacking.upper()}_TOKEN" in output


async def test_a_token_that_no_header_can_carry_is_refused_before_anything_is_sent():
    broken = f"{WRITE}\n{WRITE}"
    async with serving() as node:
        exit_code, output = await dwcp(
            *BOTH, "--url", node.url, DWCP_READ_TOKEN=READ, DWCP_WRITE_TOKEN=broken
        )
        async with Client([node.url, node.url], read_token=READ, write_token=broken) as client:
            with pytest.raises(DwcpError, match=r"U\+000A") as raised:
                await client.put("vm-1", {})
    assert (exit_code, node.writes) == (3, [])
    assert "bearer token holds U+000A" in output
    assert (raised.value.reason, raised.value.is_outcome_unknown) == ("InvalidToken", False)


async def test_a_running_command_gets_the_token_that_is_saved_meanwhile(tmp_path, capsys):
    async with serving() as node:
        await dwcp("context", "add", "east", "--url", node.url, "--token", "outdated")
        access = NodeAccess(saved=SavedAccess())
        await dwcp("context", "add", "east", "--url", node.url, "--token", f"{READ}\n")
        assert await get_json(node.url, "/status", access)
        path = next(tmp_path.rglob("contexts.json"))
        path.write_text(path.read_text()[:20])
        assert await get_json(node.url, "/status", access)
        path.unlink()
        assert await get_json(node.url, "/status", access)
    assert not capsys.readouterr().out


async def test_a_setting_lets_the_write_token_read_but_not_the_read_token_write():
    async with serving(write_token_reads=True) as node, aiohttp.ClientSession() as browser:
        async with Client(node.url, write_token=WRITE) as client:
            await client.offer("gpu", 1)
        async with Client(node.url, token=READ) as client:
            with pytest.raises(DwcpError, match=r"no write permission.*write_token"):
                await client.offer("gpu", 1)
        async with browser.post(f"{node.url}/login", json={"token": WRITE}) as answer:
            assert await answer.json() == {"rights": ["read", "write"]}


@pytest.mark.parametrize("settings", [{}, {"read_token": None, "write_token_reads": True}])
async def test_a_node_forwards_with_the_token_that_each_request_needs(settings):
    config = configured(**settings)
    forwarder = Forwarder(
        neighbours_of(
            config, web_credentials(config.web), dict, RebalanceSignal(), dict, ClosedGate()
        )
    )
    async with serving(**settings) as node, contextlib.aclosing(_closing(forwarder)):
        for method in ("GET", "POST"):
            assert (await forwarder.ask(node.url, method=method))[0] == 200


@pytest.mark.parametrize("is_ours", [True, False])
async def test_a_forwarded_refusal_does_not_blame_the_client(is_ours):
    forwarder = Forwarder(Neighbours("east-2", token=lambda: "x" * 32, region="west"))
    async with serving() as node, contextlib.aclosing(_closing(forwarder)):
        _, body = await forwarder.ask(f"{node.url}/state", is_ours=is_ours)
    assert b"give both nodes the same web.read_token" in body


def _closing(forwarder):
    return SimpleNamespace(aclose=forwarder.close)


async def test_a_standby_that_may_only_write_waits_for_the_lock(monkeypatch):
    monkeypatch.setattr("dwcp_client._locks._POLL_S", 0.01)
    async with serving() as node, client_keys(node.url, token=WRITE) as keys:
        node.held_count = 3
        async with keys.lock("leader"):
            assert (node.held_count, node.refused) == (0, {})


async def test_a_client_that_may_only_write_asks_once_who_holds_a_lock():
    async with serving() as node, Client(node.url, token=WRITE) as client:
        node.held_count = 3
        for _ in range(3):
            with pytest.raises(DwcpError, match="held by another client"):
                async with client.keys.lock("leader", wait_s=0):
                    pass
        assert node.refused == {"Forbidden": 1}


async def test_neither_errors_nor_reprs_show_a_token():
    async def answer_no_http(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"another protocol\r\n\r\n")
        writer.close()

    access = NodeAccess(READ, read_token=READ, write_token=READ)
    async with await asyncio.start_server(answer_no_http, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with pytest.raises(UnavailableError) as raised:
            async with key_commands(url, access, retry_s=0) as keys:
                await keys.get("jobs/a")
    context = Context(url, READ, read_token=READ, write_token=READ)
    assert READ not in f"{raised.value} {access} {context}"


@pytest.fixture
def chosen(monkeypatch):
    """The Kafka that commands choose; they end before they dial it."""
    bootstraps = []

    def note(bootstrap, _config_path):
        bootstraps.append(bootstrap)
        raise SystemExit(0)

    monkeypatch.setattr("dwcp.cli.kafka_option.client_settings", note)
    return bootstraps


@pytest.mark.parametrize("line", ["deadletter list", "produce --region east", "kv dump"])
async def test_kafka_commands_use_the_node_that_others_ask(chosen, line):
    words = line.split()
    async with serving() as node:
        await dwcp(*words)
        await dwcp(*words, DWCP_URL=node.url, **PAIR)
        await dwcp(*words, "--bootstrap", "given.invalid:1", DWCP_URL=node.url)
        assert (await dwcp(*words, DWCP_URL=node.url))[0] == 3, "refused: no other Kafka will do"
        await dwcp("context", "add", "saved", "--url", node.url, "--read-token", READ)
        await dwcp(*words)
    assert chosen == [None, KAFKA["bootstrap"], "given.invalid:1", KAFKA["bootstrap"]]


async def test_training_from_a_file_asks_no_node(chosen, tmp_path):
    (path := tmp_path / "samples.jsonl").touch()
    async with serving() as node:
        words = ("forecast", "train", "--input", str(path), "--output", str(tmp_path / "model"))
        await dwcp(*words, DWCP_URL=node.url)
    assert (chosen, node.refused) == ([None], {})


async def test_a_saved_token_goes_only_to_the_node_that_it_was_saved_for(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    shown: list[tuple[int | None, str | None]] = []

    async def note(request: web.Request) -> web.Response:
        shown.append((request.url.port, request.headers.get("Authorization")))
        return web.json_response({"topics": [], "residency": {}})

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", note)
    async with TestServer(app) as east, TestServer(app) as west:
        urls = [str(server.make_url("")) for server in (east, west)]
        for name, url in zip(("east", "west"), urls, strict=True):
            await dwcp("context", "add", name, "--url", url, "--token", f"of-{name}")
        stranger = urls[0].replace("127.0.0.1", "localhost")
        await dwcp("mirror", "status")
        await dwcp("mirror", "status", "--url", urls[0])
        await dwcp("mirror", "status", "--url", stranger)
        await dwcp("mirror", "pause", "orders", "--from", "west", "--to", "east")
        assert shown == [
            (west.port, "Bearer of-west"),  # the one in use
            (east.port, "Bearer of-east"),
            (east.port, None),
            (east.port, "Bearer of-east"),  # saved under the region's name
        ]


async def test_a_garbled_answer_of_a_leader_does_not_show_our_token_to_the_caller():
    async def garble(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"this is not HTTP\r\n\r\n")
        writer.close()

    forwarder = Forwarder(Neighbours(token=lambda: READ))
    async with await asyncio.start_server(garble, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with pytest.raises(AnswerLostError, match="ClientResponseError") as raised:
            await LeaderCalls(forwarder).describe("regional", url)
    await forwarder.close()

    assert READ not in str(raised.value)
