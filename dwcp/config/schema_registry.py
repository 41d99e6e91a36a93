"""How to reach a Schema Registry."""

import re
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar, Final

from aiohttp import BasicAuth
from pydantic import Field, field_validator

from dwcp.config.access import SecretConfig, Section
from schemas.errors import ConfigError
from streams.mirror.registry.client import Registry

_URL: Final = re.compile(r"https?://[^@\s]+")


class SchemaRegistryConfig(Section):
    """The region's Schema Registry."""

    key: ClassVar[str] = "mirror.schema_registry"

    url: str | None = Field(
        None,
        description="Schema Registry of this region, up to what stands before `/subjects`; for "
        "topics with schema_ids: true, here or in other regions",
    )
    ca: Path | None = Field(None, description="CA certificate file; none: the system's")
    username: str | None = Field(None, description="user name for basic authentication")
    password: SecretConfig = SecretConfig()

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str | None) -> str | None:
        if url is not None and not _URL.fullmatch(url):
            raise ValueError("begin with http:// or https://, and give the name by username")
        return url

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        if (self.username is None) == self.password.is_given:
            missing = "username" if self.username is None else "password"
            remedy = "give username and password, or neither"
            yield ConfigError(f"{self.key}.{missing}", None, remedy)

    def registry(self) -> Registry | None:
        """Return how to reach it, if there is one.

        Raises:
            ConfigError: A file or the password cannot be used.
        """
        if self.url is None:
            return None
        auth = None
        if self.username is not None:
            password = self.password.read(f"{self.key}.password")
            auth = BasicAuth(self.username, password)
        try:
            context = ssl.create_default_context(cafile=self.ca)
        except (OSError, ValueError) as error:
            remedy = f"give a readable PEM file ({error})"
            raise ConfigError(f"{self.key}.ca", str(self.ca), remedy) from error
        return Registry(self.url, auth, context)
