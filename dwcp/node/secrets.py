"""Turns the secrets of a configuration into values that follow their files."""

from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from connectors.kafka.auth.credentials import Password
from dwcp.config.access import SecretConfig, check_token
from transport.aio.reloaded import Reloaded


def load_password(name: str, secret: SecretConfig) -> Password:
    """Return the password of the setting `name`. Raises ConfigError."""
    return Password(Reloaded(name, files_of([secret]), partial(secret.spellings, name)).get)


def load_token(name: str, secret: SecretConfig, load: Callable[[], str]) -> Callable[[], str]:
    """Return a function that gives the bearer token that `load` reads. Raises ConfigError."""
    return Reloaded(name, files_of([secret]), load, check=partial(check_token, name)).get


def files_of(inputs: Iterable[Path | SecretConfig | None]) -> list[Path]:
    """Return the files among what a credential is made of."""
    paths = (part.file if isinstance(part, SecretConfig) else part for part in inputs)
    return [path for path in paths if path is not None]
