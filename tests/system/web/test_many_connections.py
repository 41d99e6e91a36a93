"""Many clients are ordinary, and at a limit probes and renewals still pass: real sockets."""

import asyncio
import contextlib
import ssl
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web

from streams.web.api.operation import all_operations
from streams.web.server import admission, bounds
from streams.web.server.access import Access, AccessSettings
from streams.web.server.bounds import WebLimits
from streams.web.server.call import FORWARDED
from streams.web.server.credentials import Right
from streams.web.server.dispatcher import bind, dispatcher_of
from streams.web.server.file_limit import Capacity
from streams.web.server.guard import Guard
from tests.harness.certs import CLUSTER, Certificates
from tests.harness.kafka import free_port
from tests.harness.waiting import until

TOKEN = "t" * 32
RENEWAL = {"renew": 1, "ttl_ms": 1_000}


@pytest.fixture(autouse=True)
def patient_server(monkeypatch):
    """No deadline passes because the machine is busy."""
    monkeypatch.setattr(bounds, "QUEUE_S", 120)
    monkeypatch.setattr(admission, "WAITING_S", 120)
    monkeypatch.setattr("streams.web.server.site.WAITING_S", 120)


class Server(contextlib.AsyncExitStack):
    """A request with `stuck` waits for `release`."""

    def __init__(self, context=None, **limits):
        super().__init__()
        self.release, self.stuck_count, self.port = asyncio.Event(), 0, free_port()
        self._url = f"{'https' if context else 'http'}://127.0.0.1:{self.port}"
        access = AccessSettings(CLUSTER, dict.fromkeys(Right, lambda: TOKEN))
        address, context_of = ("127.0.0.1", self.port), context and (lambda: context)
        self._guard = Guard(address, Access(access), WebLimits(**limits), context_of)

    async def __aenter__(self):
        driver = SimpleNamespace(web_app=web.Application())
        self.dispatcher = dispatcher_of(driver.web_app)
        for operation in all_operations():
            if operation.template in ("/state", "/watch", "/kv/{key}", "/ready"):
                bind(driver.web_app, operation, self._handle)
        self._guard.add_to(driver)
        await driver._runner.setup()
        await driver._transport_handlers["tcp"]().start()
        self.push_async_callback(driver._runner.cleanup)
        connector = aiohttp.TCPConnector(limit=0, force_close=True)
        headers = {"Authorization": f"Bearer {TOKEN}"}
        session = aiohttp.ClientSession(self._url, connector=connector, headers=headers)
        self._session = await self.enter_async_context(session)
        self.callback(self.release.set)
        return self

    async def status(self, path, json=None, **options):
        method = "GET" if json is None else "POST"
        async with self._session.request(method, path, json=json, **options) as response:
            return response.status

    async def hold(self, count, path, json=None, **options):
        held = asyncio.gather(
            *(self.status(f"{path}?stuck", json, **options) for _ in range(count))
        )
        await until(lambda: self.stuck_count == count or held.done(), 120, "the stuck requests")
        return held

    def metric(self, name, *labels):
        samples = (sample for family in self.dispatcher.collect() for sample in family.samples)
        return next(s.value for s in samples if (s.name, *s.labels.values()) == (name, *labels))

    async def send(self, text):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.callback(writer.close)
        writer.write(text.encode())
        return reader, writer

    async def _handle(self, call):
        if "stuck" in call.url.query:
            self.stuck_count += 1
            try:
                with call.cancelled_on_hang_up():
                    await self.release.wait()
            finally:
                self.stuck_count -= 1
        return web.Response()


def head(path):
    return f"GET {path} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {TOKEN}\r\n\r\n"


async def test_four_hundred_clients_connect_at_once_over_tls(tmp_path):
    authority = Certificates(tmp_path).authority
    certificate = authority.issue("eu", hosts=["127.0.0.1"]).path
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    trusting = ssl.create_default_context(cafile=authority.ca_path)
    async with Server(context) as server:
        watches = await server.hold(400, "/watch", ssl=trusting)
        server.release.set()

        assert set(await watches) == {200}


async def test_large_first_requests_queue_for_a_place():
    async with Server(writes_max=2) as server:
        held = await server.hold(2, "/state", {})
        queued = asyncio.gather(*(server.status("/state", "x" * 50_000) for _ in range(150)))
        await server.status("/ready")
        server.release.set()

        assert set(await held + await queued) == {200}


async def test_small_writes_have_more_places():
    async with Server(writes_max=1, small_writes_max=5) as server:
        held = await server.hold(5, "/state", {})

        assert await server.status("/state", "x" * 5_000) == 200
        server.release.set()
        await held


async def test_the_bodies_in_a_queue_are_bounded(monkeypatch):
    monkeypatch.setattr(bounds, "QUEUED_BYTES_MAX", 100_000)
    async with Server(writes_max=1) as server:
        held = await server.hold(1, "/state", {})
        queued = [asyncio.create_task(server.status("/state", "x" * 50_000)) for _ in range(3)]
        await asyncio.wait(queued, return_when=asyncio.FIRST_COMPLETED)
        server.release.set()

        assert sorted(await held + await asyncio.gather(*queued)) == [200, 200, 200, 429]


@pytest.mark.parametrize(("limit", "refusal"), [("connections_max", 503), ("writes_max", 429)])
async def test_probes_and_renewals_pass_at_a_limit(monkeypatch, limit, refusal):
    monkeypatch.setattr(bounds, "QUEUE_S", 0.05)
    async with Server(**{limit: 2}) as server:
        held = await server.hold(2, "/kv/locks/a", {"value": 1})

        assert await server.status("/kv/locks/b", {"value": "renew"}) == refusal
        assert await server.status("/kv/locks/b", RENEWAL) == 200
        assert await server.status("/kv/locks/b", {}, headers={FORWARDED: "other"}) == 200
        assert await server.status("/ready") == 200
        assert server.metric("dwcp_http_connections_refused_total", "full") == (refusal == 503)
        server.release.set()
        await held


async def test_forwarded_requests_and_logins_have_their_own_places(monkeypatch):
    monkeypatch.setattr(bounds, "QUEUE_S", 0.05)
    async with Server(writes_max=1) as server:
        await server.send("POST /login HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n")
        await server.status("/ready")
        held = await server.hold(1, "/state", {})

        assert await server.status("/state", {}, headers={FORWARDED: "other"}) == 200
        server.release.set()
        assert await held == [200]


async def test_the_longest_idle_connection_makes_room(monkeypatch):
    monkeypatch.setattr(admission, "REUSE_S", 0)
    async with Server(connections_max=2) as server:
        readers = []
        for _ in range(3):
            reader, _ = await server.send(head("/state"))
            assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
            readers.append(reader)

        assert await readers[0].read() == b""
        assert not readers[1].at_eof()


async def test_few_connections_may_send_much_before_they_log_in(monkeypatch):
    monkeypatch.setattr(admission, "LARGE_WAITING_MAX", 2)
    endless = "GET / HTTP/1.1\r\n" + f"Padding: {'x' * 4_000}\r\n" * 5
    async with Server() as server:
        readers = [(await server.send(endless))[0] for _ in range(10)]

        await until(lambda: sum(r.at_eof() or bool(r.exception()) for r in readers) == 8, 60, "8")
        assert server.metric("dwcp_http_connections_refused_total", "crowded_out") >= 8
        assert await server.status("/state") == 200


async def test_a_waiting_request_ends_when_its_client_leaves():
    async with Server() as server:
        _, writer = await server.send(head("/watch?stuck"))
        await until(lambda: server.stuck_count == 1, 60, "the watch")

        writer.close()

        await until(lambda: server.stuck_count == 0, 60, "its end")


@pytest.mark.parametrize(
    ("files", "fitting"), [(1_024, (256, 256)), (8_192, (2_048, 2_048)), (65_536, (4_000, 4_096))]
)
def test_connections_fit_the_file_limit(files, fitting):
    assert Capacity(4_000, 4_096).within(files) == fitting
