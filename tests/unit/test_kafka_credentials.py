"""What a configuration says about Kafka reaches aiokafka and Faust's own clients alike."""

import ssl
from pathlib import Path
from typing import Any

import faust
import pytest
from aiokafka import errors
from faust.transport.drivers.aiokafka import credentials_to_aiokafka_auth

from connectors.kafka.errors import our_error
from dwcp.certs.authority import Authority
from dwcp.config.access import SecretConfig
from dwcp.config.region import parse_config
from dwcp.node.access import kafka_client
from dwcp.node.health.credentials import credential_problems
from dwcp.node.secrets import load_shared_key
from schemas.errors import ConfigError
from streams.worker.faust_credentials import use_credentials
from tests.harness.certs import Certificates
from transport.aio.reloaded import collecting

SECRET = "never a real one"  # noqa: S105 - of this test only


@pytest.fixture
def files(tmp_path: Path) -> dict[str, str]:
    certificates = Certificates(tmp_path)
    found = certificates.files("eu-west")
    (tmp_path / "password").write_text(f"{SECRET}\n")
    return {name: str(getattr(found, name)) for name in ("ca", "cert", "key")} | {
        "password": str(tmp_path / "password")
    }


def settings(client: dict[str, Any]) -> dict[str, Any]:
    config = {"region": "eu-west", "kafka": {"bootstrap": "k:1", "client": client}}
    return kafka_client(parse_config(config).kafka)


def of_faust(client: dict[str, Any]) -> dict[str, Any]:
    app = faust.App("credentials", autodiscover=False, store="memory://")
    use_credentials(app, client)
    return dict(credentials_to_aiokafka_auth(app.conf.broker_credentials, app.conf.ssl_context))


def sasl(files: dict[str, str], protocol: str, mechanism: str) -> dict[str, Any]:
    return {
        "security_protocol": protocol,
        "sasl_mechanism": mechanism,
        "username": "node",
        "password": {"file": files["password"]},
    }


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
@pytest.mark.parametrize("protocol", ["SASL_SSL", "SASL_PLAINTEXT"])
def test_name_and_password(files: dict[str, str], protocol: str, mechanism: str) -> None:
    client = sasl(files, protocol, mechanism)
    found = settings(client | ({"ca": files["ca"]} if protocol == "SASL_SSL" else {}))

    assert found["sasl_plain_password"] == SECRET
    assert found["sasl_mechanism"] == mechanism
    assert isinstance(found.get("ssl_context"), ssl.SSLContext) == (protocol == "SASL_SSL")
    expected = {"ssl_context": None, **found}
    del expected["bootstrap_servers"]
    assert of_faust(found) == expected


def test_a_certificate_instead(files: dict[str, str]) -> None:
    pem = {name: files[name] for name in ("ca", "cert", "key")}
    found = settings({"security_protocol": "SSL", **pem, "check_hostname": False})

    assert found["ssl_context"].verify_mode is ssl.CERT_REQUIRED
    assert not found["ssl_context"].check_hostname
    assert of_faust(found) == {"security_protocol": "SSL", "ssl_context": found["ssl_context"]}


def test_nothing_is_plain() -> None:
    found = settings({})

    assert found == {"bootstrap_servers": "k:1", "security_protocol": "PLAINTEXT"}
    assert of_faust(found) == {"security_protocol": "PLAINTEXT"}


def test_a_file_that_cannot_be_used_is_named(files: dict[str, str]) -> None:
    with pytest.raises(ConfigError, match="readable PEM"):
        settings({"security_protocol": "SSL", "ca": files["password"]})
    with pytest.raises(ConfigError, match=r"kafka\.client\.password\.env"):
        settings(
            {
                "security_protocol": "SASL_PLAINTEXT",
                "username": "node",
                "password": {"env": "DWCP_TEST_NOWHERE"},
            }
        )


def test_faust_s_clients_get_rotated_credentials_too(files):
    client = of_faust(settings(sasl(files, "SASL_SSL", "PLAIN") | {"ca": files["ca"]}))
    first_context = client["ssl_context"].current()

    Path(files["password"]).write_text("rotated")
    Path(files["ca"]).write_text(Path(files["ca"]).read_text() + "\n")

    assert client["sasl_plain_password"].password.spellings() == ["rotated"]
    assert client["ssl_context"].current() is not first_context


def test_the_client_id_reaches_our_connections_and_faust_s() -> None:
    client, app = settings({"client_id": "mm2"}), faust.App("id", store="memory://")
    use_credentials(app, client)

    assert client["client_id"] == app.conf.broker_client_id == app.producer.client_id == "mm2"


def test_sasl_against_a_listener_without_it_names_the_remedy() -> None:
    assert "security_protocol" in str(our_error("connect", errors.IllegalSaslStateError()))


@pytest.mark.parametrize("setting", ["ca", "ca_files", "truststore"])
def test_half_a_bundle_of_authorities_does_not_replace_a_whole_one(tmp_path, setting):
    authority = Authority(tmp_path / "bundle")
    path = authority.init("kafka").path
    authority.rotate_authority()
    value = {"ca": path, "ca_files": [str(path)], "truststore": {"path": path}}[setting]
    with collecting(credentials := {}):
        context = settings({"security_protocol": "SSL", setting: value})["ssl_context"]

    path.write_bytes(path.read_bytes()[:-200])

    assert context.current().cert_store_stats()["x509"] == 2
    (problem,) = credential_problems(credentials.values())
    assert str(path) in problem.cause


def test_a_shared_key_keeps_its_variable_s_exact_text_and_follows_its_file(tmp_path, monkeypatch):
    monkeypatch.setenv("SHARED", "s3cret\n")
    assert load_shared_key("password", SecretConfig(env="SHARED"))() == "s3cret\n"

    (path := tmp_path / "shared").write_text("first")
    current = load_shared_key("password", SecretConfig(file=path))
    path.write_text("the second\n")
    assert current() == "the second"
