"""When tokens are fetched, and what token endpoints and AWS's signer are asked."""

import asyncio
import base64
import json
import ssl
import threading
from urllib.parse import parse_qsl, urlsplit

import pytest

from connectors.kafka.auth.credentials import Password
from connectors.kafka.auth.oauth import UNKNOWN_LIFETIME_S, TokenEndpoint
from connectors.kafka.auth.tokens import (
    FetchedTokens,
    GivenTokens,
    LoginRefusedError,
    LoginUnavailableError,
    OAuthExchange,
    Token,
)
from dwcp.config.kafka_client import OAuthConfig
from dwcp.config.region import parse_config
from dwcp.node.access import kafka_client
from dwcp.node.kafka_login import oauth_tokens
from schemas.errors import ConfigError
from tests.harness.logins.servers import CLIENT_SECRET, form_server
from tests.harness.waiting import until

MSK = "b-1.orders.abc123.c2.kafka.eu-west-1.amazonaws.com:9098"  # only its name is read


class Issuer:
    """Gives tokens that last 100 s, by a clock that the test moves."""

    def __init__(self):
        self.now_s, self.count, self.is_down = 0.0, 0, False
        self.may_answer = threading.Event()
        self.may_answer.set()
        self.tokens = FetchedTokens(self.fetch, {}, lambda: self.now_s)

    def fetch(self):
        self.may_answer.wait(60)
        self.count += 1
        if self.is_down:
            raise LoginUnavailableError("down")
        return Token(f"token-{self.count}", 100)

    async def token_at(self, now_s):
        self.now_s = now_s
        try:
            return await self.tokens.token()
        finally:
            await until(self.tokens._fetching.done, 60, "the fetch")


async def test_the_next_token_is_fetched_while_the_last_is_still_in_use():
    issuer = Issuer()
    found = [await issuer.token_at(now_s) for now_s in (0, 69, 71, 72, 500)]
    assert found == ["token-1", "token-1", "token-1", "token-2", "token-3"]


async def test_an_outage_matters_only_once_the_token_runs_out_and_retries_are_spaced():
    issuer = Issuer()
    await issuer.token_at(0)
    issuer.is_down = True
    assert await issuer.token_at(80) == "token-1"
    for _ in range(5):
        with pytest.raises(LoginUnavailableError, match="down"):
            await issuer.token_at(95)
    assert issuer.count == 3

    issuer.is_down = False
    assert await issuer.token_at(98) == "token-4"


async def test_a_cancelled_login_and_other_event_loops_share_one_fetch():
    issuer = Issuer()
    issuer.may_answer.clear()
    cancelled = asyncio.create_task(issuer.tokens.token())
    await asyncio.sleep(0)
    cancelled.cancel()
    elsewhere = asyncio.create_task(asyncio.to_thread(asyncio.run, issuer.tokens.token()))
    await asyncio.wait([cancelled])
    issuer.may_answer.set()

    assert (await elsewhere, await issuer.token_at(0), issuer.count) == ("token-1", "token-1", 1)


async def test_a_token_that_the_broker_refuses_is_replaced():
    issuer = Issuer()
    exchange = OAuthExchange(issuer.tokens)
    await exchange.step(None)
    with pytest.raises(Exception, match="invalid_token"):
        await exchange.step(b'{"status":"invalid_token"}')
    assert await issuer.token_at(3) == "token-2"


async def test_extensions_follow_the_token():
    message, _ = await OAuthExchange(GivenTokens(lambda: "abc", {"pool": "p-1"})).step(None)
    assert message == b"n,,\x01auth=Bearer abc\x01pool=p-1\x01\x01"


def fetched(status, answer, **options):
    logins = []

    def reply(_form, headers):
        logins.append(base64.b64decode(headers["Authorization"].split()[1]).decode())
        return status, answer if isinstance(answer, str) else json.dumps(answer)

    with form_server(reply) as url:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        secret = Password(lambda: [CLIENT_SECRET])
        endpoint = TokenEndpoint(url, "dwcp", secret, lambda: context, {}, **options)
        return endpoint.fetch(), logins


@pytest.mark.parametrize(
    ("expires_in", "lifetime_s"),
    [(300, 300), ("3599", 3_599), *((odd, UNKNOWN_LIFETIME_S) for odd in (None, 0, "soon", [1]))],
)
def test_a_token_s_lifetime(expires_in, lifetime_s):
    token, _ = fetched(200, {"access_token": "opaque", "expires_in": expires_in})
    assert token == ("opaque", lifetime_s)


def test_a_jwt_tells_its_own_lifetime(issuer):
    token, _ = fetched(200, {"access_token": issuer.token()})
    assert 400 < token.lifetime_s <= 601


def test_credentials_are_url_encoded_on_request():
    assert fetched(200, {"access_token": "t"})[1] == ["dwcp:client+s3cret"]
    assert fetched(200, {"access_token": "t"}, urlencode=True)[1] == ["dwcp:client%2Bs3cret"]


@pytest.mark.parametrize(
    ("status", "answer", "kind", "cause"),
    [
        (400, {"error": "invalid_scope"}, LoginRefusedError, "400 invalid_scope"),
        (401, {"error_description": f"not {CLIENT_SECRET}"}, LoginRefusedError, r"not \*\*\*"),
        (302, "", LoginRefusedError, "302"),
        (200, "<html>Sign in</html>", LoginRefusedError, "without an access_token"),
        (200, {"access_token": "a\x01b"}, LoginRefusedError, "without an access_token"),
        (429, "", LoginUnavailableError, "429"),
        (503, "<html>", LoginUnavailableError, "503"),
    ],
)
def test_an_endpoint_s_refusal_is_named(status, answer, kind, cause):
    with pytest.raises(kind, match=cause):
        fetched(status, answer)


def tokens_of(bootstrap, mechanism, **client):
    client |= {"security_protocol": "SASL_SSL", "sasl_mechanism": mechanism}
    config = parse_config({"region": "b", "kafka": {"bootstrap": bootstrap, "client": client}})
    settings = kafka_client(config.kafka)
    assert settings["sasl_mechanism"] == "OAUTHBEARER"
    return settings["sasl_oauth_token_provider"]


async def test_an_untrusted_endpoint_never_gets_the_secret(oauth, issuer):
    with pytest.raises(LoginRefusedError, match=r"not trusted: set oauth\.ca"):
        await tokens_of("b:9093", "OAUTHBEARER", oauth=oauth | {"truststore": {}}).token()
    assert not issuer.requests


async def signer_of(bootstrap, **aws):
    """Return the access key and the region in the signed request that a token is."""
    token = await tokens_of(bootstrap, "AWS_MSK_IAM", aws=aws).token()
    query = dict(parse_qsl(urlsplit(base64.urlsafe_b64decode(token + "==").decode()).query))
    assert query["Action"] == "kafka-cluster:Connect"
    key, _, region, *_ = query["X-Amz-Credential"].split("/")
    return key, region


@pytest.fixture
def dummy_keys(aws, monkeypatch):  # noqa: ARG001 - it comes first
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "DUMMYKEY")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "dummy")


@pytest.mark.usefixtures("dummy_keys")
async def test_msk_s_region_is_found(monkeypatch):
    with pytest.raises(ConfigError, match=r"kafka\.client\.aws\.region"):
        await signer_of("kafka:9098")
    monkeypatch.setenv("AWS_REGION", "us-east-2")
    serverless = "boot-abc.c1.kafka-serverless.ap-south-1.amazonaws.com:9098"

    assert await signer_of(MSK) == ("DUMMYKEY", "eu-west-1")
    assert await signer_of(serverless) == ("DUMMYKEY", "ap-south-1")
    assert await signer_of("kafka:9098") == ("DUMMYKEY", "us-east-2")
    assert await signer_of(MSK, region="sa-east-1") == ("DUMMYKEY", "sa-east-1")


@pytest.mark.usefixtures("aws")
async def test_msk_by_a_profile_or_without_credentials(tmp_path):
    profile = "[mirror]\naws_access_key_id = PROFILEKEY\naws_secret_access_key = dummy\n"
    (tmp_path / "AWS_SHARED_CREDENTIALS_FILE").write_text(profile)

    assert await signer_of(MSK, profile="mirror") == ("PROFILEKEY", "eu-west-1")
    with pytest.raises(LoginRefusedError, match=r"typo.*could not be found"):
        await signer_of(MSK, profile="typo")
    with pytest.raises(LoginRefusedError, match="no AWS credentials were found"):
        await signer_of(MSK)


@pytest.mark.usefixtures("dummy_keys")
async def test_msk_by_a_role(monkeypatch):
    role = "arn:aws:iam::123456789012:role/dwcp"

    def sts(form, _headers):
        if (form["RoleArn"], form.get("ExternalId")) != (role, "mm2"):
            return 403, "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>"
        return 200, (
            "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ROLEKEY</AccessKeyId>"
            "<SecretAccessKey>dummy</SecretAccessKey><SessionToken>dummy</SessionToken>"
            "</Credentials></AssumeRoleResult></AssumeRoleResponse>"
        )

    with form_server(sts) as url:
        monkeypatch.setenv("AWS_ENDPOINT_URL", url)
        assert await signer_of(MSK, role_arn=role, external_id="mm2") == ("ROLEKEY", "eu-west-1")
        with pytest.raises(LoginRefusedError, match="AccessDenied"):
            await signer_of(MSK, role_arn=role)


@pytest.mark.parametrize("known", ["s3cret", "s3cret\n"])
def test_a_client_secret_works_with_or_without_its_variable_s_newline(known, monkeypatch):
    monkeypatch.setenv("CLIENT_SECRET", "s3cret\n")
    logins = []

    def reply(_form, headers):
        logins.append(base64.b64decode(headers["Authorization"].split()[1]).decode())
        is_known = logins[-1] == f"dwcp:{known}"
        return (200, '{"access_token": "opaque"}') if is_known else (401, "{}")

    with form_server(reply) as url:
        oauth = OAuthConfig(token_url=url, client_id="dwcp", client_secret={"env": "CLIENT_SECRET"})
        fetch = oauth_tokens("oauth", oauth)._fetch
        assert fetch().value == "opaque"
        logins.clear()
        assert fetch().value == "opaque"
    assert logins == [f"dwcp:{known}"]
