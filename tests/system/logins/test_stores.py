"""Stores that keytool wrote are read, and `dwcp config check` names those that cannot be."""

import ssl
import tempfile
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, pkcs12

from dwcp.cli import main
from dwcp.config.kafka_client import KafkaClientConfig
from dwcp.config.key_stores import broker_context
from dwcp.config.region import parse_config
from dwcp.inputs.jks import jks_entries
from dwcp.node.access import kafka_client
from schemas.errors import ConfigError
from tests.harness.logins.stores import KEY_PASSWORD, STORE_PASSWORD


def context_of(**client):
    return broker_context("kafka.client", KafkaClientConfig(security_protocol="SSL", **client))


def handshake(stores, context):
    """Return the certificate that a server gets, which trusts only the test's authority."""
    server_context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=stores.ca)
    server_context.verify_mode = ssl.CERT_OPTIONAL
    server_context.load_cert_chain(stores.server)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(down, up, server_hostname="127.0.0.1")
    server = server_context.wrap_bio(up, down, server_side=True)
    for end in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    client.do_handshake()
    server.do_handshake()
    return server.getpeercert(binary_form=True)


@pytest.mark.parametrize("name", ["truststore.jks", "truststore.p12", "ca.pem", "broker.pem"])
def test_a_trust_store_replaces_the_system_s_authorities(stores, name):
    context = context_of(truststore=stores.store(name))

    assert handshake(stores, context) is None
    assert context.cert_store_stats()["x509"] == 1


def test_the_test_s_authority_is_not_trusted_otherwise(stores):
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(stores, context_of())


@pytest.mark.parametrize("name", ["keystore.jks", "keystore.p12", "exported.p12", "keystore.pem"])
def test_a_key_store_s_key_is_used_and_never_written_in_clear(stores, name, tmp_path, monkeypatch):
    written, write = [], Path.write_bytes
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(Path, "write_bytes", lambda *call: written.append(call[1]) or write(*call))

    context = context_of(
        ca=stores.ca, keystore=stores.store(name), key_password=stores.key_password
    )

    assert handshake(stores, context) == ssl.PEM_cert_to_DER_cert(stores.cert.read_text())
    assert [content.split(b"\n")[0] for content in written] == [
        b"-----BEGIN ENCRYPTED PRIVATE KEY-----"
    ]
    assert not [*tmp_path.iterdir()]


def test_a_replaced_store_is_used_by_the_next_connection(stores, tmp_path):
    path = tmp_path / "keystore"
    path.write_bytes(stores.server.read_bytes())
    client = {"security_protocol": "SSL", "ca": stores.ca}
    client["keystore"] = {"path": path, "password": stores.password}
    kafka = parse_config({"region": "b", "kafka": {"client": client}}).kafka
    context = kafka_client(kafka)["ssl_context"]
    before = handshake(stores, context.current())

    path.write_bytes(b"half written")
    assert handshake(stores, context.current()) == before
    path.write_bytes((stores.folder / "keystore.p12").read_bytes())
    assert handshake(stores, context.current()) != before


@pytest.mark.parametrize(
    ("section", "name", "password", "cause"),
    [
        ("truststore", "truststore.jks", KEY_PASSWORD, "password is wrong"),
        ("truststore", "truststore.p12", KEY_PASSWORD, "Invalid password"),
        ("truststore", "encrypted.key", None, "no certificate"),
        ("truststore", "store-password", None, "give a JKS, PKCS12 or PEM store"),
        ("truststore", "missing.jks", None, "no such file"),
        ("keystore", "keystore.jks", STORE_PASSWORD, "set key_password"),
        ("keystore", "keystore.pem", None, "set key_password"),
        ("keystore", "keystore.pem", STORE_PASSWORD, "password"),
        ("keystore", "truststore.jks", STORE_PASSWORD, "0 private keys"),
        ("keystore", "truststore.p12", STORE_PASSWORD, "needs a private key"),
    ],
)
def test_config_check_names_a_store_that_cannot_be_used(
    stores, tmp_path, section, name, password, cause
):
    store = {"path": str(stores.folder / name), "password": {"env": password and "PASSWORD"}}
    source = {"bootstrap": "a:9093", "client": {"security_protocol": "SSL", section: store}}
    path = tmp_path / "b.yaml"
    path.write_text(yaml.safe_dump({"region": "b", "mirror": {"sources": {"a": source}}}))

    result = CliRunner(env={"PASSWORD": password}).invoke(main, ["config", "check", str(path)])

    output = " ".join(result.output.split())
    assert result.exit_code == 3
    assert output.count(f"mirror.sources.a.client.{section}.path") == 1
    assert cause in output
    assert "s3cret" not in output


def test_config_check_takes_an_encrypted_key_and_a_variable_that_is_not_set(stores, tmp_path):
    path = tmp_path / "b.yaml"
    client = {"security_protocol": "SSL", "cert": str(stores.cert)}
    client["key"] = str(stores.folder / "encrypted.key")
    for key_password, exit_code in (
        (stores.key_password, 0),
        ({"env": "SET_ONLY_FOR_THE_NODE"}, 0),
        (stores.password, 3),
    ):
        kafka = {"bootstrap": "b:9093", "client": client | {"key_password": key_password}}
        path.write_text(yaml.safe_dump({"region": "b", "kafka": kafka}))
        assert CliRunner().invoke(main, ["config", "check", str(path)]).exit_code == exit_code


def test_a_truncated_jks_is_refused_even_without_a_password(stores):
    content = (stores.folder / "keystore.jks").read_bytes()
    assert len(jks_entries(content, None)) == 1
    for size in range(len(content)):
        with pytest.raises(ValueError, match="truncated"):
            jks_entries(content[:size], None)


def test_jceks_gets_the_command_that_converts_it(tmp_path):
    (tmp_path / "store").write_bytes(b"\xce" * 4 + bytes(40))
    with pytest.raises(ConfigError, match="keytool -importkeystore"):
        context_of(truststore={"path": tmp_path / "store"})


@pytest.mark.parametrize("name", ["keystore.jks", "keystore.p12", "keystore.pem", "encrypted.key"])
def test_a_password_s_variable_may_end_in_a_newline(stores, name, monkeypatch):
    monkeypatch.setenv("STORE", f"{STORE_PASSWORD}\n")
    monkeypatch.setenv("KEY", f"{KEY_PASSWORD}\n")
    password, path = {"password": {"env": "STORE"}}, stores.folder / name
    own = (
        {"cert": stores.cert, "key": path}
        if name == "encrypted.key"
        else {"keystore": {"path": path, **password}}
    )
    trusted = stores.store("truststore.p12") | password

    context = context_of(truststore=trusted, key_password={"env": "KEY"}, **own)

    assert handshake(stores, context) == ssl.PEM_cert_to_DER_cert(stores.cert.read_text())


def test_a_newline_may_belong_to_a_store_s_password(stores, tmp_path, monkeypatch):
    monkeypatch.setenv("STORE", "s3cret\n")
    ca = x509.load_pem_x509_certificate(stores.ca.read_bytes())
    locked = BestAvailableEncryption(b"s3cret\n")
    path = tmp_path / "truststore.p12"
    path.write_bytes(pkcs12.serialize_key_and_certificates(None, None, None, [ca], locked))

    context = context_of(truststore={"path": path, "password": {"env": "STORE"}})

    assert handshake(stores, context) is None
