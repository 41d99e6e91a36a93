"""The section `kafka.client`: encryption and login of connections to a Kafka cluster."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Literal

from pydantic import Field, field_validator
from yarl import URL

from dwcp.config.access import SecretConfig, Section
from schemas.errors import ConfigError

Mechanism = Literal[
    "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "AWS_MSK_IAM", "GSSAPI"
]

REQUEST_BYTES_MIN: Final = 1_000_000  # DWCP's own records may be nearly so large
_SECTION_OF: Final = {"OAUTHBEARER": "oauth", "AWS_MSK_IAM": "aws", "GSSAPI": "kerberos"}
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")


class StoreConfig(Section):
    """A key store or a trust store. Its content tells its type."""

    path: Path | None = Field(None, description="JKS, PKCS12 or PEM file; read anew on change")
    password: SecretConfig = SecretConfig()
    pem: SecretConfig = SecretConfig()

    @property
    def is_given(self) -> bool:
        """Whether there is one."""
        return self.path is not None or self.pem.is_given


class OAuthConfig(Section):
    """Where OAUTHBEARER's tokens come from: a token endpoint, or `token`."""

    token_url: str | None = Field(None, description="token endpoint, for client credentials")
    client_id: str | None = Field(None, description="OAuth client id")
    client_secret: SecretConfig = Field(SecretConfig(), description="OAuth client secret")
    urlencode: bool = Field(
        default=False, description="true: URL-encode id and secret in the request's header"
    )
    scope: str | None = Field(None, description="scope to ask for")
    audience: str | None = Field(None, description="audience to ask for")
    ca: Path | None = Field(None, description="CA file of the token endpoint; none: the system's")
    ca_files: tuple[str, ...] = Field(
        (), description="further CA files, or patterns such as certs/*.crt"
    )
    truststore: StoreConfig = Field(StoreConfig(), description="CAs of the token endpoint")
    token: SecretConfig = Field(
        SecretConfig(), description="a ready-made token, in place of token_url"
    )
    extensions: dict[str, str] = Field({}, description="SASL extensions, sent to the broker")

    @field_validator("token_url")
    @classmethod
    def _check_url(cls, text: str | None) -> str | None:
        if text is not None:
            url = URL(text)
            if url.scheme not in ("http", "https") or not url.host:
                raise ValueError("write a URL, such as https://login.example.com/oauth2/token")
            if url.user or url.password or "client_secret" in url.query:
                raise ValueError("move the credentials to client_id and client_secret")
        return text

    @field_validator("extensions")
    @classmethod
    def _check_extensions(cls, extensions: dict[str, str]) -> dict[str, str]:
        for name, value in extensions.items():  # RFC 7628, section 3.1
            if not re.fullmatch("(?!auth$)[A-Za-z]+", name) or not re.fullmatch("[ -~]+", value):
                raise ValueError("use letters for names, except `auth`, and ASCII text for values")
        return extensions

    def warnings(self) -> Iterator[str]:
        """See `Section`."""
        url = URL(self.token_url or "")
        if url.scheme == "http" and url.host not in _LOOPBACK:
            yield f"oauth.token_url: the client secret travels to {url.host} unencrypted: use https"


class AwsConfig(Section):
    """Whose credentials sign the login to Amazon MSK."""

    region: str | None = Field(
        None, description="AWS region; none: from the brokers' names, else AWS_REGION"
    )
    profile: str | None = Field(None, description="AWS profile; none: AWS's default credentials")
    role_arn: str | None = Field(None, description="a role to assume with those credentials")
    session_name: str = Field("dwcp", description="session name of that role")
    external_id: str | None = Field(None, description="external id, if that role needs one")


class KerberosConfig(Section):
    """Who logs in by GSSAPI. KRB5_CONFIG or /etc/krb5.conf names the KDC."""

    principal: str | None = Field(None, description="none: the first in the keytab or ticket cache")
    keytab: Path | None = Field(None, description="keytab file; none: the ticket cache of kinit")
    service_name: str = Field("kafka", description="first part of the brokers' principals")


class KafkaClientConfig(Section):
    """How to get into Kafka."""

    security_protocol: Literal["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"] = Field(
        "PLAINTEXT", description="as the listener's: PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL"
    )
    ca: Path | None = Field(None, description="CA certificate file; none: the system's")
    ca_files: tuple[str, ...] = Field(
        (), description="further CA files, or patterns such as certs/*.crt"
    )
    cert: Path | None = Field(None, description="client certificate, for mutual TLS")
    key: Path | None = Field(None, description="its key; if encrypted, set key_password")
    key_password: SecretConfig = Field(SecretConfig(), description="password of that private key")
    truststore: StoreConfig = Field(StoreConfig(), description="CA certificates")
    keystore: StoreConfig = Field(
        StoreConfig(), description="client certificate and private key, for mutual TLS"
    )
    check_hostname: bool = Field(
        default=True, description="whether a broker's certificate has to name its host"
    )
    sasl_mechanism: Mechanism = Field(
        "SCRAM-SHA-512",
        description="PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, AWS_MSK_IAM, GSSAPI",
    )
    username: str | None = Field(None, description="SASL user name")
    password: SecretConfig = Field(SecretConfig(), description="SASL password")
    oauth: OAuthConfig = OAuthConfig()
    aws: AwsConfig = AwsConfig()
    kerberos: KerberosConfig = KerberosConfig()
    client_id: str | None = Field(
        None,
        min_length=1,
        max_length=1_000,
        description="client.id of every connection, for quotas; none: aiokafka's and Faust's own",
    )
    rack: str | None = Field(
        None,
        min_length=1,
        max_length=1_000,
        description="client.rack: the mirror fetches from a replica there; none: from leaders",
    )
    max_idle_ms: int | None = Field(
        None,
        ge=1_000,
        le=86_400_000,
        description="connections.max.idle.ms: keep it below a NAT's idle limit; none: 3 minutes",
    )
    max_request_size: int | None = Field(
        None,
        ge=REQUEST_BYTES_MIN,
        le=(1 << 31) - 1,
        description="max.request.size: bytes of the batches in a Produce request; none: no limit",
    )
    compression: Literal["zstd", "gzip", "lz4", "snappy", "none"] = Field(
        "zstd", description="codec of DWCP's own records: zstd, gzip, lz4, snappy, none"
    )

    @property
    def is_sasl(self) -> bool:
        """Whether we log in by SASL."""
        return self.security_protocol.startswith("SASL")

    @property
    def is_encrypted(self) -> bool:
        """Whether connections are encrypted."""
        return self.security_protocol.endswith("SSL")

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        checks = (*self._tls_checks(), *self._sasl_checks(), *self._oauth_checks())
        for name, remedy in {name: remedy for name, is_wrong, remedy in checks if is_wrong}.items():
            value = getattr(self, name, self)
            shown = None if isinstance(value, Section) else str(value)
            yield ConfigError(f"kafka.client.{name}", shown, remedy)

    def _first_given(self, *names: str) -> str:
        fields = type(self).model_fields
        return next((name for name in names if getattr(self, name) != fields[name].default), "")

    def _tls_checks(self) -> Iterator[tuple[str, object, str]]:
        has_key = self.key or self.keystore.is_given
        given = self._first_given("ca", "ca_files", "cert", "key", "truststore", "keystore")
        remedy = f"`{given}` needs SSL or SASL_SSL"
        yield "security_protocol", given and not self.is_encrypted, remedy
        yield "key", (self.cert is None) != (self.key is None), "give cert and key"
        yield "keystore", self.key and self.keystore.is_given, "give it, or else cert and key"
        yield "key_password", self.key_password.is_given and not has_key, "give key or keystore"
        for name, store in (
            ("truststore", self.truststore),
            ("keystore", self.keystore),
            ("oauth.truststore", self.oauth.truststore),
        ):
            yield f"{name}.pem", store.path and store.pem.is_given, "give either path or pem"
            yield f"{name}.path", store.password.is_given and not store.is_given, "name the store"

    def _sasl_checks(self) -> Iterator[tuple[str, object, str]]:
        mechanism = self.sasl_mechanism
        used = {
            other: name
            for other, name in _SECTION_OF.items()
            if getattr(self, name) != type(self).model_fields[name].default
        }
        has_user = self.username or self.password.is_given
        needs_user = self.is_sasl and mechanism not in _SECTION_OF and not used
        has_login = has_user or used or mechanism in _SECTION_OF
        given = self._first_given("username", "password", *used.values(), "sasl_mechanism")
        remedy = f"`{given}` needs SASL_SSL or SASL_PLAINTEXT"
        yield "username", needs_user and not self.username, "SASL wants a name"
        yield "password", needs_user and not self.password.is_given, "give env or file"
        yield "security_protocol", has_login and not self.is_sasl, remedy
        remedy = "it takes no username and password: remove them, or choose PLAIN or SCRAM"
        yield "sasl_mechanism", has_user and mechanism in _SECTION_OF, remedy
        for other, name in used.items():
            yield "sasl_mechanism", mechanism != other, f"the section {name} is for {other}"
        if mechanism == "AWS_MSK_IAM":
            yield "security_protocol", not self.is_encrypted, "AWS_MSK_IAM needs SASL_SSL"

    def _oauth_checks(self) -> Iterator[tuple[str, object, str]]:
        oauth = self.oauth
        if self.sasl_mechanism == "OAUTHBEARER":
            is_unclear = bool(oauth.token_url) == oauth.token.is_given
            yield "oauth.token_url", is_unclear, "give either token_url or token"
        if oauth.token_url and not oauth.token.is_given:
            yield "oauth.client_id", not oauth.client_id, "the token endpoint needs it"
            yield "oauth.client_secret", not oauth.client_secret.is_given, "give env or file"
