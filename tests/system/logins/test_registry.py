"""Logins to a Schema Registry, and ordinary authorities for every server that DWCP asks."""

import base64
import contextlib
import datetime as dt
import ipaddress
import ssl
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from dwcp.config.key_stores import broker_context
from dwcp.config.region import parse_config
from dwcp.node.registry_login import registry_of
from schemas.errors import ConfigError, SchemaRegistryError
from schemas.framing import IdKind, SchemaName
from schemas.writer_schemas import WriterSchema
from tests.harness.logins.servers import form_server

SERVED, FORBIDDEN = SchemaName(IdKind.ID, "1"), SchemaName(IdKind.ID, "2")
SCHEMA = WriterSchema.of('"string"')


def registry(section="mirror", **settings):
    config = parse_config({"region": "b", section: {"schema_registry": settings}})
    return registry_of(getattr(config, section).schema_registry)


@contextlib.asynccontextmanager
async def served(certificate, client_ca=None):
    """Yield a registry that notes who asks, and refuses the tokens in `revoked`."""
    seen = SimpleNamespace(headers=[], certificates=[], revoked=set())

    async def answer(request):
        seen.headers.append(request.headers)
        seen.certificates.append(request.get_extra_info("ssl_object").getpeercert())
        if (login := request.headers.get("Authorization")) in seen.revoked:
            return web.json_response({"error_code": 401, "message": f"not {login}"}, status=401)
        return web.json_response({"schema": SCHEMA.text})

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    if client_ca:
        context.load_verify_locations(client_ca)
        context.verify_mode = ssl.CERT_REQUIRED
    app = web.Application()
    app.router.add_get("/schemas/ids/1", answer)
    app.router.add_get("/schemas/ids/2", forbid)
    server = TestServer(app)
    await server.start_server(ssl=context)
    seen.url = str(server.make_url(""))
    try:
        yield seen
    finally:
        await server.close()


async def forbid(_):
    return web.Response(status=403, text="<html>a gateway's page</html>")


@pytest.mark.parametrize("section", ["mirror", "state"])
async def test_a_given_token_is_sent_read_anew_and_never_shown(stores, tmp_path, section):
    (path := tmp_path / "token").write_text("first\n")
    async with served(stores.server) as server:
        client = registry(section, url=server.url, ca=stores.ca, oauth={"token": {"file": path}})
        assert await client.schema(SERVED) == SCHEMA
        path.write_text("s3cret")
        server.revoked.add("Bearer s3cret")

        with pytest.raises(SchemaRegistryError, match=r"401 not Bearer \*\*\*$"):
            await client.schema(SERVED)
        with pytest.raises(SchemaRegistryError, match="403 Forbidden"):
            await client.schema(FORBIDDEN)

    assert server.headers[0]["Authorization"] == "Bearer first"


async def test_a_fetched_token_is_shared_until_it_is_refused(stores, issuer, oauth, monkeypatch):
    monkeypatch.setattr("connectors.kafka.auth.tokens.FETCH_INTERVAL_S", 0)
    oauth["extensions"] = {"logicalCluster": "lsrc-1", "identityPoolId": "pool-2"}
    async with served(stores.server) as server:
        client = registry(url=server.url, ca=stores.ca, oauth=oauth)
        assert [await client.schema(SERVED) for _ in range(2)] == [SCHEMA, SCHEMA]
        assert len(issuer.requests) == 1
        headers = server.headers[0]
        assert headers["target-sr-cluster"] == "lsrc-1"
        assert headers["Confluent-Identity-Pool-Id"] == "pool-2"

        server.revoked.add(headers["Authorization"])
        with pytest.raises(SchemaRegistryError, match="401"):
            await client.schema(SERVED)
        issuer.secret += "!"
        with pytest.raises(SchemaRegistryError, match="refused the client dwcp: 401"):
            await client.schema(SERVED)
        issuer.reset()
        issuer.lifetime_s += 100  # or it would sign the same token within a second
        assert await client.schema(SERVED) == SCHEMA


async def test_a_client_certificate_is_shown_and_read_anew(stores, tmp_path):
    cert, key = tmp_path / "cert", tmp_path / "key"
    cert.write_bytes(stores.cert.read_bytes())
    key.write_bytes(stores.cert.with_suffix(".key").read_bytes())
    async with served(stores.server, stores.ca) as server:
        with pytest.raises(SchemaRegistryError):
            await registry(url=server.url, ca=stores.ca).schema(SERVED)
        client = registry(url=server.url, ca=stores.ca, cert=cert, key=key)
        await client.schema(SERVED)
        cert.write_bytes((stores.folder / "broker.pem").read_bytes())
        key.write_bytes((stores.folder / "broker.key").read_bytes())
        await client.schema(SERVED)

    first, second = (str(certificate["subject"]) for certificate in server.certificates)
    assert "client" in first
    assert "broker" in second


def basic(password):
    return "Basic " + base64.b64encode(f"dwcp:{password}".encode()).decode()


async def test_a_password_is_read_anew(stores, tmp_path):
    (path := tmp_path / "password").write_text("first\n")
    async with served(stores.server) as server:
        client = registry(url=server.url, ca=stores.ca, username="dwcp", password={"file": path})
        for content in ("first\n", "the second", ""):
            path.write_text(content)
            await client.schema(SERVED)
    sent = [headers["Authorization"] for headers in server.headers]
    assert sent == [basic("first"), basic("the second"), basic("the second")]


@pytest.mark.parametrize(("known", "wrong"), [("s3cret", "s3cret\n"), ("s3cret\n", "s3cret")])
async def test_a_password_works_with_or_without_its_variable_s_newline(
    stores, monkeypatch, known, wrong
):
    monkeypatch.setenv("PASSWORD", "s3cret\n")
    async with served(stores.server) as server:
        server.revoked.add(basic(wrong))
        login = {"username": "dwcp", "password": {"env": "PASSWORD"}}
        client = registry(url=server.url, ca=stores.ca, **login)
        await client.schema(SERVED)
        server.headers.clear()
        await client.schema(SERVED)
    assert [headers["Authorization"] for headers in server.headers] == [basic(known)]


TOKEN = {"token": {"env": "TOKEN"}}


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"cert": "a.pem"}, "key"),
        ({"cert": "a.pem", "key": "a.key", "url": "http://127.0.0.1"}, "url"),
        ({"oauth": TOKEN, "username": "dwcp", "password": {"env": "PASSWORD"}}, "username"),
        ({"oauth": {"scope": "registry"}}, "oauth.token_url"),
        ({"oauth": {**TOKEN, "token_url": "https://127.0.0.1"}}, "oauth.token_url"),
        ({"oauth": {"token_url": "https://127.0.0.1", "client_id": "a"}}, "oauth.client_secret"),
        ({"oauth": {**TOKEN, "extensions": {"cluster": "a"}}}, "oauth.extensions"),
    ],
)
def test_an_unclear_login_is_refused_by_its_field(settings, field):
    with pytest.raises(ConfigError, match=f"state.schema_registry.{field}\\b"):
        registry("state", **{"url": "https://127.0.0.1"} | settings)


@pytest.fixture
def ordinary(tmp_path, monkeypatch):
    """Return an authority without key usage, as `openssl req -x509` makes it, and a server."""
    key, now = ec.generate_private_key(ec.SECP256R1()), dt.datetime.now(dt.UTC)
    names = [x509.Name.from_rfc4514_string(f"CN={name}") for name in ("ca", "server")]
    loopback = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    ca, server = (
        x509.CertificateBuilder(names[0], name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(days=1))
        .not_valid_after(now + dt.timedelta(days=1))
        .add_extension(extension, critical=False)
        .sign(key, SHA256())
        .public_bytes(Encoding.PEM)
        for name, extension in zip(
            names, (x509.BasicConstraints(ca=True, path_length=None), loopback), strict=True
        )
    )
    (tmp_path / "ca.pem").write_bytes(ca)
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (tmp_path / "server.pem").write_bytes(private + server)
    create = ssl.create_default_context

    def as_from_python_3_13(**options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", as_from_python_3_13)
    return SimpleNamespace(ca=tmp_path / "ca.pem", server=tmp_path / "server.pem")


async def test_an_ordinary_authority_is_trusted_on_every_python(ordinary, issuer, oauth):
    client = {"security_protocol": "SSL", "ca": ordinary.ca}
    kafka = parse_config({"region": "b", "kafka": {"client": client}}).kafka
    assert not broker_context("kafka.client", kafka.client).verify_flags & ssl.VERIFY_X509_STRICT
    with form_server(issuer.answer, ordinary.server) as token_url:
        oauth |= {"token_url": token_url, "ca": ordinary.ca, "truststore": {}}
        async with served(ordinary.server) as server:
            assert await registry(url=server.url, ca=ordinary.ca, oauth=oauth).schema(SERVED)
            with pytest.raises(SchemaRegistryError, match="CERTIFICATE_VERIFY_FAILED"):
                await registry(url=server.url).schema(SERVED)
