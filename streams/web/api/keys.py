"""Operations on linearizable keys and locks."""

import json
import math
from typing import Annotated, Any, ClassVar, Final, NotRequired

from pydantic import Field, model_validator
from typing_extensions import TypedDict

from streams.consensus.views import ConsensusGroup, Key, KeyPage
from streams.web.api.common import Error, MayBeOff
from streams.web.api.fields import Allowance, Headers, Internal, LenientFlag, Query, Remedy, Whole
from streams.web.api.operation import (
    Answer,
    Answerer,
    Data,
    Lifetime,
    Operation,
    Queue,
    RawBody,
    Shown,
    Urgency,
    refusal,
)

_KEY: Final = r"/kv/{key:[\s\S]+}"
_NO_LEADER: Final = refusal("`Unavailable`: the group has no leader")


class KeyListQuery(Query):
    """Which keys to list."""

    near_misses: ClassVar[dict[str, str]] = {"prefix": "prefix", "key_prefix": "prefix"}

    prefix: str = ""
    """Without a slash it spans key-spaces, except global ones"""
    after: str = ""
    """`next` of the page before"""
    limit: int = Field(1_000, ge=1, le=1_000)
    """A page of large values has fewer keys"""
    group: Internal[str] = ""


LIST_KEYS: Final = Operation(
    "GET",
    "/kv",
    "Linearizable keys by prefix, in pages",
    query=KeyListQuery,
    answers={200: Answer(KeyPage), 503: refusal("`Unavailable`: a group has no leader")},
    answerer=Answerer.LEADER,
    shows=Shown.ENTITIES,
    permission=Data.PREFIX,
)


class KeyReadQuery(Query):
    """How current a key has to be."""

    stale: Allowance = False
    """Allow a stale read from this node"""
    changed_from: int | None = None
    """Wait until the version differs from this one"""
    wait_s: float = Field(60, allow_inf_nan=True)
    """With `changed_from`; more than 60 counts as 60"""

    @model_validator(mode="before")
    @classmethod
    def _ignore_unused(cls, query: dict[str, Any]) -> dict[str, Any]:
        return query if "changed_from" in query else query | {"wait_s": 0}


READ_KEY: Final = Operation(
    "GET",
    _KEY,
    "A linearizable key",
    query=KeyReadQuery,
    answers={200: Answer(Key), 503: _NO_LEADER},
    urgency=lambda query, _: Urgency.ORDINARY if query.changed_from is None else Urgency.WAITING,
    answerer=Answerer.LEADER,
    shows=Shown.ENTITIES,
    permission=Data.KEY,
)

_WaiterName = Annotated[str, Field(pattern="^[A-Za-z0-9_-]{1,64}$")]


class WaiterQuery(Query):
    """A place in a lock's queue."""

    waiter: Annotated[_WaiterName | None, Remedy("give 1 to 64 letters, digits, - and _")] = None
    """Take a lock in its turn, under this name of the client's choice"""
    ticket: Whole = 0
    """From the waiter's last refusal"""
    wait_s: float = Field(default_factory=lambda: math.inf, ge=0, allow_inf_nan=True)
    """When the waiter gives up its place; by default never"""

    @model_validator(mode="before")
    @classmethod
    def _ignore_unused(cls, query: dict[str, Any]) -> dict[str, Any]:
        return query if "waiter" in query else {}


class WaiterHeaders(Headers):
    """How long a waiter's request may be held."""

    prefer: str = Field("", alias="Prefer")
    """`wait=5` lets the node hold a waiter's request for up to 5 s"""


class KeyWrite(TypedDict, total=False):
    """One of `value` (null deletes), `add` and `renew` (a version). `expected` 0 means absent."""

    value: Any
    add: int
    renew: int
    expected: int | None
    ttl_ms: int
    session: int
    sequence: int
    """Makes a retry safe, but only with `session`"""


class KeyRefusedError(Error):
    """`Conflict`, `NotANumber`, `Full`, `SessionExpired` or `SequencePassed`."""

    version: int
    ticket: NotRequired[int]
    """With `waiter`: its place in the lock's queue, to be sent with its next request"""
    warnings: NotRequired[list[str]]


def _write_urgency(query: WaiterQuery, body: object) -> Urgency:
    if isinstance(body, dict) and "renew" in body:
        return Urgency.URGENT
    return Urgency.WAITING if query.waiter else Urgency.ORDINARY


WRITE_KEY: Final = Operation(
    "POST",
    _KEY,
    "Write a linearizable key; 409 where `expected` is not its version",
    query=WaiterQuery,
    headers=WaiterHeaders,
    body=RawBody(json.loads, KeyWrite),  # its rules depend on the key's scope
    example={"value": "a", "expected": 0},
    answers={
        200: Answer(Key),
        409: Answer(KeyRefusedError),
        503: refusal("`Unavailable`: not applied. `AnswerLost`: send it again in the same session"),
    },
    is_audited=False,
    queue=Queue.KEY_SPACE,
    urgency=_write_urgency,
    lifetime=Lifetime("ttl_ms", "value"),
    answerer=Answerer.LEADER,
    permission=Data.KEY,
)


class Session(TypedDict):
    """Send it with each write, and a `sequence` that rises with each new one."""

    session: int


OPEN_SESSION: Final = Operation(
    "POST",
    "/sessions/{space:[^/]+}",
    "Open a session, which makes writes safe to send again",
    answers={200: Answer(Session), 503: _NO_LEADER},
    is_audited=False,
    queue=Queue.DATA,
    answerer=Answerer.LEADER,
    permission=Data.KEY_SPACE,
)


class ConsensusQuery(Query):
    """Who describes the groups."""

    waiters: LenientFlag = False
    """Ask each group's leader for its locks and their waiters, for up to 2 s"""
    group: Internal[str] = ""


class Consensus(MayBeOff):
    """The region's consensus groups."""

    groups: list[ConsensusGroup]


SHOW_CONSENSUS: Final = Operation(
    "GET",
    "/consensus",
    "Groups, leaders, locks, latency",
    query=ConsensusQuery,
    answers={200: Answer(Consensus)},
)
