"""The settings of encryption: whose entities only those can read who have the keys."""

import base64
import json
import os
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any, Final

from pydantic import Field

from connectors.ciphertext.jwe import Key
from connectors.encryption import Encryption
from connectors.log import Log
from dwcp.config.access import Section
from dwcp.config.rule_names import (
    key_space_problems,
    key_space_warnings,
)
from dwcp.inputs.files import read_json
from schemas.errors import ConfigError
from transport.aio.reloaded import Reloaded

KEY_BYTES: Final = 32
_WITHHOLD: Final = "withhold"


class EncryptionConfig(Section):
    """Encryption of entities before they reach Kafka or a link."""

    key_spaces: tuple[str, ...] = Field(
        (), description="entities whose ids begin with `<key-space>/` are encrypted: [patients]"
    )
    keys: Path | None = Field(
        None,
        description="master key file (`dwcp keys new`), the same on all nodes that may decrypt; "
        "reloaded on change",
    )
    rotate_hours: float = Field(
        24.0, gt=0, allow_inf_nan=False, description="age at which a subject gets a new key"
    )
    clear_text: str = Field(
        _WITHHOLD, description="only `withhold` is accepted; you can leave it out"
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        yield from key_space_problems("encryption.key_spaces", self.key_spaces)
        if self.clear_text != _WITHHOLD:
            remedy = (
                "remove it: clear text in an encrypted key-space always stays in its region. Give "
                "its writers the master key"
            )
            yield ConfigError("encryption.clear_text", self.clear_text, remedy)
        if self.key_spaces and self.keys is None:
            yield ConfigError("encryption.keys", None, "make a file with `dwcp keys new`")

    def warnings(self) -> Iterator[str]:
        """See `Section`."""
        return key_space_warnings("encryption.key_spaces", self.key_spaces)

    def open(self, log_: Log, evicted: Callable[[], Collection[str]]) -> Encryption | None:
        """Return what encrypts and decrypts; None: this node has no keys.

        Args:
            log_: The region's Kafka.
            evicted: See `Encryption`. A command knows of none, and leaves their keys to the nodes.

        Raises:
            ConfigError: The file cannot be used.
        """
        if self.keys is None:
            return None
        path = self.keys
        reloaded = Reloaded("encryption.keys", [path], lambda: read_master_keys(path))
        rotate_s = self.rotate_hours * 3_600
        return Encryption(log_, reloaded.get, self.key_spaces, rotate_s, evicted=evicted)


def read_master_keys(path: Path) -> list[Key]:
    """Read a JSON Web Key Set (RFC 7517) of AES-256 keys, the one to encrypt by first.

    Raises:
        ConfigError: It is none.
    """
    try:
        found = read_json("encryption.keys", path)["keys"]
        keys = [Key(one["kid"], _secret(one["k"])) for one in found]
    except (ValueError, KeyError, TypeError) as error:
        remedy = f"expected a file from `dwcp keys new` ({error!r})"
        raise ConfigError("encryption.keys", str(path), remedy) from error
    if not keys:
        raise ConfigError("encryption.keys", str(path), "there is no key in it: `dwcp keys new`")
    return keys


def add_master_key(path: Path) -> str:
    """Make a new master key, put it before all others in a file, and return its name."""
    kid, secret = os.urandom(4).hex(), os.urandom(KEY_BYTES)
    old: list[dict[str, Any]] = []
    if path.exists():
        read_master_keys(path)
        old = read_json("encryption.keys", path)["keys"]
    made = {"kty": "oct", "alg": "A256GCM", "kid": kid, "k": _text(secret)}
    new = path.with_name(f".{path.name}.{kid}")
    new.touch(mode=0o600, exist_ok=False)
    new.write_text(json.dumps({"keys": [made, *old]}, indent=1) + "\n")
    new.replace(path)
    return kid


def _secret(text: str) -> bytes:
    secret = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    if len(secret) != KEY_BYTES:
        raise ValueError(f"a key of {len(secret)} bytes, not {KEY_BYTES}")
    return secret


def _text(secret: bytes) -> str:
    return base64.urlsafe_b64encode(secret).rstrip(b"=").decode()
