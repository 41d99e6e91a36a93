"""Ports without tokens or certificates obey only our own user and root; data files are private."""

import asyncio
import contextlib
import errno
import http.client
import os
import pwd
import socket
import stat
import struct
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import aiohttp
import pytest
from aiohttp.test_utils import TestServer
from structlog.testing import capture_logs
from yarl import URL

from connectors.embedded.folder import BrokerFolder
from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.jars import KAFKA_VERSION
from connectors.private_files import make_private_folder
from dwcp.config.region import parse_config
from dwcp.demo.control import DemoControl
from dwcp.faust import App
from dwcp.node.access import web_credentials, web_guard
from streams.consensus.io.raft import RaftLog
from streams.move.host.sockets import listening
from tests.harness.ipv6 import require_ipv6
from tests.harness.links import WAIT_S, Region, arrived, shipping
from tests.harness.nginx import nginx
from tests.harness.waiting import until
from tests.harness.web_node import one_node, put
from transport.aio import callers

NOBODY = pwd.getpwnam("nobody").pw_uid
STRANGER = f"uid {os.geteuid() or NOBODY}"


@contextlib.contextmanager
def as_stranger():
    """Let `nobody` dial. Only root can do that; otherwise the ports are somebody else's."""
    if os.geteuid() != 0:
        with patch.object(callers, "os", SimpleNamespace(geteuid=lambda: os.geteuid() + 1)):
            yield
        return
    create = socket.socket.__init__

    def create_as_nobody(self, *arguments, **options):
        os.seteuid(NOBODY)
        try:
            create(self, *arguments, **options)
        finally:
            os.seteuid(0)

    with patch.object(socket.socket, "__init__", create_as_nobody):
        yield


async def ask(url, method="GET", headers=None):
    """Return status and text, over a new connection."""

    def exchange():
        with contextlib.closing(http.client.HTTPConnection(URL(url).raw_authority)) as connection:
            connection.request(method, URL(url).path, headers=headers or {})
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    return await asyncio.to_thread(exchange)


@contextlib.contextmanager
def connected(listen=LOOPBACK, dial=LOOPBACK):
    """Yield the dialling end and the accepted one."""
    family = socket.AF_INET6 if ":" in listen else socket.AF_INET
    with (
        socket.create_server((listen, 0), family=family) as server,
        socket.create_connection((dial, server.getsockname()[1])) as theirs,
        server.accept()[0] as ours,
    ):
        yield theirs, ours


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


async def test_a_node_gives_other_users_and_proxies_only_readiness_and_metrics(tmp_path):
    async with one_node() as node, nginx(tmp_path, node.url) as proxy:
        await node.write(put("ann", {"card": "4111"}))
        url = f"{node.url}/state/ann"
        with as_stranger():
            refusals = [await ask(url), await ask(url, "DELETE"), await ask(f"{node.url}/table/")]
            probes = [await ask(node.url + path) for path in ("/ready", "/metrics")]
        assert all(f"not {STRANGER}: set web.read_token" in text for _, text in refusals)

        names = ("Forwarded", "via", "X-Forwarded-For", "x-forwarded-host", "X-Real-IP")
        refusals += [await ask(url, headers={name: "192.0.2.1"}) for name in names]
        refusals.append(await ask(f"{proxy}/state/ann"))
        probes.append(await ask(f"{proxy}/ready"))

        assert {(status, "set web.read_token" in text) for status, text in refusals} == {
            (403, True)
        }
        assert {status for status, _ in probes} == {200}
        with patch.object(callers, "_ask", wraps=callers._ask) as asked:
            async with aiohttp.ClientSession() as session:
                for _ in range(3):
                    async with session.get(url) as answer:
                        assert "4111" in await answer.text()
        assert asked.call_count == 1


async def test_another_user_cannot_cut_the_links_of_local_regions():
    control = DemoControl({}, {})
    await control.start()
    try:
        with as_stranger():
            assert (await ask(f"{control.url}/links"))[0] == 403
        assert (await ask(f"{control.url}/links"))[0] == 200
    finally:
        await control.stop()


async def test_another_user_cannot_pose_as_a_region_on_a_plain_link():
    ams, iad = Region("ams"), Region("iad")
    await ams.produce(1)
    async with iad.listening() as receiver:
        with as_stranger():
            async with shipping(ams, "iad", iad.address):
                await until(lambda: receiver.refused["OtherUser"], WAIT_S, "the refusal")
        assert not receiver.status

        async with shipping(ams, "iad", iad.address):
            await arrived(iad, ams)


async def test_a_faust_app_keeps_its_tables_from_the_network_and_from_other_users():
    app = App("shop")

    @app.page("/own/")
    async def own(view, _):
        return view.json({})

    app.web.init_server()
    async with TestServer(app.web.web_app, host=app.conf.web_bind) as server:
        url = str(server.make_url(""))
        with as_stranger():
            paths = ("/table/", "/table/cards/ann/", "/table/cards/%7B/", "/own/")
            assert [(await ask(url + path))[0] for path in paths] == [403, 403, 403, 200]
        assert (await ask(f"{url}/table/"))[0] == 200
    assert app.conf.web_bind == LOOPBACK
    assert App("shop", web_bind="192.0.2.1").conf.web_bind == "192.0.2.1"


async def test_faust_workers_on_loopback_reach_only_those_of_their_machine():
    app = App("shop", web_port=6070)
    own = app.conf.canonical_url
    remote = own.with_host("other.example.com")

    def routed(advertised):
        with patch("faust.app.router.Router.key_store", return_value=advertised):
            return app.router.key_store("cards", "ann")

    assert routed(own.with_port(6071)) == URL(f"http://{LOOPBACK}:6071")
    assert (routed(own), routed(remote)) == (own, remote)


@pytest.mark.parametrize(
    ("listen", "dial"),
    [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.2", "::ffff:127.0.0.2")],
)
def test_the_caller_is_known_in_each_family_and_after_it_has_stopped_sending(listen, dial):
    require_ipv6()
    with connected(listen, dial) as (theirs, ours):
        theirs.shutdown(socket.SHUT_WR)
        assert callers.stranger_at(ours) is None
    with as_stranger(), connected(listen, dial) as (_, ours):
        assert callers.stranger_at(ours) == STRANGER


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_caller_that_has_hung_up_does_not_pass_for_root(is_reset):
    with as_stranger(), connected() as (theirs, ours):
        theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
        theirs.close()
        assert ("unknown" if is_reset else "hung up") in callers.stranger_at(ours)


@pytest.mark.parametrize(("uid", "expected"), [(1_001, "None"), (NOBODY, "outside this user")])
def test_in_a_user_namespace_only_nobody_cannot_be_told_from_outsiders(uid, expected):
    script = (
        "import socket; from transport.aio.callers import stranger_at\n"
        "server = socket.create_server(('127.0.0.1', 0))\n"
        "theirs = socket.create_connection(server.getsockname())\n"
        "print(stranger_at(server.accept()[0]))"
    )
    command = ["unshare", f"--map-user={uid}", sys.executable, "-c", script]

    assert expected in subprocess.run(command, capture_output=True, text=True, check=True).stdout


@contextlib.contextmanager
def kernel_failing(code):
    callers.tells_callers.cache_clear()
    with patch.object(callers, "_ask", side_effect=OSError(code, os.strerror(code))):
        yield
    callers.tells_callers.cache_clear()


def test_a_lack_of_descriptors_lets_nobody_in():
    with kernel_failing(errno.EMFILE), connected() as (_, ours):
        assert "Too many open files" in callers.stranger_at(ours)


async def test_where_the_system_does_not_tell_callers_a_node_says_so():
    with kernel_failing(errno.EPROTONOSUPPORT):
        with capture_logs() as logs:
            config = parse_config({"region": "eu"})
            web_guard(config, web_credentials(config.web))
        async with one_node() as node:
            assert (await ask(f"{node.url}/status"))[0] == 200
            assert (await ask(f"{node.url}/status", headers={"Via": "1.1 proxy"}))[0] == 403
    assert "web.open_to_all_users" in [entry["event"] for entry in logs]


async def test_data_of_an_earlier_release_is_closed_but_not_the_folders_around_it(tmp_path):
    broker = BrokerFolder.at(tmp_path / "kafka")
    users = [tmp_path, broker.root, tmp_path / "linked"]
    ours = [tmp_path / "raft", broker.formatting_path]
    for folder in (*users, *ours):
        folder.mkdir(exist_ok=True)
        folder.chmod(0o755)
    (tmp_path / "link").symlink_to("linked")

    await RaftLog(f"{LOOPBACK}:{free_port()}", [], tmp_path / "raft", "secret").close()
    make_private_folder(tmp_path / "link")
    broker.finish_formatting(KAFKA_VERSION)
    assert mode_of(broker.data_path) == 0o700
    broker.data_path.chmod(0o755)
    broker.make()

    assert {*map(mode_of, (tmp_path / "raft", broker.data_path))} == {0o700}
    assert {*map(mode_of, users)} == {0o755}


def test_a_moves_socket_is_private(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # a socket's path is short
    with listening(Path("out")):
        assert mode_of(Path("out")) == 0o700
