"""Which promise a key-space has, and which group keeps it. Pure."""

import enum
from collections.abc import Mapping
from typing import NamedTuple

from schemas.changes import check_entity_id
from schemas.errors import InvalidChangeError
from schemas.partitioning import partition_of


class Scope(enum.StrEnum):
    """What a key-space promises.

    `GLOBAL`: writable in every region at any time, convergent. `REGIONAL`: linearizable, in the
    region's Kafka. `LOCAL`: linearizable among the configured nodes, without Kafka.
    """

    GLOBAL = "global"
    REGIONAL = "regional"
    LOCAL = "local"


class Place(NamedTuple):
    """Where a key is."""

    scope: Scope
    group: int

    @property
    def group_name(self) -> str:
        """As status and other nodes call the group."""
        return f"regional-{self.group}" if self.scope is Scope.REGIONAL else self.scope.value


def check_key(key: str) -> str:
    """Return a key's key-space; raises InvalidChangeError if it is no valid key."""
    space, _, name = key.partition("/")
    if not space or not name:
        raise InvalidChangeError("key", key, "write KEY-SPACE/NAME, such as locks/scheduler")
    check_entity_id(key)
    return space


class KeySpaces:
    """The scopes of a region's key-spaces; a key-space is what a key has before its first `/`.

    Args:
        scopes: By key-space; others are regional.
        group_count: Groups of the region; a key-space keeps to one.
    """

    def __init__(self, scopes: Mapping[str, Scope], group_count: int) -> None:
        self._scopes = scopes
        self._group_count = group_count

    def place(self, key: str) -> Place:
        """Return where a key is; raises as `check_key`."""
        return self.place_in(self.scope_of(check_key(key)), key)

    def is_at(self, key: str, place: Place) -> bool:
        """Tell whether a stored key is one that clients reach at a place."""
        space, _, name = key.partition("/")
        return bool(name) and self.place_in(self.scope_of(space), key) == place

    def scope_of(self, space: str) -> Scope:
        """Return a key-space's scope."""
        return self._scopes.get(space, Scope.REGIONAL)

    def place_in(self, scope: Scope, key: str) -> Place:
        """Return where a key would be if its key-space had this scope."""
        count = self._group_count if scope is Scope.REGIONAL else 1
        return Place(scope, partition_of(key.partition("/")[0], count))
