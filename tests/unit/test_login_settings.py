"""Logins that cannot work are refused with their field, and no secret is shown."""

import sys

import pytest
import yaml

from dwcp.config.loading import check
from dwcp.config.region import RegionConfig, parse_config
from dwcp.node.access import kafka_client
from schemas.errors import ConfigError

OAUTH = "security_protocol: SASL_SSL, sasl_mechanism: OAUTHBEARER"
MSK = "security_protocol: SASL_SSL, sasl_mechanism: AWS_MSK_IAM"
URL = "https://login.example.com/token"


def config_of(client):
    return {"region": "b", "kafka": {"client": yaml.safe_load(f"{{{client}}}")}}


@pytest.mark.parametrize(
    ("client", "field"),
    [
        (OAUTH, "oauth.token_url"),
        (f"{OAUTH}, oauth: {{token_url: '{URL}', token: {{env: T}}}}", "oauth.token_url"),
        (f"{OAUTH}, oauth: {{token_url: '{URL}'}}", "oauth.client_id"),
        (f"{OAUTH}, oauth: {{token_url: '{URL}', client_id: a}}", "oauth.client_secret"),
        (f"{OAUTH}, oauth: {{token_url: login.example.com}}", "oauth.token_url"),
        (f"{OAUTH}, oauth: {{token_url: '{URL.replace('//', '//a:s3cret@')}'}}", "oauth.token_url"),
        (f"{OAUTH}, oauth: {{client_secret: s3cret}}", "oauth.client_secret"),
        (f"{OAUTH}, oauth: {{token: s3cret}}", "oauth.token"),
        (f"{OAUTH}, oauth: {{token: {{env: T}}, extensions: {{auth: x}}}}", "oauth.extensions"),
        (f"{OAUTH}, oauth: {{token: {{env: T}}}}, username: a", "sasl_mechanism"),
        ("security_protocol: SASL_SSL, oauth: {token: {env: T}}", "sasl_mechanism"),
        ("sasl_mechanism: GSSAPI", "security_protocol"),
        ("security_protocol: SASL_PLAINTEXT, sasl_mechanism: AWS_MSK_IAM", "security_protocol"),
        (f"{MSK}, kerberos: {{principal: a}}", "sasl_mechanism"),
        ("truststore: {path: t.jks}", "security_protocol"),
        ("security_protocol: SSL, keystore: {path: k.jks}, cert: c, key: k", "keystore"),
        ("security_protocol: SSL, keystore: {path: k.jks, pem: {env: K}}", "keystore.pem"),
        ("security_protocol: SSL, keystore: {pem: s3cret}", "keystore.pem"),
        ("security_protocol: SSL, keystore: {key: s3cret}", "keystore.key"),
        ("security_protocol: SSL, keystore: {password: {env: P}}", "keystore.path"),
        ("security_protocol: SSL, key_password: {env: P}", "key_password"),
        ("compression: brotli", "compression"),
    ],
)
def test_a_login_that_cannot_work_is_refused(client, field):
    with pytest.raises(ConfigError) as caught:
        parse_config(config_of(client))

    assert caught.value.field == f"kafka.client.{field}"
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    ("mechanism", "module", "extra"),
    [("AWS_MSK_IAM", "aws_msk_iam_sasl_signer", "aws"), ("GSSAPI", "gssapi", "kerberos")],
)
def test_a_missing_extra_is_named(mechanism, module, extra, monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, module, None)
    config = config_of(f"security_protocol: SASL_SSL, sasl_mechanism: {mechanism}")
    (tmp_path / "b.yaml").write_text(yaml.safe_dump(config))

    with pytest.raises(ConfigError, match=rf"pip install '\.\[{extra}\]'") as caught:
        kafka_client(parse_config(config).kafka)
    assert [*map(str, check(RegionConfig, tmp_path / "b.yaml"))] == [str(caught.value)]
