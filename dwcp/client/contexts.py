"""Nodes that a user has named: where they are, and what gets the user in."""

import json
import os
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from connectors.embedded.host import data_folder
from connectors.private_files import private
from dwcp.client.http import NodeAccess
from dwcp.inputs.files import read_json
from schemas.errors import ConfigError
from transport.aio.reloaded import Reloaded

# Stored beside the contexts, under "tokens": releases up to 0.2 refuse a context with more fields.
_SEPARATE_TOKENS: Final = ("read_token", "write_token")


@dataclass(frozen=True, slots=True)
class Context:
    """One node.

    Attributes:
        url: Its web address.
        token: Bearer token; ca, cert and key are paths of PEM files.
        read_token: Instead of `token` for reads; `write_token` for writes.
    """

    url: str
    token: str | None = field(default=None, repr=False)
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    read_token: str | None = field(default=None, repr=False)
    write_token: str | None = field(default=None, repr=False)

    @property
    def access(self) -> NodeAccess:
        """What to show there."""
        ca, cert, key = (Path(one) if one else None for one in (self.ca, self.cert, self.key))
        return NodeAccess(
            self.token, ca, cert, key, read_token=self.read_token, write_token=self.write_token
        )


class Contexts:
    """The contexts of this user, in a file that only they can read.

    Attributes:
        current: Name of the one that commands use by default; empty: none.
        saved: All, by name.
    """

    def __init__(self, path: Path | None = None) -> None:
        self._path = path or _default_path()
        is_there = os.path.exists(self._path)  # noqa: PTH110 - `Path` raises in another user's home
        content = read_json("contexts", self._path) if is_there else {}
        try:
            self.current: str = content.get("current", "")
            tokens = content.get("tokens", {})
            self.saved = {
                name: Context(**one, **tokens.get(name, {}))
                for name, one in content.get("contexts", {}).items()
            }
        except (AttributeError, TypeError) as error:
            remedy = f"fix or delete this file ({error})"
            raise ConfigError("contexts", str(self._path), remedy) from error

    def get(self, name: str) -> Context:
        """Return a context; raises ConfigError if there is none of this name."""
        if name not in self.saved:
            known = ", ".join(sorted(self.saved)) or "there are none: `dwcp context add`"
            raise ConfigError("context", name, f"choose one of: {known}")
        return self.saved[name]

    def access(self) -> dict[str, NodeAccess]:
        """Return what to show at each node, by URL; of two for one URL, that of the one in use."""
        ordered = sorted(self.saved.items(), key=lambda named: named[0] == self.current)
        return {one.url: one.access for _, one in ordered}

    def save(self) -> None:
        """Write the file; raises ConfigError."""
        try:
            self._write()
        except OSError as error:
            remedy = f"set HOME or XDG_DATA_HOME to a writable folder ({error.strerror})"
            raise ConfigError("contexts", str(self._path), remedy) from error

    def _write(self) -> None:
        saved = {name: asdict(one) for name, one in sorted(self.saved.items())}
        tokens = {
            name: {kind: fields.pop(kind) for kind in _SEPARATE_TOKENS}
            for name, fields in saved.items()
        }
        self._path.parent.mkdir(parents=True, exist_ok=True)
        new = self._path.with_suffix(".new")
        with open(new, "w", opener=private) as file:
            json.dump(
                {"current": self.current, "contexts": saved, "tokens": tokens}, file, indent=2
            )
        new.replace(self._path)


class SavedAccess(Mapping[str, NodeAccess]):
    """`Contexts.access` as the file has it now, so a running command gets a replaced token."""

    def __init__(self) -> None:
        self._path = _default_path()
        self._was_there = False
        self._by_url = Reloaded("contexts", [self._path], self._load, is_logged=False)

    def __getitem__(self, url: str) -> NodeAccess:
        """Return what to show at a node."""
        return self._by_url.get()[url]

    def __iter__(self) -> Iterator[str]:
        """Yield the URLs."""
        return iter(self._by_url.get())

    def __len__(self) -> int:
        """Return how many URLs there are."""
        return len(self._by_url.get())

    def _load(self) -> dict[str, NodeAccess]:
        is_there = os.path.exists(self._path)  # noqa: PTH110 - as in `Contexts`
        if self._was_there and not is_there:
            raise ConfigError("contexts", str(self._path), "restore this file")
        self._was_there = is_there
        return Contexts(self._path).access()


def _default_path() -> Path:
    return data_folder() / "contexts.json"
