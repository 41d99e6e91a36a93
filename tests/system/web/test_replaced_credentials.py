"""Running nodes follow their credentials' files, and health says when they cannot."""

import asyncio
import contextlib
import json
import ssl
import time
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from dwcp.certs.authority import Authority
from dwcp.client.http import NodeAccess, NodeClient
from dwcp.client.shared import Request
from schemas.partitioning import partition_of
from streams.web.server.credentials import Right
from streams.web.server.dispatcher import dispatcher_of
from tests.harness.cli import typed
from tests.harness.simulated.nodes.on_sockets import SocketWorld
from tests.harness.simulated.nodes.world import LEAN
from tests.harness.waiting import until

READ, WRITE, NEW = "r" * 32, "w" * 32, "n" * 32
ENTITIES = [f"vm-{number}" for number in range(4)]


class Secret:
    """A folder whose files change all at once, as Kubernetes mounts it."""

    def __init__(self, folder):
        self.folder = folder
        self._files, self._count = {}, 0

    def update(self, files):
        self._files, self._count = self._files | files, self._count + 1
        (version := self.folder / f"..{self._count}").mkdir(parents=True)
        for name, content in self._files.items():
            if content is not None:
                (version / name).write_text(content)
            if not (self.folder / name).is_symlink():
                (self.folder / name).symlink_to(f"..data/{name}")
        (self.folder / "..new").symlink_to(version.name)
        (self.folder / "..new").replace(self.folder / "..data")


class Site:
    """The two nodes of east, and the node of west. Each has a `Secret` of its own."""

    def __init__(self, world, folder):
        self.world = world
        self.authority = Authority(folder / "certs")
        self.authority.init("novacron")
        self.nodes, self.secrets = [], []
        for region in world:
            self.authority.issue(region.name, hosts=["127.0.0.1"])
        for region, other in ((world["east"], world["west"]), (world["west"], world["east"])):
            for slot in range(region.node_count):
                secret = Secret(folder / f"{region}-{slot}")
                secret.update(self._certificates(region) | {"read": READ, "write": f"{WRITE}\n"})
                tls = {name: secret.folder / name for name in ("ca", "cert", "key")}
                web = {
                    "tls": tls,
                    "read_token": {"file": secret.folder / "read"},
                    "write_token": {"file": secret.folder / "write"},
                    "regions": {other.name: other.urls[0].replace("http:", "https:")},
                }
                self.nodes.append(region.launch(web=web, link={"plain": False, "tls": tls}))
                self.secrets.append(secret)

    def distribute(self, number):
        self.secrets[number].update(self._certificates(self.nodes[number].region))

    async def ask(self, node, path, body=None, token=None):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.authority.ca_path)
        headers = {"Authorization": f"Bearer {token or (WRITE if body else READ)}"}
        method = "POST" if body else "GET"
        return await node.request(method, path, json=body, headers=headers, ssl=context)

    async def check_forwarding(self, read_token=READ, write_token=WRITE):
        """Open connections would hide a failing handshake, so close them first."""
        for node in self.nodes:
            await self._close_idle_connections(node)
        for node in self.nodes[:2]:
            assert len(node.manager.active) == 1
            changes = [{"entity": entity, "document": {"by": node.name}} for entity in ENTITIES]
            status, written = await self.ask(node, "/state", {"changes": changes}, write_token)
            assert status == 200, written
            path = f"/state/{self._held_elsewhere(node)}?token={written['token']}"
            status, found = await self.ask(node, path, token=read_token)
            assert (status, found.get("document")) == (200, {"by": node.name}), found
        west = self.nodes[2]
        url = f"{west.config.web.regions['east']}/assignment/"
        assert (await self._forwarder(west).ask(url, is_ours=False))[0] == 200
        return written["token"]

    def _certificates(self, region):
        names = {"ca": "ca.pem", "cert": f"{region}.pem", "key": f"{region}.key"}
        return {name: (self.authority.folder / file).read_text() for name, file in names.items()}

    @staticmethod
    def _held_elsewhere(node):
        return next(one for one in ENTITIES if partition_of(one, 2) not in node.manager.active)

    @staticmethod
    def _forwarder(node):
        return dispatcher_of(node.app.web.web_app).forwarder

    async def _close_idle_connections(self, node):
        if session := self._forwarder(node)._session:
            for idle in [*session.connector._conns.values()]:
                for protocol, _ in idle:
                    protocol.abort()
        await asyncio.sleep(0)


def problems(node, kind):
    return [row for row in node.product.verdict()["problems"] if row["kind"] == kind]


@pytest.fixture
async def site(tmp_path):
    settings = LEAN | {"state": {"partition_count": 2}}
    async with SocketWorld(["east", "west"], settings=settings) as world:
        world["east"].node_count = 2
        world.enter_context(patch("dwcp.node.health.siblings.INTERVAL_S", 1))
        site = Site(world, tmp_path)
        await world.start()
        yield site


async def test_nodes_and_a_running_command_stay_in_touch_while_the_ca_is_replaced(site):
    east, _, west = site.nodes
    access = NodeAccess(READ, site.authority.ca_path)
    command = NodeClient([east.url], access, timeout_s=10, retry_s=0)
    for flag in ("--authority", "", "--drop-old"):
        result = await typed(f"certs rotate {flag} --dir {site.authority.folder}")
        assert result.exit_code == 0, result.output
        site.distribute(0)
        await site.check_forwarding()
        site.distribute(1)
        site.distribute(2)
        site.world.cut("east", "west")
        site.world.heal()
        token = await site.check_forwarding()
        assert (await site.ask(west, f"/state/vm-0?token={token}"))[0] == 200
        command.open()
        assert (await command.ask(Request("/status")))["region"] == "east"
        await command.close()
    assert not any(problems(node, "forwarding_refused") for node in site.nodes)


async def test_a_node_that_lacks_the_new_ca_is_degraded_until_it_gets_it(site):
    first, second, _ = site.nodes
    site.authority.rotate_authority()
    site.authority.rotate()
    site.distribute(1)

    await until(lambda: problems(first, "forwarding_refused"), 30, "the problem")
    (problem,) = problems(first, "forwarding_refused")
    assert problem["severity"] == "degraded"
    assert second.name in problem["cause"]
    assert "CERTIFICATE_VERIFY_FAILED" in problem["cause"]
    site.distribute(0)
    await until(lambda: not problems(first, "forwarding_refused"), 30, "its end")


async def test_tokens_are_replaced_without_a_restart(site):
    first, second, _ = site.nodes
    tokens = {"read": READ, "write": WRITE}
    for name in ("read", "write"):
        old, tokens[name] = tokens[name], NEW + name
        site.secrets[0].update({name: f"{tokens[name]}\r\n"})
        assert (await site.ask(first, "/status", token=old))[0] == 401

        await until(
            lambda: (
                problems(first, "forwarding_refused") and problems(second, "forwarding_refused")
            ),
            30,
            "the problem at both nodes",
        )
        assert f"web.{name}_token" in problems(second, "forwarding_refused")[0]["cause"]
        for secret in site.secrets[1:]:
            secret.update({name: tokens[name]})
        await site.check_forwarding(tokens["read"], tokens["write"])
        await until(
            lambda: not any(problems(node, "forwarding_refused") for node in site.nodes), 30, "calm"
        )


async def test_a_file_that_cannot_be_used_keeps_the_last_good_value_and_shows(site):
    first = site.nodes[0]
    ca = site.authority.ca_path.read_text()
    for name, content, kind in (
        *(("read", bad, "credential_unusable") for bad in ("", "half", None, f"{NEW}\n{NEW}")),
        *(("ca", bad, "certificate_unusable") for bad in ("", ca + ca[:200], None)),
    ):
        site.secrets[0].update({name: content})
        await site.check_forwarding()
        assert {row["severity"] for row in problems(first, kind)} == {"warning"}
        assert NEW not in json.dumps(problems(first, kind))
        site.secrets[0].update({"read": READ, "ca": ca})
        assert not problems(first, kind)


async def watch_with_certificate(site, stack, name):
    path = site.authority.issue_client(name, [Right.READ]).path
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(site.authority.ca_path)
    context.load_cert_chain(path, path.with_suffix(".key"))
    headers = {"Dwcp-Progress": "true"}
    watch = site.world.http.get(f"{site.nodes[2].url}/watch", ssl=context, headers=headers)
    return await stack.enter_async_context(watch)


async def next_news(watch):
    while (line := await watch.content.readline()) == b"\n":
        pass
    return json.loads(line)


async def test_a_watch_ends_with_its_certificate(site, monkeypatch):
    async def put(entity):
        assert (await site.ask(site.nodes[2], "/state", {"entity": entity, "document": {}}))[
            0
        ] == 200

    async with contextlib.AsyncExitStack() as stack:
        old = await watch_with_certificate(site, stack, "old")
        site.authority.rotate_authority()
        site.authority.rotate()
        site.distribute(2)
        new = await watch_with_certificate(site, stack, "new")
        await put("while-both-are-trusted")
        for watch in (old, new):
            assert (await next_news(watch))["entity"] == "while-both-are-trusted"

        site.authority.drop_old()
        site.distribute(2)
        await put("after-the-drop")
        assert "no longer trusted" in (await next_news(old))["error"]["message"]
        assert (await next_news(new))["entity"] == "after-the-drop"

        in_a_year = SimpleNamespace(time=lambda: time.time() + 365 * 86_400)
        monkeypatch.setattr("streams.web.server.client_certificates.time", in_a_year)
        assert "has expired" in (await next_news(new))["error"]["message"]
