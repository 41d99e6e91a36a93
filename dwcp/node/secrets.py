"""Turns the secrets of a configuration into values that follow their files."""

from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from connectors.kafka.auth.credentials import Password
from dwcp.config.access import SecretConfig, check_token
from transport.aio.reloaded import Reloaded


def load_password(name: str, secret: SecretConfig) -> Password:
    """Return the password of the setting `name`. Raises ConfigError."""
    load = partial(secret.spellings, name)
    return Password(Reloaded(name, files_of([secret]), load, variables=variables_of([secret])).get)


def load_token(name: str, secret: SecretConfig, load: Callable[[], str]) -> Callable[[], str]:
    """Return a function that gives the bearer token that `load` reads. Raises ConfigError."""
    files, variables = files_of([secret]), variables_of([secret])
    return Reloaded(name, files, load, check=partial(check_token, name), variables=variables).get


def load_shared_key(name: str, secret: SecretConfig) -> Callable[[], str]:
    """Return a function that gives a secret that several nodes share. Raises ConfigError."""
    # The other holders may run a release that does not strip variables.
    return Reloaded(name, files_of([secret]), lambda: secret.spellings(name)[0]).get


def files_of(inputs: Iterable[Path | SecretConfig | None]) -> list[Path]:
    """Return the files among what a credential is made of."""
    paths = (part.file if isinstance(part, SecretConfig) else part for part in inputs)
    return [path for path in paths if path is not None]


def variables_of(inputs: Iterable[Path | SecretConfig]) -> list[str]:
    """Return the environment variables among what a credential is made of."""
    return [part.env for part in inputs if isinstance(part, SecretConfig) and part.env]
