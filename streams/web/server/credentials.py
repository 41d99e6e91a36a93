"""What a bearer token or a client's certificate stands for. Pure.

A certificate has one URI for each permission: `dwcp://CLUSTER/client/NAME/read`, `.../write`, and
for a service `.../data` or `.../data:KEY-SPACE`.
"""

import enum
import re
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

DATA: Final = "data"
NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,40}")
NAME_RULE: Final = "1 to 40 letters, digits, '_' and '-'"
NAME_CHARS_MAX: Final = 64  # of a name from another CA, which is stored with each change
_SCHEME: Final = "dwcp://"


class Right(enum.StrEnum):
    """What an operator may do, with data and with the region."""

    READ = "read"
    WRITE = "write"


class Service(NamedTuple):
    """May read and write data, and nothing else.

    Attributes:
        key_spaces: Those that it may use, and the names of its logs. None stands for all.
    """

    name: str
    key_spaces: frozenset[str] | None


class Client(NamedTuple):
    """Whom a certificate names. The name is percent-encoded, and empty if it names nobody."""

    name: str = ""
    rights: frozenset[Right] = frozenset()
    service: Service | None = None


def client_uris(
    cluster: str, name: str, rights: Iterable[str], key_spaces: Collection[str] = ()
) -> list[str]:
    """Return the URIs for a client's certificate. `key_spaces` limit the right `data`."""
    limited = [f"{DATA}:{quote(key_space, safe='')}" for key_space in key_spaces]
    permissions = [right for right in rights if right != DATA or not limited] + limited
    return [f"{_start(cluster)}{quote(name, safe='')}/{permission}" for permission in permissions]


def client_of(uris: Iterable[str], cluster: str) -> Client:
    """Return whom a certificate's URIs name in a federation.

    Example:
        >>> client_of(["dwcp://acme/client/billing/data:usage"], "acme").service
        Service(name='billing', key_spaces=frozenset({'usage'}))
    """
    start = _start(cluster)
    paths = [uri.removeprefix(start).partition("/") for uri in uris if uri.startswith(start)]
    name = min((stored_name(unquote(name)) for name, _, _ in paths), default="")
    permissions = {permission for _, _, permission in paths}
    rights = frozenset(right for right in Right if right.value in permissions)
    if DATA in permissions:
        return Client(name, rights, Service(name, None))
    limits = (permission.partition(":") for permission in permissions)
    key_spaces = frozenset(unquote(space) for kind, _, space in limits if kind == DATA and space)
    return Client(name, rights, Service(name, key_spaces) if key_spaces else None)


def stored_name(name: str) -> str:
    """Return a credential's name as headers and change ids hold it."""
    return quote(name, safe="", errors="replace")[:NAME_CHARS_MAX]


def _start(cluster: str) -> str:
    return f"{_SCHEME}{quote(cluster, safe='')}/client/"
