"""Neither Python client takes a gateway's answer, or part of a node's, for success."""

import asyncio
import dataclasses
from functools import partial
from types import SimpleNamespace
from urllib.parse import quote

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from dwcp_client import Client, DwcpError

from dwcp.client.http import NodeAccess, get_json, get_lines, post_json
from dwcp.client.keys import key_commands
from dwcp.client.shared import KeyCommands
from dwcp.client.writes import write_changes
from schemas.consensus_errors import AnswerLostError, UnavailableError
from schemas.errors import NodeError
from tests.harness.web_node import put

FOREIGN_BODIES = [
    '{"message": "ok"}',
    '{"error": "busy"}',
    '{"error": {}}',
    "[]",
    "null",
    "",
    "<p>",
]


@dataclasses.dataclass
class Gateway:
    """Passes requests on, and merges the slashes of their paths as nginx can."""

    node: object
    url: str = ""
    redirect: int = 0
    own_answer: tuple[int, str] | None = None  # replaces all but a new session
    lines_kept: int | None = None
    drops_headers: bool = False  # those of DWCP

    async def handle(self, request):
        body = await request.read()
        if self.redirect:
            location = self.node.url + request.raw_path
            return web.Response(status=self.redirect, headers={"Location": location})
        passed = ("Idem",) if self.drops_headers else ("Idem", "Dwcp")
        headers = {name: text for name, text in request.headers.items() if name.startswith(passed)}
        path = quote(request.path.replace("//", "/"))
        async with self.node.client.request(
            request.method, path, params=request.query, data=body, headers=headers
        ) as answer:
            if self.lines_kept is None:
                body = await answer.read()
            else:
                body = b"".join([await answer.content.readline() for _ in range(self.lines_kept)])
        if self.own_answer and not path.startswith("/sessions"):
            return web.json_response(status=self.own_answer[0], text=self.own_answer[1])
        returned = ("Dwcp", "Content-Type")
        headers = {name: text for name, text in answer.headers.items() if name.startswith(returned)}
        return web.Response(status=answer.status, body=body, headers=headers)


@pytest.fixture
async def gateway(leader, monkeypatch):
    monkeypatch.setattr("dwcp.client.writes.RETRY_S", 0.2)
    gateway = Gateway(leader)
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", gateway.handle)
    async with TestServer(app) as server:
        gateway.url = str(server.make_url(""))
        yield gateway


@pytest.fixture
async def client(gateway):
    async with Client(gateway.url, retry_s=0.2) as client:
        yield client


@pytest.fixture
def keys(gateway):
    """Each call has a connection of its own, as a command does."""

    async def call(method, *arguments):
        async with key_commands(gateway.url, NodeAccess(), retry_s=0.2) as commands:
            return await method(commands, *arguments)

    return SimpleNamespace(
        get=partial(call, KeyCommands.get),
        add=partial(call, KeyCommands.add),
        put=partial(call, partial(KeyCommands.put, expected=None)),
    )


async def listed(lines):
    return [line async for line in lines]


async def errors_of(kind, *calls):
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert all(isinstance(outcome, kind) for outcome in outcomes), outcomes
    return outcomes


@pytest.mark.parametrize("status", [301, 302, 303])
async def test_a_write_is_not_redirected_as_a_read(gateway, client, keys, status):
    await gateway.node.write(put("vm", {}))
    await keys.put("jobs/a", 1)
    await client.keys.put("jobs/a", 1)
    gateway.redirect = status

    errors = await errors_of(
        (DwcpError, NodeError),
        client.put("new", {}),
        client.keys.put("jobs/a", 2),
        keys.put("jobs/a", 2),
        write_changes(gateway.url, [put("new", {})], NodeAccess()),
    )

    assert all(f"redirects to {gateway.node.url}" in str(error) for error in errors)
    assert (await client.keys.get("jobs/a")).value == (await keys.get("jobs/a")).value == 1


@pytest.mark.parametrize("status", [307, 308])
async def test_a_redirect_that_keeps_the_method_is_followed(gateway, client, keys, status):
    gateway.redirect = status
    await client.keys.add("jobs/a", 1)
    await post_json(gateway.url, "/kv/jobs/a", {"add": 1})

    assert (await keys.add("jobs/a", 1)).value == 3


@pytest.mark.parametrize("status", [200, 504])
@pytest.mark.parametrize("body", FOREIGN_BODIES)
async def test_a_foreign_answer_leaves_a_write_unknown(gateway, client, keys, status, body):
    gateway.own_answer = (status, body)

    of_services = await errors_of(
        DwcpError,
        client.put("vm", {}),
        client.keys.add("jobs/a", 1),
        client.leave("us-east"),
        client.append_log("raft", [(1, 1, b"")]),
    )
    of_commands = await errors_of(
        NodeError,
        write_changes(gateway.url, [put("vm", {})], NodeAccess()),
        post_json(gateway.url, "/mirror/pause", {}),
    )
    await errors_of(AnswerLostError, keys.add("jobs/a", 1))

    assert all(error.is_outcome_unknown for error in of_services)
    assert all(error.may_be_done for error in of_commands)
    assert (await gateway.node.read("/kv/jobs/a"))["value"] == 2


@pytest.mark.long_except("200")
@pytest.mark.parametrize("status", [200, 404, 503])
async def test_a_foreign_answer_fails_a_read(gateway, client, keys, status):
    for body in FOREIGN_BODIES:
        gateway.own_answer = (status, body)

        await errors_of(DwcpError, client.get("vm"), client.health(), listed(client.entities()))
        await errors_of(
            NodeError,
            get_json(gateway.url, "/status"),
            listed(get_lines(gateway.url, "/state", {})),
        )
        await errors_of(UnavailableError, keys.get("jobs/a"))


@pytest.mark.parametrize("lines_kept", [0, 1, 2])
async def test_a_list_that_is_cut_off_fails(gateway, client, lines_kept):
    await gateway.node.write(put("a", {}), put("b", {}))
    gateway.lines_kept = lines_kept

    await errors_of(DwcpError, listed(client.entities()), listed(client.query()))
    await errors_of(NodeError, listed(get_lines(gateway.url, "/state", {})))


async def test_the_audit_log_is_whole_without_an_end_marker(gateway):
    assert await listed(get_lines(gateway.url, "/audit", {}))


async def test_a_watch_that_is_cut_off_fails(gateway, client):
    gateway.lines_kept = 0

    await errors_of(DwcpError, listed(client.watch()))
    await errors_of(NodeError, listed(get_lines(gateway.url, "/watch", {})))


async def test_a_list_fails_if_another_nodes_part_is_cut_off(gateway, leader):
    gateway.node = leader.region.launch(web={"advertise": gateway.url})
    gateway.node.url = f"http://{gateway.node.address}:6066"
    await leader.region.settled()
    gateway.lines_kept = 0

    (line,) = await leader.lines("/state")

    assert "cut off" in line["error"]["message"]


async def test_a_whole_list_shows_only_entities(gateway, client):
    assert await listed(client.entities()) == []
    await gateway.node.write(put("a", {}), put("b", {}))

    assert len(await gateway.node.lines("/state")) == 2
    assert len(await listed(client.query(page_size=2))) == 2
    assert len(await listed(get_lines(gateway.url, "/state", {}))) == 2


@pytest.mark.parametrize("drops_headers", [False, True])
async def test_a_normalised_path_does_not_read_another_name(gateway, client, keys, drops_headers):
    gateway.drops_headers = drops_headers
    await gateway.node.write(put("a/b", {}))

    await errors_of(DwcpError, client.get("a//b"), client.keys.get("a//b"))
    await errors_of(NodeError, get_json(gateway.url, "/state/a%2F%2Fb"), keys.get("a//b"))


async def test_a_normalised_path_hides_no_entity_and_writes_no_key(gateway, client, keys):
    await gateway.node.write(put("a//b", {}))

    await errors_of(DwcpError, client.get("a//b"), client.keys.put("a//b", 1))
    await errors_of(NodeError, keys.put("a//b", 1))
    assert (await keys.get("a/b")).value is None


@pytest.mark.parametrize("options", [{"holder": None}, {"ttl_s": 0}, {"ttl_s": float("nan")}])
async def test_a_lock_needs_a_holder_and_a_lease(client, options):
    with pytest.raises(DwcpError, match=next(iter(options))):
        async with asyncio.timeout(5), client.keys.lock("scheduler", **options):
            pass


async def test_a_lifetime_below_a_millisecond_ends(client):
    await client.keys.put("jobs/a", 1, ttl_s=0.0004)
    await asyncio.sleep(2)

    assert (await client.keys.get("jobs/a")).value is None
