"""Sections of the configuration about getting in: files, secrets, rights."""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ConfigDict, Field, field_validator

from connectors.embedded.host import LOOPBACK
from dwcp.config.rule_names import key_space_problems, key_space_warnings
from dwcp.inputs.files import read_text
from schemas.addresses import bare_host, is_loopback, is_plain_remote, lacks_brackets
from schemas.errors import ConfigError
from streams.web.server.credentials import NAME, NAME_RULE

TOKEN_CHARACTERS_MIN = 16
SERVICES_MAX = 256  # a wrong token is compared with the file of each
_NOT_IN_HEADER = re.compile(r"[\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]")


class Section(BaseModel):
    """A part of the configuration: no unknown fields, no changes."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    def problems(self) -> Iterator[ConfigError]:
        """Yield what is wrong although each value is a possible one."""
        yield from ()

    def omissions(self) -> Iterator[ConfigError]:
        """Yield what a whole file must have, although settings built in code may lack it."""
        yield from ()

    def warnings(self) -> Iterator[str]:
        """Yield what is allowed, but probably not meant."""
        yield from ()


def sections_of(value: object, prefix: str = "") -> Iterator[tuple[str, Section]]:
    """Yield a section and all below it, each with the dotted prefix of its settings."""
    if isinstance(value, Section):
        yield prefix, value
    if isinstance(value, Section | dict):
        for name, child in value.items() if isinstance(value, dict) else value:
            yield from sections_of(child, f"{prefix}{name}.")


def raised_by(check: Callable[..., object], *arguments: object) -> Iterator[ConfigError]:
    """Yield the error that a check raises, if it does."""
    try:
        check(*arguments)
    except ConfigError as error:
        yield error


class SecretConfig(Section):
    """Where a secret is; it never stands in the configuration itself."""

    env: str | None = Field(None, description="environment variable that holds it")
    file: Path | None = Field(None, description="or a file that holds it")

    @property
    def is_given(self) -> bool:
        """Whether there is one."""
        return self.env is not None or self.file is not None

    def read(self, name: str, environ: Mapping[str, str] = os.environ) -> str:
        """Return the secret without white space at its ends.

        Args:
            name: The setting, for the error.
            environ: The environment.

        Raises:
            ConfigError: It is not there, or empty.
        """
        return self.spellings(name, environ)[-1]

    def spellings(self, name: str, environ: Mapping[str, str] = os.environ) -> tuple[str, ...]:
        """As `read`, but a variable's exact text goes first: its white space may be meant.

        A login tries each spelling, and keeps to the one that worked.
        """
        if self.env is not None and self.file is not None:
            raise ConfigError(name, str(self.file), "give either env or file")
        if self.env is not None:
            exact = _filled(f"{name}.env", self.env, environ.get(self.env, ""))
            return tuple(dict.fromkeys((exact, exact.strip() or exact)))
        text = read_text(f"{name}.file", self.file or Path())
        return (_filled(f"{name}.file", str(self.file), text.strip()),)


def check_token(name: str, token: str) -> None:
    """Raise ConfigError if no HTTP header can carry the bearer token of the setting `name`."""
    if found := _NOT_IN_HEADER.search(token):
        remedy = "no HTTP header can carry it: write the token on one line, as plain text"
        raise ConfigError(name, f"a token with U+{ord(found[0]):04X}", remedy)


def _filled(name: str, where: str, secret: str) -> str:
    if not secret:
        raise ConfigError(name, where, "put the secret there: it is empty or missing")
    return secret


class TlsConfig(Section):
    """PEM files of a link's encryption; `dwcp certs` makes them."""

    ca: Path | None = Field(None, description="CA certificate file")
    cert: Path | None = Field(None, description="our region's certificate; read anew on change")
    key: Path | None = Field(None, description="its key, unencrypted, readable by us only")

    @property
    def is_given(self) -> bool:
        """Whether anything of it is configured."""
        return any((self.ca, self.cert, self.key))

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        for name, path in (("ca", self.ca), ("cert", self.cert), ("key", self.key)):
            if self.is_given and path is None:
                yield ConfigError(f"link.tls.{name}", None, "give all three: ca, cert and key")


class WebTlsConfig(Section):
    """PEM files of the web server's encryption."""

    ca: Path | None = Field(
        None, description="CA of clients' and other nodes' certificates; bearer tokens still work"
    )
    cert: Path | None = Field(None, description="the server's certificate; read anew on change")
    key: Path | None = Field(None, description="its key, unencrypted")

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        for name, path in (("cert", self.cert), ("key", self.key)):
            if path is None and any((self.ca, self.cert, self.key)):
                yield ConfigError(f"web.tls.{name}", None, "give cert and key")


class ServiceConfig(Section):
    """The credential of a service, which may use data and nothing else."""

    token: SecretConfig = Field(SecretConfig(), description="its bearer token")
    key_spaces: tuple[str, ...] | None = Field(
        None,
        description="the only key-spaces and logs that it may use; if unset, all",
        exclude_if=lambda names: names is None,  # shown as null, it would be refused as a slip
    )

    def problems_as(self, field: str) -> Iterator[ConfigError]:
        """Yield what is wrong with the service at a dotted name."""
        if not self.token.is_given:
            yield ConfigError(f"{field}.token", None, "give {file: PATH} or {env: VARIABLE}")
        if "key_spaces" in self.model_fields_set and not self.key_spaces:
            remedy = "name at least one, or remove the line to allow all"
            yield ConfigError(f"{field}.key_spaces", self.key_spaces, remedy)
        yield from key_space_problems(f"{field}.key_spaces", self.key_spaces or ())


class WebConfig(Section):
    """Faust's web server: state, status and metrics."""

    bind: str = Field(
        LOOPBACK, description="address, or '*' for all; anything but loopback demands rights"
    )
    port: int = Field(6066, ge=1, le=65_535, description="port")
    diff_mib: int = Field(
        16,
        ge=0,
        le=4_096,
        description="posted documents remembered, so that only what changed is stored; 0: none",
    )
    advertise: str = Field(
        "",
        description="URL by which this region's nodes reach us; default <bind>:<port>, which must "
        "then be the certificate's name",
    )
    regions: dict[str, str] = Field(
        {},
        description="URL of a node of each other region: for the console, and for reads with "
        "on_stale=forward",
    )
    demo: str = Field("", description="set by a demo: the console can then cause its faults")
    tls: WebTlsConfig = WebTlsConfig()
    plain: bool = Field(
        default=False,
        description="true: tokens and data may cross a trusted network unencrypted",
    )
    read_token: SecretConfig = Field(SecretConfig(), description="bearer token for reads")
    write_token: SecretConfig = Field(SecretConfig(), description="bearer token for writes")
    write_token_reads: bool = Field(
        default=False, description="whether the write token may also read"
    )
    services: dict[str, ServiceConfig] = Field(
        {},
        max_length=SERVICES_MAX,
        description="credentials for data alone, by the name of the service: each has a `token` "
        "(a secret), and may have `key_spaces`",
    )
    connections_max: int = Field(
        4_000, ge=1, description="authenticated connections, as far as the file limit allows"
    )
    reads_max: int = Field(64, ge=1, description="requests that read, at once; further ones queue")
    writes_max: int = Field(
        32,
        ge=1,
        description="requests that write, at once; if unset, 32 and another 256 of up to 4 KiB",
    )

    @field_validator("bind")
    @classmethod
    def _drop_brackets(cls, host: str) -> str:
        return bare_host(host)

    @field_validator("advertise", "regions", "demo")
    @classmethod
    def _check_urls(cls, value: str | dict[str, str]) -> str | dict[str, str]:
        """They are shown to whoever may read the configuration or open the console."""
        if any(
            "@" in url or "?" in url
            for url in ([value] if isinstance(value, str) else value.values())
        ):
            raise ValueError(
                "write a URL without credentials or a query: nodes show web.read_token"
            )
        return value

    @property
    def has_tokens(self) -> bool:
        """Whether any bearer token is configured."""
        return self.read_token.is_given or self.write_token.is_given

    @property
    def has_rights(self) -> bool:
        """Whether somebody has to show something."""
        return self.has_tokens or self.tls.ca is not None

    @property
    def is_local(self) -> bool:
        """Whether only this machine reaches it."""
        return is_loopback(self.bind)

    @property
    def _urls(self) -> dict[str, str]:
        """The URLs to which nodes send their tokens, by setting."""
        urls = {f"web.regions.{region}": url for region, url in self.regions.items()}
        return {"web.advertise": self.advertise} | urls

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        if not self.is_local and not self.has_rights:
            remedy = (
                "anybody could read and write: give web.tls with web.read_token and "
                f"web.write_token, or with ca, or bind {LOOPBACK}"
            )
            yield ConfigError("web.bind", self.bind, remedy)
        yield from self._service_problems()
        if self.has_tokens and not self.plain:
            yield from self._plain_problems()

    def _plain_problems(self) -> Iterator[ConfigError]:
        danger = "tokens would cross the network in clear text"
        choice = "or set `web.plain: true` on a trusted network"
        if not self.is_local and self.tls.cert is None:
            remedy = f"{danger}: give cert and key (`dwcp certs issue --host`), {choice}"
            yield ConfigError("web.tls", None, remedy)
        for name, url in self._urls.items():
            if is_plain_remote(url):
                yield ConfigError(name, url, f"{danger}: write https://, {choice}")

    def _service_problems(self) -> Iterator[ConfigError]:
        can_read = self.read_token.is_given or self.write_token_reads
        if self.services and not (can_read and self.write_token.is_given):
            remedy = "also give web.read_token and web.write_token: operators and nodes need them"
            yield ConfigError("web.services", ", ".join(self.services), remedy)
        for name, service in self.services.items():
            if not NAME.fullmatch(name):
                yield ConfigError("web.services", name, f"give a name of {NAME_RULE}")
            yield from service.problems_as(f"web.services.{name}")

    def warnings(self) -> Iterator[str]:
        """See `Section`."""
        for name, url in self._urls.items():
            if lacks_brackets(url):
                yield f"{name}: {url!r} reaches nothing: write an IPv6 address in brackets"
        for name, service in self.services.items():
            field = f"web.services.{name}.key_spaces"
            yield from key_space_warnings(field, service.key_spaces or ())

    def token(self, right: Literal["read", "write"]) -> str | None:
        """Return the token of a right, None when there is none.

        Raises:
            ConfigError: It cannot be read, or is too short to be a secret.
        """
        name = f"web.{right}_token"
        secret = self.read_token if right == "read" else self.write_token
        if not secret.is_given:
            return self.token("write") if right == "read" and self.write_token_reads else None
        return _bearer_token(name, secret)

    def service_token(self, service: str) -> str:
        """Return the token of a service.

        Raises:
            ConfigError: As `token`, or it is also another's, whose rights the service would get.
        """
        others = {f"web.services.{name}.token": one.token for name, one in self.services.items()}
        others |= {"web.read_token": self.read_token, "web.write_token": self.write_token}
        field = f"web.services.{service}.token"
        token = _bearer_token(field, others.pop(field))
        for name, secret in others.items():
            if _holds(secret, name, token):
                remedy = "give each service its own: openssl rand -hex 32"
                raise ConfigError(field, f"the same as {name}", remedy)
        return token


def _bearer_token(name: str, secret: SecretConfig) -> str:
    token = secret.read(name).strip()  # `read` keeps a text that is all white space
    if len(token) < TOKEN_CHARACTERS_MIN:
        remedy = f"make it {TOKEN_CHARACTERS_MIN} characters at least: openssl rand -hex 32"
        raise ConfigError(name, f"{len(token)} characters", remedy)
    return token


def _holds(secret: SecretConfig, name: str, token: str) -> bool:
    try:
        return secret.is_given and secret.read(name) == token
    except ConfigError:  # that setting has its own error
        return False
