"""A link's error names its address, and that another service may answer there."""

import asyncio
import contextlib
import ssl

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from schemas.errors import DwcpError
from tests.harness.certs import Certificates
from tests.harness.links import WAIT_S, Region, shipping
from tests.harness.waiting import until
from transport.aio.node_finder import NodeFinder

HINT = "`peers` has the port of its link.listen"
MISMATCH = "one side encrypts and the other does not"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("certs"))


@contextlib.asynccontextmanager
async def web_server(files=None):
    context = None
    if files is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files.cert, files.key)
    server = TestServer(web.Application())
    await server.start_server(ssl=context)
    try:
        yield f"127.0.0.1:{server.port}"
    finally:
        await server.close()


@contextlib.asynccontextmanager
async def tcp_server(banner=b""):
    """Hang up at the first bytes, as Kafka does at a request of an impossible size."""

    async def serve(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            writer.write(banner)
            await reader.read(4)

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


SERVICES = {
    "http": lambda _: web_server(),
    "https": lambda certificates: web_server(certificates.files("iad")),
    "foreign-https": lambda c: web_server(c.files("iad", c.stranger())),
    "kafka": lambda _: tcp_server(),
    "ssh": lambda _: tcp_server(b"SSH-2.0-OpenSSH_9.2\r\n"),
    "telnet": lambda _: tcp_server(b"\xff\xfd\x18" * 12),
    "smtp": lambda _: tcp_server(b"220 mail.example.org ESMTP is ready for you\r\n"),
}


def caller(certificates, is_encrypted):
    region = Region("fra")
    region.tls = certificates.tls("fra") if is_encrypted else None
    return region


async def error_of(region, address):
    async with shipping(region, "iad", address) as link:
        await until(lambda: link.status.error, WAIT_S, "the error")
        return link.status.error


@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("service", SERVICES)
async def test_another_service_is_not_taken_for_a_peer(certificates, service, is_encrypted):
    region = caller(certificates, is_encrypted)
    async with SERVICES[service](certificates) as address:
        errors = [await error_of(region, address)]
        with pytest.raises(DwcpError) as raised:  # as for a peer with several addresses
            await NodeFinder(address, "iad", region.tls, WAIT_S).connect_any()

    for error in [*errors, str(raised.value)]:
        assert error.count(address) == error.count(HINT) == 1
        assert MISMATCH not in error


@pytest.mark.parametrize(
    ("is_encrypted", "cause"), [(False, "the other side speaks TLS"), (True, MISMATCH)]
)
async def test_a_real_mismatch_is_diagnosed(certificates, is_encrypted, cause):
    peer = Region("iad")
    peer.tls = None if is_encrypted else certificates.tls("iad")
    async with peer.listening():
        error = await error_of(caller(certificates, is_encrypted), peer.address)

    assert f"{peer.address}: " in error
    assert cause in error
    assert "link.plain" in error
