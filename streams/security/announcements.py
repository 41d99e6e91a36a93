"""What a node announces of its file's restrictions, and which earlier node it replaces. Pure.

An announcement binds the whole region until it is deleted. Its node's absence does not do that:
only a successor that has joined the group, or an operator.
"""

import contextlib
import hashlib
import json
from collections import defaultdict
from collections.abc import Collection, Iterable
from functools import cached_property, lru_cache, reduce
from typing import Final, Self

from pydantic import BaseModel, ConfigDict, ValidationError

from connectors.encryption import KEYS_TOPIC
from streams.ownership.assignment import Member, Owner
from streams.security.gate import Restrictions
from streams.settings_keys import SettingPrefix

PREFIX: Final = SettingPrefix.RESTRICTIONS
ROLE: Final = "restrictions:"  # and the digest of its file's
EQUAL_MAX: Final = 100  # absent nodes that are remembered for equal restrictions


class Announcement(BaseModel):
    """The restrictions in one node's file.

    Attributes:
        group: The node's consumer group.
        host: With `url`, the node's place, which tells nodes of one name apart.
        has_namesake: Another node has been in the group under this name.
        is_heard: The notice has passed, so that every node obeys it or sends nothing.
    """

    model_config = ConfigDict(frozen=True)

    node: str
    group: str
    host: str
    url: str
    topics: dict[str, tuple[str, ...]] = {}
    key_spaces: dict[str, tuple[str, ...]] = {}
    clear_text: tuple[str, ...] = ()
    is_replicated: bool = True
    has_namesake: bool = False
    is_heard: bool = False

    @cached_property
    def restrictions(self) -> Restrictions:
        """What it binds the region to."""
        return Restrictions(self.topics, self.key_spaces, self.clear_text, self.is_replicated)

    @property
    def owner(self) -> Owner:
        """Its node, as the consumer group knows it."""
        return Owner(self.node, self.url)

    @property
    def key(self) -> str:
        """Its key without `PREFIX`. Another content has another, so no late delete can hit that."""
        identity = [self.group, self.host, self.url, self.has_namesake, role_of(self.restrictions)]
        return f"{self.node}/{_digest(identity)}"

    def shares_place(self, other: Self) -> bool:
        """Tell whether both nodes listen at one address of one host, so that only one can run."""
        return (self.host, self.url) == (other.host, other.url)

    def replaces(self, earlier: Self, members: Collection[Member]) -> bool:
        """Tell whether its node, now one of `members`, has taken over from that of `earlier`."""
        if earlier.group != self.group:
            return False
        if earlier.node == self.node and self.shares_place(earlier):
            return earlier.restrictions == self.restrictions or not earlier.is_running(members)
        others = [Owner(member.node, member.url) for member in members]
        if self.owner in others:
            others.remove(self.owner)
        has_same_name = earlier.node == self.node and not earlier.has_namesake
        return (has_same_name or self.shares_place(earlier)) and earlier.owner not in others

    def is_running(self, members: Iterable[Member]) -> bool:
        """Tell whether its node is one of `members`, and has not changed its file since."""
        role = role_of(self.restrictions)
        return any(self.owner == (one.node, one.url) and role in one.roles for one in members)


class Unreadable(Announcement):
    """Stands for a damaged record. That may have held any rule, so nothing may leave."""

    stored_key: str
    group: str = ""
    host: str = ""
    url: str = ""
    topics: dict[str, tuple[str, ...]] = {"*": (), KEYS_TOPIC: ()}
    is_replicated: bool = False

    @property
    def key(self) -> str:
        """See `Announcement`."""
        return self.stored_key


def read_announcement(key: str, value: bytes | None) -> Announcement | None:
    """Return what a record announces; None if it ends an announcement. `key` lacks `PREFIX`."""
    if value in (None, b"null"):
        return None
    with contextlib.suppress(ValidationError):
        announcement = Announcement.model_validate_json(value or b"")
        if announcement.key == key:  # its digest finds damage that is still valid JSON
            return announcement
    return Unreadable(node=key.rpartition("/")[0] or key, stored_key=key)


@lru_cache
def role_of(restrictions: Restrictions) -> str:
    """Return the role by which a node tells its consumer group what its file restricts."""
    rules = (restrictions.topics, restrictions.key_spaces)
    return ROLE + _digest([*rules, restrictions.clear_text, restrictions.is_replicated])


def files_of(
    announcements: Iterable[Announcement], members: Iterable[Member]
) -> list[tuple[str, Restrictions]]:
    """Return the members whose restrictions are known, each with those of its own file."""
    each = {Restrictions(), *(announcement.restrictions for announcement in announcements)}
    by_role = {role_of(restrictions): restrictions for restrictions in each}
    return [(one.node, by_role[role]) for one in members for role in one.roles & by_role.keys()]


def strictest_of(announcements: Iterable[Announcement]) -> Restrictions:
    """Return the restrictions that allow only what all announcements allow."""
    each = {announcement.restrictions for announcement in announcements}
    return reduce(Restrictions.strictest, each, Restrictions())


def covers(restrictions: Restrictions, other: Restrictions) -> bool:
    """Tell whether `other` adds nothing to these restrictions."""
    return restrictions.strictest(other) == restrictions


def surplus(
    announcements: Iterable[Announcement], members: Collection[Member]
) -> list[Announcement]:
    """Return the oldest of absent nodes that `EQUAL_MAX` later ones repeat.

    Containers that get a new name at every start would otherwise add to them for ever.
    """
    by_role = defaultdict[str, list[Announcement]](list)
    for announcement in announcements:
        if not announcement.is_running(members):
            by_role[role_of(announcement.restrictions)].append(announcement)
    return [announcement for equal in by_role.values() for announcement in equal[:-EQUAL_MAX]]


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:16]
