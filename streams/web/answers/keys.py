"""Answers about linearizable keys and locks."""

from typing import Any, NotRequired

from typing_extensions import TypedDict

from streams.web.api.common import Error, MayBeOff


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


class KeyPage(TypedDict):
    """Keys in the order of their names."""

    keys: list[Key]
    next: str | None
    """`after` for the next page; null on the last one"""


class KeyRefusedError(Error):
    """`Conflict`, `NotANumber`, `Full`, `SessionExpired` or `SequencePassed`."""

    version: int
    ticket: NotRequired[int]
    """With `waiter`: its place in the lock's queue, to be sent with its next request"""


class Session(TypedDict):
    """Send it with each write, and a `sequence` that rises with each new one."""

    session: int


class HeldLock(TypedDict):
    """A key with a lease; `holder` is its value as JSON text."""

    name: str
    holder: str
    fence: int
    remaining_ms: int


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


class Consensus(MayBeOff):
    """The region's consensus groups."""

    groups: list[ConsensusGroup]
