"""What the tests of logins share."""

import importlib.util
import os

import pytest

from tests.harness.logins.servers import CLIENT_ID, CLIENT_SECRET, Kdc, TokenIssuer, form_server
from tests.harness.logins.stores import Stores


@pytest.fixture(scope="session")
def stores(tmp_path_factory):
    return Stores(tmp_path_factory.mktemp("stores"))


@pytest.fixture(scope="session")
def shared_issuer(stores):
    issuer = TokenIssuer()
    with form_server(issuer.answer, stores.server) as issuer.url:
        yield issuer


@pytest.fixture
def issuer(shared_issuer):
    shared_issuer.reset()
    return shared_issuer


@pytest.fixture
def oauth(issuer, stores, tmp_path):
    """Return the section `oauth` of a client that the issuer knows."""
    (tmp_path / "client-secret").write_text(CLIENT_SECRET)
    return {
        "token_url": issuer.url,
        "client_id": CLIENT_ID,
        "client_secret": {"file": str(tmp_path / "client-secret")},
        "truststore": stores.store("truststore.p12"),
    }


@pytest.fixture(scope="module")
def optional_kdc(tmp_path_factory):
    programs = map(Kdc.program, ("krb5kdc", "kadmin.local", "javac"))
    if not all(programs) or not importlib.util.find_spec("gssapi"):
        yield None
        return
    with (
        Kdc(tmp_path_factory.mktemp("kdc")).running() as kdc,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("KRB5_CONFIG", str(kdc.config))  # for all processes: no other KDC is sought
        patch.delenv("KRB5CCNAME", raising=False)
        yield kdc


@pytest.fixture
def kdc(optional_kdc):
    if optional_kdc is None:
        pytest.skip("needs MIT Kerberos, a JDK and gssapi: .ci/install-tools, `make clean setup`")
    return optional_kdc


@pytest.fixture
def aws(monkeypatch, tmp_path):
    """Hide the machine's AWS settings, and keep the SDK from every address but loopback."""
    pytest.importorskip("aws_msk_iam_sasl_signer")
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
        monkeypatch.setenv(name, str(tmp_path / name))
