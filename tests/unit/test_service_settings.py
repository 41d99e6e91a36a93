"""`web.services`, and the certificates of services."""

import pytest
from click.testing import CliRunner

from dwcp.certs.certificates import describe
from dwcp.cli import main
from streams.web.server.credentials import Client, Right, Service, client_of

OPERATOR = "read_token: {file: operator}, write_token: {file: operator}"
BILLING = "token: {file: billing}"


@pytest.fixture(autouse=True)
def _tokens(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("operator", "billing"):
        (tmp_path / name).write_text(f"the-bearer-token-of-{name}\n")
    (tmp_path / "copy").write_text("the-bearer-token-of-billing")
    (tmp_path / "short").write_text("billing")


def dwcp(*words):
    result = CliRunner().invoke(main, words)
    assert "the-bearer-token" not in result.output
    return result.exit_code, " ".join(result.output.split())


def checked(folder, services, operator=OPERATOR):
    web = f"{{{operator}, services: {{{services}}}}}"
    (folder / "node.yaml").write_text(f"region: eu\nkafka: {{bootstrap: 'k:1'}}\nweb: {web}\n")
    return dwcp("config", "check", "node.yaml")


@pytest.mark.parametrize("limit", ["", ", key_spaces: [usage, invoices]"])
def test_a_service_needs_only_a_name_and_a_token(tmp_path, limit):
    assert checked(tmp_path, f"billing: {{{BILLING}{limit}}}")[0] == 0


@pytest.mark.parametrize(
    ("services", "message"),
    [
        ("billing: {}", "web.services.billing.token"),
        ("billing: {token: {file: short}}", "16 characters"),
        ("billing: {token: {file: operator}}", "the same as web.read_token"),
        (f"a: {{{BILLING}}}, b: {{token: {{file: copy}}}}", "the same as web.services.a.token"),
        (f"a.b: {{{BILLING}}}", "letters, digits"),
        (f"billing: {{{BILLING}, key_spaces: []}}", "name at least one"),
        (f"billing: {{{BILLING}, key_spaces: }}", "name at least one"),
        (f"billing: {{{BILLING}, key_space: [usage]}}", "web.services.billing.key_space"),
        (f"billing: {{{BILLING}, key_spaces: usage}}", "web.services.billing.key_spaces"),
        (f"billing: {{{BILLING}, key_spaces: [usage/]}}", "write 'usage'"),
        (f"billing: {{{BILLING}, key_spaces: ['*']}}", "no patterns"),
        ("billing: {token: the-bearer-token-of-billing}", "web.services.billing.token"),
        ("billing: the-bearer-token-of-billing", "web.services.billing"),
    ],
)
def test_a_service_that_could_do_more_or_less_than_meant_is_refused(tmp_path, services, message):
    exit_code, output = checked(tmp_path, services)

    assert exit_code != 0
    assert message in output


def test_services_need_the_tokens_with_which_nodes_forward(tmp_path):
    _, output = checked(tmp_path, f"billing: {{{BILLING}}}", "write_token: {file: operator}")

    assert "also give web.read_token and web.write_token" in output


@pytest.mark.parametrize(
    ("options", "rights", "key_spaces"),
    [
        ("--right data", (), None),
        ("--right data --right read", (Right.READ,), None),
        ("--right data --key-space usage --key-space zähler:1", (), {"usage", "zähler:1"}),
    ],
)
def test_a_certificate_names_its_service_also_after_a_renewal(
    tmp_path, options, rights, key_spaces
):
    dwcp("certs", "init")
    dwcp("certs", "issue", "--client", "billing", *options.split())
    dwcp("certs", "rotate")
    (issued,) = describe(tmp_path / "certs/client-billing.pem")

    service = Service("billing", key_spaces)
    assert client_of(issued.uris, "novacron") == Client("billing", frozenset(rights), service)


@pytest.mark.parametrize(
    "options",
    [
        "--right write --key-space usage",
        "--right data --right read --key-space usage",
        "--right data --key-space usage/",
        "--right data --key-space=",
    ],
)
def test_a_limit_that_would_not_hold_gets_no_certificate(tmp_path, options):
    dwcp("certs", "init")
    exit_code, output = dwcp("certs", "issue", "--client", "billing", *options.split())

    assert (exit_code != 0, "--key-space" in output) == (True, True)
    assert not (tmp_path / "certs/client-billing.pem").exists()


@pytest.mark.parametrize("permission", ["data:", "data/usage", "database", "Data"])
def test_a_malformed_permission_makes_no_service(permission):
    assert client_of([f"dwcp://acme/client/billing/{permission}"], "acme").service is None
