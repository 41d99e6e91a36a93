"""How to reach a Schema Registry."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar, Final
from urllib.parse import urlsplit

from pydantic import Field, field_validator

from dwcp.config.access import SecretConfig, Section
from dwcp.config.kafka_client import OAuthConfig
from schemas.addresses import registry_addresses
from schemas.errors import ConfigError

_URL: Final = re.compile(r"https?://[^@\s]+")
# Confluent's clients send the SASL extensions of their Kafka login under these names.
HEADER_OF_EXTENSION: Final = {
    "logicalCluster": "target-sr-cluster",
    "identityPoolId": "Confluent-Identity-Pool-Id",
}


class RegistryOAuthConfig(OAuthConfig):
    """Where a registry's bearer tokens come from: a token endpoint, or `token`."""

    extensions: dict[str, str] = Field(
        {}, description="logicalCluster and identityPoolId, for Confluent Cloud"
    )

    @field_validator("extensions")
    @classmethod
    def _check_names(cls, extensions: dict[str, str]) -> dict[str, str]:
        if extensions.keys() - HEADER_OF_EXTENSION.keys():
            raise ValueError(f"a registry takes only {' and '.join(HEADER_OF_EXTENSION)}")
        return extensions

    @property
    def is_given(self) -> bool:
        """Whether anything is set."""
        return self != RegistryOAuthConfig()


class SchemaRegistryConfig(Section):
    """The region's Schema Registry."""

    section: ClassVar[str] = "mirror.schema_registry"

    url: str | None = Field(
        None,
        description="Schema Registry of this region, up to what stands before `/subjects`; commas "
        "separate several addresses; for topics with schema_ids: true, here or in other regions",
    )
    ca: Path | None = Field(None, description="CA certificate file; none: the system's")
    cert: Path | None = Field(None, description="client certificate, for mutual TLS")
    key: Path | None = Field(None, description="its key, without a password")
    username: str | None = Field(None, description="user name for basic authentication")
    password: SecretConfig = Field(SecretConfig(), description="password for basic authentication")
    oauth: RegistryOAuthConfig = RegistryOAuthConfig()

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str | None) -> str | None:
        for address in registry_addresses(url) if url is not None else ():
            if not _URL.fullmatch(address):
                raise ValueError("begin with http:// or https://, and give the name by username")
            if not _has_host(address):
                raise ValueError("give a host and a port, and begin each address with its scheme")
        return url

    @property
    def is_plain(self) -> bool:
        """Whether one of its addresses is without TLS."""
        return any(one.startswith("http://") for one in registry_addresses(self.url or ""))

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        for name, is_wrong, remedy in self._checks():
            if is_wrong:
                yield ConfigError(f"{self.section}.{name}", None, remedy)

    def _checks(self) -> Iterator[tuple[str, object, str]]:
        oauth, has_user = self.oauth, self.username is not None
        missing = "password" if has_user else "username"
        yield missing, has_user != self.password.is_given, "give username and password, or neither"
        yield "username", has_user and oauth.is_given, "give either it or oauth"
        yield "key", (self.cert is None) != (self.key is None), "give cert and key"
        yield "url", self.cert and self.is_plain, "a client certificate needs https://"
        is_unclear = oauth.is_given and bool(oauth.token_url) == oauth.token.is_given
        yield "oauth.token_url", is_unclear, "give either token_url or token"
        if oauth.token_url and not is_unclear:
            yield "oauth.client_id", not oauth.client_id, "the token endpoint needs it"
            yield "oauth.client_secret", not oauth.client_secret.is_given, "give env or file"
        store = oauth.truststore
        yield "oauth.truststore.pem", store.path and store.pem.is_given, "give either path or pem"


def _has_host(address: str) -> bool:
    try:
        parts = urlsplit(address)
        return bool(parts.hostname) and "," not in parts.netloc and parts.port != 0
    except ValueError:
        return False
