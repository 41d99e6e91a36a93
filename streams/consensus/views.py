"""Keys, locks and groups as clients see them."""

from typing import Any, NotRequired

from typing_extensions import TypedDict


class Key(TypedDict):
    """A key and its value."""

    key: str
    scope: str
    """regional, local or global"""
    value: Any
    version: int | None
    """0 if the key is absent; null in a global key-space"""
    age_s: NotRequired[float]
    """With `stale` or `changed_from`: how old the answer may be"""
    has_lease: NotRequired[bool]
    """In a list: present if the key expires"""
    warnings: NotRequired[list[str]]
    """After a write: what had no effect in the request, such as `sequence` without `session`"""


class KeyPage(TypedDict):
    """Keys in the order of their names."""

    keys: list[Key]
    next: str | None
    """`after` for the next page; null on the last one"""


class LockWaiter(TypedDict):
    """A client in a lock's queue; `holder` is the start of the JSON text that it would write."""

    holder: str
    waited_s: float


class HeldLock(TypedDict):
    """A key with a lease; `holder` is its value as JSON text."""

    name: str
    holder: str
    fence: int
    """0 for a lock that has waiters and no holder"""
    remaining_ms: int
    """0 for a key that has waiters and no lease"""
    waiters: NotRequired[list[LockWaiter]]
    """In the order of their turns; absent unless they are asked for and known"""
    maybe_waiting: NotRequired[int]
    """With `waiters`: always 0, for the commands of 0.8.0"""


class ConsensusGroup(TypedDict):
    """A group as this node knows it."""

    scope: str
    group: str
    term: int
    index: int
    leader: str
    leader_url: str
    is_leader: bool
    trouble: str
    age_s: float | None
    keys: int
    sessions: int
    locks: list[HeldLock]
    latency_ms: dict[str, float] | None
    is_confirmed: NotRequired[bool]
    """With `waiters`: false if no leader answered, so the locks may have changed since `age_s`"""
    waiters_unknown: NotRequired[str]
    """With `waiters`: why the locks show none; empty if they are known"""


class DumpedGroup(TypedDict):
    """How far the log of a consensus group was read for a dump."""

    epoch_us: int
    """Tells the log from one that was recreated"""
    index: int
    """Of its last entry"""
    revision: int
    """Rises with each stored value"""
    last_ms: int | None
    """When its last entry was written; null if only a snapshot was read"""
    moved_spaces: list[str]
    """Key-spaces that are not regional now, so that their keys in this log are out of use"""
    knows_ended: bool
    """Whether the dump names every key that has ended since `ended_after`"""
