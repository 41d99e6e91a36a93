"""The login settings of Kafka's Java client become `kafka.client`."""

from functools import partial

import pytest
from structlog.testing import capture_logs

from dwcp.config.key_stores import broker_context
from dwcp.config.region import KafkaConfig, parse_config
from dwcp.mirrormaker import provided_secrets
from dwcp.mirrormaker.model import Verdict
from dwcp.mirrormaker.translation import translate
from dwcp.node.access import kafka_client
from tests.harness.certs import Certificates
from tests.harness.waiting import until

SECURITY = "org.apache.kafka.common.security"
PLAIN = f"B.sasl.mechanism=PLAIN\nB.sasl.jaas.config={SECURITY}.plain.PlainLoginModule required"
OAUTH = (
    "B.sasl.mechanism=OAUTHBEARER\n"
    f"B.sasl.jaas.config={SECURITY}.oauthbearer.OAuthBearerLoginModule required"
)
KERBEROS = "B.sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required"
IAM = "software.amazon.msk.auth.iam"
URL = "https://login.example.com/token"
ENDPOINT = "B.sasl.oauthbearer.token.endpoint.url"
CLIENT = {"token_url": URL, "client_id": "mm2", "client_secret": {"env": "MM2_B_CLIENT_SECRET"}}


@pytest.fixture
def login(flow):
    return lambda lines: flow(f"B.security.protocol=SASL_SSL\n{lines}")


@pytest.mark.parametrize(
    ("lines", "mechanism", "settings"),
    [
        (
            f'{OAUTH} clientId="mm2" clientSecret="s3cret" extension_pool="p";\n{ENDPOINT}={URL}',
            "OAUTHBEARER",
            {"oauth": CLIENT | {"extensions": {"pool": "p"}}},
        ),
        (
            (
                f"{OAUTH};\n{ENDPOINT}={URL}\nsasl.oauthbearer.client.credentials.client.id=mm2\n"
                "sasl.oauthbearer.client.credentials.client.secret=s3cret\n"
                "sasl.oauthbearer.scope=kafka\nsasl.oauthbearer.header.urlencode=true"
            ),
            "OAUTHBEARER",
            {"oauth": CLIENT | {"scope": "kafka", "urlencode": True}},
        ),
        (
            (
                f'{OAUTH} oauth.token.endpoint.uri="{URL}" oauth.client.id=mm2 '
                'oauth.client.secret="s3cret" oauth.audience="kafka";'
            ),
            "OAUTHBEARER",
            {"oauth": CLIENT | {"audience": "kafka"}},
        ),
        (
            f"{OAUTH};\n{ENDPOINT}=file:///run/my%20token",
            "OAUTHBEARER",
            {"oauth": {"token": {"file": "/run/my token"}}},
        ),
        (
            f'{OAUTH} oauth.access.token.location="/run/token";',
            "OAUTHBEARER",
            {"oauth": {"token": {"file": "/run/token"}}},
        ),
        (
            f'{OAUTH} oauth.access.token="s3cret";',
            "OAUTHBEARER",
            {"oauth": {"token": {"env": "MM2_B_TOKEN"}}},
        ),
        (
            (
                f"B.sasl.mechanism=AWS_MSK_IAM\nB.sasl.jaas.config={IAM}.IAMLoginModule required "
                'awsRoleArn="arn:role" awsRoleExternalId="7";\n'
                f"B.sasl.client.callback.handler.class={IAM}.IAMClientCallbackHandler"
            ),
            "AWS_MSK_IAM",
            {"aws": {"role_arn": "arn:role", "external_id": "7"}},
        ),
        (
            (
                f'{OAUTH} awsProfileName="mirror";\n'
                f"B.sasl.login.callback.handler.class={IAM}.IAMOAuthBearerLoginCallbackHandler"
            ),
            "AWS_MSK_IAM",
            {"aws": {"profile": "mirror"}},
        ),
        (
            f'{KERBEROS} useKeyTab=true keyTab="/mm2.keytab" principal="mm2@X" serviceName=bus;',
            "GSSAPI",
            {"kerberos": {"principal": "mm2@X", "keytab": "/mm2.keytab", "service_name": "bus"}},
        ),
        (
            (
                f'{PLAIN} username="$ConnectionString" password="Endpoint=sb://x/;Key=s3cret=";\n'
                "B.bootstrap.servers=orders.servicebus.windows.net:9093"
            ),
            "PLAIN",
            {
                "username": "$ConnectionString",
                "password": {"env": "MM2_B_PASSWORD"},
                "compression": "gzip",
                "max_request_size": 1_000_000,
            },
        ),
    ],
)
def test_logins(login, lines, mechanism, settings):
    result = login(lines)

    expected = {"security_protocol": "SASL_SSL", "sasl_mechanism": mechanism, **settings}
    assert result.config["kafka"]["client"] == expected
    assert not result.having("not needed")


@pytest.mark.parametrize(
    ("lines", "key"),
    [
        (f'{PLAIN} username="a" password="s3cret;', "B.sasl.jaas.config"),
        (f'{PLAIN} username="a"\npassword="s3cret";', "B.sasl.jaas.config"),
        (f'{PLAIN} username="a" password=\n"s3cret with spaces";', "B.sasl.jaas.config"),
        (f'{PLAIN} username="a" password="s3cret" tokenauth=true;', "B.sasl.jaas.config"),
        (f'{PLAIN} username="a" password="s3cret";'.partition("\n")[2], "B.sasl.jaas.config"),
        ('B.sasl.jaas.config=com.example.Login required key="s3cret";', "B.sasl.jaas.config"),
        (f'{OAUTH} unsecuredLoginStringClaim_sub="mm2";', "B.sasl.mechanism"),
        ("B.sasl.mechanism=DIGEST-MD5", "B.sasl.mechanism"),
        ("B.ssl.truststore.type=JCEKS", "B.ssl.truststore.type"),
        (
            "B.sasl.login.callback.handler.class=com.example.H",
            "B.sasl.login.callback.handler.class",
        ),
    ],
)
def test_a_login_that_cannot_work_is_refused_by_name(login, lines, key):
    assert login(lines).having("refused") == {key}


def test_a_ticket_cache_of_its_own_gets_a_warning(login):
    result = login(f'{KERBEROS} useTicketCache=true ticketCache="/run/tickets";')
    assert "KRB5CCNAME" in result.keys["B.sasl.jaas.config"]["note"]


def test_inline_pem_makes_a_tls_context(flow, tmp_path, monkeypatch):
    files = Certificates(tmp_path).files("b")
    ca, cert, key = (
        p.read_text().replace("\n", " \\\n") for p in (files.ca, files.cert, files.key)
    )
    result = flow(
        "B.security.protocol=SSL\nssl.keystore.type=PEM\nssl.truststore.type=PEM\n"
        f"ssl.truststore.certificates={ca}\nssl.keystore.certificate.chain={cert}\n"
        f"ssl.keystore.key={key}\n"
    )
    for name, secret in translate(result.path).secrets.items():
        monkeypatch.setenv(name, secret.value)

    context = broker_context("kafka.client", parse_config(result.config).kafka.client)

    assert len(context.get_ca_certs()) == 1
    assert "keystore" in result.config["kafka"]["client"]
    assert key.split()[4] not in result.text.output


@pytest.mark.parametrize(
    "variable", ["${env:KAFKA_PASSWORD}", "${file:FOLDER/all:password}", "${vault:FOLDER:one}"]
)
def test_config_providers(login, variable, tmp_path, monkeypatch):
    password = variable.replace("FOLDER", str(tmp_path))
    result = login(
        f'{PLAIN} username="a" password="{password}";\nconfig.providers=vault\n'
        "config.providers.vault.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider"
    )
    assert result.keys["B.sasl.jaas.config"]["warning"]  # an import can do without it
    assert translate(result.path, needs_secrets=True).having(Verdict.REFUSED)

    monkeypatch.setenv("KAFKA_PASSWORD", "s3cret")
    (tmp_path / "all").write_text("user=a\npassword=s3cret\n")
    (tmp_path / "one").write_text("s3cret\n")
    assert translate(result.path, needs_secrets=True).secrets["MM2_B_PASSWORD"].value == "s3cret"


@pytest.mark.parametrize("prefix", ["A.", "A.consumer.", "A->B.consumer."])
def test_the_source_is_read_from_a_rack(flow, prefix):
    config = flow(f"{prefix}client.rack = zone-b").config
    assert config["mirror"]["sources"]["a"]["client"]["rack"] == "zone-b"


@pytest.mark.parametrize("prefix", ["", "B.", "B.producer.", "A->B.producer.override."])
@pytest.mark.parametrize(("value", "idle_ms"), [(30_000, 30_000), (0, 1_000), (-1, 86_400_000)])
def test_the_idle_time_reaches_the_client(flow, prefix, value, idle_ms):
    kafka = flow(f"{prefix}connections.max.idle.ms = {value}").config["kafka"]
    assert kafka_client(KafkaConfig(**kafka))["connections_max_idle_ms"] == idle_ms


@pytest.mark.parametrize(
    ("variable", "start"), [("${file:FOLDER/one:password}", "password="), ("${dir:FOLDER:one}", "")]
)
async def test_a_providers_changed_file_applies_to_the_next_login(
    variable, start, tmp_path, monkeypatch
):
    monkeypatch.setattr(provided_secrets, "INTERVAL_S", 0.01)
    monkeypatch.setenv("MM2_B_PASSWORD", "old")
    path, secret = tmp_path / "mm2.properties", tmp_path / "one"
    password = variable.replace("FOLDER", str(tmp_path))
    path.write_text(
        "clusters=A,B\nA.bootstrap.servers=a:9092\nB.bootstrap.servers=b:9092\nA->B.enabled=true\n"
        f'B.security.protocol=SASL_PLAINTEXT\n{PLAIN} username="a" password="{password}";'
    )
    secret.write_text(f"{start}old")
    read = partial(translate, path, needs_secrets=True)
    first = read()
    login = kafka_client(parse_config(first.configs["B"]).kafka)["sasl_plain_password"].password

    def is_warning(line):
        return line["event"] == "files.not_reloaded"

    async with provided_secrets.following_providers([path], first, read):
        for new in ("second", "third"):
            secret.write_text(start + new)
            await until(lambda new=new: login.spellings() == [new], 10, "the new password")
        with capture_logs() as logs:
            secret.unlink()
            await until(lambda: any(map(is_warning, logs)), 10, "a warning")

    assert login.spellings() == ["third"]


@pytest.mark.parametrize("prefix", ["B.", "B.producer.", "A->B.producer.override."])
@pytest.mark.parametrize(("value", "size_bytes"), [(1_048_576, 1_048_576), (5_000, 1_000_000)])
def test_the_request_size_reaches_the_client(flow, prefix, value, size_bytes):
    kafka = flow(f"{prefix}max.request.size = {value}").config["kafka"]
    assert kafka_client(KafkaConfig(**kafka))["max_request_size"] == size_bytes
