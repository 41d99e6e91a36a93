"""The operation that writes entities."""

from typing import Annotated, Any, Final, Literal, NotRequired, Required

from pydantic import AliasChoices, Field
from typing_extensions import TypedDict

from schemas.written_changes import parse_written
from streams.web.api.common import Error
from streams.web.api.fields import Headers, Internal, Remedy
from streams.web.api.operation import (
    Answer,
    Answerer,
    Data,
    DryRun,
    Lifetime,
    Operation,
    Queue,
    RawBody,
)
from streams.web.api.state import TokenQuery

KEY_CHARS_MAX: Final = 255

_KEY_NAMES: Final = AliasChoices("Idempotency-Key", "X-Idempotency-Key")
_KeyText = Annotated[
    str, Remedy(f"give 1 to {KEY_CHARS_MAX} printable ASCII characters, such as a UUID")
]
_Key = Annotated[_KeyText, Field(min_length=1, max_length=KEY_CHARS_MAX, pattern=r"^[ -~]*$")]
_ETags = Annotated[
    str,
    Field(pattern=r'^(\*|"[!#-~]*"( *, *"[!#-~]*")*)$'),
    Remedy("give * or the `etag` in a read's body, with its quotes; proxies may weaken the header"),
]
_Absent = Annotated[Literal["*"], Remedy("give *, to write only if there is no such entity")]


class WriteHeaders(Headers):
    """A write's idempotency key and condition."""

    key: _Key | None = Field(None, alias="Idempotency-Key", validation_alias=_KEY_NAMES)
    """A repeat in the same region within 600 s succeeds, and changes nothing, however it is ordered
    or split. X-Idempotency-Key means the same"""
    key_alias: Internal[_KeyText] = Field("", alias="X-Idempotency-Key")  # so that it is read
    if_match: _ETags | None = Field(None, alias="If-Match")
    """For one change: a read's ETag, or `*`. It holds among the HTTP writers of one region"""
    if_none_match: _Absent | None = Field(None, alias="If-None-Match")
    """For one change: only if the entity is absent"""


class _AnyChange(TypedDict, total=False):
    entity: Required[str]
    type: str
    token: str
    event_time: str
    """When the event happened, in RFC 3339. The later event wins, whatever the order of sending"""
    guarded: Literal[True]
    """Makes a node refuse the change unless Idempotency-Key, If-Match or If-None-Match arrives"""


class Change(_AnyChange, total=False):
    """A whole document (null deletes), fields by JSON Pointer, or only `ttl_s` as a heartbeat."""

    document: dict[str, Any] | None
    patch: dict[str, Any]
    remove: list[str]
    add: dict[str, Any]
    insert: dict[str, Any]
    discard: dict[str, Any]
    concurrent: dict[str, Any]
    ttl_s: Annotated[float, Field(gt=0)] | None
    """A lifetime, which every later write renews; null removes it"""


class Deletion(_AnyChange):
    """The change that deletes an entity, for clients that leave a null out of `Change`."""

    document: None


class LifetimeRemoval(_AnyChange):
    """The change that removes a lifetime, for clients that leave a null out of `Change`."""

    ttl_s: None


class ChangeBatch(TypedDict):
    """Changes that are checked together."""

    changes: list[Change]


class MixedBatch(TypedDict):
    """A `ChangeBatch` that also takes the changes with a null."""

    changes: list[Change | Deletion | LifetimeRemoval]


class LogPlace(TypedDict):
    """Where a change stands in its region's log."""

    region: str
    partition: int
    offset: int
    index: int


class Written(TypedDict):
    """All changes are durable. A read with `token` shows them in any region."""

    stored: list[LogPlace]
    token: str
    unreviewed: NotRequired[list[int]]
    """Indexes of the changes that were stored unchecked, and may not have their effect"""


class WriteDryRun(TypedDict):
    """The changes are valid, and none is stored."""

    stored: list[LogPlace]
    is_dry_run: bool


class WriteError(Error):
    """A write failed. Without the two lists, nothing was stored."""

    stored: NotRequired[list[LogPlace | None]]
    maybe_stored: NotRequired[list[int]]
    """Indexes of the changes whose outcome is unknown"""
    unreviewed: NotRequired[list[int]]


_ERRORS: Final = {
    400: "`InvalidChange`",
    409: "`Conflict` or `EntityDeleted`: a change does not fit its entity",
    412: "`PreconditionFailed`",
    413: "The body or a change is too large",
    422: "`IdempotencyKeyReused` for another change of the entity",
    503: "Such as `OutcomeUnknown`, `PartitionNotHeld` or `NotYet`: send it again with the same "
    "Idempotency-Key",
}
WRITE_ENTITIES: Final = Operation(
    "POST",
    "/state",
    "Write one change, or up to 1,000; answered when they are durable",
    description="All are checked before one is stored. After a later failure, `stored` and "
    "`maybe_stored` stand beside `error`. `unreviewed` lists changes that could not be checked, "
    "such as those without an owner.",
    query=TokenQuery,
    headers=WriteHeaders,
    body=RawBody(parse_written, Change | ChangeBatch | Deletion | LifetimeRemoval | MixedBatch),
    example={"entity": "vm-1", "type": "vm", "document": {"state": "running"}},
    answers={
        200: Answer(Written, WriteDryRun),
        **{status: Answer(WriteError, text=text) for status, text in _ERRORS.items()},
    },
    is_audited=False,
    dry_run=DryRun.IN_URL,
    queue=Queue.DATA,
    lifetime=Lifetime("ttl_s", "document"),
    answerer=Answerer.OWNER,
    permission=Data.CHANGES,
)
