"""Turns `kafka.client` into aiokafka's settings for encryption and login."""

import os
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from connectors.kafka.auth.credentials import RotatingContext, RotatingPassword
from connectors.kafka.auth.kerberos import KerberosLogin
from connectors.kafka.auth.msk import MskSigner, MskTokens, region_of
from connectors.kafka.auth.oauth import TokenEndpoint
from connectors.kafka.auth.tokens import FetchedTokens, GivenTokens, Tokens
from dwcp.config.kafka_client import AwsConfig, KafkaClientConfig, OAuthConfig
from dwcp.config.key_stores import broker_context, check_whole_pem, tls_inputs, trusting_context
from dwcp.config.named_files import check_login_extra
from dwcp.inputs.files import read_bytes
from dwcp.node.secrets import files_of, load_password, load_token, variables_of
from schemas.errors import ConfigError
from transport.aio.reloaded import Reloaded

T = TypeVar("T")


def rotating_context(name: str, client: KafkaClientConfig) -> RotatingContext:
    """Return `ssl_context`; `name` is the section's. Raises ConfigError."""
    context = RotatingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = client.check_hostname
    context.current = _reloading_tls(name, client, lambda: broker_context(name, client))
    return context


def sasl_settings(name: str, client: KafkaClientConfig, bootstrap: str) -> dict[str, Any]:
    """Return the `sasl_*` settings, without contacting anybody. Raises ConfigError."""
    check_login_extra(name, client)
    match client.sasl_mechanism:
        case "OAUTHBEARER":
            tokens = oauth_tokens(f"{name}.oauth", client.oauth)
        case "AWS_MSK_IAM":  # MSK takes its signed requests as bearer tokens
            tokens = _msk_tokens(f"{name}.aws", client.aws, bootstrap)
        case "GSSAPI":
            kerberos = client.kerberos
            if kerberos.keytab is not None:  # the library would only say that it has no ticket
                read_bytes(f"{name}.kerberos.keytab", kerberos.keytab)
            login = KerberosLogin.of(kerberos.service_name, kerberos.principal, kerberos.keytab)
            return {"sasl_mechanism": "GSSAPI", "sasl_kerberos_service_name": login}
        case mechanism:
            password = RotatingPassword.of(load_password(f"{name}.password", client.password))
            return {
                "sasl_mechanism": mechanism,
                "sasl_plain_username": client.username,
                "sasl_plain_password": password,
            }
    return {"sasl_mechanism": "OAUTHBEARER", "sasl_oauth_token_provider": tokens}


def oauth_tokens(name: str, oauth: OAuthConfig) -> Tokens:
    """Return the tokens of a section `oauth`, called `name`. Raises ConfigError."""
    if oauth.token_url is None:
        read = partial(oauth.token.read, f"{name}.token")
        return GivenTokens(load_token(f"{name}.token", oauth.token, read), oauth.extensions)
    parameters = {"scope": oauth.scope, "audience": oauth.audience}
    endpoint = TokenEndpoint(
        oauth.token_url,
        oauth.client_id or "",
        load_password(f"{name}.client_secret", oauth.client_secret),
        _reloading_tls(name, oauth, lambda: trusting_context(name, oauth)),
        {key: value for key, value in parameters.items() if value},
        oauth.urlencode,
    )
    return FetchedTokens(endpoint.fetch, oauth.extensions)


def _msk_tokens(name: str, aws: AwsConfig, bootstrap: str) -> Tokens:
    from_environment = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
    if not (region := aws.region or region_of(bootstrap) or from_environment):
        remedy = "the brokers' names do not tell the AWS region: set this, or AWS_REGION"
        raise ConfigError(f"{name}.region", None, remedy)
    signer = MskSigner(region, aws.profile, aws.role_arn, aws.session_name, aws.external_id)
    return MskTokens(signer.fetch, {})


def _reloading_tls(
    name: str, section: KafkaClientConfig | OAuthConfig, load: Callable[[], T]
) -> Callable[[], T]:
    """Files that match `ca_files` may come and go."""

    def paths() -> list[Path]:
        return files_of(tls_inputs(section))

    def check(_: T) -> None:
        check_whole_pem(name, paths())

    return Reloaded(name, paths, load, check=check, variables=variables_of(tls_inputs(section))).get
