"""Who may read and write over HTTP, and how much is served at once: real sockets."""

import asyncio
import contextlib
import gzip
import resource
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from streams.web.api.operation import all_operations
from streams.web.api.state import READ_ENTITY
from streams.web.server import admission, bounds
from streams.web.server.access import Access, AccessSettings
from streams.web.server.bounds import WebLimits
from streams.web.server.credentials import Right, client_of, client_uris
from streams.web.server.dispatcher import bind
from streams.web.server.guard import Guard
from tests.harness.certs import CLUSTER, Certificates
from tests.harness.faults.attacks import silent
from tests.harness.kafka import free_port
from tests.harness.waiting import until

WAIT_S = 60
BODY_BYTES_MAX = 100_000
READ, WRITE = "r" * 32, "w" * 32
TOKENS = {Right.READ: lambda: READ, Right.WRITE: lambda: WRITE}


class Server:
    """A guarded application with a page of ours, a page as of Faust, and a slow one."""

    def __init__(self, guard: Guard, url: str) -> None:
        self.guard, self.url = guard, url
        self.slow, self.waiting = asyncio.Event(), 0
        self.app = web.Application(client_max_size=BODY_BYTES_MAX)
        for operation in all_operations():
            if operation.path in ("/", "/ready", READ_ENTITY.path):
                bind(self.app, operation, lambda call: self.answer(call.request))
        for path in ("/state", "/table"):
            self.app.router.add_get(path, self.answer)
        self.app.router.add_post("/state", self.answer)
        self.app.router.add_get("/slow", self.wait)
        self.app.router.add_post("/slow", self.wait)

    @property
    def address(self) -> str:
        return self.url.partition("//")[2]

    async def answer(self, request: web.Request) -> web.Response:
        return web.json_response({"bytes": len(await request.read())})

    async def wait(self, _: web.Request) -> web.Response:
        self.waiting += 1
        await self.slow.wait()
        return web.json_response({})

    async def ask(
        self, method: str, path: str, token: str | None = None, **options: Any
    ) -> tuple[int, Any]:
        headers = {"Authorization": f"Bearer {token}"} if token is not None else {}
        headers |= options.pop("headers", {})
        async with (
            aiohttp.ClientSession() as session,
            session.request(method, self.url + path, headers=headers, **options) as answer,
        ):
            assert answer.content_type == "application/json"
            return answer.status, await answer.json()


@contextlib.asynccontextmanager
async def serving(
    access: AccessSettings,
    limits: WebLimits | None = None,
    context: ssl.SSLContext | None = None,
) -> AsyncIterator[Server]:
    port = free_port()
    context_of = None if context is None else lambda: context
    guard = Guard(("127.0.0.1", port), Access(access), limits or WebLimits(), context_of)
    server = Server(guard, f"{'http' if context is None else 'https'}://127.0.0.1:{port}")
    driver = SimpleNamespace(web_app=server.app)
    guard.add_to(driver)
    await driver._runner.setup()
    await driver._transport_handlers["tcp"]().start()
    try:
        yield server
    finally:
        server.slow.set()
        await driver._runner.cleanup()


GUARDED = AccessSettings(CLUSTER, TOKENS)
CASES = [
    ("GET", "/state", READ, 200),
    ("HEAD", "/state", READ, 200),
    ("POST", "/state", WRITE, 200),
    ("GET", "/table", READ, 200),  # as Faust's own pages
    ("GET", "/", READ, 200),
    ("GET", "/nowhere", READ, 404),
    ("POST", "/state", READ, 403),
    ("PUT", "/table", READ, 403),
    ("DELETE", "/nowhere", READ, 403),
    ("GET", "/state", WRITE, 403),
    ("GET", "/table", WRITE, 403),
    ("GET", "/state", None, 401),
    ("GET", "/table", None, 401),
    ("GET", "/nowhere", None, 401),
    ("POST", "/state", None, 401),
    ("GET", "/state", "", 401),
    ("GET", "/state", "wrong" * 7, 401),
    ("GET", "/state", READ + "x", 401),
    ("GET", "/state", READ[:-1], 401),
]


@pytest.mark.parametrize(("method", "path", "token", "status"), CASES)
async def test_each_page_asks_for_its_right(
    method: str, path: str, token: str | None, status: int
) -> None:
    async with serving(GUARDED) as server, aiohttp.ClientSession() as session:
        headers = {} if token is None else {"Authorization": f"Bearer {token}"}
        async with session.request(method, server.url + path, headers=headers) as answer:
            assert answer.status == status
            if status in (401, 403) and method != "HEAD":
                reason = "Unauthorized" if status == 401 else "Forbidden"
                assert (await answer.json())["error"]["reason"] == reason
                assert server.guard.access.refused == {reason: 1}
            assert ("WWW-Authenticate" in answer.headers) == (status == 401)


@pytest.mark.parametrize("scheme", ["Basic", "Token", ""])
async def test_a_token_comes_as_bearer_only(scheme: str) -> None:
    async with serving(GUARDED) as server:
        headers = {"Authorization": f"{scheme} {READ}".strip()}
        assert (await server.ask("GET", "/state", headers=headers))[0] == 401


async def test_one_token_may_have_both_rights_and_one_may_be_missing() -> None:
    async with serving(AccessSettings(CLUSTER, dict.fromkeys(Right, lambda: READ))) as server:
        assert (await server.ask("GET", "/state", READ))[0] == 200
        assert (await server.ask("POST", "/state", READ))[0] == 200
    async with serving(AccessSettings(CLUSTER, {Right.READ: lambda: READ})) as server:
        assert (await server.ask("POST", "/state", READ))[0] == 403


async def test_a_node_that_is_open_is_so_for_its_machine_only() -> None:
    """Not for a web page that a browser on the machine shows."""
    foreign: dict[str, dict[str, str]] = {
        "a name that was made to point here": {"Host": "compute.example.com"},
        "a form of another page": {"Origin": "http://compute.example.com"},
        "a remote proxy": {
            "Origin": "https://compute.example.com",
            "Sec-Fetch-Site": "same-origin",
        },
        "a local proxy": {"Origin": "http://localhost:1", "Sec-Fetch-Site": "same-origin"},
        "a page of another port": {"Origin": "http://localhost:1", "Sec-Fetch-Site": "same-site"},
        "a page of no origin": {"Origin": "null"},
        "a host that is no address": {"Host": "["},
        "an origin that is no address": {"Origin": "//["},
    }
    async with serving(AccessSettings(CLUSTER, {})) as server:
        assert (await server.ask("POST", "/state", data=b"{}"))[0] == 200
        own = {"Origin": server.url, "Host": server.address}
        assert (await server.ask("POST", "/state", headers=own))[0] == 200
        local = {"Host": "localhost:1"}
        assert (await server.ask("GET", "/state", headers=local))[0] == 200
        for headers in foreign.values():
            assert (await server.ask("POST", "/state", headers=headers))[0] == 403


@pytest.mark.parametrize("host", ["[", "localhost:port", "localhost:99999"])
async def test_a_malformed_host_gets_no_rights_and_breaks_nothing(host: str) -> None:
    async with serving(AccessSettings(CLUSTER, {Right.READ: lambda: READ})) as server:
        assert (await server.ask("GET", "/state", headers={"Host": host}))[0] == 401


async def test_a_certificate_gives_the_rights_that_it_names(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    authority = certificates.authority
    server_files = authority.issue("iad", hosts=["127.0.0.1"]).path
    reader = authority.issue_client("dashboard", [Right.READ]).path
    both = authority.issue_client("operator", list(Right)).path
    stranger = certificates.stranger().issue_client("dashboard", list(Right)).path
    expected = {
        reader: (200, 403),
        both: (200, 200),
        authority.issue("ams").path: (401, 401),  # a region is no client
    }
    trust = server_context(authority.ca_path, server_files)
    access = AccessSettings(CLUSTER, {Right.READ: lambda: READ}, client_trust=lambda: trust)
    async with serving(access, context=trust) as server:
        for path, statuses in expected.items():
            context = client_context(authority.ca_path, path)
            assert (await server.ask("GET", "/state", ssl=context))[0] == statuses[0]
            assert (await server.ask("POST", "/state", ssl=context))[0] == statuses[1]
        nobody = ssl.create_default_context(cafile=authority.ca_path)
        assert (await server.ask("GET", "/state", READ, ssl=nobody))[0] == 200
        assert (await server.ask("GET", "/state", ssl=nobody))[0] == 401
        with pytest.raises(aiohttp.ClientError):
            await server.ask("GET", "/state", ssl=client_context(authority.ca_path, stranger))
        with pytest.raises(aiohttp.ClientError):  # plain HTTP at an HTTPS port
            await Server(server.guard, f"http://{server.address}").ask("GET", "/state")


async def test_the_certificate_of_a_service_opens_only_its_data(tmp_path):
    authority = Certificates(tmp_path).authority
    trust = server_context(authority.ca_path, authority.issue("iad", hosts=["127.0.0.1"]).path)
    paths = ("/state/usage%2F1", "/state/flags%2F1", "/table")
    expected = {
        authority.issue_client("billing", ["data"], ["usage"]).path: [200, 403, 403],
        authority.issue_client("reports", ["data"]).path: [200, 200, 403],
    }
    async with serving(AccessSettings(CLUSTER, {}, lambda: trust), context=trust) as server:
        for certificate, statuses in expected.items():
            context = client_context(authority.ca_path, certificate)
            assert [(await server.ask("GET", path, ssl=context))[0] for path in paths] == statuses


def server_context(ca: Path, cert: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, cert.with_suffix(".key"))
    context.load_verify_locations(ca)
    context.verify_mode = ssl.CERT_OPTIONAL
    return context


def client_context(ca: Path, cert: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(cert, cert.with_suffix(".key"))
    return context


def test_only_well_formed_uris_of_our_federation_give_rights() -> None:
    good = client_uris("a b", "x", Right)
    bad = [
        *client_uris("other", "x", [Right.READ]),
        "dwcp://a%20b/client/x",
        "dwcp://a%20b/client/x/read/more",
        "dwcp://a%20b/region/read/read",
        "dwcp://a%20b/client/x/admin",
        "other://a%20b/client/x/read",
    ]
    assert client_of(good, "a b").rights == set(Right)
    assert client_of(bad, "a b").rights == set()


async def test_a_body_over_the_limit_is_refused_also_when_it_is_packed() -> None:
    """A bomb: 200 MB of zeros in 200 kB; memory does not grow by a tenth of that."""
    bomb = gzip.compress(bytes(200_000_000), 1)
    packed = {"Content-Encoding": "gzip"}
    async with serving(GUARDED) as server:
        before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        for body, headers in ((bytes(BODY_BYTES_MAX + 1), {}), (bomb, packed)):
            status, answer = await server.ask("POST", "/state", WRITE, data=body, headers=headers)
            assert (status, answer["error"]["reason"]) == (413, "BodyTooLarge")
        grown_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before
        assert grown_kib < 20_000
        small = gzip.compress(bytes(1_000))
        answer = await server.ask("POST", "/state", WRITE, data=small, headers=packed)
        assert answer == (200, {"bytes": 1_000})
        status, answer = await server.ask("POST", "/state", WRITE, data=b"no gzip", headers=packed)
        assert status == 400


async def test_a_body_that_takes_for_ever_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("streams.web.server.body.BODY_S", 0.2)
    head = (
        f"POST /state HTTP/1.1\r\nHost: iad\r\nAuthorization: Bearer {WRITE}\r\nContent-Length: 2"
    )
    async with serving(GUARDED) as server:
        reader, writer = await asyncio.open_connection(*server.address.split(":"))
        with contextlib.closing(writer):
            writer.write(f"{head}\r\n\r\nx".encode())
            answer = await asyncio.wait_for(reader.readuntil(b"}}"), WAIT_S)
            writer.write(b"x")  # else aiohttp waits ten seconds for it, also after its end
            assert await asyncio.wait_for(reader.read(), WAIT_S) == b""
        assert answer.startswith(b"HTTP/1.1 408 ")
        assert b'"BodyTooSlow"' in answer
        assert (await server.ask("POST", "/state", WRITE))[0] == 200


async def test_more_requests_than_allowed_are_told_to_come_later(monkeypatch) -> None:
    monkeypatch.setattr(bounds, "QUEUE_S", 0.05)
    limits = WebLimits(reads_max=3, writes_max=2)
    async with serving(GUARDED, limits) as server:
        reads = [asyncio.ensure_future(server.ask("GET", "/slow", READ)) for _ in range(3)]
        writes = [asyncio.ensure_future(server.ask("POST", "/slow", WRITE)) for _ in range(2)]
        await until(lambda: server.waiting == 5, WAIT_S, "the limit")
        assert (await server.ask("POST", "/state", WRITE))[0] == 429
        status, answer = await server.ask("GET", "/state", READ)
        assert (status, answer["error"]["reason"]) == (429, "TooManyRequests")
        assert (await server.ask("GET", "/"))[0] == 200  # the liveness probe
        server.slow.set()
        assert {status for status, _ in await asyncio.gather(*reads, *writes)} == {200}
        assert (await server.ask("GET", "/state", READ))[0] == 200


async def test_a_thousand_silent_connections_keep_nobody_out() -> None:
    async with serving(GUARDED) as server, silent(server.address, 1_000):
        assert (await server.ask("GET", "/state", READ))[0] == 200
        assert (await server.ask("POST", "/state", WRITE))[0] == 200


async def test_a_connection_that_says_nothing_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "WAITING_S", 0.1)
    async with serving(GUARDED) as server:
        host, port = server.address.split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(b"GET / HTT")
        assert await asyncio.wait_for(reader.read(), WAIT_S) == b""
        writer.transport.abort()


@pytest.mark.parametrize("access", [GUARDED, AccessSettings(CLUSTER, {})], ids=["tokens", "open"])
async def test_connections_are_bounded_but_probes_pass(access: AccessSettings) -> None:
    limits = WebLimits(connections_max=2)
    async with serving(access, limits) as server:
        held = [asyncio.ensure_future(server.ask("GET", "/slow", READ)) for _ in range(2)]
        await until(lambda: server.waiting == 2, WAIT_S, "the limit")
        status, answer = await server.ask("GET", "/state", READ)
        assert (status, answer["error"]["reason"]) == (503, "TooManyConnections")
        for _ in range(3):
            assert (await server.ask("GET", "/ready"))[0] == 200
            assert (await server.ask("POST", "/state", WRITE))[0] == 503
        server.slow.set()
        await asyncio.gather(*held)

        async def has_room() -> bool:
            return (await server.ask("GET", "/state", READ))[0] == 200

        await until(has_room, WAIT_S, "room")


async def test_a_browser_logs_in_once_for_each_right() -> None:
    async with serving(GUARDED) as server:
        jar = aiohttp.CookieJar(unsafe=True)  # also for addresses without a name
        async with aiohttp.ClientSession(cookie_jar=jar) as browser:

            async def ask(method: str, path: str, **options: Any) -> int:
                async with browser.request(method, server.url + path, **options) as answer:
                    return answer.status

            assert await ask("GET", "/") == 200, "the console's own page is for everybody"
            assert await ask("GET", "/state") == 401
            assert await ask("POST", "/login", json={"token": "wrong" * 7}) == 403
            assert await ask("POST", "/login", json={"token": READ}) == 200
            assert await ask("GET", "/state") == 200
            assert await ask("POST", "/state") == 403
            assert await ask("POST", "/login", json={"token": WRITE}) == 200
            assert await ask("POST", "/state") == 200
            foreign = {"Origin": "http://compute.example.com"}
            assert await ask("POST", "/state", headers=foreign) == 401, "a form of another page"
        cookies = list(jar)
        assert all(one["httponly"] and one["samesite"] == "Strict" for one in cookies)


async def log_in(server: Server, token: str, headers: dict[str, str]) -> Any:
    login = aiohttp.request("POST", f"{server.url}/login", json={"token": token}, headers=headers)
    async with login as answer:
        return answer.cookies


@pytest.mark.parametrize(
    ("headers", "is_secure"),
    [
        ({"X-Forwarded-Proto": "HTTPS, http"}, True),
        ({"Forwarded": "for=unknown;proto=https"}, True),
        ({"Origin": "https://compute.example.com"}, True),
        ({"Origin": "http://compute.example.com", "X-Forwarded-Proto": "http"}, False),
    ],
)
async def test_cookies_are_secure_behind_a_tls_proxy(headers, is_secure) -> None:
    async with serving(GUARDED) as server:
        cookies = await log_in(server, WRITE, headers)

    assert {bool(cookie["secure"]) for cookie in cookies.values()} == {is_secure}


async def test_behind_a_proxy_only_the_page_that_logged_in_may_write() -> None:
    ours = "https://compute.example.com"
    async with serving(GUARDED) as server:

        async def write(origin: str, cookies: Any) -> int:
            cookies = {name: cookie.value for name, cookie in cookies.items()}  # without Secure
            return (
                await server.ask("POST", "/state", headers={"Origin": origin}, cookies=cookies)
            )[0]

        cookies = await log_in(server, WRITE, {"Origin": ours})
        assert await write(ours, cookies) == 200
        for other in (
            f"{ours}:8443",
            "http://compute.example.com",
            "https://login.example.com",
            "null",
        ):
            assert await write(other, cookies) == 401
            as_reader = await log_in(server, READ, {"Origin": other})
            assert await write(other, {**cookies, **as_reader}) in (401, 403)
        assert await write("null", await log_in(server, WRITE, {"Origin": "null"})) == 401


async def test_connections_that_are_opened_at_once_are_all_answered():
    async with serving(AccessSettings(CLUSTER, {})) as server:
        host, port = server.address.split(":")
        connections = [await asyncio.open_connection(host, int(port)) for _ in range(200)]
        try:
            for reader, writer in connections:
                writer.write(f"GET /state HTTP/1.1\r\nHost: {server.address}\r\n\r\n".encode())
                assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
        finally:
            for _, writer in connections:
                writer.close()
