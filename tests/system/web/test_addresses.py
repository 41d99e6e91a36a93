"""Nodes on IPv6 addresses, and on those of both families."""

import asyncio
import errno
import socket

import pytest

from connectors.embedded.host import free_port
from schemas.errors import ConfigError
from tests.harness.ipv6 import require_ipv6
from tests.harness.waiting import until
from tests.harness.web_node import one_node, put, web_world
from transport.aio.listening import Listening

TOKEN = "t" * 32


@pytest.fixture
def tokens(monkeypatch):
    monkeypatch.setenv("TOKEN", TOKEN)
    return {"write_token": {"env": "TOKEN"}, "write_token_reads": True, "plain": True}


async def accepts(host, port):
    try:
        _, writer = await asyncio.open_connection(host, port)
    except ConnectionRefusedError:
        return False
    writer.close()
    await writer.wait_closed()
    return True


async def test_nodes_on_ipv6_loopback_forward_and_find_each_other():
    require_ipv6()
    async with web_world(["east", "west"]) as world:
        east, west = world
        west.node_count = 2
        for region in world:
            region.listed = [f"[::1]:{region.link_ports[0]}"]
        for region in world:
            for slot in range(region.node_count):
                link = {"listen": f"[::1]:{region.link_ports[slot]}"}
                region.launch(web={"bind": "::1"}, link=link)
        await world.start()
        names = [f"vm-{number}" for number in range(16)]
        await west.node.write(*(put(name, {}) for name in names))

        async def has_all():
            return sorted(line["entity"] for line in await east.node.lines("/state")) == sorted(
                names
            )

        await until(has_all, 60, "the entities of both of west's nodes")
        assert all(node.url.startswith("http://[::1]:") for node in west.nodes)


@pytest.mark.parametrize(("bind", "has_ipv4"), [("*", True), ("::", False), ("[::1]", False)])
async def test_only_a_star_listens_on_both_families(tokens, bind, has_ipv4):
    require_ipv6()
    port = free_port()
    async with one_node(web={"bind": bind, "port": port} | tokens) as node:
        assert (await node.get("/ready"))[0] == 200
        assert await accepts("::1", port)
        assert await accepts("127.0.0.1", port) == has_ipv4


async def test_a_star_does_without_a_family_that_the_kernel_lacks(monkeypatch):
    create = socket.socket.__init__

    def create_only_ipv4(self, family=-1, *arguments, **options):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        create(self, family, *arguments, **options)

    monkeypatch.setattr(socket.socket, "__init__", create_only_ipv4)
    listening = Listening(lambda connection, _: connection.close(), print)
    with pytest.raises(OSError, match="family"):
        await listening.start("::", 0)
    await listening.start("*", 0)
    try:
        assert await accepts("127.0.0.1", listening.port)
    finally:
        await listening.stop()


async def test_an_address_of_another_machine_is_not_called_a_taken_port(tokens):
    async with web_world(["east"]) as world:
        node = world["east"].launch(web={"bind": "2001:db8::1"} | tokens)
        node.may_fail = True
        await until(lambda: node.error, 60, "the end of the node")
        await node.app.stop()  # a process would have ended

    assert isinstance(node.error, ConfigError)
    assert "web.bind" in str(node.error)
    assert "an address of this machine" in str(node.error)
